"""Roots in PKCS#11 tokens, and `keyward root probe` (docs/operate/roots.md#a-root-in-an-hsm)."""

import json
import os
import re
import subprocess
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from processes import Process
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, accepts_connections, reserve_ports, run, wait_until
from tokens import SOFTHSM, SoftHsm

LABEL, PIN, KEY = "keyward", "pin-271828", "root1"
MECHANISMS = {
    "softhsm": "aes-gcm",
    "cloudhsm": "aes-gcm-token-iv",
    "luna": "aes-gcm-appended-iv",
    "yubihsm": "rsa-oaep-sha256",
    "nethsm": "rsa-oaep-sha256",
    "tpm2": "rsa-oaep-sha256",
}
WITHOUT_SESSION_KEYS = ["yubihsm", "nethsm", "tpm2"]
RESTORED = "00000000000000aa"
CONFIGURATION = """
node = {{ region = "{region}", listen = "{address}", advertise = "{address}", data = "data" }}
tls = {{ certificate = "node.pem", private_key = "node.key", authority = "ca.pem" }}
[root]
provider = "pkcs11"
key_label = "{key}"
pin_file = "pin"
"""


class Host:
    """A machine with a token, and a Region of one node."""

    def __init__(self, binary, directory, port, variables):
        self.binary, self.directory, self.port, self.env = binary, directory, port, os.environ | variables
        self.pin_file, self.record = directory / "pin", directory / "data/roots.toml"
        self.pin_file.touch(0o600)
        self.pin_file.write_text(PIN)

    def call(self, *arguments):
        options = {"capture_output": True, "text": True, "timeout": TIMEOUT_SECONDS}
        return subprocess.run([self.binary, *arguments], check=False, env=self.env, cwd=self.directory, **options)

    def token_options(self, module, key=KEY):
        return ["--module", module, "--token-label", LABEL, "--key-label", key, "--pin-file", self.pin_file]

    def probe(self, module, *options):
        """Returns the exit status and the report."""
        result = self.call("root", "probe", *self.token_options(module), *options, "--output", "json")
        assert result.stdout, result.stderr
        return result.returncode, json.loads(result.stdout)

    def try_init(self, module, **root):
        root = {"module": str(module), "token_label": LABEL} | root
        text = CONFIGURATION.format(region=REGION, address=f"127.0.0.1:{self.port}", key=KEY)
        text += "".join(f'{name} = "{value}"\n' for name, value in root.items() if value)
        (self.directory / "keyward.toml").write_text(text)
        # Some tokens first generate an RSA key.
        return self.call(
            "cluster",
            "init",
            "--keys-may-be-lost",
            "--operator-out=.",
            "--region",
            REGION,
            "--config",
            "keyward.toml",
            "--timeout",
            "60",
        )

    def init(self, module, **root):
        """Creates the Region, and a file that is encrypted with one of its keys."""
        result = self.try_init(module, **root)
        assert result.returncode == 0, result.stderr
        with self.running():
            kinds = ["--kind", "administrator", "--kind", "user"]
            self.keyward("principal", "create", f"arn:aws:iam::{ACCOUNT}:user/app", *kinds, "--out", "app")
            key = json.loads(self.keyward("key", "create", "--output", "json", user="app"))["Arn"]
            (self.directory / "plain").write_text("a secret")
            self.keyward("file", "encrypt", "--key-id", key, "plain", "--out", "sealed", user="app")

    def keyward(self, *arguments, user="operator"):
        files = ["--ca", "ca.pem", "--cert", f"{user}.pem", "--key", f"{user}.key", "--timeout", "60"]
        return run(self.binary, "--endpoint", f"127.0.0.1:{self.port}", *files, *arguments, cwd=self.directory)

    @contextmanager
    def running(self):
        command = [self.binary, "server", "--config", self.directory / "keyward.toml"]
        with Process(command, self.directory / "node.log", env=self.env) as process:
            process.wait_until(lambda: accepts_connections(self.port))
            yield

    def assert_decrypts(self):
        (self.directory / "opened").unlink(missing_ok=True)
        self.keyward("file", "decrypt", "sealed", "--out", "opened", user="app")
        assert (self.directory / "opened").read_text() == "a secret"

    def assert_starts(self):
        with self.running():
            self.assert_decrypts()

    def failed_start(self):
        result = self.call("server", "--config", "keyward.toml")
        assert result.returncode == 1
        return result.stderr

    def roots(self):
        return json.loads(self.keyward("root", "list", "--output", "json"))["Roots"]

    def recorded(self):
        return tomllib.loads(self.record.read_text())["root"]

    def forget_token(self):
        """Leaves the record that release 0.6.0 writes."""
        self.record.write_text(self.record.read_text().partition("[root.token]")[0])


