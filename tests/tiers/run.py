"""Runs one tier of tests, and ends with one line: how many passed, failed and were skipped.

A skip fails the run if the variable CI is set. Nothing is retried.
"""

import argparse
import dataclasses
import itertools
import json
import os
import pathlib
import resource
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

from tiers.selection import QUICK_PYTHON, RUNS_IGNORED, RUST
from tiers.simulated import Simulated

ROOT = pathlib.Path(__file__).resolve().parents[2]
REPORTS = ROOT / "target/nextest"
NEXTEST = [str(ROOT / "deploy/tool.sh"), "cargo-nextest", "nextest"]
NEXTEST_OPTIONS = ["--locked", "--workspace", "--config-file", str(ROOT / "tests/tiers/nextest.toml")]
PYTEST = [sys.executable, "-m", "pytest"]
# Runs before the other tests, because a node's background work counts for more on a busy machine.
COSTS = "binary_id(keyward::costs)"
# Only computes, so it runs beside the other tests, and uses the time in which they wait.
SIMULATOR = "package(keyward-sim)"
SIMULATOR_ID = "keyward-sim::bin/keyward-sim"
# Hardly waits and needs no quorum, so it also runs beside the others.
STORED_DATA = "tests/upgrade/test_stored_data.py"
# Allows no call to fail, and its nodes lose their leases on an overloaded machine. So it runs alone.
ROLLING = "tests/upgrade/test_rolling.py"

# The name of a runner, its exit status, and its JUnit report.
Outcome = tuple[str, int, pathlib.Path]


@dataclasses.dataclass(frozen=True)
class Tier:
    cargo_profile: str
    directory: str
    # The test executables that are built, by their ids in cargo-nextest. Without any, all are.
    targets: dict[str, list[str]]
    # The processes of pytest-xdist. No Python test bounds a time, so the timing tier has none.
    workers: int


LONG_TARGETS = {
    SIMULATOR_ID: ["--bin", "keyward-sim"],
    "keyward::region": ["--test", "region"],
    "keyward::costs": ["--test", "costs"],
}
TIMING_TARGETS = {
    "keyward::region": ["--test", "region"],
    "keyward-crypto::algorithms": ["--test", "algorithms"],
    "keyward-hsm::hsm": ["--test", "hsm"],
    "keyward-service::service": ["--test", "service"],
    "keyward-policy::policy": ["--test", "policy"],
    "keyward-server-grpc::hostile": ["--test", "hostile"],
    # With the whole workspace, `--lib` would optimise the tests of every library.
    "keyward-load": [],
}
TIERS = {
    "quick": Tier("test", "debug", {}, workers=3),
    "long": Tier("long", "long", LONG_TARGETS, workers=4),
    "timing": Tier("release", "release", TIMING_TARGETS, workers=0),
}


@dataclasses.dataclass
class Results:
    passed: list[str] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)
    skipped: list[str] = dataclasses.field(default_factory=list)
    not_repeated: list[str] = dataclasses.field(default_factory=list)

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
        lines = [f"not repeated, because this executable has passed it: {test}" for test in self.not_repeated]
        lines += [f"skipped: {test}" for test in self.skipped] + [f"FAILED: {test}" for test in self.failed]
        return "\n".join([*lines, f"{len(self.passed)} passed, {len(self.failed)} failed, {len(self.skipped)} skipped"])


def nextest(command: str, name: str, among: str = "all()") -> list[str]:
    """Returns a command of cargo-nextest for those Rust tests of a tier that match a filter."""
    ignored, tests = "all" if name in RUNS_IGNORED else "default", f"({RUST[name]}) & ({among})"
    return [*NEXTEST, command, *NEXTEST_OPTIONS, "--run-ignored", ignored, "-E", tests]


