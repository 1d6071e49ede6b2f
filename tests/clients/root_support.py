"""Nodes with a chosen root, and a TPM for them."""

import contextlib
import json
import re
import shlex
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import boto3
import botocore.config
from environment import without_settings
from processes import Process
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, reserve_ports, wait_until

USER = f"arn:aws:iam::{ACCOUNT}:user/app"
FILE_ROOT = {"provider": "file", "path": "root.key"}


class Machine:
    """The directory and the process of a node. Commands run in that directory, as the Region's operator."""

    def __init__(self, site: "Site", name: str, region: str, root: dict[str, Any], **sections: Any) -> None:
        self.binary, self.region, self.directory = site.binary, region, site.directory / name
        self.directory.mkdir()
        self.address, self.aws = (f"127.0.0.1:{next(site.ports)}" for _ in range(2))
        self.url, self.ca, self.log = f"https://{self.aws}", self.directory / "ca.pem", self.directory / "log"
        self.operator = self.directory
        self.process: Process | None = None
        self.variables: dict[str, str] = {}
        sections |= {
            "node": {"region": region, "listen": self.address, "data": "data", "drain_seconds": 0},
            "tls": {"certificate": "node.pem", "private_key": "node.key", "authority": "ca.pem"},
            "aws": {"listen": self.aws},
            "hsm": {"root_probe_interval_ms": 300, "root_probe_timeout_ms": 30_000} | sections.get("hsm", {}),
            "root": root,
        }
        lines = ['timers = "quick"']
        for section, settings in sections.items():
            lines += [f"[{section}]", *(f"{key} = {json.dumps(value, default=str)}" for key, value in settings.items())]
        (self.directory / "keyward.toml").write_text("\n".join(lines))

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in without_settings().items() if not name.startswith("AWS_")}
        own = {"KEYWARD_CONFIG": str(self.directory / "keyward.toml"), "AWS_EC2_METADATA_DISABLED": "true"}
        return inherited | own | self.variables

    def run(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        caller = {
            "KEYWARD_ENDPOINTS": self.address,
            "KEYWARD_CA": str(self.ca),
            "KEYWARD_CERT": str(self.operator / "operator.pem"),
            "KEYWARD_KEY": str(self.operator / "operator.key"),
            "KEYWARD_OUTPUT": "json",
            "KEYWARD_TIMEOUT": "60",
        }
        return subprocess.run(
            [self.binary, *shlex.split(line)],
            cwd=self.directory,
            env=self.environment() | caller,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def __call__(self, line: str, stdin: str = "") -> Any:
        result = self.run(line, stdin)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def fails(self, line: str, stdin: str = "") -> str:
        result = self.run(line, stdin)
        assert result.returncode != 0, result.stdout
        return result.stderr

    def launch(self) -> Process:
        self.process = Process([self.binary, "server"], self.log, env=self.environment())
        return self.process

    def start(self) -> None:
        self.launch().wait_until(lambda: self.run("principal list --timeout 1").returncode == 0)

    def kill(self) -> None:
        if self.process:
            self.process.kill()

    def restart(self) -> None:
        self.kill()
        self.start()

    def fails_to_start(self) -> str:
        self.kill()
        self.launch().wait_exit(1)
        return self.log.read_text()

    def initialize(self) -> "Machine":
        """Creates a Region with a user, and a key that has encrypted something."""
        # The last release has no such flag.
        flag = "--keys-may-be-lost"
        self(
            f"cluster init {flag * (flag in self.run('cluster init --help').stdout)} --region {self.region} --operator-out {self.operator}"
        )
        self.start()
        self(f"principal create {USER} --kind administrator --kind user --out app")
        self.access_key = self(f"access-key create {USER}")
        config = botocore.config.Config(retries={"mode": "standard"}, proxies={}, read_timeout=TIMEOUT_SECONDS)
        session = boto3.Session(self.access_key["AccessKeyId"], self.access_key["SecretAccessKey"], None, self.region)
        self.kms = session.client("kms", endpoint_url=self.url, verify=str(self.ca), config=config)
        self.blob = self.kms.encrypt(KeyId=self.new_key(), Plaintext=b"secret")["CiphertextBlob"]
        return self

    def new_key(self, **options: Any) -> str:
        return str(self.kms.create_key(**options)["KeyMetadata"]["Arn"])

    def decrypts(self) -> bool:
        return bool(self.kms.decrypt(CiphertextBlob=self.blob)["Plaintext"] == b"secret")

    def root(self, kind: str) -> Any:
        """Returns the row of the only root whose id begins with `kind`."""
        [root] = [root for root in self("root list")["Roots"] if root["Root"].startswith(kind)]
        return root

    def wait_for(self, kind: str, health: str, words: str = "") -> str:
        """Waits until a root has this health, for a reason with these words, and returns the reason."""
        root = wait_until(lambda: (it := self.root(kind))["Health"] == health and words in it["Reason"] and it)
        return str(root["Reason"])


class Site:
    def __init__(self, binary: str, directory: Path, first_port: int) -> None:
        self.binary, self.directory = binary, directory
        self.ports = iter(range(first_port + 1, first_port + 100))
        self.machines: list[Machine] = []

    def machine(self, root: dict[str, Any] = FILE_ROOT, region: str = REGION, **sections: Any) -> Machine:
        self.machines.append(Machine(self, f"machine-{len(self.machines)}", region, root, **sections))
        return self.machines[-1]


@contextlib.contextmanager
def open_site(binary: str, directory: Path) -> Iterator[Site]:
    with reserve_ports() as ports:
        site = Site(binary, directory, ports.getsockname()[1])
        try:
            yield site
        finally:
            for machine in site.machines:
                machine.kill()


def write_secret(path: Path, text: str) -> Path:
    """Replaces a file in one step, with mode 0600."""
    draft = path.with_suffix(".draft")
    draft.touch(0o600)
    draft.write_text(text)
    return draft.replace(path)


def value_in(root_file: Path, name: str) -> str:
    return str(re.findall(f"^{name} = (.*)$", root_file.read_text(), re.MULTILINE)[0])


def with_value(root_file: Path, name: str, value: str) -> str:
    return root_file.read_text().replace(f"\n{name} = {value_in(root_file, name)}", f"\n{name} = {value}")


class Swtpm:
    """An emulated TPM on a Unix socket, or on a port of 127.0.0.1. A context manager."""

    def __init__(self, port: int | None = None) -> None:
        self._directory, self.port = tempfile.TemporaryDirectory(), port
        self.socket = Path(self._directory.name) / "socket"

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._directory.cleanup()

    def start(self, state: str = "state") -> None:
        """Boots the TPM. With another `state`, it is another TPM."""
        directory = self.socket.with_name(state)
        directory.mkdir(exist_ok=True)
        server = f"type=tcp,bindaddr=127.0.0.1,port={self.port}" if self.port else f"type=unixio,path={self.socket}"
        options = ["--tpmstate", f"dir={directory}", "--server", server, "--flags", "not-need-init,startup-clear"]
        self.process = Process(["swtpm", "socket", "--tpm2", *options], self.socket.with_name("log"))

        def responds() -> bool:
            with contextlib.suppress(OSError):
                return self.failed_tries() >= 0
            return False

        self.process.wait_until(responds)

    def kill(self) -> None:
        """Cuts the TPM's power."""
        self.process.kill()

    def connect(self) -> socket.socket:
        connection = socket.socket(socket.AF_INET if self.port else socket.AF_UNIX)
        connection.settimeout(TIMEOUT_SECONDS)
        try:
            connection.connect(("127.0.0.1", self.port) if self.port else str(self.socket))
        except OSError:
            connection.close()
            raise
        return connection

    def command(self, code: int, body: bytes, authorized: int | None = None) -> bytes:
        """Runs a command that must succeed. The handle `authorized` gets an empty password."""
        if authorized is not None:
            body = struct.pack(">IIIHBH", authorized, 9, 0x4000_0009, 0, 0, 0) + body
        with self.connect() as connection:
            connection.sendall(struct.pack(">HII", 0x8001 + (authorized is not None), 10 + len(body), code) + body)
            response = connection.recv(4096)
        assert response[6:10] == bytes(4), response.hex()
        return response[10:]

    def _capability(self, capability: int, first: int, count: int) -> bytes:
        return self.command(0x17A, struct.pack(">III", capability, first, count))[9:]

    def handles(self) -> int:
        """Returns the number of loaded objects and sessions."""
        return sum(len(self._capability(1, first, 64)) // 4 for first in (0x8000_0000, 0x0200_0000))

    def failed_tries(self) -> int:
        """Returns the dictionary-attack counter."""
        return int.from_bytes(self._capability(6, 0x20E, 1)[4:], "big")

    def extend(self, pcr: int) -> None:
        self.command(0x182, struct.pack(">IH32x", 1, 0xB), authorized=pcr)

    def set_owner_password(self, password: bytes) -> None:
        self.command(0x129, struct.pack(">H", len(password)) + password, authorized=0x4000_0001)

    def leak_session(self) -> None:
        self.command(0x176, struct.pack(">IIH16xHBHH", 0x4000_0007, 0x4000_0007, 16, 0, 0, 0x10, 0xB))
