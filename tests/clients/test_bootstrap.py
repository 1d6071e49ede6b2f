"""A Region forms by itself (docs/operate/bootstrap.md), and `cluster init` and `cluster join` can be scripted."""

import asyncio
import contextlib
import json
import math
import pathlib
import shlex
import shutil
import subprocess
import threading

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from environment import without_settings
from node_keys import clear_keys
from processes import Process, probe
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, accepts_connections, reserve_ports, run, wait_until

BACKUP = f"arn:aws:iam::{ACCOUNT}:user/backup"
PEM, CLEAR = serialization.Encoding.PEM, serialization.NoEncryption()


class Node:
    """A machine that is configured by variables only. Its volume is one directory."""

    def __init__(self, site, number):
        self.site, self.volume = site, site.directory / f"node-{number}"
        self.port, self.observe = site.base + number, site.base + 10 + number
        self.address = f"127.0.0.1:{self.port}"
        self.log, self.invitation = self.volume.with_suffix(".log"), self.volume.with_suffix(".invitation")
        self.invitation.touch(0o600)
        self.process, self.wrapper, self.settings = None, [], {}

    def variables(self):
        files = self.site.files
        settings = {
            "NODE_REGION": REGION,
            "NODE_LISTEN": f"127.0.0.1:{self.port}",
            "NODE_ADVERTISE": self.address,
            "NODE_DATA": self.volume / "data",
            "NODE_DRAIN_SECONDS": 0,
            "TLS_CERTIFICATE": self.volume / "node.pem",
            "TLS_PRIVATE_KEY": self.volume / "node.key",
            "TLS_AUTHORITY": self.volume / "ca.pem",
            "ROOT_PROVIDER": "file",
            "ROOT_PATH": self.volume / "root.key",
            "OBSERVE_LISTEN": f"127.0.0.1:{self.observe}",
            "BOOTSTRAP_PEERS": ",".join(node.address for node in self.site.nodes),
            "BOOTSTRAP_SECRET_FILE": files / "bootstrap.secret",
            "BOOTSTRAP_OPERATOR_KEY": files / "operator.pub",
            "BOOTSTRAP_BACKUP_KEY": files / "backup.pub",
            "BOOTSTRAP_RECOVERY_KEY": files / "recovery.key.pub",
            "BOOTSTRAP_INVITATION_FILE": self.invitation,
            "BOOTSTRAP_AWAIT_OPERATOR": "false",
            "BOOTSTRAP_KEYS_MAY_BE_LOST": "true",
        } | self.settings
        return {f"KEYWARD_{name}": str(value) for name, value in settings.items() if value is not None}

    def start(self):
        command = [*self.wrapper, self.site.binary, "server"]
        self.process = Process(command, self.log, env=self.site.clean | self.variables())

    def kill(self):
        if self.process:
            self.process.kill()

    def get(self, path):
        """Returns the status and the text of a health check."""
        self.process.assert_runs()
        return probe(f"127.0.0.1:{self.observe}", path)

    def waits_for(self, words):
        wait_until(lambda: words in self.get("/readyz")[1])
        assert (self.get("/readyz")[0], self.get("/livez")[0]) == (503, 200)
        assert words in self.log.read_text()

    def wait_ready(self):
        wait_until(lambda: self.get("/readyz")[0] == 200)


