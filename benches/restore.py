"""Measures a restore of a Region with many keys. Fails if its time or memory grows much faster than the keys.

The same Region with a tenth of the keys, measured in the same run, is the baseline. Each is restored from its latest
snapshot, and from one that lacks half of the keys, with the latest as `--merge`.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import figures
from console import create_keys, log, report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import support  # type: ignore[import-not-found]

# For ten times the keys. Ordered maps take a little more than proportional time.
GROWTH_MAX = 15
KEYS_MIN, KEYS_MAX = 20, 1_000_000


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_bytes: int


def save_snapshots(regions: Any, directory: Path, sizes: list[int]) -> None:
    """Saves a snapshot at each number of keys, named after that number."""
    regions.keyward("quota", "budget", "set", f"--account={support.ACCOUNT}", "--limit=4GiB")
    regions.keyward("recovery-key", "create", str(directory / "recovery.key"))
    regions.keyward("recovery-key", "set", str(directory / "recovery.key.pub"))
    for before, size in zip([0, *sizes], sizes, strict=False):
        create_keys(regions, size - before, first=before)
        regions.keyward("snapshot", "save", "--timeout=60", str(directory / str(size)))
        log(f"{size:,} keys")


def restore(binary: str, directory: Path, snapshot: int, source: int | None) -> Cost:
    with tempfile.TemporaryDirectory(dir=directory) as node, tempfile.TemporaryFile() as output:
        command = [binary, "snapshot", "restore", str(snapshot), "--recovery-key=recovery.key", "--output=json"]
        command += [f"--config={node}/keyward.toml", f"--data={node}/data", "--address=127.0.0.1:7100"]
        command += ["--refuse-losses", *([f"--merge={source}"] if source else [])]
        began = time.monotonic()
        process = subprocess.Popen(command, cwd=directory, stdout=output, stderr=subprocess.PIPE)
        messages = process.stderr.read() if process.stderr else b""
        _, status, usage = os.wait4(process.pid, 0)
        seconds = time.monotonic() - began
        if status:
            sys.exit(f"error: the restore has failed: {messages.decode()[-2000:]}")
        output.seek(0)
        if (restored := json.load(output)["Keys"]) != (source or snapshot):
            sys.exit(f"error: the restored Region has {restored} keys instead of {source or snapshot}")
    return Cost(seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024)


def compare(name: str, costs: dict[int, Cost]) -> bool:
    for keys, cost in costs.items():
        report(f"{name}, {keys:,} keys", f"{cost.seconds:.1f} s, {cost.peak_bytes / 1e6:.0f} MB")
    few, many = costs.values()
    growth = {"CPU time": many.cpu_seconds / few.cpu_seconds, "memory": many.peak_bytes / few.peak_bytes}
    met = [
        report(f"{name}, ten times the keys: {what}", f"{ratio:.1f} x", f"{GROWTH_MAX} x", ratio <= GROWTH_MAX)
        for what, ratio in growth.items()
    ]
    return all(met)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    parser.add_argument("--keys", type=int, default=100_000, help=f"{KEYS_MIN} to {KEYS_MAX} (default: 100000)")
    arguments = parser.parse_args()
    if not KEYS_MIN <= arguments.keys <= KEYS_MAX:
        parser.error(f"--keys must be from {KEYS_MIN} to {KEYS_MAX}")
    support.ignore_aws_configuration()
    binary, sizes = os.path.abspath(arguments.keyward), [arguments.keys // 10, arguments.keys]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with support.Regions(binary, names=[support.REGION], flag="--region") as regions:
            save_snapshots(regions, directory, [part for size in sizes for part in (size // 2, size)])
        met = [
            compare("restore", {size: restore(binary, directory, size, None) for size in sizes}),
            compare("restore with a merge", {size: restore(binary, directory, size // 2, size) for size in sizes}),
        ]
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
