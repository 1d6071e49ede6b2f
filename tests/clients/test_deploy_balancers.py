"""The configurations in deploy/haproxy and deploy/nginx, with real balancers and clients that never retry."""

import concurrent.futures
import contextlib
import csv
import json
import os
import re
import socket
import ssl
import threading

import grpc
import pytest
import stubs
from botocore.exceptions import BotoCoreError, ClientError
from processes import Process
from production import USER, Region
from programs import program
from support import ROOT, TIMEOUT_SECONDS, accepts_connections, run, wait_until

# The balancers connect from 127.0.0.1.
CLIENT = "127.0.0.9"
MODES = ["pass-through", "terminating"]


def with_local_addresses(text):
    return text.replace("10.0.0.10", "127.0.0.1").replace("kms.example.com", "localhost")


def configure(text):
    """Adds the settings that the comments of HAProxy's files ask for."""
    sections = {"[tls]": set(), "[proxy]": set()}
    for mode in MODES:
        for line in re.findall(r"^#   (.*)", (ROOT / f"deploy/haproxy/{mode}.cfg").read_text(), re.MULTILINE):
            if line.startswith("["):
                section = sections[line]
            else:
                section.add(with_local_addresses(line))
    tls, proxy = ("\n".join([name, *lines]) for name, lines in sections.items())
    return f"{text.replace('[tls]', tls)}\n{proxy}\n"


def has_shared_name(node):
    plain = socket.create_connection(("127.0.0.1", node.aws_port))
    with node.region.tls.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
        return ("DNS", "localhost") in connection.getpeercert()["subjectAltName"]


@pytest.fixture(scope="module")
def region(binary, module_directory):
    # The tests end each drain with a second signal, so they do not depend on the speed of the machine.
    with Region(binary, module_directory("balanced"), configure, KEYWARD_NODE_DRAIN_SECONDS="600") as region:
        wait_until(lambda: all(map(has_shared_name, region.nodes)))
        # The certificate of a balancer that terminates TLS.
        key, certificate = region.directory / "front.key", region.directory / "front.crt"
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext"
        run("openssl", "req", *options.split(), "subjectAltName=DNS:localhost", "-keyout", key, "-out", certificate)
        (region.directory / "kms.pem").write_text(certificate.read_text() + key.read_text())
        yield region


class Balancer:
    """Runs a file of deploy/, in which only addresses and paths are replaced."""

    def __init__(self, region, mode, nodes_ca=None):
        self.region, self.mode, self.port, self.grpc_port = region, mode, next(region.ports), next(region.ports)
        self.directory = region.directory / f"balancer-{self.port}"
        self.directory.mkdir()
        self.url = f"https://localhost:{self.port}"
        self.ca = region.ca if mode == "pass-through" else region.directory / "front.crt"
        text = (ROOT / "deploy" / self.FILE.format(mode)).read_text()
        text = text.replace("10.0.0.10:443", f"127.0.0.1:{self.port}")
        text = text.replace("10.0.0.10:7100", f"127.0.0.1:{self.grpc_port}")
        self.targets_port = next(region.ports)
        text = text.replace("10.0.0.10:7200", f"127.0.0.1:{self.targets_port}")
        for node in region.nodes:
            text = text.replace(f"10.0.0.1{node.number}:7200", f"127.0.0.1:{node.observe_port}")
            text = text.replace(f"10.0.0.1{node.number}:7443", f"127.0.0.1:{node.aws_port}")
            text = text.replace(f"10.0.0.1{node.number}:7100", node.address)
        text = re.sub(r"/etc/\w+/kms.pem", str(region.directory / "kms.pem"), text)
        text = with_local_addresses(re.sub(r"/etc/\w+/keyward-ca.pem", str(nodes_ca or region.ca), text))
        assert "10.0.0." not in text
        self.log = self.directory / "log"
        self.process = Process(self.command(text), self.log)

    def __enter__(self):
        self.process.wait_until(lambda: accepts_connections(self.port))
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()

    def boto(self):
        return self.region.boto(self.url, self.ca, CLIENT)


class Haproxy(Balancer):
    FILE = "haproxy/{}.cfg"

    def command(self, text):
        config, self.admin_port = self.directory / "haproxy.cfg", next(self.region.ports)
        admin = f"stats socket ipv4@127.0.0.1:{self.admin_port} level admin"
        config.write_text(f"global\n    maxconn 200\n    log stderr daemon notice\n    {admin}\n{text}")
        return [program("haproxy"), "-db", "-f", config]

    def ask(self, command):
        with socket.create_connection(("127.0.0.1", self.admin_port)) as admin, admin.makefile() as response:
            admin.sendall(f"{command}\n".encode())
            return response.readlines()

    def servers(self):
        return [row for row in csv.DictReader(self.ask("show stat")) if row["svname"].startswith("kms-")]

    def set_state(self, node, state):
        assert self.ask(f"set server keyward-aws/kms-{node.number} state {state}") == ["\n"]

    def wait_for_checks(self):
        wait_until(lambda: [row["check_status"] for row in self.servers() if not row["tracked"]] == ["L7OK"] * 3)

    def wait_for(self, node, status):
        wait_until(
            lambda: {row["status"] for row in self.servers() if row["svname"] == f"kms-{node.number}"} == {status}
        )


