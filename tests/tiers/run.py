"""Runs one tier of tests, and ends with one line: how many passed, failed and were skipped.

A skip fails the run if the variable CI is set. Nothing is retried.
"""

import argparse
import dataclasses
import itertools
import os
import pathlib
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

from tiers.selection import QUICK_PYTHON, RUNS_IGNORED, RUST

ROOT = pathlib.Path(__file__).resolve().parents[2]
NEXTEST = [str(ROOT / "deploy/tool.sh"), "cargo-nextest", "nextest"]
NEXTEST_OPTIONS = ["--locked", "--workspace", "--config-file", str(ROOT / "tests/tiers/nextest.toml")]
PYTEST = [sys.executable, "-m", "pytest"]


@dataclasses.dataclass(frozen=True)
class Tier:
    cargo_profile: str
    directory: str
    # The test executables that are built, by their ids in cargo-nextest. Without any, all are.
    targets: dict[str, list[str]]
    # With none, the Rust and the Python tests run one at a time.
    workers: int


LONG_TARGETS = {
    "keyward-sim::bin/keyward-sim": ["--bin", "keyward-sim"],
    "keyward::region": ["--test", "region"],
    "keyward::costs": ["--test", "costs"],
}
TIERS = {
    "quick": Tier("test", "debug", {}, workers=3),
    "long": Tier("long", "long", LONG_TARGETS, workers=4),
    "timing": Tier("release", "release", {}, workers=0),
}


@dataclasses.dataclass
class Results:
    passed: list[str] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)
    skipped: list[str] = dataclasses.field(default_factory=list)

    def add_run(self, name: str, status: int, report: pathlib.Path) -> None:
        """Adds the tests of a JUnit report. A run that fails without a failed test, or has no test, counts as one."""
        cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
        failed_before = len(self.failed)
        for case in cases:
            test = f"{case.get('classname')} {case.get('name')}"
            if case.find("failure") is not None or case.find("error") is not None:
                self.failed.append(test)
            elif (skip := case.find("skipped")) is not None:
                self.skipped.append(f"{test}: {skip.get('message')}")
            else:
                self.passed.append(test)
        if (status != 0 or not cases) and len(self.failed) == failed_before:
            self.failed.append(f"{name}, which ran {len(cases)} tests and ended with status {status}")

    def add_rust_skips(self, lines: list[str]) -> None:
        """Rust has no skips at run time: such a test passes, and writes its name and the reason to a file."""
        for name, reason in dict(line.split("\t", 1) for line in lines).items():
            for test in [test for test in self.passed if test.endswith(f" {name}")]:
                self.passed.remove(test)
                self.skipped.append(f"{test}: {reason}")

    def holds(self, in_ci: bool) -> bool:
        return not self.failed and not (in_ci and self.skipped)

    def summary(self) -> str:
        lines = [f"skipped: {test}" for test in self.skipped] + [f"FAILED: {test}" for test in self.failed]
        return "\n".join([*lines, f"{len(self.passed)} passed, {len(self.failed)} failed, {len(self.skipped)} skipped"])


def nextest(command: str, name: str) -> list[str]:
    """Returns a command of cargo-nextest for the Rust tests of a tier."""
    ignored = "all" if name in RUNS_IGNORED else "default"
    return [*NEXTEST, command, *NEXTEST_OPTIONS, "--profile", name, "--run-ignored", ignored, "-E", RUST[name]]


def stream(command: list[str], env: dict[str, str]) -> int:
    """Runs a command, and prints its output in whole lines, so that another one can run beside it."""
    with subprocess.Popen(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        for line in process.stdout or []:
            print(line.decode(errors="replace"), end="", flush=True)
    return process.returncode


def run(name: str) -> Results:
    tier, reports = TIERS[name], ROOT / "target/nextest" / name
    rust_report, python_report, skips = reports / "rust.xml", reports / "python.xml", reports / "skips"
    reports.mkdir(parents=True, exist_ok=True)
    for stale in [rust_report, python_report]:
        stale.unlink(missing_ok=True)
    skips.write_text("")
    # Property tests get the same inputs in every run, unless the caller chooses another seed.
    env = {"PROPTEST_RNG_SEED": "1", **os.environ, "KEYWARD_SKIPS": str(skips)}

    rust = [*nextest("run", name), "--cargo-profile", tier.cargo_profile, *itertools.chain(*tier.targets.values())]
    binary = ROOT / "target" / tier.directory / "keyward"
    # The other directories need packages that `make test` does not install.
    paths = [f"tests/{path}" for path in QUICK_PYTHON] if name == "quick" else ["tests"]
    python = [*PYTEST, *paths, "-m", name, f"-n{tier.workers}", f"--keyward={binary}", f"--junitxml={python_report}"]
    results = Results()
    if subprocess.run([*rust, "--no-run"], check=False, cwd=ROOT).returncode != 0:
        results.failed.append("the build")
        return results
    with ThreadPoolExecutor(2 if tier.workers else 1) as pool:
        statuses = [pool.submit(stream, command, env) for command in [rust, python]]
    results.add_run("cargo-nextest", statuses[0].result(), rust_report)
    results.add_run("pytest", statuses[1].result(), python_report)
    results.add_rust_skips(skips.read_text().splitlines())
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tier", choices=TIERS)
    name, began = parser.parse_args().tier, time.monotonic()
    results = run(name)
    print(f"\nThe tier '{name}' took {time.monotonic() - began:.0f} s. Its reports are in target/nextest/{name}.")
    print(results.summary())
    return 0 if results.holds(in_ci=bool(os.environ.get("CI"))) else 1


if __name__ == "__main__":
    sys.exit(main())
