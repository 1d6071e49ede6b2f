"""Nodes as a monitor sees them: their metrics, their logs, and a Prometheus that scrapes them."""

import contextlib
import json
import os
import re
import subprocess
import tomllib
import urllib.parse
import urllib.request

import yaml
from processes import Process
from programs import program
from support import ACCOUNT, ROOT, TIMEOUT_SECONDS, reserve_ports, run

PROMETHEUS = ROOT / "deploy/prometheus"


def get(url, timeout=TIMEOUT_SECONDS):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=timeout) as response:
        return response.read().decode()


class Node:
    def __init__(self, directory):
        self.directory = directory
        self.address = tomllib.loads((directory / "keyward.toml").read_text())["observe"].get("listen")

    def page(self, timeout=TIMEOUT_SECONDS):
        """Returns the page of metrics. It is empty while the node is down."""
        try:
            return get(f"http://{self.address}/metrics", timeout)
        except OSError:
            return ""

    def series(self, name):
        """Returns the values of a metric, by the text of their labels."""
        found = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", self.page(), re.MULTILINE)
        return {labels: float(value) for labels, value in found}

    def value(self, name, **labels):
        """Returns the value of a series, or None."""
        return self.series(name).get(",".join(f'{label}="{value}"' for label, value in labels.items()))

    def lines(self, words):
        return [line for line in (self.directory / "node.log").read_text().splitlines() if words in line]


def dev_nodes(regions, name):
    return [Node(directory) for directory in sorted((regions.data / name).glob("node-[0-9]"))]


class LoneNode(Node):
    """A Region of one node that was set up as in production. It runs in the context of `running`."""

    def __init__(self, binary, directory, observe=True):
        self._reserved = reserve_ports()
        port = self._reserved.getsockname()[1]
        address, config = f"127.0.0.1:{port + 1}", directory / "keyward.toml"
        options = ["--region", "eu-north-1", "--address", address, "--listen", address, "--data", directory / "data"]
        options += ["--observe", f"127.0.0.1:{port + 2}"] if observe else []
        run(
            binary,
            "cluster",
            "init",
            "--keys-may-be-lost",
            "--root=file",
            "--operator-out",
            directory,
            "--config",
            config,
            *options,
        )
        super().__init__(directory)
        self._server = [binary, "server", "--config", config]
        self._client = [binary, "--endpoint", address, "--ca", directory / "ca.pem"]

    @contextlib.contextmanager
    def running(self, *wrapper, **variables):
        log = self.directory / "node.log"
        with self._reserved, Process([*wrapper, *self._server], log, env=os.environ | variables) as process:
            process.wait_until(lambda: not self.call("cluster", "status", "--check").returncode)
            yield process

    def call(self, *arguments, caller="operator"):
        files = ["--cert", self.directory / f"{caller}.pem", "--key", self.directory / f"{caller}.key"]
        return subprocess.run([*self._client, *files, *arguments], capture_output=True, text=True, check=False)

    def create(self, name, *options):
        """Creates a principal that can be the `caller` of a call, and returns its ARN."""
        arn = f"arn:aws:iam::{ACCOUNT}:user/{name}"
        result = self.call("principal", "create", arn, "--out", self.directory / name, *options)
        assert result.returncode == 0, result.stderr
        return arn


class Prometheus:
    """A context manager for a Prometheus with the shipped configuration. `nodes` are lists, by the name of a Region.

    It has each rule twice: as it is shipped, and with the label `hurried` and a short `for`.
    """

    def __init__(self, directory, nodes):
        config = yaml.safe_load((PROMETHEUS / "prometheus.yml").read_text())
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        [job] = config["scrape_configs"]
        # The nodes of one machine have different ports.
        del job["http_sd_configs"]
        job["static_configs"] = [
            {"labels": {"kms_region": name}, "targets": [node.address for node in nodes[name]]} for name in nodes
        ]
        rules = yaml.safe_load((PROMETHEUS / "alerts.yml").read_text())
        for group in rules["groups"]:
            group["rules"] += [
                rule | {"for": "2s", "labels": rule["labels"] | {"hurried": "yes"}} for rule in group["rules"]
            ]
        (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
        (directory / config["rule_files"][0]).write_text(yaml.safe_dump(rules))
        self._directory, self._targets = directory, sum(map(len, nodes.values()))

    def __enter__(self):
        self._reserved = reserve_ports()
        self._address = f"127.0.0.1:{self._reserved.getsockname()[1] + 1}"
        command = [program("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        command.append(f"--web.listen-address={self._address}")
        self._process = Process(command, self._directory / "log", cwd=self._directory)
        try:
            self._process.wait_until(self._has_scraped)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self._process.kill()
        self._reserved.close()

    def _has_scraped(self):
        with contextlib.suppress(OSError):
            return len(self.query("keyward_serving == 1")) == self._targets

    def api(self, path, **parameters):
        return json.loads(get(f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def query(self, expression):
        return self.api("query", query=expression)["result"]

    def firing(self, name):
        """Returns the hurried alerts with that name that fire."""
        wanted = {"alertname": name, "hurried": "yes"}.items()
        return [
            one for one in self.api("alerts")["alerts"] if one["state"] == "firing" and wanted <= one["labels"].items()
        ]