@pytest.fixture
def hsm(tmp_path):
    return SoftHsm(tmp_path / "hsm")


@pytest.fixture
def serial(hsm):
    return hsm.create(LABEL, PIN)


@pytest.fixture
def host(binary, tmp_path, hsm, serial):
    with reserve_ports() as ports:
        yield Host(binary, tmp_path, ports.getsockname()[1] + 1, hsm.env)


def assert_works_as_root(host, module, mechanism):
    host.init(module)
    with host.running():
        host.assert_decrypts()
        host.keyward("cluster", "rotate-domain-key")
        [root] = host.roots()
        assert root["Place"] == f"token {LABEL}, key {KEY}, {mechanism}"
    host.assert_starts()
    assert host.recorded()[0]["token"]["mechanism"] == mechanism
    status, report = host.probe(module)
    assert (status, report["RootId"], report["Mechanism"]) == (0, root["Root"], mechanism)


@pytest.mark.parametrize("device", ["cloudhsm", "luna", *WITHOUT_SESSION_KEYS])
def test_a_region_starts_and_restarts_with_each_device(host, hsm, device):
    assert_works_as_root(host, hsm.module(device), MECHANISMS[device])
    objects = hsm.objects(LABEL, PIN)
    labels = re.findall(r"(?:Secret|Private) Key Object.*\n(?:WARNING.*\n)?  label: +(\w+)", objects)
    assert sorted(labels) == ([KEY, f"{KEY}sign"] if device in WITHOUT_SESSION_KEYS else [KEY])
    assert objects.count("never extractable") == len(labels)


@pytest.fixture
def tpm_host(binary, tmp_path):
    """A host with swtpm. A TPM holds only three keys, so a resource manager stands in for the kernel's."""
    with reserve_ports() as ports, ExitStack() as processes:
        port, bus = ports.getsockname()[1] + 2, tmp_path / "bus"
        variables = {
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path={bus}",
            "TPM2_PKCS11_TCTI": "tabrmd:bus_type=session",
            "TPM2_PKCS11_STORE": str(tmp_path),
            "TPM2_PKCS11_BACKEND": "esysdb",
        }
        host = Host(binary, tmp_path, port - 1, variables)

        def start(is_ready, *command):
            process = processes.enter_context(subprocess.Popen(command, env=host.env))
            processes.callback(process.kill)
            wait_until(lambda: process.poll() is not None or is_ready())
            assert process.poll() is None

        def responds():
            command = ["tpm2_getcap", "--tcti", variables["TPM2_PKCS11_TCTI"], "handles-persistent"]
            return subprocess.run(command, env=host.env, capture_output=True, check=False).returncode == 0

        tpm = ["--tpm2", "--tpmstate", f"dir={tmp_path}", "--flags", "not-need-init,startup-clear"]
        tpm += ["--server", f"type=tcp,port={port},bindaddr=127.0.0.1"]
        tpm += ["--ctrl", f"type=tcp,port={port + 1},bindaddr=127.0.0.1"]
        start(lambda: accepts_connections(port), "swtpm", "socket", *tpm)
        start(bus.exists, "dbus-daemon", "--session", "--nofork", f"--address=unix:path={bus}")
        start(responds, "/usr/sbin/tpm2-abrmd", "--session", "--allow-root", f"--tcti=swtpm:host=127.0.0.1,port={port}")
        yield host


