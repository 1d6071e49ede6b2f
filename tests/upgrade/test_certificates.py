"""Clients keep working when removals of nodes replace the authority, in new Regions and in those of 0.1.0."""

import hashlib
import shutil
import ssl
import stat
import subprocess
import sys

import pytest
from stored_objects import FILE_ROOT, user
from stored_regions import HOST, Node
from support import REGION, TIMEOUT_SECONDS, wait_until
from test_stored_data import empty, old  # noqa: F401 (fixtures)

LATER_REGION = "ap-south-1"
REMOVALS = 5
# The default of jdk.tls.maxCertificateChainLength.
JAVA_CHAIN_MAX = 10
PYTHON = """
import socket, ssl, sys
host, port, ca, certificate, key = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
context.verify_flags |= ssl.VERIFY_X509_STRICT
context.load_cert_chain(certificate, key)
context.wrap_socket(socket.create_connection((host, port)), server_hostname=host).close()
"""
JAVASCRIPT = """
const [host, port, ...files] = process.argv.slice(1);
const [ca, cert, key] = files.map((file) => fs.readFileSync(file));
tls.connect({ host, port, ca, cert, key }, () => process.exit());
"""


def run(node, *command):
    """Runs a program on the clock of the Region."""
    deployment = node.deployment
    options = {"cwd": deployment.directory, "env": deployment.clock.environment(), "timeout": TIMEOUT_SECONDS}
    return subprocess.run(list(map(str, command)), check=False, input="", capture_output=True, text=True, **options)


def failing_clients(node, ca, timeout=60):
    """Returns the TLS libraries that do not accept the node with this CA file, and their errors."""
    certificate, key = f"{REGION}/admin.pem", f"{REGION}/admin.key"
    arguments = [*node.address.split(":"), ca, certificate, key]
    strict = ["-x509_strict", "-verify_return_error", "-verify_ip", HOST, "-CAfile", ca]
    results = {
        "openssl": run(
            node, "openssl", "s_client", "-connect", node.address, *strict, "-cert", certificate, "-key", key
        ),
        "python": run(node, sys.executable, "-c", PYTHON, *arguments),
        "node": run(node, "node", "-e", JAVASCRIPT, *arguments),
        "rustls": node.run("key", "list", "--ca", ca, "--timeout", timeout),
    }
    return {name: result.stderr[-300:] for name, result in results.items() if result.returncode}


def configure(node):
    shutil.rmtree(node.directory, ignore_errors=True)
    node.directory.mkdir()
    node.config.write_text(
        f'[node]\nregion = "{node.region}"\nlisten = "{node.address}"\ndata = "data"\n'
        '[tls]\ncertificate = "node.pem"\nprivate_key = "node.key"\nauthority = "ca.pem"\n'
        f"[root]\n{FILE_ROOT}\n[hsm]\nallow_unlocked = true\n"
    )


def initialize(node):
    configure(node)
    node(
        "cluster",
        "init",
        "--keys-may-be-lost",
        "--config",
        node.config,
        "--region",
        node.region,
        "--operator-out",
        node.directory,
    )
    node.start()
    create_caller(node, "admin")


def create_caller(node, name):
    kinds = ["--kind", "administrator", "--kind", "user"]
    node("principal", "create", user(f"{name}-{node.region}"), *kinds, "--out", f"{node.region}/{name}")
    return f"{node.region}/{name}"


def remove_a_node(first):
    """Adds a node and removes it. Returns the output of the removal."""
    node = first.deployment.further_node(REGION, "further")
    configure(node)
    node_id = node("cluster", "join", "--config", node.config, stdin=first("cluster", "invite")["Token"])["NodeId"]
    node.start()
    wait_until(lambda: [member["Role"] for member in first("cluster", "status")["Nodes"]] == ["voter"] * 2)
    output = first.text("cluster", "remove", node_id, "--output", "table")
    node.kill()
    return output


def save_authority(node, name):
    """Saves the current CA file, once the node presents a certificate of that authority."""
    path = node.deployment.directory / name
    path.write_text(node.text("cluster", "ca", "--output", "table"))
    wait_until(lambda: (node.directory / "ca.pem").read_text() == path.read_text())
    return path


@pytest.fixture
def commit():
    """Version 0.1.0. Its first Region has removed a node already, and still has its original CA file."""
    return "ac50cd6"


