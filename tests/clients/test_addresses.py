"""Shared names, the company's certificate, proxies and limits (docs/operate/addresses.md)."""

import contextlib
import datetime
import http.client
import ipaddress
import itertools
import json
import os
import re
import select
import signal
import socket
import socketserver
import ssl
import struct
import subprocess
import threading
import urllib.parse

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.config
import botocore.credentials
import botocore.exceptions
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from production import Region
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, run, wait_until

NAME, BALANCER, PROXY, INNER_PROXY = "kms.example.test", "127.0.0.9", "127.0.0.5", "127.0.0.6"
CONNECTIONS = 12
SETTINGS = f"""
[proxy]
aws_protocol_from = ["{PROXY}"]
grpc_protocol_from = ["{PROXY}", "127.0.0.1"]
forwarded_for_from = ["127.0.0.4/30"]
[limits]
connections_per_client = {CONNECTIONS}
rejected_calls_per_client = 3
"""
V2 = b"\r\n\r\n\0\r\nQUIT\n"
LOCAL = V2 + b"\x20\0\0\0"


def v1(client):
    return f"PROXY TCP4 {client} {BALANCER} 4711 443\r\n".encode()


def v2(client):
    packed = ipaddress.ip_address(client).packed
    rest = packed * 2 + struct.pack(">HH", 4711, 443) + b"\x04\0\x01\0"
    return V2 + struct.pack(">BBH", 0x21, 0x11 if len(packed) == 4 else 0x21, len(rest)) + rest


@pytest.fixture(scope="module")
def region(binary, module_directory):
    def configure(text):
        return text.replace("[tls]\n", f'[tls]\nnames = ["{NAME}", "{BALANCER}"]\n') + SETTINGS

    with Region(binary, module_directory("addresses"), configure, KEYWARD_NODE_DRAIN_SECONDS="0") as region:
        for node in region.nodes:
            wait_until(lambda node=node: NAME in names(node.aws_port))
        # Its time runs out while other tests run.
        with connect(region.nodes[0].aws_port, PROXY, V2) as region.stalled:
            yield region


def connect(port, source="127.0.0.1", header=b""):
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS, (source, 0))
    connection.sendall(header)
    return connection


def unverified():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def presented(port):
    with unverified().wrap_socket(connect(port, PROXY)) as tls:
        return x509.load_der_x509_certificate(tls.getpeercert(binary_form=True))


def names(port):
    extension = presented(port).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return {str(name.value) for name in extension.value}


def is_closed(connection):
    """Reads until the node closes the connection."""
    with connection, contextlib.suppress(ConnectionError, ssl.SSLError):
        while connection.recv(4096):
            pass
    return True


def metric(node, name):
    found = re.search(rf"^keyward_{re.escape(name)} (\S+)$", node.ask("/metrics")[1], re.MULTILINE)
    return found and float(found[1])


def rejected(node, reason):
    return metric(node, f'connections_rejected_total{{reason="{reason}"}}')


class Caller(http.client.HTTPConnection):
    """One connection to the AWS port, under the shared name."""

    def __init__(self, node, source="127.0.0.1", header=b""):
        super().__init__(NAME)
        self.region = node.region
        self.sock = self.region.tls.wrap_socket(connect(node.aws_port, source, header), server_hostname=NAME)

    def call(self, *headers, operation="GenerateRandom", body=None, secret=None, host=NAME):
        keys = self.region.access_key
        credentials = botocore.credentials.Credentials(keys["AccessKeyId"], secret or keys["SecretAccessKey"])
        data = json.dumps(body or {"NumberOfBytes": 1}).encode()
        signed = {"X-Amz-Target": f"TrentService.{operation}", "Content-Type": "application/x-amz-json-1.1"}
        request = botocore.awsrequest.AWSRequest("POST", f"https://{NAME}/", signed, data)
        botocore.auth.SigV4Auth(credentials, "kms", REGION).add_auth(request)
        self.putrequest("POST", "/", skip_host=True)
        for name, value in [*request.headers.items(), ("Host", host), ("Content-Length", len(data)), *headers]:
            self.putheader(name, value)
        self.endheaders(data)
        response = self.getresponse()
        return {"id": response.headers["x-amzn-RequestId"], "__type": None} | json.load(response)


