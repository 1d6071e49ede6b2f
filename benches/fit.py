"""Measures `keyward quota fit`, and compares its predictions with replays. Fails if a target is missed."""

import argparse
import gzip
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]
import trail_samples  # type: ignore[import-not-found]

RECORDS, PER_SECOND, ROLES = 10_000_000, 2000, 50
# The calls of each role in each second, under a quota of 200 a second for each.
SHAPES = {
    "steady": {"a": [300] * 20},
    "bursty": {"a": [50, 50, 50, 900, 50] * 4},
    "skewed": {name: [rate] * 20 for name, rate in zip("abcde", [600, 220, 100, 30, 5], strict=True)},
}


def measure_reading(binary: str, directory: Path) -> list[bool]:
    events = [trail_samples.event(0, f"role-{number % ROLES}") for number in range(PER_SECOND)]
    text = json.dumps({"Records": events}, separators=(",", ":")).encode()
    for second in range(RECORDS // PER_SECOND):
        moved = text.replace(events[0]["eventTime"].encode(), trail_samples.event(second)["eventTime"].encode())
        (directory / f"{second}.json.gz").write_bytes(gzip.compress(moved, 1))
    with subprocess.Popen([binary, "quota", "fit", directory, "--output=json"], stdout=subprocess.PIPE) as process:
        assert process.stdout and json.load(process.stdout)["Calls"] == RECORDS
        usage = os.wait4(process.pid, 0)[2]
    rate, megabytes = RECORDS / (usage.ru_utime + usage.ru_stime), usage.ru_maxrss * 1024 / 1e6
    return [
        report("records in a second of CPU time", f"{rate:,.0f}", "at least 100,000", rate >= 100_000),
        report("memory for ten million records", f"{megabytes:.0f} MB", "300 MB", megabytes < 300),
    ]


def measure_prediction(site: Any, shape: str) -> bool:
    events = [one for role, rates in SHAPES[shape].items() for one in trail_samples.calls(rates, role=role)]
    log = trail_samples.write(site.regions.data / "log.json", events)
    predicted = site(f"quota fit {log} --quotas region", status=1)["Throttled"] / len(events)
    replay = site(f"bench --replay {log} --require errors<=0%")
    seen = replay["Throttled"] / replay["Scheduled"]
    return report(
        f"throttled in a {shape} log",
        f"{predicted:.1%} predicted, {seen:.1%} replayed",
        "2 points apart",
        abs(predicted - seen) <= 0.02,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    binary = os.path.abspath(parser.parse_args().keyward)
    support.ignore_aws_configuration()
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(binary, "--nodes=3", names=[support.REGION]) as regions:
        site = history_support.Site(regions, support.REGION)
        site("quota set --each-principal --limit 200/s")
        met = [measure_prediction(site, shape) for shape in SHAPES]
    with tempfile.TemporaryDirectory() as directory:
        met += measure_reading(binary, Path(directory))
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
