"""Power cuts of real nodes and of the S3 server: everything that was not synced is damaged."""

import itertools
import json
import pathlib
import re
import signal
import subprocess
import urllib.request

import pytest
from power_cuts import DAMAGES, Machine, compile_shim
from s3_support import User, succeeds
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, accepts_connections, reserve_ports, run, wait_until

RAFT_LOG, AUDIT_SEGMENT = "*/log/db-*/*.log", "*/audit-*.jsonl"


@pytest.fixture(scope="module")
def shim(module_directory):
    return compile_shim(module_directory("shim"))


@pytest.fixture
def ports():
    with reserve_ports() as reserved:
        yield itertools.count(reserved.getsockname()[1] + 1)


class Node(Machine):
    def __init__(self, binary, directory, shim, ports):
        super().__init__(directory, shim)
        self.binary, self.config, self.data = binary, self.disk / "etc/keyward/keyward.toml", self.disk / "var/data"
        self.address, self.observe = (f"127.0.0.1:{next(ports)}" for _ in range(2))

    def set_up(self, *command, **options):
        addresses = ["--address", self.address, "--listen", self.address, "--observe", self.observe]
        files = ["--config", self.config, "--data", self.data]
        run(self.binary, "cluster", *command, *files, *addresses, env=self.env, **options)

    def serve(self):
        self.start(self.binary, "server", "--config", self.config)

    def is_ready(self):
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            opener.open(f"http://{self.observe}/readyz", timeout=TIMEOUT_SECONDS).close()
        except OSError:
            return False
        return True

    def wait(self):
        wait_until(lambda: not self.is_running() or self.is_ready())
        assert self.is_running(), self.log.read_text()