def xff(*values):
    return [("X-Forwarded-For", value) for value in values]


def record(region, text):
    """Returns the first audit record of GenerateRandom that contains a text."""

    def find():
        found = region.operator_text("audit", "query", "--event", "GenerateRandom", "--limit", "1000")
        return next((json.loads(line) for line in found.splitlines() if text in line), None)

    return wait_until(find)


@contextlib.contextmanager
def relay(address, ports, source="127.0.0.1", header=b""):
    """A TCP balancer that uses the ports in turn. It closes a connection whose port is None."""
    turns = itertools.cycle(ports)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            if (port := next(turns)) is None:
                self.request.recv(65536)
                return
            with contextlib.suppress(OSError), connect(port, source, header) as node:
                other = {node: self.request, self.request: node}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with Server(address, Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield "{}:{}".format(*server.server_address)
        finally:
            server.shutdown()


@contextlib.contextmanager
def reloaded(node, old, new):
    before = node.config.read_text()
    assert old in before
    node.config.write_text(before.replace(old, new))
    node.process.send_signal(signal.SIGHUP)
    try:
        yield
    finally:
        node.config.write_text(before)
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: {NAME, BALANCER} <= names(node.aws_port))


def test_shared_names_follow_the_configuration(region):
    for node in region.nodes:
        # Otherwise a reload would go back to the configured certificate, which lacks the names.
        configured = x509.load_pem_x509_certificate((node.directory / "node.pem").read_bytes())
        assert presented(node.aws_port).not_valid_before_utc >= configured.not_valid_before_utc
    node = region.nodes[1]
    with reloaded(node, f'"{BALANCER}"]', '"2001:DB8:0::1", "Other.Example.Test", "localhost"]'):
        wait_until(lambda: "2001:db8::1" in names(node.aws_port))
        assert "Other.Example.Test" in names(node.aws_port)
        assert BALANCER not in names(node.aws_port)
    with reloaded(node, f', "{BALANCER}"]', "]"):
        wait_until(lambda: BALANCER not in names(node.aws_port))
    with reloaded(node, f'"{NAME}"', '"*.example.test"'):
        wait_until(lambda: "tls.names has" in node.log.read_text())
        assert Caller(node).call()["__type"] is None


def test_commands_work_through_a_balancer_and_record_the_client(region):
    ports = [None, *(node.grpc_port for node in region.nodes)]
    with relay((BALANCER, 0), ports, PROXY, v2("192.0.2.77")) as endpoint:
        files = {name: str(path) for name, path in region.grpc_files().items()}
        operator = {f"KEYWARD_OPERATOR_{name}": str(region.directory / file)
                    for name, file in [("CERT", "operator.pem"), ("KEY", "operator.key")]}  # fmt: skip
        env = os.environ | files | operator | {"KEYWARD_ENDPOINTS": endpoint, "KEYWARD_TIMEOUT": "60"}
        for command in ["key create", "key random", "cluster status", "root list", "audit query --limit 1"]:
            run(region.binary, *command.split(), env=env)
    assert record(region, "192.0.2.77")["sourceIPAddress"] == "192.0.2.77"


def test_a_client_with_one_endpoint_leaves_a_node_that_does_not_serve(binary):
    with Regions(binary, "--nodes", "3", names=(REGION,)) as regions:
        env = os.environ | regions.env[REGION]
        ports = [int(one.split(":")[1]) for one in env["KEYWARD_ENDPOINTS"].split(",")]
        regions.fault("isolate", f"{REGION}/3")

        def succeeds(ports):
            with relay(("127.0.0.1", 0), ports) as endpoint:
                command = [binary, "key", "random", "--endpoint", endpoint, "--timeout", "2"]
                return subprocess.run(command, env=env, capture_output=True, check=False).returncode == 0

        wait_until(lambda: not succeeds(ports[2:]))
        # Each command reaches the isolated node first.
        wait_until(lambda: succeeds(ports[::-1]))


