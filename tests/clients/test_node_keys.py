"""A node's TLS key is sealed for its roots (docs/reference/certificates.md#keys-of-nodes)."""

import re
import shutil

import pytest
from node_keys import ask_as_node, certified_key, clear_keys, presented_key
from root_support import FILE_ROOT, Swtpm, open_site, write_secret
from support import ACCOUNT, wait_until

KEEPERS = ["kim", "lee"]


@pytest.fixture
def site(binary, tmp_path):
    with open_site(binary, tmp_path) as site:
        yield site


@pytest.fixture(params=["tpm", "passphrase"])
def root(request, tmp_path):
    """A root whose secret is not on the node's disk."""
    if request.param == "passphrase":
        credential = write_secret(tmp_path / "passphrase", "a long passphrase for this test")
        yield {"provider": "passphrase", "params": "root.params", "credential": credential}
    else:
        with Swtpm() as tpm:
            yield {"provider": "tpm", "path": "root.tpm", "device": tpm.socket, "pcrs": [7]}


def join(site, first, root=FILE_ROOT):
    node = site.machine(root)
    node("cluster join", stdin=first("cluster invite")["Token"])
    node.operator = first.operator
    node.start()
    wait_until(lambda: all(it["Role"] == "voter" for it in first("cluster status")["Nodes"]))
    return node


def launch_again(node):
    """Waits for this very node, which may be locked. A command would turn to the other members."""
    node.kill()
    node.launch().wait_until(lambda: "the node is up" in node.log.read_text())


def restart(node):
    launch_again(node)
    wait_until(lambda: node.run("principal list --timeout 1").returncode == 0)


def roots_of(node, number):
    return [it for it in node("root list")["Roots"] if it["Node"] == number]


def test_a_thief_with_the_disk_of_a_node_gets_no_key(site, root):
    first = site.machine().initialize()
    join(site, first)
    victim = join(site, first, root)
    key = presented_key(victim.aws)
    victim.kill()

    # The thief runs the disk on another machine, with a root of their own.
    thief, spare = site.machine(), site.machine()
    spare("cluster init --keys-may-be-lost --operator-out .")
    shutil.copy(spare.directory / "root.key", thief.directory)
    shutil.copytree(victim.directory, thief.directory, dirs_exist_ok=True, ignore=lambda *_: ["keyward.toml", "log"])
    shutil.copytree(victim.directory / "data/log", thief.directory / "data/log")
    (thief.directory / "data/roots.toml").unlink()
    process = thief.launch()

    def has_all_keys():
        own = [it["Copies"].split("/") for it in roots_of(first, 3) if str(it["Root"]).startswith("file:")]
        return any(copies == needed for copies, needed in own)

    wait_until(lambda: process.poll() is not None or has_all_keys())
    assert not has_all_keys()
    assert "no root opens the node's TLS key" in thief.log.read_text()
    assert key not in clear_keys(victim.directory)
    restart(victim)


def test_the_first_node_and_a_restored_one_have_sealed_keys(site, root):
    node = site.machine(root).initialize()
    keys = clear_keys(node.directory)
    assert certified_key((node.directory / "operator.pem").read_bytes()) in keys
    assert presented_key(node.aws) not in keys

    node("snapshot save snapshot")
    node.kill()
    (node.directory / "data").rename(node.directory / "data.lost")
    node("snapshot restore snapshot")
    node.start()
    assert node.decrypts()
    assert presented_key(node.aws) not in clear_keys(node.directory)


def test_only_a_recovery_beside_a_running_member_needs_the_root(site):
    first = site.machine().initialize()
    others = [join(site, first) for _ in range(3)]
    first.kill()
    key = first.directory / "root.key"
    away = key.rename(first.directory / "away")
    first("config check")
    assert not first("cluster resume")["Suspended"]
    for line in [f"cluster readdress 1={first.address}", "cluster recover --lost 2,3,4"]:
        assert "the Region has its majority" in first.fails(line)

    for other in others[1:]:
        other.kill()
    first(f"cluster readdress 1={first.address}")
    assert "node 2 is running, and cannot be asked" in first.fails("cluster recover")
    away.rename(key)
    result = first.run("cluster recover")
    assert result.returncode == 0 or "has acknowledged changes" in result.stderr, result.stderr
    others[0].kill()
    key.rename(away)
    first("cluster recover --lost 2,3,4")
    away.rename(key)
    restart(first)
    assert first.decrypts()


