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
import targets

ROOT = Path(__file__).resolve().parents[1]
FIGURES = "docs/reference/figures.md"
TARGETS = "docs/internals/targets.md"
VARIABLE = "BENCH_FIGURES"
END = "end"
MISSED = "NOT MET"
NUMBER = r"\d+(?:[.,]\d+)*"
# In these benchmarks, every ratio is a cost.
OF_COSTS = ["quick", "aws"]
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

Keyward's developers aim for these targets. They are not promises to users. Each verdict is that of the last recorded run,
and links to its figures. A target is *undecided* if it lies within the interval of that measurement.

Many other figures have a limit that today's code meets. Their benchmark fails if a [regression](performance.md#how-the-figures-are-measured) crosses it.
"""


class Benchmark(NamedTuple):
    name: str
    title: str
    description: str
    command: Sequence[str]


class Figure(NamedTuple):
    name: str
    value: str
    # The limit and the verdict, such as "2 s: met". A recorded figure has only a verdict, and only if it is a target.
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
    Benchmark(
        "restart",
        "Restart",
        "Both releases start in turn on one data directory with a million keys, until the node is ready.",
        ["make", "bench-restart"],
    ),
    Benchmark(
        "unlock",
        "Nodes that unlock each other",
        "Two Regions of three nodes take turns, one with roots of the kind `peers`, and one with roots in files.",
        ["make", "bench-unlock"],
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
        "stored",
        "The trail in the store",
        "One node serves 10,000 calls a second, in turn with and without a job that follows it. The store is a directory.",
        ["make", "bench-stored"],
    ),
    Benchmark(
        "lost",
        "The records of lost nodes",
        "Three clients encrypt on three nodes. One node is destroyed, and then the others with the job. For each kind of"
        " store, a row has\nthe greatest age of a call that a search lacks afterwards, in 20 Regions. The outage is"
        " tried once, and ends a minute before.",
        ["make", "bench-lost"],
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
        "kmip",
        "KMIP",
        "A server's CPU time with one request in flight, compared with PyKMIP's server and with Decrypt over gRPC.",
        ["make", "bench-kmip"],
    ),
    Benchmark(
        "tang",
        "Tang",
        "One Tang server and three nodes share the cores with the clients. Each machine has its own address, and asks once.",
        ["make", "bench-tang"],
    ),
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
    region(
        "overload",
        "Many SDKs at once",
        "300 clients call Encrypt over HTTPS, each with its own connections, AWS's standard retries and a deadline of"
        " two seconds.\nThe node shares one core with 24 busy loops, so that the clients can outrun it.",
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
    anchors = {one.name: re.sub(r"[^\w -]", "", one.title).lower().replace(" ", "-") for one in benchmarks}
    limits = {(name, figure.name): figure.limit for name, run in runs.items() for figure in run.figures}
    rows = []
    for name, figure, sentence in targets.TARGETS:
        verdict = limits.get((name, figure), "").rpartition(": ")[2] or "not measured"
        rows.append((sentence, f"[{verdict}](../reference/figures.md#{anchors[name]})"))
    return f"{TARGETS_HEADER}\n{table(('target', 'verdict'), *rows)}"


def render(benchmarks: Sequence[Benchmark], runs: dict[str, Run]) -> dict[str, str]:
    """Returns the text of both pages, by path. `runs` has the last run of each benchmark, by name."""
    return {FIGURES: render_figures(benchmarks, runs), TARGETS: render_targets(benchmarks, runs)}


def read_runs(root: Path) -> dict[str, Run]:
    """Returns the runs on the pages that `render` has made."""
    page, judged = ((root / path).read_text(encoding="utf-8") for path in (FIGURES, TARGETS))
    verdicts = dict(re.findall(rf"^\| (.+) \| \[(met|undecided|{MISSED})\]", judged, re.MULTILINE))
    limits = {(name, figure): verdicts.get(sentence, "") for name, figure, sentence in targets.TARGETS}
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
    if os.environ.get("PGO") == "true":
        build += " and PGO" if lto != "false" else " with PGO"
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


def check_sentences(name: str, figures: Sequence[Figure]) -> None:
    """Fails unless each target of this benchmark has the limit that its sentence states."""
    limits = {figure.name: re.findall(NUMBER, figure.limit) for figure in figures}
    for benchmark, figure, sentence in targets.TARGETS:
        # A benchmark leaves out a comparison with a program that is not installed.
        if benchmark == name and figure in limits and not set(limits[figure]) & set(re.findall(NUMBER, sentence)):
            raise ValueError(f"the figure '{figure}' does not have the limit of its target: {sentence}")


def has_grown(figure: Figure, recorded: Figure) -> bool:
    """Returns whether the whole interval of a ratio is over a tenth above the recorded one."""
    now, before = (re.search(r"x \(([\d.]+) to ([\d.]+)\)", one.value) for one in [figure, recorded])
    return bool(now and before and float(now[1]) > 1.1 * float(before[2]))


def regressions(name: str, now: Run, last: Run | None) -> list[str]:
    """Returns the figures that have got worse. A target that no recorded run has met can be missed again."""
    recorded = {figure.name: figure for figure in last.figures} if last else {}
    goals = {target.figure for target in targets.TARGETS if target.benchmark == name}
    goals -= {figure.name for figure in recorded.values() if figure.limit not in ("", MISSED)}
    # Ratios differ between kinds of processor.
    comparable = recorded if last and last.hardware == now.hardware and name in OF_COSTS else {}
    return [
        figure.name
        for figure in now.figures
        if (figure.limit.endswith(MISSED) and figure.name not in goals)
        or (figure.name in comparable and has_grown(figure, comparable[figure.name]))
    ]


def passes(root: Path, benchmark: Benchmark, now: Run, succeeded: bool) -> bool:
    """Some benchmarks fail whenever they miss a limit, and others never do. So the figures decide."""
    check_sentences(benchmark.name, now.figures)
    last = read_runs(root).get(benchmark.name)
    worse = regressions(benchmark.name, now, last)
    values, recorded = ({one.name: one.value for one in run.figures} if run else {} for run in (now, last))
    for name in worse:
        print(f"regression in {benchmark.name}: {name}: {values[name]}; recorded: {recorded.get(name)}", flush=True)
    if worse:
        print("Other load on the machine raises ratios. docs/internals/performance.md has the rules.", flush=True)
    misses_only_targets = not worse and any(figure.limit.endswith(MISSED) for figure in now.figures)
    if misses_only_targets:
        print(f"no regression in {benchmark.name}: it misses only targets that no recorded run has met", flush=True)
    return misses_only_targets or (succeeded and not worse)


def update(root: Path, benchmarks: Sequence[Benchmark], names: Sequence[str], hardware: str, build: str) -> list[str]:
    """Runs the named benchmarks, and rewrites the pages after each one. Returns the names of those that failed."""
    failed = []
    for benchmark in benchmarks:
        if benchmark.name not in names:
            continue
        print(f"== {benchmark.name}: {' '.join(benchmark.command)}", flush=True)
        figures, succeeded = measure(benchmark)
        run = Run(hardware, build, figures)
        if not passes(root, benchmark, run, succeeded):
            failed.append(benchmark.name)
        if not figures:
            print(f"{benchmark.name} has no complete figures, so its section stays as it is", flush=True)
            continue
        write_runs(root, benchmarks, read_runs(root) | {benchmark.name: run})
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
    parser.add_argument("--dry-run", action="store_true", help="only check the names")
    arguments = parser.parse_args()
    names = arguments.names or known
    if unknown := [name for name in names if name not in known]:
        parser.error(f"no benchmark is named {', '.join(unknown)}: choose from {', '.join(known)}")
    if arguments.dry_run:
        return
    hardware = describe_hardware(Path("/proc/cpuinfo").read_text(), len(os.sched_getaffinity(0)))
    if arguments.check:
        measured = ((one, *measure(one)) for one in BENCHMARKS if one.name in names)
        failed = [one.name for one, found, ok in measured if not passes(ROOT, one, Run(hardware, "", found), ok)]
    else:
        failed = update(ROOT, BENCHMARKS, names, hardware, describe_build())
        for page, text in derived_pages().items():
            page.write_text(text, encoding="utf-8")
    if failed:
        sys.exit(f"error: these benchmarks failed, or found a regression: {', '.join(failed)}")


if __name__ == "__main__":
    main()
