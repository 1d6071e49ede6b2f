"""Compares roots of the kind peers with roots in files: a node's restart, and a call. Fails if a limit is missed."""

import argparse
import contextlib
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import figures
from console import report, send_all

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import peers_support  # type: ignore[import-not-found]
import setup_support  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]

DELAY_SECONDS_MAX = 1.0
COST_RATIO_MAX = 1.1
ROUNDS = 10
CALLS = 10_000


def seconds_to_restart(fleet: Any) -> float:
    """Restarts a follower, so that no election counts."""
    follower = next(it for it in fleet.operator("cluster status")["Nodes"] if not it["Leader"])
    host = follower["Address"].split(":")[0]
    fleet.stop(host)
    began = time.monotonic()
    fleet.start(host)
    while fleet.readiness(host) != "ready\n":
        time.sleep(0.005)
    seconds = time.monotonic() - began
    fleet.until_whole(len(setup_support.HOSTS))
    return seconds


def cpu_for_calls(fleet: Any) -> float:
    """Returns the CPU time of all nodes, in nanoseconds."""

    def used() -> int:
        pids = (fleet.processes[host].pid for host in setup_support.HOSTS)
        threads = (it for pid in pids for it in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(it.read_text().split()[0]) for it in threads)

    app = peers_support.app_variables(fleet)
    key = fleet("key create", **app)["KeyId"]
    files = {name: str(fleet.directory / app[name]) for name in ["KEYWARD_CERT", "KEYWARD_KEY"]}
    kms = stubs.services.KeyServiceStub(stubs.channels(app | files)[0])
    request, before = stubs.messages.EncryptRequest(KeyId=key, Plaintext=b"secret"), used()
    assert sum(1 for _ in send_all(kms.Encrypt.future, [request] * CALLS)) == CALLS
    return used() - before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", type=lambda it: str(Path(it).resolve()), help="the binary")
    binary = parser.parse_args().keyward
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with contextlib.ExitStack() as stack:
        fleets = []
        for root in ['provider = "file"', 'provider = "peers"']:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            fleets.append(stack.enter_context(setup_support.open_fleet(binary, directory)))
            fleets[-1].found(setup_support.HOSTS, root)
        ways = [1, -1] * (ROUNDS // 2)
        starts = [[seconds_to_restart(it) for it in fleets[::way]][::way] for way in ways]
        costs = [[cpu_for_calls(it) for it in fleets[::way]][::way] for way in ways]
    delay = statistics.median(peers - file for file, peers in starts)
    ratio = statistics.median(peers / file for file, peers in costs)
    results = [
        report("a restart takes longer by", f"{delay:.2f} s", f"{DELAY_SECONDS_MAX} s", delay <= DELAY_SECONDS_MAX),
        report("CPU time of Encrypt", f"{ratio:.2f} x", f"{COST_RATIO_MAX} x", ratio <= COST_RATIO_MAX),
    ]
    figures.finish()
    if not all(results):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