@pytest.mark.integration
def test_a_region_starts_and_restarts_with_the_real_module_of_a_tpm(tpm_host):
    [module] = Path("/usr/lib").glob("*/libtpm2_pkcs11.so.1")

    def tool(*arguments):
        return run("pkcs11-tool", "--module", module, *arguments, env=tpm_host.env)

    tool("--slot-index", "0", "--init-token", "--label", LABEL, "--so-pin", "31415926")
    tool("--token-label", LABEL, "--login", "--login-type", "so", "--so-pin", "31415926", "--init-pin", "--pin", PIN)
    assert tpm_host.probe(module)[0] == 4
    status, report = tpm_host.probe(module, "--temporary-keys")
    assert (status, results(report["StoreKeys"])) == (0, ["fails", "fails", "fails"])
    assert "Object" not in tool("--token-label", LABEL, "--pin", PIN, "--list-objects")
    assert_works_as_root(tpm_host, module, "rsa-oaep-sha256")


@pytest.mark.parametrize(
    ("device", "mechanism", "reason"),
    [
        ("keeps_zeros", "aes-gcm-token-iv", "initialization vector"),
        ("ignores_aad", "aes-gcm", "accepts a value that was altered"),
        ("yubihsm", "aes-gcm", "lists none"),
        ("softhsm", "rsa-oaep-sha256", "C_DecryptInit"),
    ],
)
def test_a_named_mechanism_that_is_unsafe_or_fails_leaves_no_key(host, hsm, device, mechanism, reason):
    result = host.try_init(hsm.module(device), mechanism=mechanism)
    assert result.returncode == 1 and "no mechanism works" in result.stderr and reason in result.stderr, result.stderr
    assert hsm.objects(LABEL, PIN) == ""


def test_named_mechanisms_are_recorded_where_the_previous_release_ignores_them(host, serial):
    host.init(SOFTHSM, mechanism="aes-key-wrap-pad", token_serial=serial)
    with host.running():
        [first] = host.roots()
        options = host.token_options(SOFTHSM, "root2")
        host.keyward("root", "add", "1", "pkcs11", *options, "--mechanism", "rsa-oaep-sha1")
    mechanisms = [root["token"]["mechanism"] for root in host.recorded()]
    assert mechanisms == ["aes-key-wrap-pad", "rsa-oaep-sha1"]
    earlier = {"provider", "module", "token_label", "key_label", "pin_file", "pin_retry", "timeout_seconds"}
    assert all(set(root["spec"]) == earlier for root in host.recorded())
    with host.running():
        assert sorted(root["Place"].split(", ")[-1] for root in host.roots()) == mechanisms
        host.keyward("root", "remove", "1", first["Root"])
    host.assert_starts()


@pytest.mark.parametrize("named_by", ["token_label", "token_serial"])
def test_a_token_that_was_restored_with_another_serial_number_works(host, hsm, serial, named_by):
    host.init(SOFTHSM, **({"token_label": None, "token_serial": serial} if named_by == "token_serial" else {}))
    hsm.change_serial(serial, RESTORED)
    host.assert_starts()
    assert host.recorded()[0]["token"]["serial"] == RESTORED


def test_a_second_token_with_the_label_gets_no_pin_while_the_first_is_there(host, hsm, serial):
    host.init(hsm.module("softhsm"))
    hsm.create(LABEL, "another-pin")
    host.assert_starts()
    assert set(hsm.logins()) == {f"{serial} ok"}


