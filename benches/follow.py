"""Measures what the backup rule costs, and what a following job needs. Fails if a target is missed.

Three nodes without a job, measured in the same run, are the baseline. The store is a directory.
"""

import argparse
import concurrent.futures
import contextlib
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import figures
from console import log, report, send_all

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import backup_support  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

CLIENTS, CALLS_EACH, SINGLE_CALLS, IDLE_CALLS, ENCRYPTIONS = 64, 50, 200, 5, 10_000
# After this pause, CreateKey first tests whether the job runs.
IDLE_SECONDS = 1.2
KEYS, ROUNDS = 100_000, 10


class Speed(NamedTuple):
    latency_ms: float
    idle_latency_ms: float
    rate: float


def cpu_seconds(pids: list[str]) -> float:
    ticks = (Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[11:13] for pid in pids)
    return sum(int(user) + int(system) for user, system in ticks) / os.sysconf("SC_CLK_TCK")


class Region:
    def __init__(self, regions: Any) -> None:
        self.kms = stubs.services.KeyServiceStub(stubs.channels(regions.env[support.REGION])[0])
        self.nodes: list[str] = support.run("pgrep", "-f", "--", f"--config {regions.data}/").split()
        self.keyward = regions.keyward
        self.keys: list[str] = []

    def create(self, pause: float = 0) -> float:
        """Returns the milliseconds of one CreateKey."""
        time.sleep(pause)
        began = time.monotonic()
        response = self.kms.CreateKey(stubs.messages.CreateKeyRequest(), timeout=60, wait_for_ready=True)
        self.keys.append(response.KeyMetadata.KeyId)
        return (time.monotonic() - began) * 1000

    def fill(self, count: int) -> None:
        requests = [stubs.messages.CreateKeyRequest()] * (count - len(self.keys))
        self.keys += [response.KeyMetadata.KeyId for response in send_all(self.kms.CreateKey.future, requests)]
        log(f"{len(self.keys):,} keys")

    def speed(self) -> Speed:
        latency = statistics.median(self.create() for _ in range(SINGLE_CALLS))
        idle_latency = statistics.median(self.create(IDLE_SECONDS) for _ in range(IDLE_CALLS))
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            rate = len(list(pool.map(self.create, [0] * CLIENTS * CALLS_EACH))) / (time.monotonic() - began)
        return Speed(latency, idle_latency, rate)

    def encrypt_cpu(self) -> float:
        request, cpu = stubs.messages.EncryptRequest(KeyId=self.keys[0], Plaintext=bytes(32)), cpu_seconds(self.nodes)
        calls = sum(1 for _ in send_all(self.kms.Encrypt.future, [request] * ENCRYPTIONS))
        return (cpu_seconds(self.nodes) - cpu) / calls

    def change(self, job: Any, pid: int) -> tuple[float, float]:
        """Returns the milliseconds of CPU time in nodes and job, and the stored bytes, for one new key."""
        processes = [*self.nodes, str(pid)]
        known, cpu = set(job.parts()), cpu_seconds(processes)
        for _ in range(SINGLE_CALLS):
            self.create()
        used, stored = cpu_seconds(processes) - cpu, sum(part.stat().st_size for part in set(job.parts()) - known)
        return used * 1000 / SINGLE_CALLS, stored / SINGLE_CALLS


def peak_megabytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6


@contextlib.contextmanager
def start(binary: str) -> Iterator[tuple[Region, Any]]:
    with (
        tempfile.TemporaryDirectory() as directory,
        support.Regions(binary, "--nodes=3", names=[support.REGION], flag="--region") as regions,
    ):
        regions.keyward("quota", "budget", "set", f"--account={support.ACCOUNT}", "--limit=4GiB")
        regions.keyward("recovery-key", "create", f"{directory}/recovery.key")
        regions.keyward("recovery-key", "set", f"{directory}/recovery.key.pub")
        yield Region(regions), backup_support.Job(regions, Path(directory))


def measure(binary: str, keys: int) -> list[bool]:
    """For CPU times, two Regions take turns, because a machine's speed drifts by more than the limits."""
    with start(binary) as (region, job), contextlib.ExitStack() as stack:
        base = region.speed()
        with job.following() as process:
            region.keyward("backup", "rule", "enable")
            ruled = region.speed()
            small, small_job = stack.enter_context(start(binary))
            small.fill(keys // 10 - ROUNDS * SINGLE_CALLS)
            encrypt = statistics.median(region.encrypt_cpu() / small.encrypt_cpu() for _ in range(ROUNDS))
            region.fill(keys - ROUNDS * SINGLE_CALLS)
            peak = peak_megabytes(process.pid)
        with job.following() as process, small_job.following() as other:
            small.keyward("backup", "rule", "enable")
            rounds = [(small.change(small_job, other.pid), region.change(job, process.pid)) for _ in range(ROUNDS)]
            peak = max(peak, peak_megabytes(process.pid))
    few, many = ([statistics.mean(one[size][cost] for one in rounds) for cost in (0, 1)] for size in (0, 1))
    met = []
    for name, before, after in [("one after the other", base[0], ruled[0]), ("after a pause", base[1], ruled[1])]:
        shown = f"{after:.1f} ms; without a job {before:.1f} ms"
        met.append(report(f"CreateKey, {name}", shown, "100 ms more", after - before <= 100))
    share = ruled.rate / base.rate
    met.append(report(f"CreateKey, {CLIENTS} clients", f"{ruled.rate:.0f}/s; {share:.2f} x", "0.35 x", share >= 0.35))
    met.append(report("Encrypt, CPU time of the nodes", f"{encrypt:.2f} x", "1.1 x", encrypt <= 1.1))
    for name, unit, before, after in zip(["CPU time", "stored"], ["ms", "bytes"], few, many, strict=True):
        shown = f"{after:.0f} {unit}; {after / before:.2f} x that with a tenth of the keys"
        met.append(report(f"a new key among {keys:,}, {name}", shown, "1.2 x", after / before <= 1.2))
    return [*met, report("peak memory of the job", f"{peak:.0f} MB", "100 MB", peak < 100)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    binary = os.path.abspath(parser.parse_args().keyward)
    support.ignore_aws_configuration()
    # Otherwise the nodes generate RSA keys while the baseline is measured.
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    met = measure(binary, KEYS)
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
