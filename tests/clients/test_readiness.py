"""Health checks, and the drain of a node that stops (docs/operate/balancer.md)."""

import concurrent.futures
import signal
import socket
import subprocess
import threading
import time

import botocore.exceptions
import grpc
import pytest
import stubs
from production import Region
from support import TIMEOUT_SECONDS, accepts_connections, wait_until

health, health_services = grpc.protos_and_services("health.proto")
SERVING, NOT_SERVING = 1, 2
PORTS = ["observe", "aws"]
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADERS, SETTINGS, GOAWAY = 1, 4, 7


@pytest.fixture(scope="module")
def region(binary, module_directory):
    with Region(binary, module_directory("readiness")) as region:
        yield region


@pytest.fixture
def node(region):
    """A follower. A test may leave it stopped."""
    for node in region.nodes:
        if node.process.poll() is not None:
            node.start()
        node.wait_ready()
    leader = region.leader()
    return next(node for node in region.nodes if node is not leader)


def kms_of(node):
    return node.region.boto(f"https://127.0.0.1:{node.aws_port}")


def health_of(node):
    [channel] = stubs.channels(node.region.grpc_files() | {"KEYWARD_ENDPOINTS": node.address})
    return health_services.HealthStub(channel)


def verdicts(node):
    """Returns what the two HTTP ports and gRPC say."""
    status = health_of(node).Check(health.HealthCheckRequest(), timeout=TIMEOUT_SECONDS).status
    return [node.ask("/readyz", port)[0] == 200 for port in PORTS] + [status == SERVING]


def open_socket(node, port):
    connection = node.connect(port)
    connection.connect()
    return connection.sock


class Http2:
    """Just enough of a client to see a GOAWAY."""

    def __init__(self, node, port):
        tls = node.region.client_tls()
        tls.set_alpn_protocols(["h2"])
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self.socket, self.stream = tls.wrap_socket(plain, server_hostname="127.0.0.1"), -1
        self.reader = self.socket.makefile("rb")
        self.socket.sendall(HTTP2_PREFACE + self.frame(SETTINGS, 0, 0, b""))

    @staticmethod
    def frame(kind, flags, stream, payload):
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    def get(self, path):
        self.stream += 2
        # HPACK: GET, https, and a literal path. The flags end the headers and the request.
        fields = b"\x82\x87\x04" + bytes([len(path)]) + path.encode()
        self.socket.sendall(self.frame(HEADERS, 5, self.stream, fields))

    def read_until(self, *wanted):
        """Reads frames until each of these types has come, and returns all their types."""
        kinds = set()
        while not kinds >= set(wanted):
            head = self.reader.read(9)
            assert head, "the connection was closed"
            self.reader.read(int.from_bytes(head[:3]))
            kinds.add(head[3])
        return kinds

    def close(self):
        self.reader.close()
        self.socket.close()


@pytest.mark.parametrize("port", PORTS)
def test_checks_of_all_kinds_pass_and_leave_no_trace(region, node, port):
    counters, records = node.alarm_counters(), region.operator_text("audit", "query", "--outcome", "failure")
    for path, text in [("/readyz", "ready\n"), ("/readyz?verbose", "ready\n"), ("/livez", "alive\n")]:
        assert node.ask(path, port) == node.ask(path, port, "OPTIONS") == (200, text)
        assert node.ask(path, port, "HEAD") == (200, "")
    # HAProxy's checks have no Host. The first one is its default.
    for request in [b"OPTIONS / HTTP/1.0\r\n\r\n", b"GET /readyz HTTP/1.0\r\n\r\n"]:
        with open_socket(node, port) as connection, connection.makefile("rb") as response:
            connection.sendall(request)
            assert response.readline().split()[1] == b"200"
    assert node.alarm_counters() == counters
    assert region.operator_text("audit", "query", "--outcome", "failure") == records


def test_other_requests_to_the_aws_port_are_still_rejected(node):
    for method, path in [("GET", "/"), ("POST", "/readyz"), ("GET", "/metrics"), ("GET", "/readyz/")]:
        status, body = node.ask(path, "aws", method)
        assert status == 400 and "UnknownOperationException" in body


def test_grpc_knows_only_its_services(node):
    with pytest.raises(grpc.RpcError) as failure:
        health_of(node).Check(health.HealthCheckRequest(service="other"))
    assert failure.value.code() == grpc.StatusCode.NOT_FOUND


def test_a_node_that_is_behind_a_change_stays_ready(region, node):
    """A check waits for the fence, as a call does."""
    kms, done = kms_of(region.leader()), threading.Event()

    def check(node):
        failures = []
        while not done.is_set():
            began = time.monotonic()
            status, text = node.ask("/readyz?once")
            # On a busy machine, the whole wait can be too short.
            if "latest acknowledged change" in text and time.monotonic() - began < 0.7:
                failures.append(status)
        return failures

    with concurrent.futures.ThreadPoolExecutor() as pool:
        checks = pool.map(check, region.nodes)
        try:
            for _ in range(15):
                kms.create_key()
        finally:
            done.set()
        assert list(checks) == [[], [], []]