class Site:
    """Machines, and the files of `cluster prepare`."""

    def __init__(self, binary, directory, base):
        self.binary, self.directory, self.base = binary, directory, base
        self.clean = without_settings()
        self.files, self.nodes, self.operator, self.wrapper = directory / "files", [], {}, []
        self.succeeds("cluster prepare files")

    def add(self, count):
        self.nodes = [Node(self, number) for number in range(1, count + 1)]
        return self.nodes

    def call(self, line, env=None):
        command = [*self.wrapper, self.binary, *shlex.split(line)]
        env = self.clean | (self.operator if env is None else env)
        options = {"cwd": self.directory, "stdin": subprocess.DEVNULL, "timeout": 3 * TIMEOUT_SECONDS}
        return subprocess.run(command, env=env, check=False, capture_output=True, text=True, **options)

    def succeeds(self, line, env=None):
        result = self.call(line, env)
        assert result.returncode == 0, result.stderr
        return result

    def fails(self, line, env=None):
        result = self.call(line, env)
        assert result.returncode != 0, result.stdout
        return result.stderr

    def json(self, line, env=None):
        return json.loads(self.succeeds(f"{line} --output json", env).stdout)

    def claim_line(self, key, out, nodes=None, secret="files/bootstrap.secret"):
        endpoints = ",".join(node.address for node in nodes or self.nodes)
        return f"cluster claim --endpoint {endpoints} --secret-file {secret} --key files/{key}.key --out {out}"

    def claim(self, key, out, nodes=None, options=""):
        """Returns the variables that `cluster claim` prints."""
        lines = self.succeeds(f"{self.claim_line(key, out, nodes)} {options}", {}).stdout.splitlines()
        variables = dict(shlex.split(line)[1].split("=", 1) for line in lines if line.startswith("export "))
        return variables | {"KEYWARD_TIMEOUT": "60"}

    def wait_for_voters(self, ids):
        """Waits until exactly these nodes vote and respond."""

        def status():
            result = self.call("cluster status --output json")
            status = json.loads(result.stdout) if result.returncode == 0 else {"Nodes": []}
            voters = [node["Node"] for node in status["Nodes"] if node["Role"] == "voter" and node["Up"]]
            return voters == ids

        wait_until(status)

    def form(self):
        self.operator = self.claim("operator", "operator")
        self.wait_for_voters(list(range(1, len(self.nodes) + 1)))


def empty_site(binary, tmp_path):
    with reserve_ports() as ports:
        site = Site(binary, tmp_path, ports.getsockname()[1])
        yield site
        for node in site.nodes:
            node.kill()


@pytest.fixture
def site(binary, tmp_path):
    yield from empty_site(binary, tmp_path)


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_by_default_only_an_operator_founds_and_the_region_has_the_backup_rule(site):
    nodes = site.add(2)
    found = f"cluster found --secret-file files/bootstrap.secret --endpoint {nodes[0].address},{nodes[1].address}"
    defaults = {"BOOTSTRAP_AWAIT_OPERATOR": None, "BOOTSTRAP_KEYS_MAY_BE_LOST": None}
    nodes[0].settings = defaults | {"BOOTSTRAP_RECOVERY_KEY": None}
    nodes[0].start()
    nodes[0].waits_for("To take that risk instead, set bootstrap.keys_may_be_lost")
    assert "has not formed in time" in site.fails(f"{found} --timeout 0")
    nodes[0].kill()
    for number in range(2):
        for node in nodes:
            node.settings = defaults
            node.start()
        for node in nodes:
            node.waits_for("`keyward cluster found`")
        assert "keyward cluster found" in site.fails(site.claim_line("operator", "early") + " --timeout 0")
        for _ in range(2):
            site.succeeds(found)
        site.operator = site.claim("operator", f"operator-{number}")
        assert [it["Name"] for it in site.json("risk list")["Risks"]] == ["root-in-file"]
        for node in nodes:
            node.kill()
            shutil.rmtree(node.volume)


def test_peers_found_one_region_and_a_lost_founder_needs_an_invitation(site):
    first, second, third = site.add(3)
    third.start()
    first.start()
    for node in [third, first]:
        node.waits_for(f"{second.address}: no answer")
    assert "has not formed in time" in site.fails(site.claim_line("operator", "operator") + " --timeout 0")
    second.invitation.write_text("this is no invitation")
    second.start()
    site.form()

    # Any member answers, and the second run changes nothing.
    site.claim("operator", "again", [third], "--recovery-key files/recovery.key")
    before = contents(site.directory / "again")
    assert not site.json(site.claim_line("operator", "again", secret="missing"), {})["Fetched"]
    assert contents(site.directory / "again") == before
    assert before["ca.pem"] == (first.volume / "ca.pem").read_bytes()
    site.succeeds("snapshot save snapshot")
    site.succeeds("snapshot verify snapshot --recovery-key files/recovery.key", {})

    first.kill()
    shutil.rmtree(first.volume)
    first.start()
    first.waits_for("an invitation, because the Region exists")
    # Only the other two may be asked from here on.
    site.operator["KEYWARD_ENDPOINTS"] = f"{second.address},{third.address}"
    for node in [second, third]:
        node.wait_ready()
    first.invitation.write_text(wait_until(lambda: site.call("cluster invite").stdout))
    first.waits_for("keyward cluster remove 1")
    site.succeeds("cluster remove 1")
    invited = site.json("cluster invite")
    first.invitation.write_text(invited["Token"])
    site.wait_for_voters([2, 3, invited["NodeId"]])
    assert "PRIVATE" not in first.log.read_text()

    # With data, neither the missing secret nor the used invitation matters.
    first.kill()
    first.settings["BOOTSTRAP_SECRET_FILE"] = site.directory / "missing"
    first.start()
    first.wait_ready()
    # The authority was replaced, and a claim returns the new one.
    site.claim("backup", "backup", [second])
    assert (site.directory / "backup/ca.pem").read_bytes() == (first.volume / "ca.pem").read_bytes() != before["ca.pem"]


