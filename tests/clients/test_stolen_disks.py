"""A copy of one disk opens nothing (docs/operate/roots.md), by any command or port."""

import concurrent.futures
import re
import shutil

import pytest
from node_keys import clear_keys
from peers_support import RECOVERY_KEY, copy_disk, events, member, new_ciphertext, refusal, until_locked, until_ready
from setup_support import HOSTS, Fleet, open_fleet
from support import REGION, ROOT, wait_until

FIRST, SECOND, THIRD = HOSTS


@pytest.fixture
def fleet(binary, tmp_path):
    with open_fleet(binary, tmp_path) as fleet:
        fleet.found(HOSTS, "")
        new_ciphertext(fleet)
        fleet.operator("snapshot save snapshot")
        yield fleet


def move(config, host, elsewhere):
    """The thief's machine has another address."""
    config.write_text(config.read_text().replace(f'"{host}:', f'"{elsewhere}:'))


def restart(fleet, host):
    """Returns once the node has replaced both its splits."""

    def refreshes():
        return fleet.processes[host].output().count("has a new half")

    before = (fleet.directory / f"{host}.log").read_text().count("has a new half")
    fleet.start(host)
    wait_until(lambda: refreshes() == before + 2)
    fleet.until_whole(3)


def attempts(fleet, config, number):
    """Returns the commands that open keys with a node's disk. Each has an address of its own."""
    data, new = config.parent / "data", f"127.0.1.{number}:{fleet.port}"
    target = f"--config new-{number}/keyward.toml --data new-{number}/data --address {new} --listen {new}"
    restore = f"backup restore {target} --root file --allow-running-region --operator-out new-{number}"
    return [
        f"{restore} --from {data} --roots-of {data}/roots.toml",
        f"{restore} --from {fleet.store} --roots-of {config}",
        f"backup rehearse --from {fleet.store} --config {config}",
        f"snapshot verify snapshot --config {config}",
        f"cluster recover-operator --config {config} --out stolen-{number}",
        f"snapshot restore snapshot {target} --root file --allow-running-region --roots-of {config}",
    ]


def other_commands(config, lost):
    """Returns the remaining commands that take a node's files."""
    return [
        f"audit query --config {config}",
        f"config check --config {config}",
        f"cluster resume --config {config} --yes",
        f"cluster init --keys-may-be-lost --config {config} --region {REGION} --operator-out {config.parent}",
        f"cluster join --config {config} invitation",
        f"cluster readdress --config {config} {' '.join(f'{it}=127.0.3.{it}:1' for it in lost)}",
        f"cluster recover --config {config} --lost {','.join(map(str, lost))}",
    ]


def test_each_command_that_takes_the_files_of_a_node_is_tried(binary, tmp_path):
    """All other commands call a port, and need a private key for that."""
    surface = (ROOT / "tests/surface/commands.txt").read_text()
    listed = set(re.findall(r"^keyward (?!dev)([a-z -]+?) --(?:config|data|roots-of|merge)=", surface, re.MULTILINE))
    lines = attempts(Fleet(binary, tmp_path, 0), tmp_path, 1) + other_commands(tmp_path, [])
    tried = {" ".join(it.split()[:2]) for it in lines}
    # Further tests run `server`. `audit tail` prints what `audit query` does, and never ends.
    assert listed == tried | {"server", "audit tail"}


def test_no_single_disk_opens_a_key(fleet):
    configs = {}
    for number, host in enumerate(HOSTS):
        fleet.stop(host)
        configs[host] = copy_disk(fleet, host, f"copy-{number}")
        move(configs[host], host, f"127.0.2.{number + 1}")
        restart(fleet, host)
        assert not clear_keys(fleet.directory / f"copy-{number}")

    def try_all(number):
        return [fleet.run(line, None) for line in attempts(fleet, configs[HOSTS[number]], number + 1)]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        for result in [it for results in pool.map(try_all, range(3)) for it in results]:
            assert result.returncode == 1 and "no root could be opened" in result.stderr + result.stdout, result.args

    stolen = configs[THIRD].parent
    as_node = {"KEYWARD_OPERATOR_CERT": f"{stolen}/node.pem", "KEYWARD_OPERATOR_KEY": f"{stolen}/node.key"}
    assert "node.key" in fleet.run("cluster status", None, **fleet.variables() | as_node).stderr

    # The same commands work with the recovery key, so they have failed for the lack of one.
    fleet(f"{attempts(fleet, configs[FIRST], 9)[1]} --merge {configs[FIRST].parent}/data {RECOVERY_KEY} --dry-run")

    # The front has the store, and the job's credentials.
    assert len(clear_keys(fleet.directory / "front")) == 1
    job = fleet.directory / "front/var/lib/keyward-backup"
    as_job = {"KEYWARD_ENDPOINTS": fleet.variables()["KEYWARD_ENDPOINTS"], "KEYWARD_CA": f"{job}/ca.pem"}
    as_job |= {"KEYWARD_CERT": f"{job}/backup.pem", "KEYWARD_KEY": f"{job}/backup.key"}
    [ciphertext] = fleet.directory.glob("????????-????-*")
    fleet("recovery-key create thief.key", **as_job)
    for line in [f"key decrypt {ciphertext}", "cluster invite", "recovery-key set thief.key.pub"]:
        assert "AccessDenied" in fleet.run(line, 3, **as_job).stderr
    secret = max((fleet.region / "recovery.key").read_text().split(), key=len)
    files = [it for name in [*HOSTS, "front", "store"] for it in (fleet.directory / name).rglob("*") if it.is_file()]
    assert len(files) > 30 and not [
        it for it in files if it.name.endswith((".key", ".pub")) and secret in it.read_text()
    ]


