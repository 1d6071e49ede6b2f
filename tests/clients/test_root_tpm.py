"""A root that is sealed to a TPM (docs/operate/roots.md#a-root-in-a-tpm). The TPM is swtpm."""

import contextlib
import hmac
import shutil
import signal
import socketserver
import threading
import time

import pytest
from root_support import Swtpm, open_site, value_in, with_value, write_secret
from support import run, wait_until

UNSEAL = 0x15E


@pytest.fixture
def site(binary, tmp_path):
    with open_site(binary, tmp_path) as site:
        yield site


@pytest.fixture
def tpm():
    with Swtpm() as tpm:
        yield tpm


@pytest.fixture(scope="module")
def shared_node(binary, module_directory):
    with open_site(binary, module_directory("tpm")) as site:
        yield site.machine().initialize()


@pytest.fixture
def node(shared_node):
    """A node with a root in a file. It loses the roots that a test adds."""
    yield shared_node
    for root in shared_node("root list")["Roots"]:
        if root["Root"].startswith("tpm:"):
            shared_node(f"root remove 1 {root['Root']}")


def section(tpm, **options):
    return {"provider": "tpm", "path": "root.tpm", "device": tpm.socket, "pcrs": []} | options


def add(path, device, options=""):
    choice = "" if "--pcrs" in options else "--any-boot-state"
    return f"root add 1 tpm --path {path} --device {device} {choice} {options}"


@contextlib.contextmanager
def bus(tpm, change=lambda command, response: response):
    """Yields a socket in front of the TPM, and all bytes that have passed it."""
    seen, path = bytearray(), tpm.socket.with_name("bus")

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), tpm.connect() as inner:
                while command := self.request.recv(4096):
                    inner.sendall(command)
                    response = inner.recv(4096)
                    seen.extend(command + response)
                    self.request.sendall(change(int.from_bytes(command[6:10], "big"), response))

    with socketserver.UnixStreamServer(str(path), Relay) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield path, seen
        finally:
            server.shutdown()
            path.unlink()


def test_the_binary_needs_no_tpm_library(binary):
    libraries = [line.split()[0] for line in run("ldd", binary).splitlines()]
    assert any(name.startswith("libc.") for name in libraries)
    assert not [name for name in libraries if "tss" in name or "tpm" in name]


def test_a_node_starts_unattended_with_its_own_tpm_only(site, tpm):
    node = site.machine(section(tpm)).initialize()
    root = node.root("tpm:")["Root"]
    assert (node.directory / "root.tpm").stat().st_mode & 0o777 == 0o600

    tpm.kill()
    node.wait_for("tpm:", "failing", "swtpm runs")
    assert node.decrypts()
    tpm.start()
    node.wait_for("tpm:", "healthy")
    node.kill()
    # swtpm locks out after three failed tries, and counts a power cut as one if an object is subject to that.
    assert tpm.failed_tries() == 0

    tpm.kill()
    assert "swtpm runs" in node.fails_to_start()
    tpm.start("other")
    assert "another TPM" in node.fails_to_start()
    assert tpm.handles() == 0
    tpm.kill()
    tpm.start()
    node.start()
    assert node.decrypts() and node.root("tpm:")["Root"] == root

    node("snapshot save snapshot")
    node.kill()
    shutil.rmtree(node.directory / "data")
    node("snapshot restore snapshot")
    node.start()
    assert node.decrypts() and node.root("tpm:")["Root"] == root


