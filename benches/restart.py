"""Compares two builds: the time until a node with many keys is ready after kill -9. Fails if the target is missed."""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any

import figures
from console import log, report, send_all

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import processes  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

RATIO_MAX = 0.5
# With six rounds, the lowest and the highest ratio enclose the true median in 96 % of runs.
ROUNDS = 6


def create_keys(site: Any, count: int) -> str:
    """Returns the last key."""
    site("quota budget set --each-account --limit=2GiB")
    kms = stubs.services.KeyServiceStub(stubs.channels(site.env)[0])
    responses = send_all(kms.CreateKey.future, [stubs.messages.CreateKeyRequest()] * count)
    for number, response in enumerate(responses, 1):
        key: str = response.KeyMetadata.KeyId
        if number % 100_000 == 0:
            log(f"{number:,} keys")
    return key


def seconds_to_start(site: Any, binary: str, key: str) -> float:
    config = site.node / "keyward.toml"
    address, began = tomllib.loads(config.read_text())["observe"]["listen"], time.monotonic()
    with processes.Process([binary, "server", "--config", config], site.node / "start.log") as node:
        node.wait_ready(address)
        seconds = time.monotonic() - began
        site(f"key show {key}")
    return seconds


def seconds_on(data: Path, site: Any, binary: str, key: str) -> float:
    """Starts the node on this copy of its data."""
    moved = data.rename(site.node / "data")
    seconds = seconds_to_start(site, binary, key)
    moved.rename(data)
    return seconds


def copy_data(site: Any, baseline: str, binary: str) -> dict[str, Path]:
    """Returns the data of each build. The later one does not serve the baseline's Region version."""
    data, copies = site.node / "data", {baseline: site.node / "data-old", binary: site.node / "data-new"}
    shutil.copytree(data, copies[baseline])
    with processes.Process([binary, "server", "--config", site.node / "keyward.toml"], site.node / "start.log") as node:
        finalize = [binary, "cluster", "upgrade", "finalize", "--yes"]
        node.wait_until(
            lambda: subprocess.run(finalize, env=site.env, capture_output=True, check=False).returncode == 0
        )
        node.stop()
    data.rename(copies[binary])
    return copies


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s old/keyward target/release/keyward")
    parser.add_argument("binaries", nargs=2, type=os.path.abspath, help="the baseline, and the binary to judge")
    parser.add_argument("--keys", type=int, default=1_000_000, help="from 1 to 1,000,000 (default: %(default)s)")
    arguments = parser.parse_args()
    if not 1 <= arguments.keys <= 1_000_000:
        parser.error("--keys must be from 1 to 1,000,000")
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    # The baseline creates the Region, so that both builds can read its data.
    with support.Regions(arguments.binaries[0], names=[support.REGION]) as regions:
        site = history_support.Site(regions, support.REGION)
        key = create_keys(site, arguments.keys)
        regions._stop()
        data = copy_data(site, *arguments.binaries)
        ways = [1, -1] * (ROUNDS // 2)
        rounds = [[seconds_on(data[it], site, it, key) for it in arguments.binaries[::way]][::way] for way in ways]
    old, new = (statistics.median(seconds) for seconds in zip(*rounds, strict=True))
    ratios = [after / before for before, after in rounds]
    ratio = statistics.median(ratios)
    log(f"{new:.1f} s, and {old:.1f} s with the baseline")
    shown = f"{ratio:.2f} x ({min(ratios):.2f} to {max(ratios):.2f})"
    is_met = report("restart, compared with 0.19.0", shown, f"median {RATIO_MAX}", ratio <= RATIO_MAX)
    figures.finish()
    if not is_met:
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
