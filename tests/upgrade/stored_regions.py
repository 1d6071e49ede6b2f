"""Runs the two Regions of a fixture and their S3 server, with any binary, on a clock of their own."""

import contextlib
import datetime
import glob
import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self
from unittest import mock

import boto3
from botocore.config import Config
from processes import Process
from stored_certificates import write_server_certificate
from support import OTHER_REGION, REGION, TIMEOUT_SECONDS, wait_until

# Stored addresses have this host. Nothing else uses it, so a node that tries an old address disturbs nobody.
HOST = "127.32.0.1"
# The directory and the first port of a fixture while it is written.
WRITTEN_IN, WRITTEN_PORT = Path("/srv/fixture"), 7100
APPROVAL = re.compile(r"approval approve ([\w-]+)")
# The default user agent would put a description of the machine into audit records.
BOTO3 = Config(user_agent="boto3", read_timeout=TIMEOUT_SECONDS, retries={"total_max_attempts": 1}, proxies={})
SESSION = boto3.Session()

Argument = str | int | Path


class Clock:
    """A wall clock that starts at a given time. It never reads the wall clock of the machine."""

    def __init__(self, start: str) -> None:
        self._start, self._started = datetime.datetime.fromisoformat(start), time.monotonic()

    def now(self) -> datetime.datetime:
        return self._start + datetime.timedelta(seconds=time.monotonic() - self._started)

    def environment(self) -> dict[str, str]:
        """Returns the environment of a process that starts now."""
        libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        assert libraries, "libfaketime is not installed: run `make setup-tests`"
        return {
            "PATH": os.environ["PATH"],
            "TZ": "UTC",
            "LD_PRELOAD": libraries[0],
            "FAKETIME": f"@{self.now():%F %T.%f}",
            "DONT_FAKE_MONOTONIC": "1",
            "KEYWARD_LAZY_RSA_STOCK": "1",
        }


