"""A node throttles the cheap calls that it is too late for, whichever client sends them."""

import contextlib
import os
import signal
import socket
import ssl
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import stubs
from history_support import Site
from support import REGION, TIMEOUT_SECONDS, Regions, run, wait_until

DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, END_HEADERS = 1, 4
# An account has places for all of these calls.
CONNECTIONS, CALLS = 6, 500


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as started:
        yield started


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def burst(timeout):
    """Returns a whole connection of HTTP/2. A real client would stop to listen at its timeout."""
    fields = {":method": "POST", ":scheme": "https", ":path": "/keyward.v1.KeyService/GenerateRandom"}
    fields |= {":authority": "a", "content-type": "application/grpc", "grpc-timeout": timeout}
    head = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items()).encode()
    message = stubs.messages.GenerateRandomRequest(NumberOfBytes=1).SerializeToString()
    frames = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frame(SETTINGS, 0, 0, b"")]
    for stream in range(1, 2 * CALLS, 2):
        frames.append(frame(HEADERS, END_HEADERS, stream, head))
        frames.append(frame(DATA, END_STREAM, stream, struct.pack(">BI", 0, len(message)) + message))
    return b"".join(frames)


def flood(env, timeout):
    """Returns how many calls were served, once all have their responses."""
    tls = ssl.create_default_context(cafile=env["KEYWARD_CA"])
    tls.load_cert_chain(env["KEYWARD_CERT"], env["KEYWARD_KEY"])
    tls.set_alpn_protocols(["h2"])
    (host, port), sent, served = env["KEYWARD_ENDPOINTS"].split(":"), burst(timeout), 0
    with contextlib.ExitStack() as stack:
        plain = (socket.create_connection((host, int(port)), TIMEOUT_SECONDS) for _ in range(CONNECTIONS))
        connections = [stack.enter_context(tls.wrap_socket(one, server_hostname=host)) for one in plain]
        for connection in connections:
            connection.sendall(sent)
        for connection in connections:
            received, ended = stack.enter_context(connection.makefile("rb")), 0
            while ended < CALLS:
                length, kind, flags, _ = struct.unpack(">3sBBI", received.read(9))
                received.read(int.from_bytes(length))
                ended += kind == HEADERS and flags & END_STREAM
                served += kind == DATA
    return served


@contextlib.contextmanager
def slowed(site):
    """Stops the node again and again, for longer than a call may wait. So even a fast machine falls behind."""
    node, done = int(run("pgrep", "-f", f"dev node --config {site.node}/")), threading.Event()

    def interrupt():
        while not done.wait(0.01):
            os.kill(node, signal.SIGSTOP)
            done.wait(0.06)
            os.kill(node, signal.SIGCONT)

    with ThreadPoolExecutor() as pool:
        interrupting = pool.submit(interrupt)
        try:
            yield
        finally:
            done.set()
        interrupting.result()


def test_a_flood_is_served_if_it_has_time_and_throttled_if_not(regions):
    env, site = regions.env[REGION], Site(regions, REGION)
    assert flood(env, "60S") == CONNECTIONS * CALLS
    with slowed(site):
        wait_until(lambda: 0 < flood(env, "200m") < CONNECTIONS * CALLS)
    found = site.run("audit query --event GenerateRandom --error ThrottlingException --limit 1")
    assert "this node is overloaded" in found.stdout
    assert flood(env, "60S") == CONNECTIONS * CALLS