def test_the_key_follows_the_roots(site):
    node = site.machine().initialize()
    old, key = node.root("file:")["Root"], presented_key(node.aws)
    new = node(f"root rotate 1 {old} file --path {node.directory}/second.key")["RootId"]
    restart(node)
    assert node.decrypts()
    assert presented_key(node.aws) == key

    # The former root opens neither the current file nor the configured one.
    def fails_with_former_root():
        node.kill()
        record, current = node.directory / "data/roots.toml", node.directory / "data/node-key.sealed"
        record.write_text(record.read_text().replace(new, old).replace("second.key", "root.key"))
        assert "no root opens the node's TLS key" in node.fails_to_start()
        current.unlink(missing_ok=True)

    fails_with_former_root()
    fails_with_former_root()


@pytest.mark.parametrize("has_retired", [False, True])
def test_replacing_the_secrets_replaces_the_keys_of_the_nodes(site, has_retired):
    first = site.machine().initialize()
    nodes = [first, join(site, first)]
    if has_retired:
        join(site, first)
        first("cluster retire 3")
    before = {presented_key(node.aws) for node in nodes}
    first.run("secrets replace --yes")
    wait_until(lambda: all("has replaced its TLS key" in node.log.read_text() for node in nodes))
    wait_until(lambda: "NodeCertificate" not in first.run("secrets status").stdout)
    for node in nodes:
        restart(node)
        assert presented_key(node.aws) not in before | clear_keys(node.directory)
    assert first.decrypts()
    assert "former key" not in first.run("diagnose").stdout


def add_root_in_shares(first, number, node):
    """Adds a root in shares. Returns its id and the shares."""
    keepers = " ".join(f"--keeper arn:aws:iam::{ACCOUNT}:user/{name}" for name in KEEPERS)
    root = first(f"root add {number} shamir --path {node.directory}/shares.root --needed 2 {keepers}")["RootId"]
    taken = [first.run(f"root take-share {number} {root} --cert {it}.pem --key {it}.key") for it in KEEPERS]
    return root, [re.findall(r'"Share": "(.*)"', it.stdout)[0] for it in taken]


def create_keepers(first):
    for name in KEEPERS:
        first(f"principal create arn:aws:iam::{ACCOUNT}:user/{name} --kind operator --out {name}")


def test_locked_nodes_can_only_pass_on_shares(site):
    first = site.machine().initialize()
    nodes = {1: first, 2: join(site, first)}
    create_keepers(first)
    roots = {}
    for number, node in nodes.items():
        [file] = roots_of(first, number)
        roots[number] = add_root_in_shares(first, number, node)
        first(f"root remove {number} {file['Root']}")
    keys = {number: presented_key(node.aws) for number, node in nodes.items()}
    assert "nobody could unlock the Region" in first.fails("approval require --allow-gaps SubmitShare")

    unlock_key = (nodes[2].directory / "data/unlock-key.pem").read_bytes()
    assert clear_keys(nodes[2].directory) == {certified_key(unlock_key)} != {keys[2]}
    assert "may only pass on shares" in ask_as_node(first.address, 1, first.ca, unlock_key, unlock_key)

    # After a power cut, any node takes the shares for all of them.
    for node in nodes.values():
        node.kill()
    for node in nodes.values():
        launch_again(node)
    assert "waits for the shares of its root" in first.fails("key list --cert app.pem --key app.key --timeout 10")
    for number in [2, 1]:
        root, shares = roots[number]
        assert presented_key(nodes[number].aws) != keys[number]
        for share in shares:
            first(f"root submit-share {number} {root}", stdin=share)
        wait_until(lambda number=number: presented_key(nodes[number].aws) == keys[number])
    wait_until(lambda: first.run("principal list --timeout 1").returncode == 0)
    assert first.decrypts()

    first(f"root rotate 2 {roots[2][0]} file --root-in-file --path {nodes[2].directory}/second.key")
    wait_until(lambda: not clear_keys(nodes[2].directory))


def test_no_removal_locks_a_region_whose_rule_guards_shares(site):
    first = site.machine().initialize()
    nodes = {1: first, 2: join(site, first), 3: join(site, first)}
    create_keepers(first)
    files = {number: roots_of(first, number)[0]["Root"] for number in nodes}
    for number in [2, 3]:
        add_root_in_shares(first, number, nodes[number])
    first(f"root remove 3 {files[3]}")
    first("approval require --allow-gaps SubmitShare")

    def approved(command):
        result = first.run(command)
        if request := re.search(r"approval approve (\w+)", result.stderr):
            first(f"approval approve {request[1]} --cert kim.pem --key kim.key")
            return first.run(command)
        return result

    for command in [f"root remove 2 {files[2]}", "cluster remove 2", "cluster retire 2"]:
        assert "nobody could unlock the Region" in approved(command).stderr
    assert len(first("cluster status")["Nodes"]) == 3 and len(roots_of(first, 2)) == 2
    assert approved("cluster remove 3").returncode == 0