def test_a_region_is_founded_and_joined_with_tpm_roots(site, tpm):
    files = site.directory / "files"
    first = site.machine(section(tpm))
    first(f"cluster prepare {files}")
    first.variables = {
        "KEYWARD_BOOTSTRAP_PEERS": first.address,
        "KEYWARD_BOOTSTRAP_KEYS_MAY_BE_LOST": "true",
        "KEYWARD_BOOTSTRAP_SECRET_FILE": f"{files}/bootstrap.secret",
        "KEYWARD_BOOTSTRAP_OPERATOR_KEY": f"{files}/operator.pub",
    }
    first.launch()
    first.operator = files
    first(f"cluster found --secret-file {files}/bootstrap.secret")
    claimed = first.run(
        f"cluster claim --secret-file {files}/bootstrap.secret --key {files}/operator.key --out {files}"
    )
    assert claimed.returncode == 0, claimed.stderr + first.log.read_text()
    (files / "certificate.pem").rename(files / "operator.pem")
    with Swtpm(next(site.ports)) as other:
        second = site.machine({"provider": "tpm", "path": "root.tpm", "port": other.port, "pcrs": []})
        second("cluster join", stdin=first("cluster invite")["Token"])
        second.operator = files
        second.start()
        wait_until(lambda: [root["Health"] for root in first("root list")["Roots"]] == ["healthy"] * 2)
        roots = first("root status")["Roots"]
    assert len({root["Root"] for root in roots if root["Root"].startswith("tpm:")}) == 2


def test_a_node_joins_with_a_weaker_root_only_if_an_operator_admits_its_kind(site, tpm):
    first = site.machine(section(tpm)).initialize()
    invitation = first("cluster invite")["Token"]
    passphrase = write_secret(site.directory / "passphrase", "correct horse battery staple")
    plain = site.machine()
    derived = site.machine({"provider": "passphrase", "params": "root.params", "credential": passphrase})
    for machine in [plain, derived]:
        assert "is weaker than the tpm root of node 1" in machine.fails("cluster join", stdin=invitation)
    assert len(first("root list")["Roots"]) == 1

    first("root admit tpm passphrase")
    assert "admits no root of the kind file" in plain.fails("cluster join", stdin=invitation)
    assert derived("cluster join", stdin=invitation)["NodeId"] == 2


def test_a_new_root_needs_a_choice_of_the_boot_state_and_an_existing_one_does_not(site, node, tpm, tmp_path):
    path, undecided = tmp_path / "added.tpm", {"provider": "tpm", "path": "root.tpm", "device": tpm.socket}
    without_choice = f"root add 1 tpm --path {path} --device {tpm.socket}"
    assert "--any-boot-state" in node.fails(without_choice) and not path.exists()
    first = site.machine(undecided)
    assert (
        "pcrs = [0, 7]" in first.fails("cluster init --keys-may-be-lost --operator-out .")
        and not (first.directory / "root.tpm").exists()
    )
    node(f"snapshot save {tmp_path}/snapshot")
    plan = f"snapshot restore {tmp_path}/snapshot --roots-of {node.directory}/keyward.toml --allow-running-region --dry-run"
    assert "pcrs = [0, 7]" in first.fails(plan)

    node(f"root remove 1 {node(add(path, tpm.socket))['RootId']}")
    node(without_choice)
    node.wait_for("tpm:", "healthy")


def test_pcrs_bind_a_root_and_no_password_gets_around_them(node, tpm, tmp_path):
    path = tmp_path / "root.tpm"
    node(add(path, tpm.socket, "--pcrs 7,0,16"))
    node.wait_for("tpm:", "healthy")
    tpm.extend(8)
    copy = shutil.copy(path, tmp_path / "copy")
    assert "already has root" in node.fails(add(copy, tpm.socket, "--pcrs 0,7,16"))
    assert "is sealed to the PCRs [0, 7, 16]" in node.fails(add(copy, tpm.socket))

    tpm.extend(7)
    node.wait_for("tpm:", "failing", "one of the PCRs [0, 7, 16] has changed")
    unbound = write_secret(tmp_path / "unbound", with_value(path, "pcrs", "[]"))
    assert "Unseal fails with code 0x12f" in node.fails(add(unbound, tpm.socket))
    assert (tpm.handles(), tpm.failed_tries()) == (0, 0)

    tpm.kill()
    tpm.start()
    node.wait_for("tpm:", "healthy")


def test_pcrs_that_bind_nothing_get_a_warning(node, tpm, tmp_path):
    tpm.extend(4)
    printed = node.run(add(tmp_path / "root.tpm", tpm.socket, "--pcrs 4,5,10,17,23")).stderr
    assert "PCR 10 changes" in printed and "PCR 23 binds nothing" in printed
    wait_until(lambda: all(f"PCR {pcr} binds nothing" in node.log.read_text() for pcr in [5, 17]))
    assert "PCR 5 binds nothing" in printed and "PCR 5 binds nothing" in node.root("tpm:")["Reason"]
    assert "PCR 4 " not in printed + node.log.read_text()


