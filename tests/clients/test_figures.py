"""The writer of docs/reference/figures.md and docs/internals/targets.md, with small programs in place of benchmarks."""

import importlib.util
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "benches"))
SPEC = importlib.util.spec_from_file_location("figures", ROOT / "benches/figures.py")
assert SPEC and SPEC.loader
figures = importlib.util.module_from_spec(SPEC)
SPEC.loader.exec_module(figures)

REPORT = "figures.append('Encrypt', '1.6 x', '1.5: NOT MET'); figures.append('echo', '36 µs', '')"
OLD_RUN = figures.Run("old CPU", "old build", [figures.Figure("Encrypt", "1.4 x", "met")])
SENTENCES = {name: f"An Encrypt in the {name} benchmark takes 1.5 times an echo." for name in ["first", "second"]}


@pytest.fixture
def two_targets(monkeypatch):
    two = [figures.targets.Target(name, "Encrypt", sentence) for name, sentence in SENTENCES.items()]
    monkeypatch.setattr(figures.targets, "TARGETS", two)


def benchmarks(program: str) -> list[object]:
    """Returns the benchmarks `first`, which runs `program`, and `second`, which succeeds."""

    def benchmark(name: str, program: str) -> object:
        command = [sys.executable, "-B", "-c", f"import os, sys; sys.path[0] = 'benches'; import figures; {program}"]
        return figures.Benchmark(name, name.title(), "What it measures.", command)

    return [benchmark("first", program), benchmark("second", f"{REPORT.replace('NOT MET', 'met')}; figures.finish()")]


@pytest.fixture
def root(tmp_path: Path, two_targets) -> Path:
    for path in [figures.FIGURES, figures.TARGETS]:
        (tmp_path / path).parent.mkdir(parents=True)
    figures.write_runs(tmp_path, benchmarks(""), {"first": OLD_RUN, "second": OLD_RUN})
    return tmp_path


def test_the_committed_pages_are_in_the_format_of_the_writer() -> None:
    for path, text in figures.render(figures.BENCHMARKS, figures.read_runs(ROOT)).items():
        assert (ROOT / path).read_text(encoding="utf-8") == text


def test_the_figures_state_each_setup_once_and_have_no_targets(two_targets) -> None:
    names = ["first", "second", "third"]
    three = [figures.Benchmark(name, name.title(), "What it measures.", []) for name in names]
    new_run = figures.Run("new CPU", "release", [figures.Figure("Encrypt", "1.6 x", "1.5: NOT MET")])
    page = figures.render(three, {"first": new_run, "second": OLD_RUN, "third": OLD_RUN})[figures.FIGURES]
    assert page.startswith(f"{figures.HEADER}\nHardware: old CPU. Build: old build.\n")
    assert "`make bench ONLY=first`. Hardware: new CPU. Build: release.\n" in page
    assert page.count("Hardware:") == 2 and "NOT MET" not in page


def test_the_readme_and_the_sizes_follow_from_the_committed_figures() -> None:
    for page, text in figures.derived_pages().items():
        assert figures.derived.PART.search(text) and page.read_text(encoding="utf-8") == text


def test_sizes_are_calculated_for_the_loss_of_a_node() -> None:
    values = {
        "aws": {"CPU time of Encrypt": "60.0 µs"},
        "quick": {"CPU time of Encrypt": "30.0 µs", "CPU time of Encrypt on one stream": "12.0 µs"},
        "recording": {"size of the record of an Encrypt": "1000 bytes"},
    }
    page = figures.derived.recalculate("a\n<!-- make bench: calls -->\nold\n<!-- end -->\nz", values)
    assert "| cores of each node, with AWS's protocol | 0.05 | 0.5 | 5 |" in page
    assert "| audit records of the Region, GB a day | 86 | 860 | 8,600 |" in page
    assert "old" not in page and page.startswith("a\n") and page.endswith("\nz")
    with pytest.raises(ValueError, match="'1.2 ms' has no number with the unit µs"):
        figures.derived.recalculate(page, {**values, "aws": {"CPU time of Encrypt": "1.2 ms"}})


