"""Regions that are set up as in docs/operate/setup.md, and whose nodes can change their binaries."""

import dataclasses
import json
import pathlib
import signal
import subprocess
import time

from environment import without_settings
from processes import Process
from support import ACCOUNT, TIMEOUT_SECONDS, wait_until

HOST = "127.0.0.1"


def user_arn(name):
    return f"arn:aws:iam::{ACCOUNT}:user/{name}"


@dataclasses.dataclass(frozen=True)
class Identity:
    """A certificate and its private key, both PEM."""

    certificate: bytes
    key: bytes

    @classmethod
    def read(cls, prefix):
        return cls(prefix.with_suffix(".pem").read_bytes(), prefix.with_suffix(".key").read_bytes())


class Binary:
    """A `keyward` executable."""

    def __init__(self, name, path):
        self.name, self.path = name, path
        # The developer's variables could name another Region.
        self.env = without_settings()
        # These nodes restart alone, and the release has neither another default nor the option.
        self.file_root = ["--root=file"] if name == "new" else []
        self.without_backups = ["--keys-may-be-lost"] if name == "new" else []
        self.wide = ["--wide"] if name == "new" else []

    def run(self, *arguments, stdin=""):
        command = [self.path, *map(str, arguments)]
        return subprocess.run(
            command, check=False, input=stdin, env=self.env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )

    def succeeds(self, *arguments, stdin=""):
        """Runs a command that must succeed, and returns its JSON."""
        result = self.run(*arguments, "--output", "json", stdin=stdin)
        assert result.returncode == 0, f"{self.name} keyward {arguments[:3]}: {result.stdout}{result.stderr}"
        return json.loads(result.stdout)

    def fails(self, *arguments, stdin=""):
        """Runs a command that must fail with a known outcome, and returns its error."""
        result = self.run(*arguments, "--output", "json", stdin=stdin)
        assert result.returncode in (1, 3), f"{self.name} keyward {arguments[:3]}: {result.stdout}{result.stderr}"
        return json.loads(result.stderr.splitlines()[-1])["Error"]


@dataclasses.dataclass(eq=False)
class Server:
    """One process of a node. It is in service from its first "ready" until the test sends it a signal."""

    node: "Node"
    binary: Binary
    process: Process
    in_service: bool = False

    def __str__(self):
        return f"{self.node} ({self.binary.name})"


class Node:
    """The files and the ports of a machine."""

    def __init__(self, region, directory):
        self.region, self.directory = region, directory
        self.id = self.server = None
        self.config, self.data = directory / "keyward.toml", directory / "data"
        self.log = directory.with_suffix(".log")
        self.address, self.aws_address, self.observe_address = (f"{HOST}:{next(region.ports)}" for _ in range(3))

    def __str__(self):
        return f"{self.region.name} node {self.id}"

    def setup_options(self):
        """Returns the options of `cluster init` and `cluster join`."""
        addresses = ["--address", self.address, "--listen", self.address, "--observe", self.observe_address]
        return ["--config", self.config, "--data", self.data, *addresses]

    def enable_aws(self):
        self.config.write_text(self.config.read_text().replace("[aws]\n", f'[aws]\nlisten = "{self.aws_address}"\n'))

    def start(self, binary):
        """Starts the node, and waits until it is ready."""
        with self.log.open("a") as log:
            print(f"starting the {binary.name} binary", file=log, flush=True)
        command = [binary.path, "server", "--config", self.config]
        process = Process(command, self.log, "a", env=binary.env, start_new_session=True)
        self.server = Server(self, binary, process)
        process.wait_ready(self.observe_address)
        self.server.in_service = True
        # docs/operate/nodes.md asks for this pause before the next node stops.
        time.sleep(1)

    def stop(self):
        assert self._end(signal.SIGTERM) == 0, self.log.read_text()[-3000:]

    def kill(self):
        assert self._end(signal.SIGKILL) == -signal.SIGKILL, self.log.read_text()[-3000:]

    def restart(self, binary):
        self.stop()
        self.start(binary)

    def _end(self, signal_number):
        self.server.in_service = False
        self.server.process.send_signal(signal_number)
        return self.server.process.wait(TIMEOUT_SECONDS)


class Region:
    """A Region with an operator, and a principal `app` that manages and uses keys."""

    def __init__(self, name, directory: pathlib.Path, ports):
        self.name, self.directory, self.ports = name, directory, ports
        self.nodes = []
        self.app_arn = user_arn(f"app-{name}")
        directory.mkdir()

    def set_up(self, binary, size):
        first = self.add_machine()
        options = ["--region", self.name, "--operator-out", self.directory, *first.setup_options()]
        first.id = binary.succeeds("cluster", "init", *options, *binary.file_root, *binary.without_backups)["NodeId"]
        self.ca = self.directory / "ca.pem"
        self.ca.write_bytes((first.directory / "ca.pem").read_bytes())
        self.operator = Identity.read(self.directory / "operator")
        first.enable_aws()
        first.start(binary)
        for _ in range(size - 1):
            self.join(binary, self.add_machine(), self.invite(binary))
        kinds = ["--kind", "administrator", "--kind", "user"]
        self.operate(binary, "principal", "create", self.app_arn, *kinds, "--out", self.directory / "app")
        self.app = Identity.read(self.directory / "app")
        self.access_key = self.operate(binary, "access-key", "create", self.app_arn)

    def close(self):
        for node in self.nodes:
            if node.server:
                node.server.process.kill()
                node.server.process.wait()

    def add_machine(self):
        self.nodes.append(Node(self, self.directory / f"machine-{len(self.nodes) + 1}"))
        return self.nodes[-1]

    def invite(self, binary):
        return self.operate(binary, "cluster", "invite")

    def join(self, binary, node, invitation):
        binary.succeeds("cluster", "join", *node.setup_options(), *binary.file_root, stdin=invitation["Token"])
        node.id = invitation["NodeId"]
        node.enable_aws()
        node.start(binary)

    def link(self, binary, other):
        for here, there in [(self, other), (other, self)]:
            bundle = binary.run("region", "peer-bundle", *there.connection())
            assert bundle.returncode == 0, bundle.stderr
            binary.succeeds("region", "add", "-", *binary.wide, *here.connection(), stdin=bundle.stdout)

    def servers(self):
        """Returns the servers that are in service."""
        return [server for node in self.nodes if (server := node.server) and server.in_service]

    def connection(self, caller="operator", node=None):
        """Returns the options with which the command line calls one node, or any that is in service."""
        nodes = [node] if node else [server.node for server in self.servers()]
        files = ["--cert", self.directory / f"{caller}.pem", "--key", self.directory / f"{caller}.key"]
        return ["--endpoint", ",".join(node.address for node in nodes), "--ca", self.ca, *files]

    def operate(self, binary, *arguments, node=None):
        """Runs a command of the operator that must succeed."""
        return binary.succeeds(*arguments, *self.connection(node=node))

    def save_snapshot(self, binary, file):
        """The Region has no recovery key, so the command does its work and fails."""
        result = binary.run("snapshot", "save", file, "--output", "json", *self.connection())
        assert result.returncode == 1 and "no recovery key opens it" in result.stderr, result.stderr
        return json.loads(result.stdout)

    def leader(self, binary):
        def find():
            leaders = [row["Node"] for row in self.operate(binary, "cluster", "status")["Nodes"] if row["Leader"]]
            return next((node for node in self.nodes if [node.id] == leaders), None)

        return wait_until(find)