@pytest.fixture(params=["new", "0.1.0"])
def region(request):
    """The only node of a running Region, and a copy of the Region's original CA file."""
    node = request.getfixturevalue("empty" if request.param == "new" else "old").eu
    if request.param == "new":
        initialize(node)
    original = shutil.copy(node.directory / "ca.pem", node.deployment.directory / "original.pem")
    if request.param != "new":
        node.deployment.open()
        node.deployment.link()
    return node, original


def test_certificates_pass_strict_verification(region):
    node, original = region
    wait_until(lambda: not failing_clients(node, original))
    caller, ca = create_caller(node, "strict"), save_authority(node, "current.pem")
    verified = run(node, "openssl", "verify", "-x509_strict", "-purpose", "sslclient", "-CAfile", ca, f"{caller}.pem")
    assert verified.returncode == 0, verified.stderr


def test_every_ca_file_and_every_caller_outlives_five_removals(region):
    node, original = region
    deployment = node.deployment
    (node.directory / "ca.pem").chmod(0o604)
    files, callers = [original, save_authority(node, "0.pem")], [f"{REGION}/admin"]
    for removal in range(1, REMOVALS + 1):
        assert "keyward cluster ca --out" in remove_a_node(node)
        files.append(save_authority(node, f"{removal}.pem"))
        callers.append(create_caller(node, f"caller-{removal}"))
    assert len({file.read_text() for file in files[1:]}) == REMOVALS + 1
    presented = run(node, "openssl", "s_client", "-connect", node.address, "-showcerts").stdout
    assert REMOVALS < presented.count("BEGIN CERTIFICATE") <= JAVA_CHAIN_MAX
    assert stat.S_IMODE((node.directory / "ca.pem").stat().st_mode) == 0o604
    assert {file.name: failing_clients(node, file) for file in files} == {file.name: {} for file in files}

    later = Node(deployment, LATER_REGION, LATER_REGION, deployment.port + 8)
    initialize(later)
    assert set(failing_clients(node, later.directory / "ca.pem", timeout=1)) == {"openssl", "python", "node", "rustls"}
    for here, there in [(node, later), (later, node)]:
        here("region", "add", "-", "--wide", stdin=there.text("region", "peer-bundle", "--output", "table"))
    wait_until(lambda: later.succeeds("key", "list", caller=callers[-1]))
    wait_until(lambda: all(later.succeeds("key", "list", caller=caller) for caller in callers))

    # A restored Region presents the same chain.
    node.save_snapshot("last.snapshot")
    node.stop()
    shutil.rmtree(node.directory / "data")
    node("snapshot", "restore", "last.snapshot", "--config", node.config)
    node.start()
    assert {file.name: failing_clients(node, file) for file in files} == {file.name: {} for file in files}


def test_a_caller_replaces_the_ca_file_that_it_connects_with(empty):  # noqa: F811
    node = empty.eu
    initialize(node)
    ca = shutil.copy(node.directory / "ca.pem", empty.directory / "client.pem")
    remove_a_node(node)
    current = save_authority(node, "current.pem").read_text()
    assert ca.read_text() != current
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(current)).hexdigest()
    assert node("cluster", "ca") == {"Certificate": current, "Fingerprint": fingerprint}
    written = node("cluster", "ca", "--ca", ca, "--out", ca, caller=f"{REGION}/admin")
    assert written == {"File": str(ca), "Fingerprint": fingerprint}
    assert ca.read_text() == current
    key = shutil.copy(empty.directory / f"{REGION}/admin.key", empty.directory / "copy.key")
    assert "is not a CA file" in node.run("cluster", "ca", "--out", key).stderr
    assert "PRIVATE KEY" in key.read_text()
    assert "cannot write missing/ca.pem" in node.run("cluster", "ca", "--out", "missing/ca.pem").stderr


def test_a_node_that_cannot_write_its_ca_file_warns_and_serves(empty):  # noqa: F811
    node = empty.eu
    initialize(node)
    ca = node.directory / "ca.pem"
    original = ca.read_text()
    # A directory in the place of the temporary file stops even root.
    (node.directory / f"ca.pem.{node.server.pid}.new").mkdir()
    remove_a_node(node)
    wait_until(lambda: "CA file has a former authority" in node.server.log.read_text())
    assert ca.read_text() == original
    assert not failing_clients(node, ca)
    node.stop()
    node.start()
    assert save_authority(node, "current.pem").read_text() != original