def test_a_check_waits_for_the_first_lease_as_a_call_does(region, node):
    others = [other for other in region.nodes if other is not node]
    node.stop()
    for other in others:
        other.process.send_signal(signal.SIGSTOP)
    try:
        began = time.monotonic()
        node.start()
        wait_until(lambda: accepts_connections(node.observe_port))
        status, text = node.ask("/readyz")
        assert status == 503 and "no serving lease" in text
        assert time.monotonic() - began >= 0.8
        assert verdicts(node) == [False] * 3
        assert node.ask("/readyz", "aws") == (503, "not ready\n")
        assert [node.ask("/livez", port)[0] for port in PORTS] == [200, 200]
    finally:
        for other in others:
            other.process.send_signal(signal.SIGCONT)
    wait_until(lambda: verdicts(node) == [True] * 3)


def test_within_the_grace_period_a_node_is_ready_and_uses_keys_of_earlier_domain_keys(region, node):
    key = kms_of(node).create_key()["KeyMetadata"]["Arn"]
    blob = kms_of(node).encrypt(KeyId=key, Plaintext=b"old")["CiphertextBlob"]
    region.operator("cluster", "rotate-domain-key")
    node.restart(KEYWARD_LOG="info,keyward_service::housekeeping=debug")
    wait_until(lambda: "all domain keys are open count=2" in node.log.read_text())
    node.move_root(away=True)
    try:
        region.wait_for_failing_roots(1)
        assert kms_of(node).decrypt(CiphertextBlob=blob)["Plaintext"] == b"old"
        assert verdicts(node) == [True] * 3
    finally:
        node.move_root(away=False)


def test_after_the_grace_period_a_node_is_not_ready_and_sends_its_clients_away(node):
    node.restart(KEYWARD_HSM_ROOT_GRACE_SECONDS="1")
    kms = kms_of(node)
    key = kms.create_key()["KeyMetadata"]["Arn"]
    node.move_root(away=True)
    try:
        wait_until(lambda: "no root responds" in node.ask("/readyz")[1])
        with pytest.raises(botocore.exceptions.ClientError, match="KeyUnavailableException") as failure:
            kms.encrypt(KeyId=key, Plaintext=b"x")
        assert failure.value.response["ResponseMetadata"]["HTTPHeaders"]["connection"] == "close"
        assert verdicts(node) == [False] * 3
        assert node.ask("/readyz", "aws") == (503, "not ready\n")
    finally:
        node.move_root(away=False)
    wait_until(lambda: verdicts(node) == [True] * 3)
    node.stop()


def test_a_node_that_drains_is_not_ready_serves_and_asks_its_clients_to_leave(node):
    node.restart(KEYWARD_NODE_DRAIN_SECONDS="600")
    kms, watch = kms_of(node), health_of(node).Watch(health.HealthCheckRequest(), timeout=TIMEOUT_SECONDS)
    assert "connection" not in kms.list_aliases()["ResponseMetadata"]["HTTPHeaders"]
    assert next(watch).status == SERVING
    clients = [Http2(node, port) for port in (node.aws_port, node.grpc_port)]
    for client in clients:
        client.get("/livez")
        assert GOAWAY not in client.read_until(HEADERS)

    node.process.terminate()
    assert next(watch).status == NOT_SERVING
    assert verdicts(node) == [False] * 3
    assert node.ask("/readyz") == (503, "not ready: this node is stopping\n")
    assert node.ask("/livez", "aws")[0] == 200
    for call in [kms.list_aliases, kms.create_key]:
        assert call()["ResponseMetadata"]["HTTPHeaders"]["connection"] == "close"
    for client in clients:
        client.get("/livez")
        client.read_until(HEADERS, GOAWAY)
        client.close()

    assert node.process.poll() is None
    node.process.send_signal(signal.SIGINT)
    node.wait_stopped()
    assert list(watch) == []


def test_the_drain_ends_by_itself_and_systemd_is_told_to_wait(node, tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(TIMEOUT_SECONDS)
        node.restart(KEYWARD_NODE_DRAIN_SECONDS="1", NOTIFY_SOCKET=str(tmp_path / "notify"))
        began = time.monotonic()
        node.process.terminate()
        node.wait_stopped()
        assert time.monotonic() - began >= 1
        assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", b"STOPPING=1", b"EXTEND_TIMEOUT_USEC=21000000"]


@pytest.mark.parametrize(("checks", "setting", "drains"), [(1, None, False), (2, None, True), (2, "0", False)])
def test_by_default_a_node_drains_if_something_keeps_checking_it(node, checks, setting, drains):
    node.restart(**({"KEYWARD_NODE_DRAIN_SECONDS": setting} if setting else {}))
    for _ in range(checks):
        wait_until(lambda: node.ask("/readyz", "aws")[0] == 200)
    node.stop()
    assert ("the node drains; another signal stops it now seconds=10" in node.log.read_text()) == drains


def test_the_drain_has_a_limit(region, node, tmp_path):
    config = tmp_path / "keyward.toml"
    config.write_text(node.config.read_text().replace("[node]\n", "[node]\ndrain_seconds = 601\n"))
    command = [region.binary, "config", "check", "--config", config]
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    assert result.returncode != 0 and "node.drain_seconds is 601: use 0 to 600" in result.stderr
