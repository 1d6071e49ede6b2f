"""Measures the disk and the searches of a compressed audit trail. Fails if a target is missed."""

import argparse
import gzip
import os
import re
import sys
import time
import uuid
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

RECORDS, SEGMENT_BYTES = 1_000_000, 64 << 20


def measure(site: Any) -> list[bool]:
    records, trail = 0, site.node / "data/audit"
    while records < RECORDS:
        records += site("bench --streams --keys=100 --principals=8 --duration=3s --warm-up=0s")["Succeeded"]
    support.wait_until(lambda: len(list(trail.glob("*.jsonl"))) == 1)
    segment = max(trail.glob("*.gz")).read_bytes()
    size = len(segment) / gzip.decompress(segment).count(b"\n")

    def seconds(option: str) -> float:
        began = time.monotonic()
        assert not site.run(f"audit query {option}").stdout
        return time.monotonic() - began

    first = seconds(f"--key-id={uuid.uuid4()}")
    later = max(seconds(f"--key-id={uuid.uuid4()}"), seconds(f"--principal=arn:aws:iam::{support.ACCOUNT}:user/x"))
    whole = seconds("--event=DeleteCustomKeyStore")
    site.regions.restart()
    cold = seconds(f"--key-id={uuid.uuid4()}")
    after_restart = f"{cold:.2f} s; {cold / later:.2f} x a later one"
    searches = [("the first search for a key", first), ("later searches for a key or a principal", later)]
    return [
        report("records", f"{records:,}"),
        report("disk for the record of an Encrypt", f"{size:.0f} bytes", "130 bytes", size <= 130),
        *(report(name, f"{took:.2f} s; {took / whole:.2f} x", "0.5 s", took <= 0.5) for name, took in searches),
        report("the first search after a restart", after_restart, "1.5 x a later one", cold <= 1.5 * later),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(os.path.abspath(parser.parse_args().keyward), names=[support.REGION]) as regions:
        site = history_support.Site(regions, support.REGION)
        config, settings = site.node / "keyward.toml", f"[audit]\ncompress = true\nsegment_bytes = {SEGMENT_BYTES}\n\n"
        config.write_text(re.sub(r"\[audit\][^[]*", settings, config.read_text()))
        regions.restart()
        met = measure(site)
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
