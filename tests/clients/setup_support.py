"""The machines of a description as directories, whose nodes serve on loopback addresses of their own."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from environment import without_settings
from processes import Process, probe
from support import PATIENT, REGION, TIMEOUT_SECONDS, reserve_ports, wait_until

HOSTS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
DESCRIPTION = """region = "{region}"
nodes = {nodes}

{root}

[backup]
store = "{store}"

[settings]
node.listen = "{{host}}:{grpc}"
node.data = "data"
node.drain_seconds = 0
aws.listen = "{{host}}:{aws}"
observe.listen = "{{host}}:{observe}"
"""


class Fleet:
    """`region` is the operator's directory. Each machine is a directory with its host's name."""

    def __init__(self, binary: str, directory: Path, port: int) -> None:
        self.binary, self.directory, self.port = binary, directory, port
        self.region, self.store = directory / "region", directory / "store"
        self.env = without_settings() | PATIENT | {"XDG_STATE_HOME": str(directory / "state")}
        # These machines share one disk.
        self.env["KEYWARD_BACKUP_KEYS_MAY_BE_LOST"] = "true"
        self.processes: dict[str, Process] = {}
        self.region.mkdir()

    def describe(self, hosts: list[str], root: str = 'provider = "file"', more: str = "") -> None:
        ports = {"grpc": self.port, "aws": self.port + 1, "observe": self.port + 2}
        root = f"[root]\n{root}" if root else ""
        text = DESCRIPTION.format(region=REGION, nodes=json.dumps(hosts), root=root, store=self.store, **ports)
        (self.region / "region.toml").write_text(text + more)

    def run(self, line: str, status: int | None = 0, **env: str) -> subprocess.CompletedProcess[str]:
        command, variables = [self.binary, *shlex.split(line)], self.env | env
        result = subprocess.run(
            command,
            env=variables,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert status in (None, result.returncode), f"{line}: {result.stdout}{result.stderr}"
        return result

    def __call__(self, line: str, **env: str) -> Any:
        return json.loads(self.run(line, KEYWARD_OUTPUT="json", **env).stdout)

    def fails(self, line: str, status: int = 1) -> str:
        return self.run(line, status).stderr

    def variables(self) -> dict[str, str]:
        """Returns those of the file `env`."""
        words = shlex.split((self.region / "env").read_text())
        return dict(word.split("=", 1) for word in words if word != "export")

    def operator(self, line: str) -> Any:
        return self(line, **self.variables())

    def installation(self, machine: str, options: str = "") -> str:
        return f"setup install region/kits/{machine}.kit --into {machine} {options}"

    def config(self, host: str) -> Path:
        return self.directory / host / "etc/keyward/keyward.toml"

    def spawn(self, name: str, *arguments: str | Path, **env: str) -> None:
        own = {name: value for name, value in self.env.items() if not name.startswith("KEYWARD_")}
        self.processes[name] = Process([self.binary, *arguments], self.directory / f"{name}.log", "a", env=own | env)

    def start(self, host: str) -> None:
        self.spawn(host, "server", "--config", self.config(host))

    def install(self, *hosts: str) -> None:
        for host in hosts:
            self(self.installation(host))
            self.start(host)

    def start_job(self) -> None:
        """Runs the job with the files and variables that the front's kit installs."""
        self(self.installation("front"))
        lines = (self.directory / "front/etc/keyward-backup.env").read_text()
        variables = dict(word.split("=", 1) for word in shlex.split(lines, comments=True))
        files = self.directory / "front/var/lib/keyward-backup"
        names = {"CA": "ca.pem", "CERT": "backup.pem", "KEY": "backup.key"}
        variables |= {f"KEYWARD_{name}": str(files / file) for name, file in names.items()}
        self.spawn("job", "backup", "run", "--follow", "--keys-may-be-lost", **variables)

    def stop(self, *names: str) -> None:
        for name in names:
            self.processes.pop(name).kill()

    def lose(self, *hosts: str) -> None:
        self.stop(*hosts)
        for host in hosts:
            shutil.rmtree(self.directory / host)

    def readiness(self, host: str) -> str:
        self.processes[host].assert_runs()
        return probe(f"{host}:{self.port + 2}", "/readyz")[1]

    def until_whole(self, voters: int) -> None:
        check = f"cluster status --check --voters {voters}"
        wait_until(lambda: self.run(check, None, **self.variables()).returncode == 0)

    def found(self, hosts: list[str], root: str = 'provider = "file"', more: str = "") -> None:
        self.describe(hosts, root, more)
        self("setup kits region")
        self.install(*hosts)
        assert self("setup found region")["Founded"]
        if "file" in root:
            self.operator("risk accept root-in-file")
        self.start_job()
        self.until_whole(len(hosts))

    def files(self, name: str) -> dict[str, tuple[bytes, int]]:
        """Returns the content and the time of each file of a machine, apart from a node's data."""
        paths = (Path(above, file) for above, _, files in os.walk(self.directory / name) for file in files)
        return {str(it): (it.read_bytes(), it.stat().st_mtime_ns) for it in paths if "data" not in it.parts}


@contextlib.contextmanager
def open_fleet(binary: str, directory: Path) -> Iterator[Fleet]:
    with reserve_ports() as ports:
        fleet = Fleet(binary, directory, ports.getsockname()[1] + 1)
        try:
            yield fleet
        finally:
            fleet.stop(*fleet.processes)
