"""Every test is in exactly one tier, and a tier's last line tells the truth."""

import collections
import json
import re

import pytest
from support import ROOT, run

from tiers.run import NEXTEST, NEXTEST_OPTIONS, TIERS, Results, nextest
from tiers.selection import RUN_ELSEWHERE

REPORT = """<testsuites><testsuite>
<testcase classname="region" name="a::passes"/>
<testcase classname="region" name="a::needs_root"/>
{}
</testsuite></testsuites>"""


def listed(command):
    """Returns the executable and the name of each test that a command of cargo-nextest selects."""
    suites = json.loads(run(*command, "--message-format", "json", cwd=ROOT))["rust-suites"]
    return {
        (binary, name)
        for binary, suite in suites.items()
        for name, test in suite["testcases"].items()
        if test["filter-match"]["status"] == "matches"
    }


def test_every_rust_test_is_in_one_tier():
    everything = listed([*NEXTEST, "list", *NEXTEST_OPTIONS, "--run-ignored", "all"])
    homes = collections.defaultdict(list)
    for name, tier in TIERS.items():
        tests = [test for test in listed(nextest("list", name)) if not tier.targets or test[0] in tier.targets]
        assert tests, f"the tier {name} has no Rust test"
        for test in tests:
            homes[test].append(name)
    for part, runner in RUN_ELSEWHERE.items():
        assert part in (ROOT / runner).read_text(), f"{runner} does not run {part}"
        for test in everything:
            if part in test[1]:
                homes[test].append(runner)
    assert {test: homes[test] for test in everything if len(homes[test]) != 1} == {}


def test_pytest_collects_every_python_test(pytestconfig):
    """A test that pytest collects gets a tier from `python_tier`."""
    ignored = {*pytestconfig.getini("norecursedirs"), "target"}
    files = [path for top in ROOT.iterdir() if top.name not in ignored for path in top.rglob("*.py")]
    with_tests = [path for path in files if "node_modules" not in path.parts and has_tests(path)]
    collected = [path for path in ROOT.glob("tests/**/test_*.py") if ignored.isdisjoint(path.relative_to(ROOT).parts)]
    assert sorted(with_tests) == sorted(collected)


def has_tests(path):
    return re.search(r"^\s*def test_", path.read_text(), re.MULTILINE)


def results_of(tmp_path, status, cases=""):
    report, results = tmp_path / "report.xml", Results()
    report.write_text(REPORT.format(cases))
    results.add_run("the runner", status, report)
    return results


def test_a_skip_is_reported_with_its_reason_and_fails_ci(tmp_path):
    results = results_of(tmp_path, 0, '<testcase classname="c" name="d"><skipped message="no mounts"/></testcase>')
    results.add_rust_skips(["a::needs_root\tnamespaces need root"])
    assert results.summary().splitlines() == [
        "skipped: c d: no mounts",
        "skipped: region a::needs_root: namespaces need root",
        "1 passed, 0 failed, 2 skipped",
    ]
    assert results.holds(in_ci=False) and not results.holds(in_ci=True)


@pytest.mark.parametrize("case", ["<failure/>", "<error/>", ""])
def test_a_failed_test_or_runner_fails_the_tier(tmp_path, case):
    results = results_of(tmp_path, 1, f'<testcase classname="c" name="d">{case}</testcase>')
    assert len(results.failed) == 1 and not results.holds(in_ci=False)


def test_a_run_without_tests_has_not_passed(tmp_path):
    results = Results()
    results.add_run("the runner", 0, tmp_path / "missing.xml")
    assert not results.holds(in_ci=False)
