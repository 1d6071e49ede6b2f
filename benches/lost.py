"""Destroys a node under load, and then all, and compares the clients' calls with what an auditor finds.

Fails if an older call is missing than the manual allows, if a gap is not named, or if a trail does not verify.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import signal
import sys
import tempfile
import threading
import time
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-not-found]
import botocore.config  # type: ignore[import-not-found]
import botocore.exceptions  # type: ignore[import-not-found]
import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import backup_seaweedfs  # type: ignore[import-not-found]
import follow_support  # type: ignore[import-not-found]
import programs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

LOST_SECONDS_MAX = 5.0
NODES = [1, 2, 3]
INCOMPLETE = 7
PAUSE_SECONDS = 0.005


class Load:
    """Encrypts on each node, and knows when each call has succeeded."""

    def __init__(self, site: Any) -> None:
        self.site, self.key, self.ended = site, site.new_key(), threading.Event()
        self.calls: dict[int, dict[str, float]] = {node: {} for node in NODES}

    def run(self, node: int) -> None:
        config = tomllib.loads((self.site.node.with_name(f"node-{node}") / "keyward.toml").read_text())
        session = boto3.session.Session(self.site.env["AWS_ACCESS_KEY_ID"], self.site.env["AWS_SECRET_ACCESS_KEY"])
        once = botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=2)
        kms = session.client("kms", support.REGION, endpoint_url=f"http://{config['aws']['listen']}", config=once)
        for number in itertools.count():
            if self.ended.wait(PAUSE_SECONDS):
                return
            with contextlib.suppress(botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
                kms.encrypt(KeyId=self.key, Plaintext=b"text", EncryptionContext={"call": f"{node}-{number}"})
                self.calls[node][f"{node}-{number}"] = time.monotonic()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(NODES)) as pool:
            clients = [pool.submit(self.run, node) for node in NODES]
            try:
                yield
            finally:
                self.ended.set()
        for client in clients:
            client.result()

    def lost_seconds(self, node: int, lost_at: float, output: str) -> float:
        """Returns how long before a node's loss the oldest call was made that a search has not found."""
        found = {json.loads(it)["requestParameters"]["encryptionContext"]["call"] for it in output.splitlines()}
        assert found & self.calls[node].keys(), f"the search has found no call of node {node}"
        return max((lost_at - at for name, at in self.calls[node].items() if name not in found), default=0)


def destroy(site: Any, nodes: list[int]) -> float:
    """Stops the nodes at once, deletes their disks, and returns the time of the stop."""
    pattern = f"dev node --config {site.node.parent}/node-{nodes}/"
    for pid in support.run("pgrep", "-f", pattern).split():
        os.kill(int(pid), signal.SIGSTOP)
    stopped = time.monotonic()
    for node in nodes:
        site.regions.fault("destroy", f"{support.REGION}/{node}")
    return stopped


def interrupt(store: Path, seconds: int) -> None:
    away = store.rename(store.with_name("away"))
    store.touch()
    time.sleep(seconds)
    store.unlink()
    away.rename(store)


def lose(site: Any, outage_seconds: int) -> tuple[float, float]:
    """Returns the seconds of calls that the loss of one node takes along, and those of the loss of the others."""
    site("policy attach KeywardAuditor user/app")
    job, load, (first, *others) = site.job, Load(site), random.sample(NODES, len(NODES))
    with load.running(), job.following():
        if outage_seconds:
            interrupt(job.store, outage_seconds)
            time.sleep(60)
        time.sleep(random.uniform(6, 8))
        first_lost = destroy(site, [first])
        search = "audit events --output json --event Encrypt --limit 1000000"
        seen = support.wait_until(lambda: (it := site.run(search, status=None)).returncode == INCOMPLETE and it)
        assert f"node {first} " in seen.stderr and "after record" in seen.stderr, seen.stderr
        verified = site("audit verify", status=None)["Nodes"]
        assert {it["Node"] for it in verified if it["Status"] == "intact"} == set(others)
        time.sleep(random.uniform(4, 6))
        all_lost = destroy(site, others)
    stored = job.call("backup", "search", "--event=Encrypt", "--limit=1000000")
    assert all(f"trail of node {node} ends with record" in stored.stderr for node in NODES), stored.stderr
    assert {it["Status"] for it in job.trails().values()} == {"intact"}
    last = max(load.lost_seconds(node, all_lost, stored.stdout) for node in others)
    return load.lost_seconds(first, first_lost, seen.stdout), last


def measure(binary: str, has_seaweedfs: bool, outage_seconds: int) -> tuple[float, float]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        site = stack.enter_context(follow_support.protected(binary, directory, "--nodes=3"))
        if has_seaweedfs:
            site.job.env |= stack.enter_context(backup_seaweedfs.seaweedfs(directory / "seaweedfs")).env
        return lose(site, outage_seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", type=lambda it: str(Path(it).resolve()), help="the binary")
    parser.add_argument("--rounds", type=int, default=20, help="the Regions that are destroyed, for each store")
    parser.add_argument("--outage", type=int, default=600, help="the seconds for which a store is away")
    arguments = parser.parse_args()
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    support.ignore_aws_configuration()
    programs.program("weed")
    cases = [
        ("a directory", arguments.rounds, False, 0),
        ("SeaweedFS", arguments.rounds, True, 0),
        (f"a directory that was away for {arguments.outage} s", 1, False, arguments.outage),
    ]
    met = []
    for store, rounds, has_seaweedfs, outage in cases:
        ages = [measure(arguments.keyward, has_seaweedfs, outage) for _ in range(rounds)]
        one, every = max(it[0] for it in ages), max(it[1] for it in ages)
        is_met = max(one, every) <= LOST_SECONDS_MAX
        met.append(report(store, f"{one:.1f} s; {every:.1f} s", f"{LOST_SECONDS_MAX} s", is_met))
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
