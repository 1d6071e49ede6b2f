"""`keyward kubernetes-plugin` as a process, a caller on its socket, a slow disk, and a proxy that fails a node."""

import contextlib
import pathlib
import select
import socket
import sys
import threading
from collections.abc import Iterable, Mapping
from typing import Any

import grpc
from processes import Process
from support import ROOT, TIMEOUT_SECONDS, run, wait_until

sys.path.append(str(ROOT / "proto/kubernetes"))
messages, services = grpc.protos_and_services("kms_v2.proto")
# The authority is that of the API server. Without a pool of its own, a channel would share another one's connection.
CHANNEL = [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
SLOW_DISK = """
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int file) {
    if (access(DIRECTORY "/hold", F_OK) == 0) mkdir(DIRECTORY "/held", 0700);
    while (access(DIRECTORY "/hold", F_OK) == 0) usleep(10000);
    return syscall(SYS_fsync, file);
}
"""


def slow_disk(directory: pathlib.Path) -> str:
    """Returns a library for LD_PRELOAD. While the directory has `hold`, `fsync` creates `held` and waits."""
    (directory / "disk.c").write_text(SLOW_DISK)
    run("cc", "-shared", "-fPIC", f'-DDIRECTORY="{directory}"', "-o", "disk.so", "disk.c", cwd=directory)
    return str(directory / "disk.so")


class Plugin:
    """A plugin whose socket, state and log are in a directory."""

    def __init__(self, binary: str, directory: pathlib.Path, env: Mapping[str, str], options: Iterable[object]) -> None:
        self.socket, self.state, self.log = (directory / name for name in ["kms.sock", "state.json", "log"])
        self.command = [binary, "kubernetes-plugin", f"--socket={self.socket}", f"--state={self.state}"]
        self.command += map(str, options)
        self.env = env

    def start(self) -> None:
        self.process = Process(self.command, self.log, env=self.env, umask=0)
        self.process.wait_until(lambda: "listening" in self.process.output())
        self.channel = grpc.insecure_channel(f"unix://{self.socket}", CHANNEL)
        self.stub = services.KeyManagementServiceStub(self.channel)

    def kill(self) -> None:
        self.process.kill()
        self.channel.close()

    def attempt(self, method: str, timeout: float = TIMEOUT_SECONDS, **request: object) -> Any:
        """Returns the response or the error."""
        try:
            return getattr(self.stub, method)(getattr(messages, f"{method}Request")(**request), timeout=timeout)
        except grpc.RpcError as error:
            return error

    def call(self, method: str, **request: Any) -> Any:
        """Like `attempt`, but tries again if a busy machine has made Keyward unavailable."""

        def decided() -> list[Any]:
            result = self.attempt(method, **request)
            failed = isinstance(result, grpc.RpcError) and result.code() == grpc.StatusCode.UNAVAILABLE
            return [] if failed else [result]

        return wait_until(decided)[0]

    def key_id(self, other_than: str = "") -> str:
        """Waits until Status is healthy, with another key_id than this one."""

        def new() -> str:
            status = self.attempt("Status")
            assert (status.version, status.healthz == "ok") == ("v2", bool(status.key_id)), status
            return "" if status.key_id == other_than else str(status.key_id)

        return str(wait_until(new))

    def wait_unhealthy(self, cause: str) -> None:
        status = wait_until(lambda: cause in (status := self.attempt("Status")).healthz and status)
        assert (status.version, status.key_id) == ("v2", "")

    def encrypt(self, plaintext: bytes) -> dict[str, Any]:
        """Returns what the API server would store."""
        response = self.call("Encrypt", plaintext=plaintext)
        assert not isinstance(response, grpc.RpcError), response
        return {"ciphertext": response.ciphertext, "key_id": response.key_id}

    def decrypt(self, stored: Mapping[str, Any], **changes: object) -> Any:
        """Returns the plaintext, or the name of the error's code."""
        result = self.call("Decrypt", **{**stored, **changes})
        return result.code().name if isinstance(result, grpc.RpcError) else result.plaintext


class Proxy:
    """An endpoint for a node. In the mode `frozen`, data is lost. In the mode `down`, connections are closed."""

    def __init__(self, node: str, mode: str = "up") -> None:
        host, port = node.rsplit(":", 1)
        self._node, self._listener = (host, int(port)), socket.create_server(("127.0.0.1", 0))
        self.mode, self.endpoint = mode, f"{host}:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self.mode = "down"
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._forward, args=self._listener.accept()[:1], daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._node) as node:
            while True:
                source = select.select([client, node], [], [])[0][0]
                data = source.recv(65536)
                if not data or self.mode == "down":
                    return
                if self.mode == "up":
                    (node if source is client else client).sendall(data)