def test_killed_peers_end_in_one_region(site):
    founder, second, third = site.add(3)
    for node in site.nodes:
        node.start()
    # Each kill hits the step after the line, or a later one.
    for node, line in [(founder, "this node founds the Region"), (second, "enters it"), (third, "enters it")]:
        wait_until(lambda node=node, line=line: line in node.log.read_text())
        node.kill()
        assert not clear_keys(node.volume)
        node.start()
    site.form()
    assert len({(node.volume / "ca.pem").read_bytes() for node in site.nodes}) == 1
    assert not any(clear_keys(node.volume) for node in site.nodes)


def test_a_founder_that_fails_midway_starts_over(site):
    (node,) = site.add(1)
    # The audit trail is opened after the certificates and the stores are created.
    node.settings["AUDIT_DIRECTORY"] = node.volume / "data/roots.toml/audit"
    node.start()
    assert node.process.wait(TIMEOUT_SECONDS) != 0
    draft = (node.volume / "ca.pem").read_bytes()
    assert (node.volume / "data/state").exists()
    without_section = {name: value for name, value in node.variables().items() if "BOOTSTRAP" not in name}
    assert "put the section [bootstrap] back" in site.fails("server", without_section)
    node.settings.clear()
    node.start()
    site.form()
    assert (node.volume / "ca.pem").read_bytes() != draft


def test_peers_that_disagree_say_so_and_found_nothing(site):
    first, second = site.add(2)
    site.succeeds("cluster prepare other")
    other = site.directory / "other"
    first.start()
    for setting, value, words in [
        ("BOOTSTRAP_SECRET_FILE", other / "bootstrap.secret", "its bootstrap secret is a different one"),
        ("BOOTSTRAP_PEERS", f"{first.address},{second.address},127.0.0.1:{site.base + 9}", "has bootstrap.peers = ["),
        ("NODE_REGION", "us-east-1", "has node.region = "),
        ("BOOTSTRAP_BACKUP_RULE", "true", "has bootstrap.backup_rule = "),
        ("BOOTSTRAP_OPERATOR_KEY", other / "operator.pub", "has bootstrap.operator_key = "),
    ]:
        second.settings = {setting: value}
        second.start()
        first.waits_for(words)
        second.waits_for(words)
        second.process.terminate()
        assert second.process.wait() == 0
    assert not any((node.volume / "node.pem").exists() for node in site.nodes)


def test_no_second_founding_after_all_data_is_lost(site):
    (node,) = site.add(1)
    node.start()
    node.wait_ready()
    node.kill()
    shutil.rmtree(node.volume / "data")
    # The certificate shows that there was a Region.
    node.start()
    node.waits_for("restore a snapshot")
    node.kill()
    shutil.rmtree(node.volume)
    for settings, words in [
        ({"BOOTSTRAP_PEERS": None}, "bootstrap.peers is empty"),
        ({"BOOTSTRAP_SECRET_FILE": site.directory / "removed"}, "removed, or an invitation"),
    ]:
        node.settings = settings
        node.start()
        node.waits_for(words)
        node.kill()
        # A restore needs an empty directory.
        assert not list((node.volume / "data").iterdir())