class Nginx(Balancer):
    FILE = "nginx/{}.conf"

    def command(self, text):
        config = self.directory / "nginx.conf"
        if self.mode == "terminating":
            kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            paths = "".join(f"{kind}_temp_path {self.directory / kind};\n" for kind in kinds)
            text = f"http {{\naccess_log off;\n{paths}{text}}}\n"
        main = f"daemon off;\npid {self.directory}/pid;\nerror_log stderr warn;\nevents {{}}\n"
        config.write_text(f"include /etc/nginx/modules-enabled/*stream.conf;\n{main}{text}")
        return [program("nginx"), "-e", "stderr", "-p", "/usr/share/nginx", "-c", config]


class Load:
    """Calls of the data plane and of the control plane through each balancer, each kind on a thread of its own."""

    def __init__(self, balancers):
        self.calls, self.failures, self.done = [], [], threading.Event()
        for balancer in balancers:
            self.add_calls(balancer)
        self.counts = [0] * len(self.calls)

    def add_calls(self, balancer):
        data, control = balancer.boto(), balancer.boto()
        key = control.create_key()["KeyMetadata"]["Arn"]

        def use_key():
            made = data.generate_data_key(KeyId=key, NumberOfBytes=32)
            assert data.decrypt(CiphertextBlob=made["CiphertextBlob"])["Plaintext"] == made["Plaintext"]

        self.calls += [use_key, lambda: control.disable_key(KeyId=control.create_key()["KeyMetadata"]["Arn"])]
        if balancer.mode == "pass-through":
            [channel] = stubs.channels(
                balancer.region.grpc_files() | {"KEYWARD_ENDPOINTS": f"localhost:{balancer.grpc_port}"}
            )
            stub, request = (
                stubs.services.KeyServiceStub(channel),
                stubs.messages.EncryptRequest(KeyId=key, Plaintext=b"x"),
            )
            self.calls.append(lambda: stub.Encrypt(request, timeout=60))

    def __enter__(self):
        self.pool = concurrent.futures.ThreadPoolExecutor(len(self.calls))
        self.pool.map(self.repeat, range(len(self.calls)))
        return self

    def __exit__(self, *_):
        self.done.set()
        self.pool.shutdown()

    def repeat(self, number):
        while not self.done.wait(0.02):
            try:
                self.calls[number]()
            except (AssertionError, BotoCoreError, ClientError, grpc.RpcError) as error:
                self.failures.append(f"caller {number}: {error!r}")
            self.counts[number] += 1

    def wait_for_calls(self, count=3):
        before = list(self.counts)
        wait_until(lambda: all(now >= then + count for now, then in zip(self.counts, before, strict=True)))


@contextlib.contextmanager
def both_modes(kind, region):
    with kind(region, MODES[0]) as first, kind(region, MODES[1]) as second:
        yield first, second


@pytest.fixture(scope="module")
def haproxies(region):
    with both_modes(Haproxy, region) as balancers:
        yield balancers


def assert_checks_pass(region):
    """Starts new balancers, which remember no earlier check."""
    with both_modes(Haproxy, region) as balancers:
        for balancer in balancers:
            balancer.wait_for_checks()


def assert_real_client_is_recorded(balancer):
    kms = balancer.boto()
    # What the client itself claims must not count.
    kms.meta.events.register(
        "before-send", lambda request, **_: request.headers.update({"X-Forwarded-For": "192.0.2.1"})
    )
    key = kms.create_key()["KeyMetadata"]["Arn"]
    kms.encrypt(KeyId=key, Plaintext=os.urandom(4096))
    query = ["audit", "query", "--principal", USER, "--event", "Encrypt", "--key-id", key]
    record = json.loads(wait_until(lambda: balancer.region.operator_text(*query).strip()))
    assert record["sourceIPAddress"] == CLIENT


def assert_other_authority_is_rejected(kind, region):
    balancer = kind(region, "terminating", nodes_ca=region.directory / "front.crt")
    with balancer, pytest.raises(ClientError, match=r"\(50[23]\)"):
        balancer.boto().list_keys()


def test_checks_move_no_alarm_metric(region):
    counters = [node.alarm_counters() for node in region.nodes]
    assert_checks_pass(region)
    assert [node.alarm_counters() for node in region.nodes] == counters


def test_the_audit_trail_has_the_real_client(haproxies):
    for balancer in haproxies:
        assert_real_client_is_recorded(balancer)


