"""Measures what following the audit trail costs a node, and a search of a large store. Fails if a limit is missed."""

import argparse
import datetime
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import follow_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

COST_RATIO_MAX, DELAY_SECONDS_MAX, SEARCH_RATIO_MAX = 1.03, 5.0, 2.0
ROUNDS = 6
# A steady rate, because a node that the job pushes aside would serve larger batches, which cost less.
STEADY = "bench --mix=encrypt --rate=10000 --duration=8s --warm-up=0s"
FLOOD = "bench --mix=encrypt --streams --duration=10s --warm-up=0s"
# The records stand for a day, so an hour is this part of them.
HOURS = 24


def cpu_for_call(site: Any) -> float:
    """Returns the node's CPU time for an Encrypt, in nanoseconds."""
    pid = int(support.run("pgrep", "-f", f"dev node --config {site.node}/"))

    def used() -> int:
        user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
        return (int(user) + int(system)) * 10**9 // os.sysconf("SC_CLK_TCK")

    before, calls = used(), int(site(STEADY)["Succeeded"])
    time.sleep(3)
    return (used() - before) / calls


def span_of(path: Path) -> list[int]:
    """Returns the first and the last record of a piece or a label, and their times."""
    return [int(it) for it in path.name.split("-")[:4]]


def follow(site: Any) -> list[bool]:
    ratios, delays = [], []
    for _ in range(ROUNDS):
        alone = cpu_for_call(site)
        with site.job.following():
            ratios.append(cpu_for_call(site) / alone)
        delays += [it.stat().st_mtime - span_of(it)[2] / 1000 for it in site.job.store.glob("audit-recent/*/*")]
    ratio, delay = statistics.median(ratios), max(delays)
    return [
        report("CPU time of Encrypt with a job", f"{ratio:.2f} x", f"{COST_RATIO_MAX} x", ratio <= COST_RATIO_MAX),
        report(
            "the longest way into the store", f"{delay:.1f} s", f"{DELAY_SECONDS_MAX} s", delay <= DELAY_SECONDS_MAX
        ),
    ]


def search(site: Any, wanted: int) -> list[bool]:
    job, small = site.job, site.directory / "hour"
    while max((span_of(it)[1] for it in job.store.glob("audit-labels/*/*")), default=0) < wanted:
        site(FLOOD)
        job("run", "--keep-snapshots=1")
    labels = sorted(job.store.glob("audit-labels/*/*"))
    hour = labels[len(labels) // 2 :][: max(1, len(labels) // HOURS)]
    for label in hour:
        for file in [label, job.store / f"audit/node-1/audit-{span_of(label)[0]:020}.jsonl.gz"]:
            link = small / file.relative_to(job.store)
            link.parent.mkdir(parents=True, exist_ok=True)
            link.hardlink_to(file)
    times = [span_of(hour[0])[2] + 1, span_of(hour[-1])[3]]
    since, until = (datetime.datetime.fromtimestamp(it / 1000, datetime.UTC).isoformat() for it in times)

    def seconds(store: Path) -> float:
        began = time.monotonic()
        found = job.call("backup", "search", "--from", store, "--since", since, "--until", until, "--event=DeleteAlias")
        assert found.returncode == 0 and not found.stdout, found.stderr
        return time.monotonic() - began

    pairs = [(seconds(job.store), seconds(small)) for _ in range(ROUNDS)]
    took, ratio = statistics.median(it[0] for it in pairs), statistics.median(large / alone for large, alone in pairs)
    found = f"{took:.2f} s; {ratio:.2f} x a store with only these"
    return [
        report("records in the store", f"{span_of(labels[-1])[1]:,}"),
        report(f"a search of 1/{HOURS} of them", found, f"{SEARCH_RATIO_MAX} x", ratio <= SEARCH_RATIO_MAX),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", type=lambda it: str(Path(it).resolve()), help="the binary")
    parser.add_argument("--records", type=int, default=10_000_000, help="the records in the store that is searched")
    arguments = parser.parse_args()
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with (
        tempfile.TemporaryDirectory() as directory,
        follow_support.protected(arguments.keyward, Path(directory)) as site,
    ):
        met = follow(site) + search(site, arguments.records)
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
