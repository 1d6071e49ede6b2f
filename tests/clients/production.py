"""A Region of `keyward server` processes that is set up as in production, with TLS on its AWS ports."""

import http.client
import itertools
import json
import os
import re
import ssl

import boto3
import botocore.config
from processes import Process, probe
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, reserve_ports, run, wait_until

USER = f"arn:aws:iam::{ACCOUNT}:user/app"


class Node:
    def __init__(self, region, number):
        self.region, self.number, self.process = region, number, None
        self.directory = region.directory / f"node-{number}"
        self.config, self.log = self.directory / "keyward.toml", region.directory / f"node-{number}.log"
        self.grpc_port, self.aws_port, self.observe_port = itertools.islice(region.ports, 3)
        self.address = f"127.0.0.1:{self.grpc_port}"

    def set_up(self, *command, advertise=None, **options):
        observe = f"127.0.0.1:{self.observe_port}"
        addresses = ["--address", advertise or self.address, "--listen", self.address, "--observe", observe]
        files = ["--config", self.config, "--data", self.directory / "data"]
        run(self.region.binary, "cluster", *command, *files, *addresses, **options)
        text = self.config.read_text().replace("[aws]\n", f'[aws]\nlisten = "127.0.0.1:{self.aws_port}"\n')
        text = text.replace("root_probe_interval_ms = 5000", "root_probe_interval_ms = 200")
        self.config.write_text(self.region.configure(text))

    def start(self, **variables):
        command = [self.region.binary, "server", "--config", self.config]
        self.process = Process(command, self.log, env=os.environ | self.region.variables | variables)

    def wait_ready(self):
        self.process.wait_until(self.is_ready)

    def wait_stopped(self):
        self.process.wait_exit()

    def stop(self):
        """Stops the node without a drain."""
        wait_until(lambda: self.process.terminate() or self.process.poll() is not None)
        self.wait_stopped()

    def restart(self, **variables):
        self.stop()
        self.start(**variables)
        self.wait_ready()

    def connect(self, port="aws"):
        if port == "observe":
            return http.client.HTTPConnection("127.0.0.1", self.observe_port, timeout=TIMEOUT_SECONDS)
        return http.client.HTTPSConnection("127.0.0.1", self.aws_port, timeout=TIMEOUT_SECONDS, context=self.region.tls)

    def ask(self, path, port="observe", method="GET"):
        """Returns the status and the body of a response."""
        connection = self.connect(port)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def is_ready(self):
        return probe(f"127.0.0.1:{self.observe_port}", "/readyz?once")[0] == 200

    def alarm_counters(self):
        """Returns the counters of rejected connections, and of calls that have failed."""
        lines = re.findall(r"^(keyward_\w+_total\S*) (\d+)$", self.ask("/metrics")[1], re.MULTILINE)
        pattern = r'keyward_connections_rejected|keyward_calls_total(?!.*outcome="ok")|keyward_auth'
        return {name: int(count) for name, count in lines if re.match(pattern, name) and count != "0"}

    def move_root(self, away):
        names = [self.directory / "root.key", self.directory / "root.away"]
        source, target = names if away else reversed(names)
        source.rename(target)


class Region:
    """A context manager. `configure` changes the text of each configuration, and `variables` are those of each node."""

    def __init__(self, binary, directory, configure=lambda text: text, **variables):
        self.binary, self.directory, self.configure, self.variables = binary, directory, configure, variables
        self._reserved = reserve_ports()
        self.ports = itertools.count(self._reserved.getsockname()[1] + 1)
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        self.ca = self.nodes[0].directory / "ca.pem"

    def __enter__(self):
        try:
            for node in self.nodes:
                if node.number == 1:
                    node.set_up("init", "--keys-may-be-lost", "--root=file", "--operator-out", self.directory)
                else:
                    node.set_up("join", input=self.operator("cluster", "invite")["Token"])
                node.start()
                node.wait_ready()
            self.wait_for_voters()
            kinds = ["--kind", "administrator", "--kind", "user"]
            self.operator("principal", "create", USER, *kinds, "--out", self.directory / "app")
            self.access_key = self.operator("access-key", "create", USER)
            self.tls = ssl.create_default_context(cafile=self.ca)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            if node.process:
                node.process.kill()
                node.process.wait()
        self._reserved.close()

    def operator(self, *arguments):
        """Runs a command as the operator, and returns its JSON."""
        return json.loads(self.operator_text(*arguments))

    def operator_text(self, *arguments):
        running = [node.address for node in self.nodes if node.process and node.process.poll() is None]
        files = ["--ca", self.ca, "--cert", self.directory / "operator.pem", "--key", self.directory / "operator.key"]
        options = ["--endpoint", ",".join(running), "--timeout", "60", "--output", "json"]
        return run(self.binary, *arguments, *files, *options)

    def prune_everything(self):
        """Prunes the trails of full disks."""
        nodes = self.operator("audit", "prune", "--keep-days=0", "--without-backup")["Nodes"]
        return [node["RemovedRecords"] > 0 for node in nodes]

    def members(self):
        return self.operator("cluster", "status")["Nodes"]

    def wait_for_voters(self):
        wait_until(lambda: all(member["Role"] == "voter" for member in self.members()))

    def leader(self):
        [number] = wait_until(lambda: [member["Node"] for member in self.members() if member["Leader"]])
        return self.nodes[number - 1]

    def wait_for_failing_roots(self, count):
        wait_until(lambda: self.operator_text("root", "list").count('"failing"') == count)

    def boto(self, url, ca=None, source="127.0.0.1"):
        """Returns a client of KMS that never retries, and connects from `source`."""
        config = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}, read_timeout=TIMEOUT_SECONDS)
        keys = (self.access_key[name] for name in ("AccessKeyId", "SecretAccessKey"))
        client = boto3.Session(*keys, region_name=REGION).client(
            "kms", endpoint_url=url, verify=str(ca or self.ca), config=config
        )
        client._endpoint.http_session._manager.connection_pool_kw["source_address"] = (source, 0)
        return client

    def client_tls(self):
        """Returns a TLS context with the user's certificate."""
        tls = ssl.create_default_context(cafile=self.ca)
        tls.load_cert_chain(self.directory / "app.pem", self.directory / "app.key")
        return tls

    def grpc_files(self):
        """Returns the variables for `stubs.channels`, without the endpoints."""
        key, certificate = self.directory / "app.key", self.directory / "app.pem"
        return {"KEYWARD_CA": self.ca, "KEYWARD_KEY": key, "KEYWARD_CERT": certificate}
