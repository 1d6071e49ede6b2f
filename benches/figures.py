"""Runs benchmarks, and rewrites their parts of docs/reference/figures.md and docs/internals/targets.md.

A benchmark appends its figures to the file that the variable BENCH_FIGURES names: one line for each, with the name,
the value and the limit, separated by tabs. Its last line is "end". Without that line, its section stays as it is.
Benchmarks in Rust use benches/figures/report.rs for this, and those in Python use `append` and `finish`.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import derived

ROOT = Path(__file__).resolve().parents[1]
FIGURES = "docs/reference/figures.md"
TARGETS = "docs/internals/targets.md"
VARIABLE = "BENCH_FIGURES"
END = "end"
HEADER = """# Figures

These are the results of Keyward's own benchmarks. [Sizing](../test/sizing.md) turns them into advice, and
[`keyward bench`](../test/benchmarks.md) measures your own deployment.

* Unless a section says otherwise, calls use gRPC, with 64 in flight.
* A value with "x" is a ratio, and parentheses hold its 96 % interval.
* An *echo* is a server with the same TLS and protocol that only returns a prepared response. A *floor* is an echo that also
  does the cryptography and the disk writes that no implementation could leave out.

`make bench` writes this page, by [this method](../internals/performance.md). The following applies to each section that names
no hardware of its own.
"""
TARGETS_HEADER = """# Performance targets

These are the targets that the benchmarks set for Keyward's developers, with the verdict of the last run. They are not promises to
users. Each link leads to the measured values, and `make bench` writes both pages.