def test_a_slow_tpm_is_healthy_and_rests_but_a_changed_pcr_is_noticed(node, tpm, tmp_path):
    commands = []

    def delay(command, response):
        time.sleep(2.7 if command == UNSEAL else 0)
        commands.append(command)
        return response

    with bus(tpm, delay) as (device, _):
        node(add(tmp_path / "root.tpm", device, "--pcrs 7"))
        node.wait_for("tpm:", "healthy")
        commands.clear()
        wait_until(lambda: len(commands) >= 3)
        assert commands[:3] == [0x17E] * 3 and node.root("tpm:")["Health"] == "healthy"
        tpm.extend(7)
        node.wait_for("tpm:", "failing", "has changed")


def test_the_persistent_storage_key_needs_no_owner_password(site, tpm):
    def as_owner(command, handle, parameters):
        body = bytes.fromhex(f"{command:08x} 40000001 {handle} 00000009 40000009 0000 00 0000 {parameters}")
        connection.sendall(b"\x80\x02" + (6 + len(body)).to_bytes(4, "big") + body)
        response = connection.recv(4096)
        assert response[6:10] == bytes(4)
        return response[10:14].hex()

    # CreatePrimary for a storage key on P-256 that is not the one that Keyward derives, then EvictControl.
    public = "001a 0023 000b 00030472 0000 0006 0080 0043 0010 0003 0010 0000 0000"
    with tpm.connect() as connection:
        as_owner(0x120, as_owner(0x131, "", f"0004 0000 0000 {public} 0000 00000000"), "81000001")
    tpm.set_owner_password(b"unknown to the node")
    node = site.machine(section(tpm)).initialize()
    node.kill()
    tpm.kill()
    tpm.start()
    node.start()
    assert node.decrypts()
    assert "0x81000001 destroys this root" in node.run("root list").stdout


def test_a_damaged_file_is_noticed_before_the_next_start(node, tpm, tmp_path):
    path = tmp_path / "root.tpm"
    node(add(path, tpm.socket))
    original = path.read_text()
    for name, words in [
        ("private", "the sealed key is damaged"),
        ("public", "the sealed key is damaged"),
        ("storage_key", "another TPM"),
        ("secret", "does not produce the key"),
        ("root", "does not produce the key"),
    ]:
        value = value_in(path, name)
        damaged = with_value(path, name, value[:-1] + ("1" if value.endswith("0") else "0"))
        assert words in node.fails(add(write_secret(tmp_path / "copy", damaged), tpm.socket)), name
    error = node.fails(add(write_secret(tmp_path / "copy", original[:-9]), tpm.socket))
    assert "restore it from a backup" in error and value_in(path, "secret")[:20] not in error
    assert tpm.handles() == 0

    write_secret(path, damaged)
    node.wait_for("tpm:", "failing", "restore the file before the next start")
    write_secret(path, original)
    node.wait_for("tpm:", "healthy")