def test_a_thief_who_makes_a_disk_the_only_member_gets_no_key(fleet):
    lost = [member(fleet, it)["Node"] for it in (FIRST, SECOND)]
    (fleet.directory / "invitation").write_text(fleet.operator("cluster invite")["Token"])
    fleet.stop(*HOSTS)
    config = copy_disk(fleet, THIRD, "copy")
    for line in other_commands(config, lost):
        result = fleet.run(line, None)
        # Status 2 would be a mistake in this test.
        assert result.returncode != 2 and "PRIVATE KEY" not in result.stdout, result.stderr
    assert not clear_keys(config.parent)
    fleet.spawn(THIRD, "server", "--config", config)
    until_locked(fleet, THIRD)


def test_the_bootstrap_secret_on_a_disk_admits_no_machine(fleet):
    """The thief empties the data directory, and answers at the node's address."""
    fleet.stop(THIRD)
    config = copy_disk(fleet, THIRD, "copy")
    shutil.rmtree(config.parent / "data")
    for name in ["node.key", "node.pem"]:
        (config.parent / name).unlink()
    config.write_text(config.read_text().replace("await_operator = true", "await_operator = false"))
    fleet.spawn(THIRD, "server", "--config", config)
    wait_until(lambda: "waiting for an invitation, because the Region exists" in fleet.readiness(THIRD))
    assert len(fleet.operator("cluster status")["Nodes"]) == len(HOSTS)


def test_a_current_disk_gets_no_pad_at_another_address_nor_an_old_one_at_its_own(fleet):
    fleet.stop(THIRD)
    old, current = copy_disk(fleet, THIRD, "old"), copy_disk(fleet, THIRD, "current")
    move(current, THIRD, "127.0.2.3")
    assert "nobody has unlocked" in fleet.fails(f"snapshot verify snapshot --config {current}")
    restart(fleet, THIRD)

    # Beside one current disk, and beside the whole Region.
    fleet.stop(*HOSTS)
    fleet.start(FIRST)
    assert "nobody has unlocked" in fleet.fails(f"snapshot verify snapshot --config {old}")
    fleet.start(SECOND)
    until_ready(fleet, FIRST, SECOND)
    fleet.spawn(THIRD, "server", "--config", old)
    until_locked(fleet, THIRD)
    assert "is locked, and waits for" in fleet.run("cluster status", **fleet.variables()).stdout
    assert "to unlock it" in fleet.readiness(THIRD)
    wait_until(lambda: "an old disk, which only the recovery key opens" in fleet.processes[THIRD].output())


def test_the_disk_of_a_removed_node_opens_nothing_and_a_release_keeps_it_from_passing_as_lost(fleet):
    def until_down(host):
        nodes = wait_until(lambda: (it := fleet.operator("cluster status")["Nodes"]) and any(n["Leader"] for n in it))
        wait_until(lambda: nodes and not member(fleet, host)["Up"])

    node = member(fleet, THIRD)["Node"]
    remove = f"cluster remove {node} --lost"
    assert "it runs" in refusal(fleet, remove)
    fleet.stop(THIRD)
    until_down(THIRD)

    # A thief who answers at its address gets the root, and leaves a trace.
    fleet(f"snapshot verify snapshot --config {copy_disk(fleet, THIRD, 'early')}")
    wait_until(lambda: THIRD in events(fleet, "ReleaseRootPad", [FIRST, SECOND]))
    assert "has unlocked it" in refusal(fleet, remove)

    restart(fleet, THIRD)
    fleet.stop(THIRD)
    until_down(THIRD)
    fleet.operator(remove)
    stolen = copy_disk(fleet, THIRD, "late")
    shutil.rmtree(fleet.directory / THIRD)
    assert "nobody has unlocked" in fleet.fails(f"snapshot verify snapshot --config {stolen}")