def test_another_token_with_the_label_gets_the_pin_once_although_it_shows_no_count(host, hsm, serial, tmp_path):
    host.init(hsm.module("cloudhsm"))
    twin, files = hsm.create(LABEL, "another-pin"), hsm.files(serial)
    files.rename(tmp_path / "away")
    for _ in range(3):
        assert f'"{twin}" has the root\'s label but rejected its PIN' in host.failed_start()
    (tmp_path / "away").rename(files)
    hsm.change_serial(serial, RESTORED)
    host.assert_starts()
    assert [login for login in hsm.logins() if twin in login] == [f"{twin} wrong"]


def test_the_id_of_the_key_finds_the_token_of_an_earlier_record(host, hsm, serial):
    module = hsm.module("softhsm")
    host.init(module)
    # This token has the same label and PIN, and another key with the root's label.
    twin = hsm.create("twin", PIN)
    hsm.tool("twin", PIN, "--keygen", "--key-type", "AES:32", "--label", KEY, "--id", "11" * 16, "--sensitive")
    path = hsm.files(twin) / "token.object"
    path.write_bytes(path.read_bytes().replace(b"twin".ljust(32), LABEL.encode().ljust(32)))
    host.forget_token()
    host.assert_starts()
    assert host.recorded()[0]["token"] == {"mechanism": "aes-gcm", "label": LABEL, "serial": serial}

    logins = hsm.logins()
    result = host.call("root", "probe", *host.token_options(module))
    assert result.returncode == 1 and "several tokens have the label" in result.stderr
    assert hsm.logins() == logins
    assert host.probe(module, "--token-serial", twin)[1]["RootId"] == "pkcs11:" + "11" * 16


def results(rows):
    return [row["Result"] for row in rows]


@pytest.mark.parametrize("device", MECHANISMS)
def test_the_probe_changes_nothing_and_says_what_it_could_not_try(host, hsm, serial, device):
    def objects():
        return {path.name for path in hsm.files(serial).iterdir()}

    module, before = hsm.module(device), objects()
    # An object that was stored and destroyed again would change the time of the directory.
    changed = hsm.files(serial).stat().st_mtime_ns
    status, report = host.probe(module)
    assert (hsm.logins(), hsm.files(serial).stat().st_mtime_ns) == ([f"{serial} ok"], changed)
    assert (report["Serial"], report["RootId"]) == (serial, None)
    if device in WITHOUT_SESSION_KEYS:
        assert (status, report["AsRoot"], report["Mechanism"]) == (4, "untried", None)
        assert results(report["StoreKeys"]) == ["fails", "untried", "untried"]
        status, report = host.probe(module, "--temporary-keys")
    assert (status, report["AsRoot"], report["Mechanism"]) == (0, "works", MECHANISMS[device])
    assert report["Mechanisms"][-1]["Milliseconds"] > 0
    lacking = {"yubihsm": ["fails", "works", "works"], "nethsm": ["fails"] * 3, "tpm2": ["fails"] * 3}
    assert results(report["StoreKeys"]) == lacking.get(device, ["works"] * 3)
    assert objects() == before


def test_the_probe_fails_for_a_mechanism_that_does_not_work_and_tries_a_wrong_pin_once(host, hsm, serial):
    options = host.token_options(hsm.module("luna"))
    result = host.call("root", "probe", *options, "--mechanism", "aes-gcm")
    assert result.returncode == 1
    assert re.search(r"^aes-gcm +fails +C_EncryptInit returned MechanismParamInvalid$", result.stdout, re.MULTILINE)
    assert "aes-gcm does not work in this token" in result.stderr
    host.pin_file.unlink()
    assert "name the file that holds the token's user PIN" in host.call("root", "probe", *options).stderr
    host.pin_file.touch(0o600)
    host.pin_file.write_text("wrong-pin")
    for message in ["rejected this PIN", "a wrong PIN was entered"]:
        result = host.call("root", "probe", *options)
        assert "--pin-retry" in result.stderr and "restart" not in result.stderr
        assert result.returncode == 1 and message in result.stderr and "wrong-pin" not in result.stderr
    assert hsm.logins() == [f"{serial} ok", f"{serial} wrong"]