def test_bad_files_stop_the_start(site):
    (node,) = site.add(1)
    weak = rsa.generate_private_key(65537, 2048).public_key()
    for setting, content, words in [
        ("SECRET_FILE", b"0123456789", "32 to 1024 random characters"),
        ("SECRET_FILE", b"ab" * 20, "32 to 1024 random characters"),
        ("OPERATOR_KEY", (site.files / "operator.key").read_bytes(), "holds a private key"),
        ("OPERATOR_KEY", weak.public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo), "must be ECDSA"),
        ("BACKUP_KEY", (site.files / "operator.pub").read_bytes(), "a key of its own"),
    ]:
        file = site.directory / "bad"
        file.touch(0o600)
        file.write_bytes(content)
        node.settings = {f"BOOTSTRAP_{setting}": file}
        for command in ["config check", "server"]:
            assert words in site.fails(command, node.variables())
    for peers, words in [("kms-1", "expected HOST:PORT"), (f"{node.address},{node.address}", "twice")]:
        node.settings = {"BOOTSTRAP_PEERS": peers}
        assert words in site.fails("config check", node.variables())
    node.settings = {}
    site.succeeds("config check", node.variables())


def test_prepare_keeps_its_files(site):
    before = contents(site.files)
    site.succeeds("cluster prepare files")
    assert contents(site.files) == before
    assert all(path.stat().st_mode & 0o077 == 0 for path in site.files.iterdir() if path.suffix != ".pub")
    (site.files / "backup.key").unlink()
    assert "its private key does not" in site.fails("cluster prepare files")


def test_a_claim_needs_the_secret_and_the_key_and_ends_with_a_revocation(site):
    (node,) = site.add(1)
    # What Helm can generate: a key in SEC 1, and a certificate for it.
    key = ec.generate_private_key(ec.SECP256R1())
    (site.files / "backup.key").write_bytes(
        key.private_bytes(PEM, serialization.PrivateFormat.TraditionalOpenSSL, CLEAR)
    )
    run("openssl", "req", "-x509", "-key", "backup.key", "-subj", "/CN=any", "-out", "backup.pub", cwd=site.files)
    node.start()
    site.form()
    site.succeeds("cluster prepare other")
    assert "a different one" in site.fails(site.claim_line("operator", "none", secret="other/bootstrap.secret"), {})
    assert "no valid certificate for this key" in site.fails(site.claim_line("../other/operator", "none"), {})
    assert not contents(site.directory / "none")

    backup = site.claim("backup", "backup")
    site.succeeds("backup run --to store --keys-may-be-lost", backup)
    assert "AccessDenied" in site.fails("cluster invite", backup)
    site.succeeds(f"principal disable {BACKUP}")
    assert "no valid certificate for this key" in site.fails(site.claim_line("backup", "none"), {})
    site.succeeds(f"principal enable {BACKUP}")
    copy = site.claim("backup", "copy")
    certificate = x509.load_pem_x509_certificate((site.directory / "backup/certificate.pem").read_bytes())
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert lifetime.days in (89, 90)
    site.succeeds(f"principal revoke {BACKUP} {certificate.serial_number:x}")
    for variables in [backup, copy]:
        assert "revoked" in site.fails("cluster ca", variables)
    assert "no valid certificate for this key" in site.fails(site.claim_line("backup", "none"), {})
    records = site.succeeds("audit query --output json").stdout
    assert "FoundRegion" in records and "ClaimCertificate" in records

    (site.files / "bootstrap.secret").rename(site.directory / "secret")
    assert "has no bootstrap secret" in site.fails(site.claim_line("operator", "none", secret="secret"), {})


@pytest.mark.integration
def test_claims_renew_the_certificate(site):
    (node,) = site.add(1)
    library = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))
    expiries = []
    for days in [0, 50, 100]:
        site.wrapper = node.wrapper = ["env", f"LD_PRELOAD={library}", f"FAKETIME=+{days}d", "DONT_FAKE_MONOTONIC=1"]
        node.start()
        node.wait_ready()
        if days:
            wait_until(lambda: "renewed its certificate" in node.log.read_text())
        expiries.append(site.json(site.claim_line("backup", f"day-{days}"), {})["NotAfter"])
        node.kill()
    assert expiries[0] < expiries[1] < expiries[2]


