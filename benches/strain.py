"""Measures a distant link and an overloaded node. Fails if a target is missed."""

import argparse
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import catch_up
import crowd
import figures
from console import report, send_all

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

BULK_KEYS, KEYS_BEFORE_REVOCATION, ROUND_TRIP_MS = 3000, 300, 80
SPECS = ["RSA_4096", "RSA_2048", "ECC_NIST_P521"]
AWS = "--protocol=aws --connections=400"
CHEAP_CALLS = {
    "Encrypt": "encrypt",
    "Encrypt in AWS's protocol": f"encrypt {AWS}",
    "UpdateKeyDescription": "update-key-description",
}
# Other loads must keep 80 % of the node's capacity. Calls in AWS's protocol time out in the client's pool.
SHARES_MIN = {"Sign with ECC_NIST_P521": 0.5, "Encrypt": 0.4, "Encrypt in AWS's protocol": 0}
BUSY_LOOPS, BUSY_LOOPS_FOR_PYTHON = 6, 40


def seconds_until(condition: Callable[[], object]) -> float:
    began = time.monotonic()
    support.wait_until(condition)
    return time.monotonic() - began


def replicate(regions: Any, count: int) -> str:
    """Returns the last of the new keys."""
    kms, messages = stubs.services.KeyServiceStub(stubs.channels(regions.env[support.REGION])[0]), stubs.messages
    created = send_all(kms.CreateKey.future, [messages.CreateKeyRequest(MultiRegion=True)] * count)
    keys: list[str] = [response.KeyMetadata.KeyId for response in created]
    requests = [messages.ReplicateKeyRequest(KeyId=key, ReplicaRegion=support.OTHER_REGION) for key in keys]
    for group in [requests[:-1], requests[-1:]]:
        list(send_all(kms.ReplicateKey.future, group))
    return keys[-1]


def measure_link(regions: Any) -> list[bool]:
    home, other = (history_support.Site(regions, name) for name in regions.names)

    def rate() -> float:
        home.wait_for_links()
        other.freeze()
        last = replicate(regions, BULK_KEYS)
        other.thaw()
        return BULK_KEYS / seconds_until(lambda: other.works(f"key show {last}"))

    visitor, near = home.principal("visitor"), rate()
    regions.fault("slow", *regions.names, f"--ms={ROUND_TRIP_MS // 2}")
    far = rate()
    home.wait_for_links()
    other.visiting(visitor)("key list")
    replicate(regions, KEYS_BEFORE_REVOCATION)
    home(f"principal disable {visitor.arn} --no-wait")
    delay = seconds_until(lambda: "disabled" in other.visiting(visitor).run("alias list", status=None).stderr)
    shown = f"{far:.0f} keys/s; {far / near:.2f} x that without a delay"
    return [
        report(f"replication at {ROUND_TRIP_MS} ms", shown, "1,000 keys/s", far >= 1000),
        report(f"a revocation behind {KEYS_BEFORE_REVOCATION} new replicas", f"{delay:.1f} s", "1 s", delay <= 1),
    ]


def measure_overload(site: Any, name: str, load: str) -> bool:
    def goodput(*options: str) -> float:
        return float(site(f"bench {load} --duration=5s", *options, status=None)["GoodputPerSecond"])

    capacity = goodput()
    share = goodput(f"--rate={3 * capacity:.0f}", "--timeout=1", "--warm-up=2s") / capacity
    least, shown = SHARES_MIN.get(name, 0.8), f"{share:.0%} of {capacity:.0f}/s"
    return report(f"{name} at three times capacity", shown, f"{least:.0%}" if least else "", share >= least)


@contextlib.contextmanager
def weak_node(regions: Any, loops: int) -> Iterator[None]:
    """Leaves the node a part of one core. Otherwise no client on this machine could overload it with cheap calls."""
    cores = sorted(os.sched_getaffinity(0))
    node = support.run("pgrep", "-f", f"dev node --config {regions.data}/").strip()
    with contextlib.ExitStack() as stack:
        tasks = [int(task) for task in os.listdir(f"/proc/{node}/task")]
        for _ in range(loops):
            loop = stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            stack.callback(loop.kill)
            tasks.append(loop.pid)
        for task in tasks:
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(task, cores[:1])
        os.sched_setaffinity(0, cores[1:])
        stack.callback(os.sched_setaffinity, 0, cores)
        yield


def measure_overloads(regions: Any) -> list[bool]:
    site, met = history_support.Site(regions, support.REGION), []
    for spec in SPECS:
        key = site(f"key create --usage=SIGN_VERIFY --spec={spec}")["KeyId"]
        met.append(measure_overload(site, f"Sign with {spec}", f"--mix=sign --key-id={key}"))
        if spec == SPECS[0]:
            slowest = f"--mix=sign --key-id={key}"
    met.append(measure_overload(site, f"Sign with {SPECS[0]} in AWS's protocol", f"{slowest} {AWS}"))
    with weak_node(regions, BUSY_LOOPS):
        met += [measure_overload(site, name, f"--mix={mix}") for name, mix in CHEAP_CALLS.items()]
    key = site("key create")["KeyId"]
    with weak_node(regions, BUSY_LOOPS_FOR_PYTHON):
        return [*met, crowd.measure(regions.env[support.REGION], key)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    binary = os.path.abspath(parser.parse_args().keyward)
    support.ignore_aws_configuration()
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(binary) as regions:
        met = measure_link(regions)
    with support.Regions(binary, names=[support.REGION], flag="--region") as regions:
        met += measure_overloads(regions)
    met += catch_up.measure(binary)
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