@pytest.mark.parametrize("exit_code", [0, 1])
def test_a_complete_run_replaces_its_own_section_only(root: Path, exit_code: int) -> None:
    program = f"{REPORT}; figures.finish(); sys.exit({exit_code})"
    assert figures.update(root, benchmarks(program), ["first"], "new CPU", "release") == ["first"]
    assert figures.update(root, benchmarks(program), ["first"], "new CPU", "release") == []
    rows = [figures.Figure("Encrypt", "1.6 x", "NOT MET"), figures.Figure("echo", "36 µs", "")]
    assert figures.read_runs(root) == {"first": figures.Run("new CPU", "release", rows), "second": OLD_RUN}
    section = (
        "## First\n\nWhat it measures.\n\n`make bench ONLY=first`.\n\n"
        "| figure | measured |\n| --- | --- |\n| Encrypt | 1.6 x |\n| echo | 36 µs |\n\n## Second"
    )
    assert section in (root / figures.FIGURES).read_text(encoding="utf-8")
    targets = f"| --- | --- |\n| {SENTENCES['first']} | [NOT MET](../reference/figures.md#first) |\n"
    targets += f"| {SENTENCES['second']} | [met](../reference/figures.md#second) |\n"
    assert (root / figures.TARGETS).read_text(encoding="utf-8").endswith(targets)
    assert set(root.glob("docs/*/*")) == {root / figures.FIGURES, root / figures.TARGETS}


@pytest.mark.parametrize(
    ("program", "failed"),
    [
        pytest.param(f"{REPORT}; sys.exit(101)", ["first"], id="crashed"),
        pytest.param(f"{REPORT}; os.kill(os.getpid(), 9)", ["first"], id="killed"),
        pytest.param(REPORT, ["first"], id="unfinished"),
        pytest.param("figures.finish()", [], id="skipped"),
    ],
)
def test_a_run_without_complete_figures_keeps_its_section(root: Path, program: str, failed: list[str]) -> None:
    assert figures.update(root, benchmarks(program), ["first", "second"], "new CPU", "release") == failed
    runs = figures.read_runs(root)
    assert runs["first"] == OLD_RUN
    assert runs["second"].hardware == "new CPU"


@pytest.mark.parametrize(
    ("cpuinfo", "expected"),
    [
        ("model name\t: AMD  EPYC\nflags\t: aes sha_ni\n", "AMD EPYC, 2 cores, with SHA instructions"),
        ("model name\t: Xeon\nflags\t: aes avx2\n", "Xeon, 2 cores, no SHA instructions"),
        ("Features\t: aes sha1 sha2\n", "unknown CPU, 2 cores, with SHA instructions"),
    ],
)
def test_the_hardware_says_whether_the_cpu_has_sha_instructions(cpuinfo: str, expected: str) -> None:
    assert figures.describe_hardware(cpuinfo, 2) == expected


@pytest.mark.parametrize(
    ("figure", "recorded", "hardware", "value", "is_regression"),
    [
        pytest.param("Encrypt, 32 bytes", "NOT MET", "CPU", "1.45 x (1.40 to 1.50)", False, id="missed again"),
        pytest.param("Encrypt, 32 bytes", "", "CPU", "1.45 x (1.40 to 1.50)", False, id="judged for the first time"),
        pytest.param("Encrypt, 32 bytes", "met", "CPU", "1.25 x (1.20 to 1.30)", True, id="no longer met"),
        pytest.param("Encrypt, 32 bytes", "NOT MET", "CPU", "1.50 x (1.45 to 1.55)", True, id="grown"),
        pytest.param("Encrypt, 32 bytes", "NOT MET", "other", "1.50 x (1.45 to 1.55)", False, id="other hardware"),
        pytest.param("Encrypt, 4 KiB", "", "CPU", "1.25 x (1.20 to 1.30)", True, id="a limit that is no target"),
    ],
)
def test_a_missed_limit_is_a_regression_unless_it_is_still_a_goal(figure, recorded, hardware, value, is_regression):
    last = figures.Run("CPU", "build", [figures.Figure(figure, "1.20 x (1.10 to 1.30)", recorded)])
    now = figures.Run(hardware, "build", [figures.Figure(figure, value, "median 1.1: NOT MET")])
    assert figures.regressions("quick", now, last) == [figure] * is_regression


def test_a_cost_without_a_limit_must_not_grow_either():
    def run(value):
        return figures.Run("CPU", "build", [figures.Figure("GenerateDataKey", value, "")])

    last = run("1.20 x (1.10 to 1.30)")
    assert figures.regressions("quick", run("1.50 x (1.45 to 1.55)"), last) == ["GenerateDataKey"]
    assert figures.regressions("quick", run("1.45 x (1.40 to 1.50)"), last) == []


def test_a_sentence_must_state_the_limit_of_its_benchmark(two_targets):
    figures.check_sentences("first", [figures.Figure("Encrypt", "1 x", "median 1.5: met")])
    for limit in ["median 1: met", ""]:
        with pytest.raises(ValueError, match="does not have the limit"):
            figures.check_sentences("first", [figures.Figure("Encrypt", "1 x", limit)])