class Cluster:
    """A Region that is set up as in production. The power of its first node is cut right after `cluster init`."""

    def __init__(self, binary, directory, shim, ports, size, audit_sync):
        self.binary, self.directory, self.audit_sync, self.keys = binary, directory, audit_sync, set()
        self.nodes = [Node(binary, directory / str(number), shim, ports) for number in range(size)]

    def __enter__(self):
        first = self.nodes[0]
        first.set_up("init", "--keys-may-be-lost", "--root=file", "--operator-out", self.directory)
        for node in self.nodes:
            if node is not first:
                node.set_up("join", input=self.succeeds("operator", "cluster", "invite")["Token"])
            else:
                node.cut_power("lost")
            if self.audit_sync != "soon":
                node.config.write_text(node.config.read_text().replace('"soon"', f'"{self.audit_sync}"'))
                node.sync()
            node.serve()
            node.wait()
        arn, kinds = f"arn:aws:iam::{ACCOUNT}:user/app", ["--kind", "administrator", "--kind", "user"]
        self.succeeds("operator", "principal", "create", arn, *kinds, "--out", self.directory / "app")
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            node.kill()

    def call(self, caller, *arguments, timeout=60):
        running = [node for node in self.nodes if node.is_running()] or self.nodes
        connection = ["--endpoint", ",".join(node.address for node in running), "--timeout", str(timeout)]
        files = ["--cert", self.directory / f"{caller}.pem", "--key", self.directory / f"{caller}.key"]
        ca = ["--ca", self.nodes[0].config.with_name("ca.pem")]
        command = [self.binary, *arguments, *connection, *files, *ca, "--output", "json"]
        return subprocess.run(command, check=False, capture_output=True, text=True)

    def succeeds(self, *arguments):
        result = self.call(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return json.loads(result.stdout)

    def create_keys(self):
        self.keys |= {self.succeeds("app", "key", "create")["KeyId"] for _ in range(3)}

    def assert_recovers(self):
        """Starts all nodes. They have all acknowledged keys and an intact trail."""
        for node in self.nodes:
            node.serve()
        for node in self.nodes:
            node.wait()
            assert "the audit trail is damaged" not in node.log.read_text()
        listed = json.dumps(self.succeeds("app", "key", "list"))
        assert [key for key in self.keys if key not in listed] == []
        self.succeeds("operator", "audit", "verify")
        if self.audit_sync == "always":
            records = self.call("operator", "audit", "query", "--event", "CreateKey").stdout
            assert [key for key in self.keys if key not in records] == []


def test_a_single_node(binary, tmp_path, shim, ports):
    with Cluster(binary, tmp_path, shim, ports, 1, "always") as cluster:
        (node,) = cluster.nodes
        for damage, pattern in zip(DAMAGES, itertools.cycle([AUDIT_SEGMENT, RAFT_LOG]), strict=False):
            cluster.create_keys()
            node.die_in_sync(pattern)
            while node.is_running():
                if (result := cluster.call("app", "key", "create", timeout=1)).returncode == 0:
                    cluster.keys.add(json.loads(result.stdout)["KeyId"])
            node.cut_power(damage)
            cluster.assert_recovers()

        # The power fails again and again during the start.
        cluster.create_keys()
        node.cut_power("hole")
        for number, damage in zip(itertools.count(1, 3), itertools.cycle(DAMAGES)):
            node.die_in_sync("*", number)
            node.serve()
            wait_until(lambda: not node.is_running() or node.is_ready())
            assert node.process.returncode in (None, -signal.SIGKILL), node.log.read_text()
            has_started = node.is_running()
            node.cut_power(damage)
            if has_started:
                break
        cluster.assert_recovers()

        # Synced entries of the Raft log, whose end is zeroed.
        cluster.create_keys()
        node.kill()
        log = max(node.data.glob("log/db-*/*.log"))
        content = log.read_bytes()
        log.write_bytes(content[: len(content) // 4].ljust(len(content), b"\0"))
        node.serve()
        wait_until(lambda: not node.is_running() or node.is_ready())
        assert not node.is_running()
        assert re.search(f"{log.name} is damaged after byte .* synced", node.log.read_text()), node.log.read_text()


def test_three_nodes_at_once(binary, tmp_path, shim, ports):
    with Cluster(binary, tmp_path, shim, ports, 3, "soon") as cluster:

        def cut_power(damages):
            for node in cluster.nodes:
                node.kill()
            for node, damage in zip(cluster.nodes, damages, strict=False):
                node.cut_power(damage)

        for damages in ["hole", "lost", "garbage"], ["reordered", "torn", "zeros"]:
            cluster.create_keys()
            for node in cluster.nodes:
                node.die_in_sync(RAFT_LOG)
            wait_until(lambda: not all(node.is_running() for node in cluster.nodes))
            cut_power(damages)
            cluster.assert_recovers()

        # The removal replaces the authority. The CA file changes before the node has a certificate of the new one.
        ca_file = cluster.nodes[0].config.with_name("ca.pem")
        first_authority = ca_file.read_text()

        def remove_third_node():
            # A leader cannot remove itself.
            cluster.call("operator", "cluster", "transfer", "--to", "1")
            return cluster.call("operator", "cluster", "remove", "3").returncode == 0

        wait_until(remove_third_node)
        cluster.nodes.pop().kill()
        wait_until(lambda: ca_file.read_text() != first_authority)
        cut_power(["lost", "zeros"])
        cluster.assert_recovers()

        cluster.create_keys()
        cut_power(["garbage", "lost"])
        command = [binary, "cluster", "recover", "--config", cluster.nodes[0].config, "--lost", "2", "--output", "json"]
        assert json.loads(run(*command, env=cluster.nodes[0].env))["Keys"] >= len(cluster.keys)
        cluster.nodes.pop()
        cluster.nodes[0].cut_power("lost")
        cluster.nodes[0].serve()
        cluster.nodes[0].wait()


def test_the_s3_server(binary, s3_regions, tmp_path, shim, ports):
    machine, port, original = Machine(tmp_path, shim), next(ports), s3_regions.data / "s3" / REGION
    (text,) = (path.read_text() for path in original.glob("*.toml") if "[tls]" in path.read_text())
    text = re.sub("(?m)^listen = .*", f'listen = "127.0.0.1:{port}"', text)
    config = original / "power-cuts.conf"
    config.write_text(re.sub("(?m)^data = .*", f'data = "{machine.disk}/var/s3"', text))
    user = User(s3_regions)
    user.env = {**user.env, "AWS_ENDPOINT_URL_S3": f"https://127.0.0.1:{port}"}

    def start():
        machine.start(pathlib.Path(binary).with_name("keyward-s3"), "--config", config)
        wait_until(lambda: not machine.is_running() or accepts_connections(port))
        assert machine.process.returncode in (None, -signal.SIGKILL), machine.log.read_text()

    try:
        # During the first start, which creates the index and lets it grow.
        for number, damage in zip(itertools.count(1), itertools.cycle(["short", "garbage"])):
            machine.die_in_sync("*/index.*", number)
            start()
            has_started = machine.is_running()
            machine.cut_power(damage)
            if has_started:
                break
        start()
        bucket, objects = user.bucket(), {}
        # In each sync of a PutObject: the content, its directory, and the steps of the commit.
        cuts = [*zip(range(1, 6), DAMAGES, strict=False), *zip(itertools.cycle([3, 4]), DAMAGES)]
        for name, (number, damage) in enumerate(cuts):
            objects[str(name)] = content = bytes([name]) * 5000
            user.put(bucket, str(name), content)
            machine.die_in_sync("*", number)
            assert not succeeds(user.put, bucket, "unacknowledged", b"whole" * 1000)
            machine.cut_power(damage)
            start()
            stored = {key: user.get(bucket, key) for key in user.names(bucket)}
            assert stored.pop("unacknowledged", b"whole" * 1000) == b"whole" * 1000
            assert stored == objects, (number, damage)

        machine.kill()
        index = machine.disk / "var/s3/index.redb"
        index.write_bytes(index.read_bytes().replace(bucket.encode(), bucket.upper().encode()))
        machine.start(pathlib.Path(binary).with_name("keyward-s3"), "--config", config)
        assert machine.process.wait(TIMEOUT_SECONDS) == 1 and "index.redb" in machine.log.read_text()
    finally:
        machine.kill()