def test_a_shared_name_does_not_let_one_node_pass_as_another(region):
    absent, other, asking = region.nodes[2], region.nodes[1], region.nodes[0]
    absent.stop()
    try:
        with relay(("127.0.0.1", absent.grpc_port), [other.grpc_port]):
            command = [region.binary, "audit", "query", "--limit", "1", "--endpoint", asking.address]
            files = ["--ca", region.ca, "--cert", region.directory / "operator.pem"]
            command += [*files, "--key", region.directory / "operator.key"]

            def output():
                subprocess.run(command, capture_output=True, check=False)
                return asking.log.read_text()

            wait_until(lambda: "is node 2, not node 3" in output())
    finally:
        absent.start()
        absent.wait_ready()


@pytest.mark.parametrize(
    ("source", "header", "forwarded", "client"),
    [
        (PROXY, v1("192.0.2.1"), [], "192.0.2.1"),
        (PROXY, v2("2001:db8::2"), [], "2001:db8::2"),
        (PROXY, v2("::ffff:192.0.2.3"), [], "192.0.2.3"),
        (PROXY, b"", [], PROXY),
        (PROXY, b"", [f"junk, 198.51.100.1, 192.0.2.4:80, {INNER_PROXY}"], "192.0.2.4"),
        (PROXY, b"", ["198.51.100.1", "::ffff:192.0.2.5"], "192.0.2.5"),
        # These name an address, and may not.
        ("127.0.0.8", b"", ["198.51.100.1"], "127.0.0.8"),
        (PROXY, v2("192.0.2.6"), ["198.51.100.1"], "192.0.2.6"),
        (PROXY, v2(INNER_PROXY), ["198.51.100.1"], INNER_PROXY),
        (PROXY, LOCAL, ["198.51.100.1"], PROXY),
    ],
    ids=itertools.count(),
)
def test_the_audit_trail_has_the_real_client(region, source, header, forwarded, client):
    with contextlib.closing(Caller(region.nodes[0], source, header)) as caller:
        response = caller.call(*xff(*forwarded))
    assert response["__type"] is None, response
    found = record(region, response["id"])
    assert found["sourceIPAddress"] == client
    assert ("tlsDetails" in found) != (source == PROXY and not header and bool(forwarded))


def test_a_linked_region_gets_the_real_client(binary):
    with Regions(binary) as regions:
        env = regions.env[REGION]
        port = urllib.parse.urlsplit(env["AWS_ENDPOINT_URL_KMS"]).port
        [config] = (regions.data / REGION).glob("*/keyward.toml")
        config.write_text(config.read_text() + SETTINGS)
        regions.fault("restart", REGION)
        keys = env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"]
        once = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={})

        def call(endpoint, headers):
            kms = boto3.Session(*keys).client("kms", OTHER_REGION, endpoint_url=f"http://{endpoint}", config=once)
            kms.meta.events.register("before-send", lambda request, **_: request.headers.update(headers))
            with contextlib.suppress(botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError):
                return kms.generate_random(NumberOfBytes=1)

        # The AWS port of a development Region has no TLS.
        for header, headers in [(v1("192.0.2.1"), {}), (b"", {"X-Forwarded-For": "192.0.2.2"})]:
            with relay((BALANCER, 0), [port], PROXY, header) as endpoint:
                wait_until(lambda endpoint=endpoint, headers=headers: call(endpoint, headers))

        def clients():
            query = ["audit", "query", "--event", "GenerateRandom", "--output", "json"]
            found = map(json.loads, regions.keyward(*query, region=OTHER_REGION).splitlines())
            return {one.get("sourceIPAddress") for one in found if one.get("forwardedByRegion") == REGION}

        wait_until(lambda: clients() == {"192.0.2.1", "192.0.2.2"})


