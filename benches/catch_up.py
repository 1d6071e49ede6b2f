"""Counts the bytes with which a node joins, and catches up, over a slow link.

The backlog is what the same step takes over the same proxy without a limit.
"""

import contextlib
import queue
import shutil
import socket
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

from console import report, send_all

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import production  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]

BYTES_A_SECOND, ROUND_TRIP_SECONDS = 1_250_000, 0.05
KEYS, DESCRIPTION = 1000, "d" * 8000


class Link:
    """A proxy before a node. Its connections share the bandwidth towards the node."""

    def __init__(self, listener: socket.socket, port: int) -> None:
        self.is_slow, self.sent, self.free_at, self.lock = False, 0, 0.0, threading.Lock()
        self.address = f"127.0.0.1:{listener.getsockname()[1]}"
        threading.Thread(target=self.accept, args=(listener, port), daemon=True).start()

    def accept(self, listener: socket.socket, port: int) -> None:
        while listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                peer, node = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                for source, target in [(peer, node), (node, peer)]:
                    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    wire: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
                    threading.Thread(target=self.read, args=(source, wire, target is node), daemon=True).start()
                    threading.Thread(target=self.write, args=(wire, target), daemon=True).start()

    def read(self, source: socket.socket, wire: queue.SimpleQueue[tuple[float, bytes]], counts: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(16384):
                if counts:
                    with self.lock:
                        self.sent += len(data)
                        self.free_at = max(self.free_at, time.monotonic()) + self.is_slow * len(data) / BYTES_A_SECOND
                    time.sleep(max(0, self.free_at - time.monotonic()))
                wire.put((time.monotonic() + self.is_slow * ROUND_TRIP_SECONDS / 2, data))
        wire.put((0, b""))

    def write(self, wire: queue.SimpleQueue[tuple[float, bytes]], target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for due, data in iter(wire.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def bytes_until_ready(self, node: Any, is_slow: bool) -> int:
        self.is_slow, self.sent = is_slow, 0
        if not node.directory.exists():
            node.set_up("join", advertise=self.address, input=node.region.operator("cluster", "invite")["Token"])
        node.start()
        node.wait_ready()
        node.region.wait_for_voters()
        if self.sent < KEYS * len(DESCRIPTION):
            sys.exit("error: the backlog has not passed the proxy")
        return self.sent


def add_backlog(region: Any) -> None:
    [channel] = stubs.channels(region.grpc_files() | {"KEYWARD_ENDPOINTS": region.nodes[0].address})
    requests = [stubs.messages.CreateKeyRequest(Description=DESCRIPTION)] * KEYS
    list(send_all(stubs.services.KeyServiceStub(channel).CreateKey.future, requests))


def measure(binary: str) -> list[bool]:
    with (
        tempfile.TemporaryDirectory() as directory,
        production.Region(binary, Path(directory)) as region,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        node, joins, returns = region.nodes[2], [], []
        link = Link(listener, node.grpc_port)
        add_backlog(region)
        for is_slow in [False, True]:
            region.operator("cluster", "retire", str(max(member["Node"] for member in region.members())))
            node.process.wait()
            shutil.rmtree(node.directory)
            joins.append(link.bytes_until_ready(node, is_slow))
        for is_slow in [False, True]:
            node.stop()
            add_backlog(region)
            returns.append(link.bytes_until_ready(node, is_slow))
    met = []
    for step, (backlog, sent) in [("joins", joins), ("catches up", returns)]:
        shown = f"{sent / backlog:.2f} x the backlog of {backlog / 1e6:.1f} MB"
        met.append(report(f"a node {step} over 10 Mbit/s with 50 ms", shown, "1.5 x", sent <= 1.5 * backlog))
    return met
