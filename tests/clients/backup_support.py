"""A backup job, and a small S3 store with faults, for the tests of `keyward backup`."""

import contextlib
import http.server
import json
import os
import pathlib
import shutil
import ssl
import subprocess
import threading
import urllib.parse
import uuid
from collections.abc import Iterator
from typing import Any
from xml.sax.saxutils import escape

from support import ACCOUNT, REGION, TIMEOUT_SECONDS, Regions, run

SHIFTED_CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += SECONDS;
    return result;
}
"""


def shifted_clock(directory: pathlib.Path, minutes: int) -> str:
    """Returns a library for LD_PRELOAD that moves the wall clock of a process."""
    (directory / "clock.c").write_text(SHIFTED_CLOCK)
    run("cc", "-shared", "-fPIC", f"-DSECONDS={minutes * 60}", "-o", "clock.so", "clock.c", cwd=directory)
    return str(directory / "clock.so")


class Job:
    """A new backup identity, with its files in a directory. It has none of the Region's other credentials."""

    def __init__(self, regions: Regions, directory: pathlib.Path) -> None:
        self.binary, self.directory = regions.binary, directory
        self.arn = f"arn:aws:iam::{ACCOUNT}:user/backup-{uuid.uuid4().hex[:8]}"
        self.store = directory / "store"
        regions.keyward("principal", "create", self.arn, "--kind", "backup", "--out", directory / "backup")
        shutil.copy(regions.env[REGION]["KEYWARD_CA"], directory / "ca.pem")
        self.env = {
            "KEYWARD_ENDPOINTS": regions.env[REGION]["KEYWARD_ENDPOINTS"],
            "KEYWARD_CA": str(directory / "ca.pem"),
            "KEYWARD_CERT": str(directory / "backup.pem"),
            "KEYWARD_KEY": str(directory / "backup.key"),
            "KEYWARD_BACKUP_STORE": str(self.store),
            "KEYWARD_OUTPUT": "json",
            "KEYWARD_TIMEOUT": "60",
        }

    def call(self, *arguments: object, **env: str) -> subprocess.CompletedProcess[str]:
        """Runs `keyward`. An empty variable is not set."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("KEYWARD_", "AWS_"))}
        variables = {name: value for name, value in (inherited | self.env | env).items() if value}
        command = [self.binary, *map(str, arguments)]
        timeout = 5 * TIMEOUT_SECONDS
        return subprocess.run(
            command, env=variables, cwd=self.directory, capture_output=True, text=True, timeout=timeout, check=False
        )

    def __call__(self, *arguments: object, **env: str) -> Any:
        """Runs `keyward backup`, which must succeed, and returns its JSON."""
        result = self.call("backup", *arguments, **env)
        assert result.returncode == 0, result.stdout + result.stderr
        return json.loads(result.stdout)

    def fails(self, *arguments: object, status: int = 1, **env: str) -> str:
        """Runs `keyward backup`, which must fail, and returns its output."""
        result = self.call("backup", *arguments, **env)
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout + result.stderr

    def snapshots(self) -> list[str]:
        return [snapshot["Name"] for snapshot in self("list")["Snapshots"]]

    def trails(self, *options: str) -> dict[str, Any]:
        """Verifies the store without a Region, and returns its trails."""
        offline = {} if options else {"KEYWARD_ENDPOINTS": "", "KEYWARD_CERT": "", "KEYWARD_KEY": ""}
        return {trail["Name"]: trail for trail in self("verify", *options, **offline)["Trails"]}


class MockS3(http.server.ThreadingHTTPServer):
    """Has the bucket `bucket`, lists two objects in a page, and checks no signature.

    `faults` are the responses to the next requests of a method: a status with a body, `silent`, `cut` (half a
    body), or `lost` (the request takes effect).
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, bytes] = {}
        self.faults: dict[str, list[tuple[int, str] | str]] = {"GET": [], "PUT": [], "DELETE": []}
        self.headers: list[dict[str, str]] = []
        self.has_conditions = True
        self.ended = threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    server: MockS3

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.headers.append({name.lower(): value for name, value in self.headers.items()})
        faults = self.server.faults[self.command]
        fault = faults.pop(0) if faults else None
        if fault == "silent":
            self.server.ended.wait()
            return
        status, content = (fault[0], fault[1].encode()) if isinstance(fault, tuple) else self.result(body)
        if fault != "lost":
            self.send_response(status)
            self.send_header("content-length", str(len(content)))
            self.end_headers()
            self.wfile.write(content[: len(content) // 2] if fault == "cut" else content)

    do_GET = do_PUT = do_DELETE = serve

    def result(self, body: bytes) -> tuple[int, bytes]:
        url, objects = urllib.parse.urlsplit(self.path), self.server.objects
        name, query = urllib.parse.unquote(url.path).removeprefix("/bucket/"), dict(urllib.parse.parse_qsl(url.query))
        if query:
            after = query.get("continuation-token", "")
            names = sorted(one for one in objects if one.startswith(query["prefix"]) and one > after)
            item = (
                "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00.000Z</LastModified></Contents>"
            )
            page = "".join(item.format(escape(one), len(objects[one])) for one in names[:2])
            page += f"<IsTruncated>{str(len(names) > 2).lower()}</IsTruncated>"
            page += "".join(f"<NextContinuationToken>{escape(one)}</NextContinuationToken>" for one in names[1:2])
            return 200, f"<ListBucketResult>{page}</ListBucketResult>".encode()
        if self.command == "GET":
            return (200, objects[name]) if name in objects else (404, b"<Error><Code>NoSuchKey</Code></Error>")
        if self.command == "DELETE":
            objects.pop(name, None)
            return 204, b""
        if self.headers.get("if-none-match") and (name in objects or not self.server.has_conditions):
            return 412 if self.server.has_conditions else 501, b""
        objects[name] = body
        return 200, b""


@contextlib.contextmanager
def mock_s3(tls: ssl.SSLContext | None = None) -> Iterator[MockS3]:
    with MockS3() as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.ended.set()
            server.shutdown()