def test_policies_see_each_client_of_a_pooled_connection(region):
    node = region.nodes[0]
    pooled = Caller(node, PROXY)
    everybody = {"Principal": {"AWS": f"arn:aws:iam::{ACCOUNT}:root"}, "Resource": "*"}
    denials = [{"NotIpAddress": {"aws:SourceIp": "192.0.2.0/28"}}, {"Bool": {"aws:SecureTransport": "false"}}]
    statements = [{"Effect": "Allow", "Action": "kms:*"}]
    statements += [{"Effect": "Deny", "Action": "kms:Encrypt", "Condition": denial} for denial in denials]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [one | everybody for one in statements]})
    key = pooled.call(operation="CreateKey", body={"Policy": policy})["KeyMetadata"]["KeyId"]

    def error(caller, *headers):
        return caller.call(*headers, operation="Encrypt", body={"KeyId": key, "Plaintext": "AA=="})["__type"]

    denied = "AccessDeniedException"
    assert [error(pooled, *xff(f"192.0.2.{host}")) for host in range(40)] == [None] * 16 + [denied] * 24
    assert error(pooled) == denied
    assert error(pooled, *xff("192.0.2.1"), ("X-Forwarded-Proto", "https")) is None
    assert error(pooled, *xff("192.0.2.1"), ("X-Forwarded-Proto", "http")) == denied
    assert error(pooled, *xff("192.0.2.1, unknown")) == "ValidationException"
    assert error(Caller(node, PROXY, v1("192.0.2.1"))) is None
    assert error(Caller(node, PROXY, v1("192.0.2.99")), *xff("192.0.2.1")) == denied


def test_clients_behind_a_proxy_have_their_own_limits(region):
    node = region.nodes[0]
    held = [Caller(node, PROXY, v2("203.0.113.1")) for _ in range(CONNECTIONS)]
    pool = [Caller(node, PROXY) for _ in range(CONNECTIONS + 1)]
    assert {caller.call()["__type"] for caller in held + pool} == {None}
    assert is_closed(Caller(node, PROXY, v2("203.0.113.1")).sock)
    assert rejected(node, "too_many_connections") == 1
    assert Caller(node, PROXY, v2("203.0.113.2")).call()["__type"] is None
    wait_until(lambda: pool[0].call(*xff("203.0.113.3"), secret="wrong")["__type"] == "ThrottlingException")
    assert pool[0].call(*xff("203.0.113.4"), secret="wrong")["__type"] == "InvalidSignatureException"
    for caller in held + pool:
        caller.close()


def test_a_full_node_still_admits_operators_and_nodes(region):
    node = region.nodes[2]
    node.restart(KEYWARD_LIMITS_CONNECTIONS="2", KEYWARD_LIMITS_CONNECTIONS_PER_CLIENT="1")
    try:
        held = [Caller(node, PROXY) for _ in range(2)]
        assert {caller.call()["__type"] for caller in held} == {None}
        assert metric(node, 'connections_open{port="aws"}') == 2
        assert is_closed(Caller(node, "127.0.0.8").sock)
        assert rejected(node, "node_full") == 1
        files = ["--ca", region.ca, "--cert", region.directory / "operator.pem"]
        files += ["--key", region.directory / "operator.key"]
        run(region.binary, "cluster", "status", "--endpoint", node.address, "--timeout", "60", *files)
        for caller in held:
            caller.close()
        wait_until(lambda: metric(node, 'connections_open{port="aws"}') == 0)
    finally:
        node.restart()


