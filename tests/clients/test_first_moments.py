"""A node that has just started, and a connection that has just been opened."""

import concurrent.futures
import http.client
import socket
import ssl

import pytest
from production import Region
from support import TIMEOUT_SECONDS, reserve_ports
from test_bootstrap import Site

NAME = "kms.example.test"


@pytest.fixture(scope="module")
def node(binary, module_directory):
    region = Region(binary, module_directory("first-moments"), KEYWARD_NODE_DRAIN_SECONDS="0")
    del region.nodes[1:]
    with region:
        yield region.nodes[0]


def connect(port):
    return socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)


def test_a_node_that_is_ready_has_its_shared_name(binary, tmp_path):
    def handshake_once_ready(peer):
        peer.wait_ready()
        context = ssl.create_default_context(cafile=peer.volume / "ca.pem")
        with context.wrap_socket(connect(peer.port + 20), server_hostname=NAME) as tls:
            return tls.getpeercert()["subjectAltName"]

    with reserve_ports() as ports, concurrent.futures.ThreadPoolExecutor(3) as threads:
        peers = Site(binary, tmp_path, ports.getsockname()[1]).add(3)
        try:
            for peer in peers:
                peer.settings = {"TLS_NAMES": NAME, "AWS_LISTEN": f"127.0.0.1:{peer.port + 20}"}
                peer.start()
            for names in threads.map(handshake_once_ready, peers):
                assert ("DNS", NAME) in names
        finally:
            for peer in peers:
                peer.kill()


def test_a_connection_without_tls_may_wait_longer_than_a_handshake(node):
    node.restart(KEYWARD_AWS_TLS="false", KEYWARD_LIMITS_HANDSHAKE_SECONDS="1")
    pooled = http.client.HTTPConnection("127.0.0.1", node.aws_port, timeout=TIMEOUT_SECONDS)
    pooled.connect()
    # The node closes each of these when its time for a handshake is over.
    for _ in range(2):
        with connect(node.grpc_port) as silent:
            assert silent.recv(1) == b""
    pooled.request("GET", "/livez")
    assert pooled.getresponse().status == 200
    pooled.close()