A target is an upper limit, unless it says otherwise. One with "median" judges only the median of the
[rounds](performance.md#how-the-figures-are-measured). A target is *undecided* if it lies within the interval by which it is judged.

The table has only targets with a recorded run. `make bench-restore` also demands that a restore of 100,000 keys takes no more CPU time
than with 0.19.0, and that one from SeaweedFS takes at most twice as long with `--s3-versions` as without.
"""


class Benchmark(NamedTuple):
    name: str
    title: str
    description: str
    command: Sequence[str]


class Figure(NamedTuple):
    name: str
    value: str
    limit: str


class Run(NamedTuple):
    hardware: str
    build: str
    figures: list[Figure]


def region(name: str, title: str, description: str, *options: str) -> Benchmark:
    """Returns a benchmark of benches/region.rs."""
    cargo = ["cargo", "bench", "--locked", "-p", "keyward", "--bench", "region"]
    return Benchmark(name, title, description, [*cargo, "--", "--only", name, *options])


def example(package: str, name: str) -> list[str]:
    return ["cargo", "run", "--release", "--locked", "-p", package, "--example", name]


def ignored_test(crate: str, name: str) -> list[str]:
    cargo = ["cargo", "test", "--release", "--locked", "-p", f"keyward-{crate}", "--test", crate]
    return [*cargo, name, "--", "--ignored", "--nocapture"]


BENCHMARKS = [
    region(
        "quick",
        "Calls",
        "CPU time with a compressed trail, compared with an echo. `make bench-quick` measures the same.",
    ),
    region("aws", "AWS's protocol", "HTTP/1.1 with TLS and SigV4, and a compressed trail."),
    region(
        "client", "The load generator", "CPU time of Encrypt in `keyward bench`, compared with the node's. All use TLS."
    ),
    Benchmark(
        "beside",
        "Compared with 0.9.0",
        "A node's CPU time for a call, compared with 0.9.0, which compresses no audit segments by default. A row has"
        " the ratio\nwithout compression, and the one with it. SigV4 has no TLS here.",
        ["make", "bench-beside"],
    ),
    region("signatures", "Signatures", "CPU time of Sign, compared with aws-lc-rs."),
    region(
        "failover",
        "Compared with OpenBao",
        "Encrypt on three nodes each. A row has the value of Keyward, that of OpenBao 2.7.2, and their ratio.",
    ),
    region(
        "keys",
        "A million keys",
        "One node gets a million keys, and then also 100,000 grants, 10,000 principals and 11,000 connections.\n"
        'The rows with "ten times the size" compare it with a node that has a tenth of everything.\n'
        "Their load is Encrypt with TLS and SigV4, and uses its keys and connections in turn.",
        "--keys",
        "1000000",
    ),
    region("churn", "A million changes", "Descriptions are replaced, and aliases and grants come and go."),
    region("budget", "A full budget", "The memory that one account adds to a node with the default budget."),
    region("nodes", "Three nodes", "CPU time of all nodes for a call, compared with a single node."),
    region("control", "Changes", "The rate of changes on one node, compared with the rate at which its disk can sync."),
    region("interference", "Calls during changes", "The latency of calls while other keys change 100 times a second."),
    region(
        "access",
        "Policies and grants",
        "The first rows compare Encrypt with one under the default policies. The others are for a node with 100,000 grants.",
    ),
    Benchmark(
        "policy",
        "Policy decisions",
        "The time of one decision.",
        ignored_test("policy", "decisions_are_fast"),
    ),
    Benchmark(
        "pods",
        "Sessions for 10,000 pods",
        "AssumeRoleWithWebIdentity, 200 a second on three nodes, over HTTP with a new connection each. The key set is "
        "pasted.\nA row has the measured value, and its ratio to that of AssumeRole.",
        ["make", "bench-pods"],
    ),
    Benchmark(
        "week",
        "A week of 10,000 pods",
        "The state alone, in simulated time and with the default budget. Each day has a rollout of all pods.",
        ignored_test("state", "for_a_week"),
    ),
    region("quotas", "Quotas", "CPU time without an audit trail."),
    region(
        "noisy",
        "Noisy neighbour",
        "One principal sends 100 times its quota. The others' p99, compared with no such load (99 % interval).",
    ),
    region("costly", "A costly policy", "64 callers of one account run the most costly key policy, on three nodes."),
    region("recording", "Audit trail", "A node with a trail, compared with one without."),
    Benchmark("audit", "Audit records", "The trail without a server.", example("keyward-trail", "record_cost")),
    Benchmark(
        "trail",
        "A compressed trail",
        "One node, 100 keys and 8 principals. A search finds nothing, and is compared with one that parses all records.",
        ["make", "bench-trail"],
    ),
    Benchmark(
        "review",
        "An access review",
        "One node, 10,000 keys and 1,000 users, each with a policy of its own. Every user has access to every key.\n"
        "The ratio is to `key list --long`.",
        ["make", "bench-review"],
    ),
    Benchmark("hsm", "Cryptography", "The software HSM without a server.", example("keyward-hsm", "call_cost")),
    region("roots", "Roots and deletion", "Three nodes with 10,000 keys."),
    region(
        "key-stores",
        "Custom key stores",
        "One node and SoftHSM, which share the cores with the load. Direct calls only encrypt, and have all cores.\n"
        "For the p99, an ordinary key gets 2,000 calls a second, and the store 500.",
    ),
    region(
        "regions",
        "Regions",
        "Three Regions on one machine. Memory that their processes share counts once. About 1,000 keys fail over.",
    ),
    Benchmark("s3", "S3 with SSE-KMS", "Throughput is compared with no encryption.", ["make", "bench-s3"]),
    region("kubernetes", "Kubernetes plugin", "Decrypt on three nodes, 1,000 calls a second at random times."),
    Benchmark(
        "console",
        "The web console",
        "One node. The time until the HTML of a first page has arrived: the slowest of three requests, with an "
        "operator\nand without. A row has that time, its ratio to a Region with one key, and, for a page that goes "
        "on loading,\nthe time until the third request's page is complete.",
        ["make", "bench-console"],
    ),
    Benchmark(
        "restore",
        "Restores",
        "`keyward snapshot restore` with a recovery key. With a merge, half of the keys come from a later snapshot.",
        ["make", "bench-restore"],
    ),
    Benchmark(
        "follow",
        "Continuous backup",
        "Three nodes under the backup rule, against three nodes without a job. The store is a directory, and the"
        " client is Python's gRPC on the same machine. For CPU times, two Regions take ten turns.",
        ["make", "bench-follow"],
    ),
    Benchmark(
        "strain",
        "Distance and overload",
        "Regions of one node, which share the machine with each other and with the client. Under overload, each call"
        " has a timeout of a second, and for cheap calls the node shares one core with six busy loops."
        " The slower Python clients also offer three times capacity, with 40 loops and a timeout of two seconds."
        " The slow link leads to one of three nodes.",
        ["make", "bench-strain"],
    ),
    Benchmark(
        "fit",
        "Quota planning",
        "Each replay takes 20 s on three nodes. The records are made-up CloudTrail events of 1.2 kB, in gzip.",
        ["make", "bench-fit"],
    ),
    region("start", "Start", "The time until `keyward dev up` is ready."),
    region("kills", "Node failures", "Three nodes, of which one stops."),
]


def append(*fields: str) -> None:
    """Reports a figure of a benchmark in Python, if figures are collected."""
    if path := os.environ.get(VARIABLE):
        with open(path, "a", encoding="utf-8") as file:
            file.write("\t".join(fields) + "\n")


def finish() -> None:
    """Marks the figures of a benchmark in Python as complete."""
    append(END)


def table(*rows: Sequence[str]) -> str:
    """Returns a table whose first row is its head."""
    return "".join(f"| {' | '.join(row)} |\n" for row in [rows[0], ["---"] * len(rows[0]), *rows[1:]])


def render_figures(benchmarks: Sequence[Benchmark], runs: dict[str, Run]) -> str:
    """The header has the setup of most runs. A section names its own only if that differs."""
    setups = {name: f"Hardware: {run.hardware}. Build: {run.build}." for name, run in runs.items()}
    usual = max(sorted(setups.values()), key=list(setups.values()).count, default="No run is recorded.")
    parts = [HEADER, f"{usual}\n"]
    for benchmark in benchmarks:
        parts.append(f"## {benchmark.title}\n\n{benchmark.description}\n")
        command = f"`make bench ONLY={benchmark.name}`."
        if run := runs.get(benchmark.name):
            parts.append(f"{command}\n" if setups[benchmark.name] == usual else f"{command} {setups[benchmark.name]}\n")
            parts.append(table(("figure", "measured"), *((figure.name, figure.value) for figure in run.figures)))
        else:
            parts.append(f"{command} No run is recorded.\n")
    return "\n".join(parts)


def render_targets(benchmarks: Sequence[Benchmark], runs: dict[str, Run]) -> str:
    rows = []
    for benchmark in benchmarks:
        anchor = re.sub(r"[^\w -]", "", benchmark.title).lower().replace(" ", "-")
        link = f"[{benchmark.name}](../reference/figures.md#{anchor})"
        figures = runs[benchmark.name].figures if benchmark.name in runs else []
        rows += [(link, figure.name, figure.limit) for figure in figures if figure.limit]
    return f"{TARGETS_HEADER}\n{table(('benchmark', 'figure', 'target'), *rows)}"


def render(benchmarks: Sequence[Benchmark], runs: dict[str, Run]) -> dict[str, str]:
    """Returns the text of both pages, by path. `runs` has the last run of each benchmark, by name."""
    return {FIGURES: render_figures(benchmarks, runs), TARGETS: render_targets(benchmarks, runs)}


def read_runs(root: Path) -> dict[str, Run]:
    """Returns the runs on the pages that `render` has made."""
    page, targets = ((root / path).read_text(encoding="utf-8") for path in (FIGURES, TARGETS))
    target = r"^\| \[(\S+)\]\(\S+\) \| (.+) \| (.+) \|$"
    limits = {(name, figure): limit for name, figure, limit in re.findall(target, targets, re.MULTILINE)}
    setup = r"Hardware: (.+)\. Build: (.+)\."
    usual = re.findall(rf"^{setup}$", page, re.MULTILINE)
    section = rf"^`make bench ONLY=(\S+)`\.(?: {setup})?\n\n\|.*\n\|.*\n((?:\|.*\n)+)"
    runs = {}
    for name, hardware, build, lines in re.findall(section, page, re.MULTILINE):
        rows = [line[2:-2].split(" | ") for line in lines.splitlines()]
        figures = [Figure(figure, value, limits.get((name, figure), "")) for figure, value in rows]
        runs[name] = Run(hardware or usual[0][0], build or usual[0][1], figures)
    return runs


def write_runs(root: Path, benchmarks: Sequence[Benchmark], runs: dict[str, Run]) -> None:
    for path, text in render(benchmarks, runs).items():
        # A rename is atomic, so an interruption cannot leave half a page.
        draft = (root / path).with_suffix(".tmp")
        draft.write_text(text, encoding="utf-8")
        draft.replace(root / path)


def describe_hardware(cpuinfo: str, cores: int) -> str:
    model = re.search(r"^model name\s*: (.+)$", cpuinfo, re.MULTILINE)
    # The flag is sha_ni on x86, and sha2 on ARM.
    has_sha = re.search(r"\b(sha_ni|sha2)\b", cpuinfo)
    name = " ".join(model[1].split()) if model else "unknown CPU"
    return f"{name}, {cores} {'core' if cores == 1 else 'cores'}, {'with' if has_sha else 'no'} SHA instructions"


def describe_build() -> str:
    git = subprocess.run(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False)
    lto = os.environ.get("CARGO_PROFILE_RELEASE_LTO", "false")
    build = "release" if lto == "false" else f"release with LTO={lto}"
    return f"{build}, commit {git.stdout.strip()}" if git.returncode == 0 else build


def measure(benchmark: Benchmark) -> tuple[list[Figure], bool]:
    """Runs a benchmark. Returns its figures, or none if they are incomplete, and whether it succeeded."""
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "figures")
        report.touch()
        process = subprocess.run(benchmark.command, cwd=ROOT, env={**os.environ, VARIABLE: str(report)}, check=False)
        lines = report.read_text(encoding="utf-8").splitlines()
    if lines[-1:] != [END]:
        return [], False
    return [Figure(*line.split("\t")) for line in lines[:-1]], process.returncode == 0


def has_grown(figure: Figure, last: Run) -> bool:
    """Returns whether the whole interval of a ratio with an upper limit is over a tenth above the recorded one."""
    recorded = next((one.value for one in last.figures if one.name == figure.name), "")
    now, before = (re.search(r"x \(([\d.]+) to ([\d.]+)\)", value) for value in [figure.value, recorded])
    return figure.limit.startswith("median") and bool(now and before and float(now[1]) > 1.1 * float(before[2]))


def has_only_known_misses(figures: Sequence[Figure], last: Run | None) -> bool:
    """A target that the recorded run has missed too is a goal, and no regression, unless its figure has grown."""
    now, before = (
        {one.name for one in run if one.limit.endswith("NOT MET")} for run in [figures, last.figures if last else []]
    )
    return bool(now) and now <= before and not any(last and has_grown(it, last) for it in figures if it.name in now)


def passes(root: Path, benchmark: Benchmark, figures: Sequence[Figure], succeeded: bool) -> bool:
    """Some benchmarks succeed although they report a missed target."""
    if any(one.limit.endswith("NOT MET") for one in figures):
        return has_only_known_misses(figures, read_runs(root).get(benchmark.name))
    return succeeded


def update(root: Path, benchmarks: Sequence[Benchmark], names: Sequence[str], hardware: str, build: str) -> list[str]:
    """Runs the named benchmarks, and rewrites the pages after each one. Returns the names of those that failed."""
    failed = []
    for benchmark in benchmarks:
        if benchmark.name not in names:
            continue
        print(f"== {benchmark.name}: {' '.join(benchmark.command)}", flush=True)
        figures, succeeded = measure(benchmark)
        if not passes(root, benchmark, figures, succeeded):
            failed.append(benchmark.name)
        if not figures:
            print(f"{benchmark.name} has no complete figures, so its section stays as it is", flush=True)
            continue
        write_runs(root, benchmarks, read_runs(root) | {benchmark.name: Run(hardware, build, figures)})
    return failed


def derived_pages() -> dict[Path, str]:
    """Returns the pages that depend on the figures, as they must be."""
    runs = read_runs(ROOT)
    values = {name: {figure.name: figure.value for figure in run.figures} for name, run in runs.items()}
    pages = [ROOT / name for name in derived.PAGES]
    return {page: derived.recalculate(page.read_text(encoding="utf-8"), values) for page in pages}


def main() -> None:
    known = [benchmark.name for benchmark in BENCHMARKS]
    parser = argparse.ArgumentParser(description="Runs benchmarks, and rewrites their sections of the figures.")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(known)} (default: all)")
    parser.add_argument("--check", action="store_true", help="only compare with the recorded figures")
    arguments = parser.parse_args()
    names = arguments.names or known
    if unknown := [name for name in names if name not in known]:
        parser.error(f"no benchmark is named {', '.join(unknown)}: choose from {', '.join(known)}")
    hardware = describe_hardware(Path("/proc/cpuinfo").read_text(), len(os.sched_getaffinity(0)))
    if arguments.check:
        failed = [one.name for one in BENCHMARKS if one.name in names and not passes(ROOT, one, *measure(one))]
    else:
        failed = update(ROOT, BENCHMARKS, names, hardware, describe_build())
        for page, text in derived_pages().items():
            page.write_text(text, encoding="utf-8")
    if failed:
        sys.exit(f"error: these benchmarks failed, or did not meet a limit: {', '.join(failed)}")


if __name__ == "__main__":
    main()