def test_wrong_proxy_headers_close_the_connection(region):
    node = region.nodes[0]
    for port, name in [(node.aws_port, "aws"), (node.grpc_port, "grpc")]:
        setting = f"proxy.{name}_protocol_from"
        wait_until(
            lambda p=port, s=setting: is_closed(connect(p, INNER_PROXY, v1("1.1.1.1"))) and s in node.log.read_text()
        )
    # Each port has its own setting.
    before = rejected(node, "untrusted_proxy")
    assert is_closed(connect(node.aws_port, "127.0.0.1", LOCAL))
    assert rejected(node, "untrusted_proxy") == before + 1
    for header in [b"PROXY TCP4 " + b"1" * 200, V2 + b"\x21\x11\xff\xff" + bytes(5000), V2 + b"\x31\x11\0\0"]:
        assert is_closed(connect(node.aws_port, PROXY, header))
    assert rejected(node, "bad_proxy_header") == 3
    with pytest.raises((ssl.SSLError, ConnectionError)):
        Caller(node, PROXY, v2("192.0.2.1") + v2("198.51.100.1"))
    assert is_closed(region.stalled)
    wait_until(lambda: rejected(node, "timeout"))


def test_health_checks_are_no_rejections(region):
    node = region.nodes[1]
    before, warnings = node.alarm_counters(), node.log.read_text().count("a connection was rejected")
    ports, headers = [node.aws_port, node.grpc_port], [b"", LOCAL, b"PROXY UNKNOWN\r\n"]
    for port, header, step in itertools.product(ports, headers, ["close", "reset", "hello", "handshake"]):
        connection = connect(port, PROXY, header)
        if step == "handshake":
            connection = unverified().wrap_socket(connection)
        if step == "hello":
            connection.sendall(b"\x16\x03\x01")
        if step == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.close()
        else:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
            assert is_closed(connection)
    assert node.alarm_counters() == before
    assert node.log.read_text().count("a connection was rejected") == warnings


def test_a_changed_host_is_named_as_the_cause(region):
    through_proxy = Caller(region.nodes[0], PROXY).call(*xff("203.0.113.9"), host="backend:7443")
    assert through_proxy["__type"] == "InvalidSignatureException"
    assert re.search("'backend:7443'.*the proxy has changed Host", through_proxy["message"])
    assert "changes the Host header" in Caller(region.nodes[0], "127.0.0.10").call(host="backend")["message"]


class Company:
    """An authority with an intermediate, which writes certificates as cert-manager does."""

    def __init__(self, directory):
        self.directory, self.numbers = directory, itertools.count()
        self.key, root_key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
        self.root = self.sign("root", root_key, "root", root_key)
        self.intermediate = self.sign("intermediate", self.key, "root", root_key)
        files = [f'{name} = "{directory}/current/{name}"\n' for name in ["certificate", "private_key"]]
        self.settings = "[aws]\n" + "".join(files)

    @staticmethod
    def sign(name, key, issuer, issuer_key, days=(-1, 90)):
        names = [x509.Name.from_rfc4514_string(f"CN={one}") for one in (issuer, name)]
        times = [datetime.datetime.now(datetime.UTC) + datetime.timedelta(one) for one in days]
        builder = x509.CertificateBuilder(*names, key.public_key(), x509.random_serial_number(), *times)
        builder = builder.add_extension(x509.BasicConstraints(name != NAME, None), True)
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), False)
        return builder.sign(issuer_key, hashes.SHA256())

    def install(self, key=None, days=(-1, 30), fault=None):
        key, pem = key or ec.generate_private_key(ec.SECP384R1()), serialization.Encoding.PEM
        leaf = self.sign(NAME, key, "intermediate", self.key, days)
        new = self.directory / str(next(self.numbers))
        new.mkdir()
        chain = leaf.public_bytes(pem) + self.intermediate.public_bytes(pem)
        (new / "certificate").write_bytes(chain[:-100] if fault == "half" else chain)
        form = pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        if fault != "missing":
            (new / "private_key").write_bytes((self.key if fault == "mismatch" else key).private_bytes(*form))
            (new / "private_key").chmod(0o644 if fault == "mode" else 0o600)
        (self.directory / "next").symlink_to(new)
        (self.directory / "next").rename(self.directory / "current")
        return leaf