@pytest.mark.integration
def test_members_find_each_other_after_all_addresses_have_changed(site):
    hosts, switch = site.directory / "hosts", site.directory / "nsswitch.conf"
    switch.write_text("hosts: files\n")
    hosts.write_text("127.0.0.11 kms-1\n127.0.0.12 kms-2\n")
    script = 'mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/nsswitch.conf && shift && exec "$@"'
    site.wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, hosts, switch]
    if site.call("--version").returncode != 0:
        pytest.skip("this machine allows no mount namespace")
    first, _, third = site.add(3)

    def start(node, network):
        node.settings["NODE_LISTEN"] = f"127.0.0.{network}{site.nodes.index(node) + 1}:{node.port}"
        node.start()

    for number, node in enumerate(site.nodes, 1):
        node.address, node.wrapper = f"kms-{number}:{node.port}", site.wrapper
    for node in site.nodes:
        start(node, 1)
    first.waits_for(f"{third.address}: the name does not resolve")
    hosts.write_text("127.0.0.11 kms-1\n127.0.0.12 kms-2\n127.0.0.13 kms-3\n")
    site.form()
    for node in site.nodes:
        node.kill()
    # The nodes start while their names still have the old addresses.
    for node in site.nodes:
        start(node, 2)
    wait_until(lambda: all(node.get("/livez")[0] == 200 for node in site.nodes))
    hosts.write_text("127.0.0.21 kms-1\n127.0.0.22 kms-2\n127.0.0.23 kms-3\n")
    for node in site.nodes:
        node.wait_ready()
    site.wait_for_voters([1, 2, 3])


@pytest.fixture
def initialized(site):
    """A Region of one node from `cluster init`, and an invitation in the file `invitation`."""
    (node,) = site.add(1)
    aws, observe = f"127.0.0.1:{site.base + 20}", f"127.0.0.1:{node.observe}"
    addresses = f"--address {node.address} --listen {node.address} --observe {observe} --aws {aws}"
    result = site.succeeds(
        f"cluster init --keys-may-be-lost --root file --operator-out one --config one/keyward.toml --data data {addresses} --name kms.test"
    )
    assert "ERROR" not in result.stderr
    node.variables = lambda: {
        "KEYWARD_CONFIG": str(site.directory / "one/keyward.toml"),
        "KEYWARD_NODE_DRAIN_SECONDS": "0",
    }
    node.start()
    node.wait_ready()
    site.operator = {"KEYWARD_ENDPOINTS": node.address, "KEYWARD_CA": "one/ca.pem", "KEYWARD_TIMEOUT": "60"}
    site.operator |= {"KEYWARD_CERT": "one/operator.pem", "KEYWARD_KEY": "one/operator.key"}
    (site.directory / "invitation").touch(0o600)
    (site.directory / "invitation").write_text(site.json("cluster invite")["Token"])
    return site


def test_init_and_join_in_a_script(initialized):
    site, two = initialized, initialized.directory / "two"
    assert (site.directory / "one").stat().st_mode & 0o027 == 0
    assert accepts_connections(site.base + 20)
    certificate = x509.load_pem_x509_certificate((site.directory / "one/node.pem").read_bytes())
    assert x509.DNSName("kms.test") in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value

    address = f"127.0.0.1:{site.base + 2}"
    join, variables = (
        f"cluster join invitation --config two/keyward.toml --data two/data --listen {address}",
        {"KEYWARD_ADVERTISE": address},
    )
    # None of these uses up the invitation.
    two.mkdir()
    shutil.copy(site.directory / "one/root.key", two / "root.key")
    assert "root belongs to node 1" in site.fails(join, variables)
    (two / "root.key").chmod(0o644)
    assert "root.key" in site.fails(join, variables)
    (two / "root.key").unlink()
    assert "timers differ" in site.fails(join, variables | {"KEYWARD_TIMERS": "quick"})
    assert "cannot create" in site.fails(
        join, variables | {"KEYWARD_AUDIT_DIRECTORY": str(site.directory / "invitation/audit")}
    )

    stderr = site.succeeds(join, variables).stderr
    # Only a very slow machine has something to report.
    assert "ERROR" not in stderr and ("cannot be added" not in stderr or "still waiting" in stderr)
    assert address in (two / "keyward.toml").read_text()
    assert site.json(join, {})["NodeId"] == 2
    (site.directory / "invitation").write_text(site.json("cluster invite")["Token"])
    assert "this machine has a node" in site.fails(join, {})