class Node:
    """A node, and the command line of its Region's callers. Relative paths start at the fixture's directory."""

    def __init__(self, deployment: "Deployment", region: str, name: str, port: int) -> None:
        self.deployment, self.region, self.name = deployment, region, name
        self.directory = deployment.directory / name
        self.config = self.directory / "keyward.toml"
        self.address, self.aws_address = f"{HOST}:{port}", f"{HOST}:{port + 1}"
        self.kmip_address = f"{HOST}:{port + 5}"
        self.server: Process | None = None

    def run(
        self, *arguments: Argument, caller: str = "", stdin: str = "", may_prompt: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command. Without a `caller`, the Region's administrator calls, or its operator if necessary."""
        ordinary, operator = caller or f"{self.region}/admin", caller or f"{self.region}/operator"
        variables = {
            "KEYWARD_ENDPOINTS": self.address,
            "KEYWARD_CA": f"{self.region}/ca.pem",
            "KEYWARD_CERT": f"{ordinary}.pem",
            "KEYWARD_KEY": f"{ordinary}.key",
            "KEYWARD_OPERATOR_CERT": f"{operator}.pem",
            "KEYWARD_OPERATOR_KEY": f"{operator}.key",
            "KEYWARD_TIMEOUT": "60",
            "KEYWARD_OUTPUT": "json",
        }
        return subprocess.run(
            [self.deployment.binary, *map(str, arguments)],
            check=False,
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.deployment.directory,
            env=self.deployment.environment() | variables,
            timeout=TIMEOUT_SECONDS,
            # Without a terminal, a prompt for a secret reads standard input. A new session also escapes `nice`.
            start_new_session=may_prompt,
        )

    def text(self, *arguments: Argument, caller: str = "", stdin: str = "") -> str:
        """Runs a command that must succeed, and returns its output."""
        result = self.run(*arguments, caller=caller, stdin=stdin)
        assert result.returncode == 0, f"{arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def __call__(self, *arguments: Argument, caller: str = "", stdin: str = "") -> Any:
        """Runs a command that must succeed, and returns its JSON."""
        return json.loads(self.text(*arguments, caller=caller, stdin=stdin))

    def succeeds(self, *arguments: Argument, caller: str = "") -> bool:
        return self.run(*arguments, caller=caller).returncode == 0

    def request_approval(self, *arguments: Argument) -> str:
        """Runs a command that the two-person rule must reject, and returns the id of the approval."""
        stderr = self.run(*arguments).stderr
        request = APPROVAL.search(stderr)
        assert request, stderr
        return request[1]

    def approved(self, *arguments: Argument) -> Any:
        """Runs an operator's command. If the two-person rule applies, the second operator approves it."""
        result = self.run(*arguments)
        if request := APPROVAL.search(result.stderr):
            self.text("approval", "approve", request[1], caller=f"{self.region}/second")
            return self(*arguments)
        assert result.returncode == 0, f"{arguments}: {result.stdout}{result.stderr}"
        return json.loads(result.stdout)

    def save_snapshot(self, file: str) -> None:
        """Saves a snapshot of a Region that may have no recovery key, which fails the command after its work."""
        result = self.run("snapshot", "save", file)
        if request := APPROVAL.search(result.stderr):
            self.text("approval", "approve", request[1], caller=f"{self.region}/second")
            result = self.run("snapshot", "save", file)
        assert result.returncode == 0 or "no recovery key opens it" in result.stderr, result.stderr

    def launch(self) -> Process:
        log = self.deployment.directory / f"{self.name}.log"
        self.server = self.deployment.spawn([self.deployment.binary, "server", "--config", self.config], log)
        return self.server

    def wait_until_serving(self) -> None:
        assert self.server
        self.server.wait_until(lambda: self.succeeds("principal", "list"))

    def start(self) -> None:
        self.launch()
        self.wait_until_serving()

    def wait_until_paused(self) -> None:
        assert self.server
        self.server.wait_until(lambda: "is paused" in self.run("principal", "list").stderr)

    def finalize(self) -> None:
        self.approved("cluster", "upgrade", "finalize", "--yes")

    def resume(self) -> None:
        """Finalizes the upgrade if the launched node is paused, and waits until it serves."""
        assert self.server

        def serves() -> bool:
            result = self.run("principal", "list")
            if "is paused" in result.stderr:
                self.finalize()
            return result.returncode == 0

        self.server.wait_until(serves)

    def open(self) -> None:
        """Starts the node on stored data of any version."""
        self.launch()
        self.resume()

    def stop(self) -> None:
        assert self.server
        self.server.stop()

    def kill(self) -> None:
        assert self.server
        self.server.kill()


class Deployment:
    """The directory of a fixture, and its processes. A context manager. It uses ten ports, from `port` on."""

    def __init__(self, binary: Path, directory: Path, port: int, clock: Clock) -> None:
        self.binary, self.directory, self.port, self.clock = binary, directory, port, clock
        self.eu, self.us = Node(self, REGION, REGION, port), Node(self, OTHER_REGION, OTHER_REGION, port + 2)
        self.nodes = {REGION: self.eu, OTHER_REGION: self.us}
        self.s3_address = f"{HOST}:{port + 4}"
        self._servers: list[Process] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for server in self._servers:
            server.kill()

    def environment(self) -> dict[str, str]:
        """Returns the environment of a process that starts now, in the fixture's directory."""
        token = self.directory / "stores/softhsm2.conf"
        return self.clock.environment() | ({"SOFTHSM2_CONF": str(token)} if token.exists() else {})

    def further_node(self, region: str, name: str) -> Node:
        """Returns a third node. Only one of them can run at a time."""
        return Node(self, region, name, self.port + 6)

    def spawn(self, command: list[Argument], log: Path) -> Process:
        self._servers.append(Process(command, log, cwd=self.directory, env=self.environment()))
        return self._servers[-1]

    def start(self) -> None:
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.wait_until_serving()

    def open(self) -> None:
        """Starts the nodes on stored data of any version, and finalizes the Regions that are paused."""
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.resume()

    def stop(self) -> None:
        for node in self.nodes.values():
            node.stop()

    def link(self) -> None:
        """Gives each Region the current address of the other one."""
        for node, peer in [(self.eu, self.us), (self.us, self.eu)]:
            bundle = self.directory / f"{peer.region}.bundle"
            bundle.write_text(peer.text("region", "peer-bundle", "--output", "table"))
            node.approved("region", "add", bundle)
        self.wait_until_replicated()

    def wait_until_replicated(self) -> None:
        def is_replicated(node: Node) -> bool:
            status = node("region", "status")
            (link,) = status["Links"]
            has_pulled = link["PulledMilliseconds"] is not None and not link["Failing"]
            return bool(status["Admitted"]) and has_pulled and link["Behind"] == link["Unshipped"] == 0

        wait_until(lambda: all(map(is_replicated, self.nodes.values())))

    @contextlib.contextmanager
    def s3_server(self) -> Iterator[None]:
        """Runs the S3 server of the first Region."""
        directory = self.directory / "s3"
        write_server_certificate(directory / "server", HOST)
        (directory / "s3.toml").write_text(
            f'region = "{REGION}"\nlisten = "{self.s3_address}"\ndata = "data"\n'
            '[tls]\ncertificate = "server.pem"\nkey = "server.key"\n'
            f'[keyward]\nendpoints = ["http://{self.eu.aws_address}"]\n'
            f'authority = "../{REGION}/ca.pem"\ncredentials = "credentials.toml"\n'
        )
        command: list[Argument] = [self.binary.with_name("keyward-s3"), "--config", directory / "s3.toml"]
        server = self.spawn(command, self.directory / "s3.log")
        server.wait_until(lambda: "listening on" in server.output())
        yield
        server.stop()

    def aws(self, region: str, service: str, credentials: str, operation: str, /, **request: Any) -> Any:
        """Makes a call with boto3. `credentials` names a file in the directory `credentials`."""
        key = json.loads((self.directory / "credentials" / credentials).read_text())
        is_s3 = service == "s3"
        client = SESSION.client(
            service,
            region,
            endpoint_url=f"https://{self.s3_address}" if is_s3 else f"http://{self.nodes[region].aws_address}",
            verify=str(self.directory / "s3/server.pem") if is_s3 else None,
            aws_access_key_id=key["AccessKeyId"],
            aws_secret_access_key=key["SecretAccessKey"],
            aws_session_token=key.get("SessionToken"),
            config=BOTO3,
        )
        with mock.patch("botocore.auth.get_current_datetime", lambda: self.clock.now().replace(tzinfo=None)):
            response = getattr(client, operation)(**request)
        if "Body" in response:
            response["Body"] = response["Body"].read()
        client.close()
        del response["ResponseMetadata"]
        return response