def test_the_companys_certificate_is_reloaded_and_a_wrong_one_is_not(region, tmp_path):
    node, company = region.nodes[1], Company(tmp_path)
    gauge, kept = 'certificate_expiry_timestamp_seconds{holder="aws"}', "keeps its former certificate"
    first, open_before = company.install(rsa.generate_private_key(65537, 2048)), Caller(node, PROXY)
    with reloaded(node, "[aws]\n", company.settings):
        wait_until(lambda: presented(node.aws_port) == first)
        assert open_before.call()["__type"] is None
        context = ssl.create_default_context(cadata=company.root.public_bytes(serialization.Encoding.DER))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.wrap_socket(connect(node.aws_port), server_hostname=NAME).close()
        assert NAME in names(node.grpc_port) and presented(node.grpc_port) != first
        company.install(fault="mismatch")
        wait_until(lambda: kept in node.log.read_text())
        assert presented(node.aws_port) == first
        second = company.install(days=(-1, 40))
        wait_until(lambda: metric(node, gauge) == second.not_valid_after_utc.timestamp())
        assert presented(node.aws_port) == second
        assert node.log.read_text().count(kept) == 1
        node.restart()
        assert presented(node.aws_port) == second


def fails_to_start(node, config):
    """Returns the error that both `config check` and `server` have."""
    errors = []
    for command in [["config", "check"], ["server"]]:
        command = [node.region.binary, *command, "--config", config, "--listen", "127.0.0.1:0"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        assert result.returncode == 1, result
        errors.append(result.stderr.strip())
    assert errors[0] in errors[1]
    return errors[0]


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"fault": "mismatch"}, "does not match the certificate"),
        ({"fault": "half"}, "aws.certificate: .*current/certificate"),
        ({"fault": "missing"}, "aws.private_key: .*current/private_key"),
        ({"fault": "mode"}, "aws.private_key: .*0644"),
        ({"days": (-2, -1)}, "expired on"),
        ({"days": (1, 2)}, "not valid before"),
        ({"key": ec.generate_private_key(ec.SECP521R1())}, "expected RSA"),
    ],
)
def test_a_wrong_certificate_stops_a_start(region, tmp_path, options, words):
    node, company = region.nodes[0], Company(tmp_path)
    company.install(**options)
    config = node.config.with_name("wrong.toml")
    config.write_text(node.config.read_text().replace("[aws]\n", company.settings))
    assert re.search(words, fails_to_start(node, config))


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (f'"{NAME}"', '"kms:443"', "tls.names"),
        ("[aws]\n", '[aws]\ncertificate = "a.pem"\n', "aws.private_key"),
        ("tls = true", 'tls = false\ncertificate = "a"\nprivate_key = "b"', "aws.tls"),
        ("127.0.0.4/30", "0.0.0.0/0", "every client"),
        ("127.0.0.4/30", "proxy.example.test", "forwarded_for_from"),
        ("[limits]\n", "[limits]\nconnections = 0\n", "limits.connections is 0"),
        ("[limits]\n", "[limits]\nrequest_bytes_per_client = 32\n", "limits.request_bytes_per_client is 32"),
    ],
)
def test_a_wrong_setting_stops_a_start(region, old, new, words):
    node = region.nodes[0]
    config = node.config.with_name("wrong.toml")
    config.write_text(node.config.read_text().replace(old, new))
    assert words in fails_to_start(node, config)


@pytest.mark.parametrize("header", [LOCAL, v1("192.0.2.1"), v2("192.0.2.1")], ids=["local", "v1", "v2"])
@pytest.mark.parametrize(("source", "status"), [(PROXY, b"200"), (BALANCER, b"400")])
def test_only_a_listed_proxy_may_send_its_header_to_the_observe_port(region, header, source, status):
    with connect(region.nodes[0].observe_port, source, header + b"GET /livez HTTP/1.0\r\n\r\n") as connection:
        assert connection.makefile("rb").readline().split()[1] == status