def test_join_completes_a_configuration_that_has_only_a_root(initialized):
    site, config = initialized, initialized.directory / "two/keyward.toml"
    address = f"127.0.0.1:{site.base + 2}"
    join = f"cluster join invitation --config {config} --data two/data --address {address} --listen {address}"
    config.parent.mkdir()
    for text, why in [
        ('provider = "file"', "line 1, column 1: missing field `path`"),
        ('provider = "tpm"\npath = "a"', "pcrs"),
    ]:
        config.write_text(f"[root]\n{text}\n")
        assert why in site.fails(join, {})
        assert config.read_text() == f"[root]\n{text}\n"
    config.write_text('[root]\nprovider = "file"\npath = "chosen.key"\n')
    assert site.json(join, {})["NodeId"] == 2
    assert address in config.read_text() and config.with_name("chosen.key").exists()


@contextlib.contextmanager
def forwarded(port, target, bytes_max=math.inf):
    """Forwards the connections to a port to another one, and closes each once it has carried that many bytes."""

    async def copy(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            carried = 0
            while (data := await reader.read(65536)) and (carried := carried + len(data)) <= bytes_max:
                writer.write(data)

    async def forward(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target)
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async def serve():
        server = await asyncio.start_server(forward, "127.0.0.1", port)
        await asyncio.to_thread(stop.wait)
        server.close()

    stop = threading.Event()
    thread = threading.Thread(target=asyncio.run, args=[serve()])
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def join_behind_closed_port(site):
    addresses = f"--address 127.0.0.1:{site.base + 3} --listen 127.0.0.1:{site.base + 2}"
    return f"cluster join invitation --config two/keyward.toml --data two/data {addresses}"


def test_a_join_that_has_timed_out_continues(initialized):
    site, join = initialized, join_behind_closed_port(initialized)
    assert "run the same command again" in site.fails(f"{join} --timeout 1", {})
    with forwarded(site.base + 3, site.base + 2):
        assert site.json(join, {})["NodeId"] == 2


def test_a_learner_finishes_its_join_after_another_node_was_removed(initialized):
    site, join = initialized, join_behind_closed_port(initialized)
    address = f"127.0.0.1:{site.base + 4}"
    other = f"--config other/keyward.toml --data other/data --address {address} --listen {address}"
    site.succeeds(f"cluster join invitation {other}", {})
    # No connection carries this entry, so the next node stays a learner with the certificate that it joined with.
    statement = {"Sid": "a" * 25_000, "Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": "*", "Resource": "*"}
    (site.directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    site.succeeds(f"principal create arn:aws:iam::{ACCOUNT}:user/admin --kind administrator --out admin")
    site.succeeds("key create --policy policy.json --cert admin.pem --key admin.key")
    for name in ("invitation", "unused"):
        (site.directory / name).touch(0o600)
        (site.directory / name).write_text(site.json("cluster invite")["Token"])
    with forwarded(site.base + 3, site.base + 2, bytes_max=20_000):
        wait_until(lambda: site.fails(f"{join} --timeout 3", {}) and len(site.json("cluster status")["Nodes"]) == 3)

    site.succeeds("cluster remove 2")
    with forwarded(site.base + 3, site.base + 2):
        assert site.json(join, {})["NodeId"] == 3
    assert "the invitation has ended" in site.fails(f"cluster join unused {other.replace('other/', 'late/')}", {})


@pytest.mark.integration
def test_join_waits_as_long_as_its_timeout(initialized):
    site = initialized
    command = [site.binary, *shlex.split(join_behind_closed_port(site)), "--timeout", str(TIMEOUT_SECONDS)]
    with subprocess.Popen(command, cwd=site.directory, env=site.clean, stderr=subprocess.PIPE, text=True) as join:
        # The command reports its first error after 15 s.
        assert any("still waiting" in line for line in join.stderr)
        with forwarded(site.base + 3, site.base + 2):
            assert join.wait() == 0
