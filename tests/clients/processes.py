"""The harness for a process that keeps running: a node, a job, a plugin, or the server of a third party."""

import http.client
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from support import TIMEOUT_SECONDS, wait_until


class Process(subprocess.Popen[bytes]):
    """A process that writes to a log. Each failed expectation shows that log. As a context manager, it is killed.

    `options` are those of `Popen`. With `start_new_session`, Linux gives the process a share of the CPU of its own,
    so a node keeps its lease on a busy machine.
    """

    def __init__(self, command: Iterable[object], log: Path, mode: str = "w", **options: Any) -> None:
        self.log = log
        # Signals to the test's process group miss another session, so `setpriv` ends the process with the test.
        prefix = ["setpriv", "--pdeathsig", "KILL"] if options.get("start_new_session") else []
        with log.open(mode) as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            super().__init__([*prefix, *map(str, command)], **(streams | options))

    def __exit__(self, *_: object) -> None:
        self.kill()

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def assert_runs(self) -> None:
        assert self.poll() is None, self.output()

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Waits for a condition, and fails as soon as the process has ended."""
        wait_until(lambda: self.poll() is not None or condition())
        self.assert_runs()

    def wait_ready(self, observe_address: str, path: str = "/readyz") -> None:
        self.wait_until(lambda: probe(observe_address, path)[0] == 200)

    def wait_exit(self, status: int = 0) -> None:
        assert self.wait(TIMEOUT_SECONDS) == status, self.output()

    def stop(self) -> None:
        """Sends SIGTERM, and expects a clean exit."""
        self.terminate()
        self.wait_exit()

    def kill(self) -> None:
        """Sends SIGKILL, and waits until the process is gone."""
        super().kill()
        self.wait()


def probe(address: str, path: str) -> tuple[int | None, str]:
    """Returns the status and the text of a health check. The status is None if nobody answers."""
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except OSError:
        return None, ""
    finally:
        connection.close()