def test_neither_the_key_nor_the_owner_password_crosses_the_bus(node, tpm, tmp_path):
    def id_of(key):
        message = b"\0\0\0\1keyward root id v1\0" + (128).to_bytes(4, "big")
        return hmac.digest(key, message, "sha256")[:16].hex()

    assert node.root("file:")["Root"].endswith(id_of((node.directory / "root.key").read_bytes()))
    path, password = tmp_path / "root.tpm", write_secret(tmp_path / "password", "wrong\n")
    tpm.set_owner_password(b"the owner's password")
    with bus(tpm) as (device, seen):
        for options in ["", f"--owner-password-file {password}"]:
            assert "rejects the owner password" in node.fails(add(path, device, options))
        write_secret(password, "the owner's password\n")
        seen.clear()
        root = node(add(path, device, f"--owner-password-file {password}"))["RootId"]
        traffic = bytes(seen[:20_000])
    assert bytes.fromhex(value_in(path, "private")) in traffic and b"owner's" not in traffic
    secret = int(value_in(path, "secret"), 16)
    parts = (int.from_bytes(traffic[at : at + 32], "big") for at in range(len(traffic)))
    assert not any(root.endswith(id_of((part ^ secret).to_bytes(32, "big"))) for part in parts)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda response: response[:20] + bytes([response[20] ^ 1]) + response[21:], "altered on the way"),
        (lambda response: response[:2] + b"\xff" * 4 + response[6:], "malformed"),
    ],
)
def test_a_wrong_response_creates_no_root(node, tpm, tmp_path, change, words):
    with bus(tpm, lambda command, response: change(response) if command == UNSEAL else response) as (device, _):
        assert words in node.fails(add(tmp_path / "root.tpm", device))
    assert not (tmp_path / "root.tpm").exists()
    # The TPM may still hold the objects of that connection. They do not block the next one.
    node(add(tmp_path / "root.tpm", tpm.socket))


def test_a_tpm_that_hangs_or_is_full_recovers(node, tpm, tmp_path):
    for _ in range(3):
        tpm.leak_session()
    node(add(tmp_path / "root.tpm", tpm.socket))
    assert tpm.handles() == 0
    tpm.process.send_signal(signal.SIGSTOP)
    assert "did not respond in time" in node.fails(add(tmp_path / "second", tpm.socket, "--timeout-seconds 1"))
    assert node.decrypts()
    tpm.process.send_signal(signal.SIGCONT)
    node(add(tmp_path / "second", tpm.socket))


def test_bad_options_name_the_fix_and_leave_no_file(node, tpm, tmp_path):
    path, regular = tmp_path / "root.tpm", write_secret(tmp_path / "tpm0", "text")
    for device, options, words in [
        (regular, "", "neither a TPM device nor a socket"),
        (tmp_path / "missing", "", "check that the TPM exists"),
        (tpm.socket, "--timeout-seconds 0", "1 to 300"),
        (tpm.socket, f"--owner-password-file {write_secret(tmp_path / 'long', 'x' * 65)}", "at most 64 bytes"),
    ]:
        assert words in node.fails(add(path, device, options))
    usage = node.run(add(path, tpm.socket, "--pcrs 0,24"))
    assert usage.returncode == 2 and "24 is not in 0..=23" in usage.stderr
    assert not path.exists() and regular.read_text() == "text"


def test_the_file_of_another_root_is_refused_without_harmful_advice(node, tpm, tmp_path):
    key, link, other = node.directory / "root.key", tmp_path / "link", tmp_path / "other.key"
    link.symlink_to(key)
    for path in (key, link):
        assert f"already has root {node.root('file:')['Root']}, which uses" in node.fails(add(path, tpm.socket))
    other.touch(0o600)
    other.write_bytes(bytes(range(128, 160)))
    text = write_secret(tmp_path / "text", "name = value\n")
    shares = f"root add 1 shamir --path {other} --needed 2"
    for command in (add(other, tpm.socket), add(text, tpm.socket), shares, f"root add 1 file --path {text}"):
        error = node.fails(command)
        assert "choose another path" in error and "UTF-8" not in error and "remove it" not in error, error


@pytest.mark.parametrize("one_is_absent", [False, True])
def test_a_ninth_root_is_refused_before_anything_is_created(site, tpm, tmp_path, one_is_absent):
    node, ninth = site.machine().initialize(), tmp_path / "ninth"
    root = node(add(tmp_path / "root.tpm", tpm.socket))["RootId"]
    for number in range(6):
        node(f"root add 1 file --path {tmp_path}/{number}.key")
    if one_is_absent:
        tpm.kill()
        node.restart()
    record = (node.directory / "data/roots.toml").read_text()
    for command in ("add 1", f"rotate 1 {root}"):
        assert "8 roots, which is the maximum" in node.fails(f"root {command} file --path {ninth}")
        assert not ninth.exists() and (node.directory / "data/roots.toml").read_text() == record
    if one_is_absent:
        node.wait_for("tpm:", "absent", "swtpm runs")