def stream(command: list[str], env: dict[str, str]) -> int:
    """Runs a command, and prints its output in whole lines, so that another one can run beside it."""
    with subprocess.Popen(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        for line in process.stdout or []:
            print(line.decode(errors="replace"), end="", flush=True)
    return process.returncode


class Run:
    """One run of a tier."""

    def __init__(self, name: str) -> None:
        self.name, self.tier, self.results = name, TIERS[name], Results()
        self.reports = REPORTS / name
        self.reports.mkdir(parents=True, exist_ok=True)
        self.skips = self.reports / "skips"
        self.skips.write_text("")
        self.build = ["--cargo-profile", self.tier.cargo_profile, *itertools.chain(*self.tier.targets.values())]
        # Property tests get the same inputs in every run, unless the caller chooses another seed.
        self.env = {"PROPTEST_RNG_SEED": "1", **os.environ, "KEYWARD_SKIPS": str(self.skips)}
        # Otherwise hundreds of nodes spend most of the machine on RSA keys that nobody uses.
        self.env["KEYWARD_LAZY_RSA_STOCK"] = "1"

    def rust(self, among: str, profile: str, prefix: tuple[str, ...] = ()) -> Outcome:
        report = REPORTS / profile / "rust.xml"
        report.unlink(missing_ok=True)
        command = [*prefix, *nextest("run", self.name, among), "--profile", profile, *self.build]
        return f"cargo-nextest ({profile})", stream(command, self.env), report

    def simulator(self) -> Outcome:
        """Runs the simulator's tests, except those that have passed with the very same executable."""
        command = [*nextest("list", self.name, SIMULATOR), *self.build, "--message-format=json"]
        suite = json.loads(subprocess.check_output(command, cwd=ROOT, env=self.env))["rust-suites"][SIMULATOR_ID]
        earlier = Simulated(self.reports / "simulated.json", pathlib.Path(suite["binary-path"]), self.env)
        self.results.not_repeated = earlier.passed
        among = " - ".join([SIMULATOR, *(f"test(={name})" for name in earlier.passed)])
        outcome, results = self.rust(among, "simulator", ("nice", "-n", "10")), Results()
        results.add_run(*outcome)
        earlier.remember([test.removeprefix(f"{SIMULATOR_ID} ") for test in results.passed])
        return outcome

    def library(self, package: str) -> Outcome:
        """Builds and runs the tests of one library alone."""
        report = REPORTS / package / "rust.xml"
        report.unlink(missing_ok=True)
        command = [word for word in nextest("run", self.name) if word != "--workspace"]
        only = ["--package", package, "--lib", "--cargo-profile", self.tier.cargo_profile, "--profile", package]
        return f"cargo-nextest ({package})", stream([*command, *only], self.env), report

    def python(self, part: str, selection: list[str], workers: int, prefix: tuple[str, ...] = ()) -> Outcome:
        report, binary = self.reports / f"{part}.xml", ROOT / "target" / self.tier.directory / "keyward"
        report.unlink(missing_ok=True)
        options = ["-m", self.name, f"-n{workers}", f"--keyward={binary}", f"--junitxml={report}"]
        return f"pytest ({part})", stream([*prefix, *PYTEST, *selection, *options], self.env), report

    def stages(self) -> list[Outcome]:
        if self.name == "timing":
            return [self.rust("all()", self.name), self.library("keyward-load")]
        if self.name == "quick":
            # The other directories need packages that `make test` does not install.
            paths = [f"tests/{path}" for path in QUICK_PYTHON]
            return [self.rust("all()", self.name), self.python("python", paths, self.tier.workers)]
        costs = self.rust(COSTS, "costs")
        rolling = self.python("rolling", [ROLLING], 1)
        with ThreadPoolExecutor(2) as pool:
            simulator = pool.submit(self.simulator)
            stored = pool.submit(self.python, "stored-data", [STORED_DATA], 2, ("nice", "-n", "5"))
            rust = self.rust(f"not ({COSTS} | {SIMULATOR})", "long")
            python = self.python(
                "python", ["tests", f"--ignore={STORED_DATA}", f"--ignore={ROLLING}"], self.tier.workers
            )
            return [costs, rolling, rust, python, stored.result(), simulator.result()]

    def finish(self) -> Results:
        if subprocess.run([*nextest("run", self.name), *self.build, "--no-run"], check=False, cwd=ROOT).returncode:
            self.results.failed.append("the build")
            return self.results
        for outcome in self.stages():
            self.results.add_run(*outcome)
        self.results.add_rust_skips(self.skips.read_text().splitlines())
        return self.results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tier", choices=TIERS)
    name, began = parser.parse_args().tier, time.monotonic()
    # Tests of limits open more connections than the 1,024 files that a login shell allows.
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    results = Run(name).finish()
    print(f"\nThe tier '{name}' took {time.monotonic() - began:.0f} s. Its JUnit reports are in target/nextest.")
    print(results.summary())
    return 0 if results.holds(in_ci=bool(os.environ.get("CI"))) else 1


if __name__ == "__main__":
    sys.exit(main())
