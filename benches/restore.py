"""Measures restores, each against a baseline of the same run. Fails if a target is missed.

growth:   A Region with many keys, against one with a tenth of them. Each is restored from its latest snapshot, and from
          one that lacks half of the keys, with the latest as `--merge`.
builds:   The same restores and one from a backup store, against another build. Each restores what it has written.
versions: A store with many parts in SeaweedFS, with `--s3-versions` against without.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import figures
from console import create_keys, log, report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import backup_seaweedfs  # type: ignore[import-not-found]
import backup_support  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

# For ten times the keys. Ordered maps take a little more than proportional time.
GROWTH_MAX = 15
BUILDS_MAX, VERSIONS_MAX = 1, 2
KEYS_MIN, KEYS_MAX = 20, 1_000_000
# With six rounds, the lowest and the highest ratio enclose the true median in 96 % of runs.
ROUNDS = 6
COMPARISONS = ["growth", "builds", "versions"]


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_bytes: int


class Backups(NamedTuple):
    """What a binary has written. The directory has the recovery key, and snapshots named after their number of keys."""

    binary: str
    directory: Path

    @contextlib.contextmanager
    def region(self) -> Iterator[tuple[Any, Any]]:
        """Yields a new Region, and its backup job."""
        self.directory.mkdir()
        with support.Regions(self.binary, names=[support.REGION], flag="--region") as regions:
            regions.keyward("quota", "budget", "set", f"--account={support.ACCOUNT}", "--limit=4GiB")
            regions.keyward("recovery-key", "create", str(self.directory / "recovery.key"))
            regions.keyward("recovery-key", "set", str(self.directory / "recovery.key.pub"))
            yield regions, backup_support.Job(regions, self.directory)

    def save(self, sizes: list[int]) -> None:
        """Saves a snapshot at each number of keys, and then fills the store."""
        with self.region() as (regions, job):
            for before, size in zip([0, *sizes], sizes, strict=False):
                create_keys(regions, size - before, first=before)
                regions.keyward("snapshot", "save", "--timeout=60", str(self.directory / str(size)))
                log(f"{size:,} keys")
            job("run")

    def restore(self, keys: int, *arguments: str) -> Cost:
        with tempfile.TemporaryDirectory(dir=self.directory) as node, tempfile.TemporaryFile() as output:
            command = [self.binary, *arguments, "--recovery-key=recovery.key", "--output=json", "--refuse-losses"]
            command += [f"--config={node}/keyward.toml", f"--data={node}/data", "--address=127.0.0.1:7100"]
            began = time.monotonic()
            process = subprocess.Popen(command, cwd=self.directory, stdout=output, stderr=subprocess.PIPE)
            messages = process.stderr.read() if process.stderr else b""
            _, status, usage = os.wait4(process.pid, 0)
            seconds = time.monotonic() - began
            if status:
                sys.exit(f"error: the restore has failed: {messages.decode()[-2000:]}")
            output.seek(0)
            if (restored := json.load(output)["Keys"]) != keys:
                sys.exit(f"error: the restored Region has {restored} keys instead of {keys}")
        return Cost(seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024)

    def from_snapshot(self, keys: int) -> Cost:
        return self.restore(keys, "snapshot", "restore", str(keys))

    def with_merge(self, keys: int) -> Cost:
        return self.restore(keys, "snapshot", "restore", str(keys // 2), f"--merge={keys}")

    def from_store(self, keys: int) -> Cost:
        return self.restore(keys, "backup", "restore", "--from=store")


FROM_SNAPSHOTS = {"restore": Backups.from_snapshot, "restore with a merge": Backups.with_merge}


def compare_sizes(name: str, costs: dict[int, Cost]) -> bool:
    for keys, cost in costs.items():
        report(f"{name}, {keys:,} keys", f"{cost.seconds:.1f} s, {cost.peak_bytes / 1e6:.0f} MB")
    few, many = costs.values()
    growth = {"CPU time": many.cpu_seconds / few.cpu_seconds, "memory": many.peak_bytes / few.peak_bytes}
    met = [
        report(f"{name}, ten times the keys: {what}", f"{ratio:.1f} x", f"{GROWTH_MAX} x", ratio <= GROWTH_MAX)
        for what, ratio in growth.items()
    ]
    return all(met)


def compare_in_turns(name: str, base: Callable[[], Cost], other: Callable[[], Cost], limits: dict[str, int]) -> bool:
    """The two take turns, because a machine's speed drifts. `limits` has one for "time", or for "CPU time"."""
    rounds = [[restore() for restore in [base, other][::way]][::way] for way in [1, -1] * (ROUNDS // 2)]
    met = []
    for what, field in [("time", "seconds"), ("CPU time", "cpu_seconds")]:
        pairs = [[getattr(cost, field) for cost in costs] for costs in rounds]
        before, after = map(statistics.median, zip(*pairs, strict=True))
        ratios = [second / first for first, second in pairs]
        ratio = statistics.median(ratios)
        shown = f"{after:.1f} s against {before:.1f} s; {ratio:.2f} x ({min(ratios):.2f} to {max(ratios):.2f})"
        if limit := limits.get(what):
            met.append(report(f"{name}: {what}", shown, f"median {limit}", ratio <= limit))
        else:
            report(f"{name}: {what}", shown)
    return all(met)


def compare_builds(old: Backups, new: Backups, keys: int) -> list[bool]:
    old.save([keys // 2, keys])
    return [
        compare_in_turns(
            f"{name}, {keys:,} keys, compared with the earlier build",
            partial(restore, old, keys),
            partial(restore, new, keys),
            {"CPU time": BUILDS_MAX},
        )
        for name, restore in (FROM_SNAPSHOTS | {"restore from a store": Backups.from_store}).items()
    ]


def compare_versions(backups: Backups, parts: int) -> bool:
    """Judges the elapsed time, since most of it is spent waiting for the store."""
    with backup_seaweedfs.seaweedfs(backups.directory.with_name("seaweedfs")) as bucket:
        bucket.keep_versions()
        with backups.region() as (regions, job):
            job.env |= bucket.env
            kms = stubs.services.KeyServiceStub(stubs.channels(regions.env[support.REGION])[0])
            with job.following():
                regions.keyward("backup", "rule", "enable")
                # Under the rule, each call waits for a part of its own.
                for _ in range(parts):
                    kms.CreateKey(stubs.messages.CreateKeyRequest(), timeout=60, wait_for_ready=True)
        stored, snapshots = (len(bucket.names(folder)) for folder in ["/changes/", "/snapshots/"])
        log(f"{stored:,} parts")
        if stored < parts or snapshots != 1:
            sys.exit(f"error: the store has {snapshots} snapshots and {stored} parts, instead of one and {parts}")
        restore = partial(backups.restore, parts, "backup", "restore", f"--from={bucket.url}", *bucket.options)
        name = f"{parts:,} keys in parts, from SeaweedFS, with `--s3-versions` compared with none"
        return compare_in_turns(name, restore, partial(restore, "--s3-versions"), {"time": VERSIONS_MAX})


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="example: %(prog)s target/release/keyward --baseline old/keyward",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("keyward", type=os.path.abspath, help="the binary")
    parser.add_argument("--baseline", type=os.path.abspath, help="the other build, for `builds`")
    parser.add_argument("--only", choices=COMPARISONS, help="make one comparison (default: all)")
    parser.add_argument("--keys", type=int, default=100_000, help=f"{KEYS_MIN} to {KEYS_MAX} (default: 100000)")
    parser.add_argument("--parts", type=int, default=1100, help="the least number of parts (default: 1100)")
    arguments = parser.parse_args()
    chosen, keys = [arguments.only] if arguments.only else COMPARISONS, arguments.keys
    if not KEYS_MIN <= keys <= KEYS_MAX:
        parser.error(f"--keys must be from {KEYS_MIN} to {KEYS_MAX}")
    if arguments.parts < 1:
        parser.error("--parts must be at least 1")
    if "builds" in chosen and not arguments.baseline:
        parser.error("pass --baseline, or choose another comparison with --only")
    support.ignore_aws_configuration()
    met, sizes = [], [keys // 10, keys]
    with tempfile.TemporaryDirectory() as directory:
        new = Backups(arguments.keyward, Path(directory, "new"))
        if chosen != ["versions"]:
            new.save([part for size in sizes for part in (size // 2, size)])
        if "growth" in chosen:
            for name, restore in FROM_SNAPSHOTS.items():
                met.append(compare_sizes(name, {size: restore(new, size) for size in sizes}))
        if "builds" in chosen:
            met += compare_builds(Backups(arguments.baseline, Path(directory, "old")), new, keys)
        if "versions" in chosen:
            met.append(compare_versions(Backups(arguments.keyward, Path(directory, "parts")), arguments.parts))
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