def test_a_terminating_haproxy_verifies_the_nodes(region):
    assert_other_authority_is_rejected(Haproxy, region)


def test_a_terminating_haproxy_keeps_the_spelling_of_headers(haproxies):
    balancer = haproxies[1]
    tls = ssl.create_default_context(cafile=balancer.ca)
    plain = socket.create_connection(("127.0.0.1", balancer.port), TIMEOUT_SECONDS)
    with tls.wrap_socket(plain, server_hostname="localhost") as connection:
        connection.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
        response = connection.recv(4096)
    assert b"\r\nContent-Length: " in response and b"\r\nx-amzn-RequestId: " in response


def test_an_operator_frees_full_disks_through_the_balancer(binary, tmp_path):
    with Region(binary, tmp_path, configure) as region:
        wait_until(lambda: all(map(has_shared_name, region.nodes)))
        with Haproxy(region, "pass-through") as balancer:
            for node in region.nodes:
                node.stop()
            for node in region.nodes:
                node.start(KEYWARD_AUDIT_RESERVE_BYTES=str(1 << 60))
            for node in region.nodes:
                wait_until(lambda node=node: "audit prune" in node.log.read_text())
                balancer.wait_for(node, "DOWN")
            files = ["--ca", region.ca, "--cert", tmp_path / "operator.pem", "--key", tmp_path / "operator.key"]
            options = [*files, "--endpoint", f"localhost:{balancer.grpc_port}", "--timeout=60", "--output=json"]
            assert len(json.loads(run(binary, "cluster", "status", *options))["Nodes"]) == 3
            pruned = json.loads(run(binary, "audit", "prune", "--keep-days=0", "--without-backup", *options))
            assert [node["RemovedRecords"] > 0 for node in pruned["Nodes"]] == [True] * 3


def test_a_rolling_restart_fails_no_call(region, haproxies):
    leader = region.leader()
    with Load(haproxies) as load:
        for node in sorted(region.nodes, key=lambda node: node is not leader):
            load.wait_for_calls()
            node.process.terminate()
            for balancer in haproxies:
                balancer.wait_for(node, "DOWN")
            load.wait_for_calls()
            node.restart()
            for balancer in haproxies:
                balancer.wait_for(node, "UP")
        load.wait_for_calls()
    assert load.failures == []


def test_an_outage_of_all_roots_fails_no_call(region, haproxies):
    with Load(haproxies) as load:
        try:
            for node in region.nodes:
                node.move_root(away=True)
            region.wait_for_failing_roots(3)
            assert_checks_pass(region)
            load.wait_for_calls()
        finally:
            for node in region.nodes:
                node.move_root(away=False)
    assert load.failures == []


def test_clients_of_a_node_that_fails_move_to_another(region):
    """A balancer that passes TLS through cannot move an open connection."""
    node, *others = region.nodes
    node.restart(KEYWARD_HSM_ROOT_GRACE_SECONDS="1")
    with Haproxy(region, "pass-through") as balancer:
        for other in others:
            balancer.set_state(other, "maint")
        balancer.wait_for(node, "UP")
        with Load([balancer]) as load:
            load.wait_for_calls()
            for other in others:
                balancer.set_state(other, "ready")
                balancer.wait_for(other, "UP")
            node.move_root(away=True)
            try:
                balancer.wait_for(node, "DOWN")
                load.wait_for_calls()
                assert any("KeyUnavailableException" in failure for failure in load.failures)
                load.failures.clear()
                load.wait_for_calls()
                assert load.failures == []
            finally:
                node.move_root(away=False)
    node.restart()


@pytest.mark.integration
def test_nginx_passes_on_the_real_client_and_verifies_the_nodes(region):
    with both_modes(Nginx, region) as balancers:
        for balancer in balancers:
            assert_real_client_is_recorded(balancer)
    assert_other_authority_is_rejected(Nginx, region)


@pytest.mark.integration
def test_nginx_writes_no_request_to_a_file(region):
    with Nginx(region, "terminating") as balancer:
        with pytest.raises(ClientError, match="ValidationException"):
            balancer.boto().encrypt(KeyId="alias/none", Plaintext=os.urandom(180_000))
        assert "temporary file" not in balancer.log.read_text()


@pytest.mark.integration
def test_a_rolling_restart_breaks_no_connection_through_nginx(region):
    """Without checks, nginx also sends calls to a node that is still catching up after its start."""
    for node in region.nodes:
        node.restart(KEYWARD_NODE_DRAIN_SECONDS="5")
    with Nginx(region, "terminating") as balancer, Load([balancer]) as load:
        for node in region.nodes:
            load.wait_for_calls()
            node.process.terminate()
            node.wait_stopped()
            node.start()
            node.wait_ready()
        load.wait_for_calls()
    assert [failure for failure in load.failures if "DependencyTimeoutException" not in failure] == []
