"""A backup job, for the tests of `keyward backup`."""

import contextlib
import gzip
import json
import pathlib
import re
import shutil
import subprocess
import uuid
import zlib
from collections.abc import Callable, Iterator
from typing import Any

from environment import without_settings
from processes import Process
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


def with_old_records(file: bytes) -> bytes:
    """Moves the records of a stored audit file to the year 2020. They keep their hashes, and get new checksums."""
    header, *records = gzip.decompress(file).splitlines()
    records = [re.sub(rb'"eventTime":"\d{4}', b'"eventTime":"2020', line) for line in records]
    records = [line[:44] + b"%08x" % zlib.crc32(line[53:]) + line[52:] for line in records]
    return gzip.compress(b"\n".join([header, *records, b""]))


def ensure_recovery_key(keyward: Callable[..., str], directory: pathlib.Path) -> None:
    """Gives a Region a recovery key if it has none. `keyward` runs a command of its operator."""
    # A key has a hash, in a table as in JSON.
    if not re.search("[0-9a-f]{64}", keyward("recovery-key", "show")):
        file = directory / f"recovery-{uuid.uuid4().hex[:8]}.key"
        keyward("recovery-key", "create", file)
        keyward("recovery-key", "set", f"{file}.pub")


class Job:
    """A new backup identity, with its files in a directory. It has none of the Region's other credentials."""

    def __init__(self, regions: Regions, directory: pathlib.Path, needs_recovery_key: bool = True) -> None:
        if needs_recovery_key:
            ensure_recovery_key(regions.keyward, directory)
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

    def variables(self, **env: str) -> dict[str, str]:
        """An empty variable is not set."""
        inherited = {name: value for name, value in without_settings().items() if not name.startswith("AWS_")}
        return {name: value for name, value in (inherited | self.env | env).items() if value}

    def call(self, *arguments: object, **env: str) -> subprocess.CompletedProcess[str]:
        """Runs `keyward`."""
        command, variables = [self.binary, *map(str, arguments)], self.variables(**env)
        timeout = 5 * TIMEOUT_SECONDS
        return subprocess.run(
            command, env=variables, cwd=self.directory, capture_output=True, text=True, timeout=timeout, check=False
        )

    @contextlib.contextmanager
    def following(self, *options: str) -> Iterator[Process]:
        """Runs `keyward backup run --follow` from the end of its first run, and then kills it."""
        self.log = log = self.directory / f"follow-{uuid.uuid4().hex[:8]}.log"
        command = [self.binary, "backup", "run", "--follow", *options]
        with Process(command, log, env=self.variables(), cwd=self.directory) as process:
            process.wait_until(lambda: '"Problems"' in process.output())
            yield process

    def manifest(self, store: pathlib.Path | None = None) -> pathlib.Path:
        return max((store or self.store).glob("manifests/*.json"))

    def lose_manifests(self, store: pathlib.Path | None = None) -> None:
        for file in list((store or self.store).rglob("*.json")):
            file.unlink()

    def parts(self) -> list[pathlib.Path]:
        return sorted(self.store.glob("changes/*/*.part"))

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

    def run_unmerged(self, *options: str, **env: str) -> Any:
        """Stores a backup of a Region that lacks something of its store. The run has no other problem."""
        result = self.call("backup", "run", *options, **env)
        report = json.loads(result.stdout)
        assert result.returncode == 1 and {"lacks keys or revocations" in it for it in report["Problems"]} == {True}
        return report

    def snapshots(self) -> list[str]:
        return [snapshot["Name"] for snapshot in self("list")["Snapshots"]]

    def trails(self, *options: str) -> dict[str, Any]:
        """Verifies the store without a Region, and returns its trails."""
        offline = {} if options else {"KEYWARD_ENDPOINTS": "", "KEYWARD_CERT": "", "KEYWARD_KEY": ""}
        return {trail["Name"]: trail for trail in self("verify", *options, **offline)["Trails"]}
