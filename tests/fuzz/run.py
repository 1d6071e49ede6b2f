"""Runs each test named fuzz_* under libFuzzer, in turn (`make fuzz`).

The build, the corpus, the logs and the failing inputs are in target/fuzz.
"""

import argparse
import collections
import dataclasses
import json
import os
import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
WORK = ROOT / "target/fuzz"
# Coverage for libFuzzer. Sanitizers would need a nightly compiler.
RUSTFLAGS = [
    "--cfg=fuzzing",
    "--cfg=fuzzing_libfuzzer",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=3",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
]
# The time of each test in each pass, without --seconds.
PASS_SECONDS = 60
# An input fails if it takes longer. Coverage makes a parser several times slower.
INPUT_SECONDS_MAX = 10
INPUT_BYTES_MAX = 256 * 1024


@dataclasses.dataclass(frozen=True)
class Target:
    name: str
    # The test's name with its modules.
    test: str
    executable: str
    crate: pathlib.Path


def declared() -> list[tuple[str, pathlib.Path]]:
    """Returns the name of each fuzz test without `fuzz_`, and its file below crates/."""
    found = []
    for path in sorted((ROOT / "crates").rglob("*.rs")):
        names = re.findall(r"test\]\s+(?:async )?fn fuzz_(\w+)\(", path.read_text())
        found += [(name, path.relative_to(ROOT / "crates")) for name in names]
    return found


def build_commands(files: list[pathlib.Path]) -> list[list[str]]:
    """Selects exactly the executables of these files. Any other one lacks libFuzzer, and would not link."""
    groups = collections.defaultdict(set)
    for file in files:
        home = next(parent for parent in file.parents if (ROOT / "crates" / parent / "Cargo.toml").exists())
        crate, directory, first = file.relative_to(home.parent).parts[:3]
        if directory == "tests":
            kind, option = "tests", f"--test={first.removesuffix('.rs')}"
        else:
            kind = option = "--lib" if (ROOT / "crates" / home / "src/lib.rs").exists() else "--bins"
        groups[kind] |= {"--package=keyward" if crate == "keyward" else f"--package=keyward-{crate}", option}
    # With a target, Cargo does not pass RUSTFLAGS to build scripts and macros.
    options = ["--locked", "--no-run", "--profile=fuzz", "--target=host-tuple", f"--target-dir={WORK}"]
    return [["cargo", "test", *options, *sorted(selection)] for _, selection in sorted(groups.items())]


def build(files: list[pathlib.Path]) -> list[Target]:
    targets, env = [], {**os.environ, "RUSTFLAGS": " ".join(RUSTFLAGS)}
    for command in build_commands(files):
        command.append("--message-format=json-render-diagnostics")
        built = subprocess.run(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, check=False)
        if built.returncode:
            sys.exit("error: the fuzz tests do not build")
        for message in map(json.loads, built.stdout.splitlines()):
            if executable := message.get("executable"):
                listed = subprocess.check_output([executable, "--list"], text=True)
                crate = pathlib.Path(message["manifest_path"]).parent
                for test, name in re.findall(r"^((?:\w+::)*fuzz_(\w+)): test$", listed, re.MULTILINE):
                    targets.append(Target(name, test, executable, crate))
    return targets


def judge(status: int, log: str) -> tuple[bool, str]:
    """Returns whether a run of libFuzzer has passed, and what it has done."""
    if status:
        return False, f"FAILED with status {status}"
    first = re.search(r"^#(\d+)\s+INITED(?: cov: (\d+))?", log, re.MULTILINE)
    last = re.search(r"^#(\d+)\s+DONE +(?:cov: (\d+) )?.*corp: (\d+)", log, re.MULTILINE)
    if not first or not last or int(last[1]) <= int(first[1]):
        return False, "FAILED: libFuzzer has tried no input of its own"
    # The corpus keeps an input only if it covers something that no earlier one does.
    if not last[2] or int(last[3]) < 2:
        return False, "FAILED: no input has gained coverage"
    return True, f"{last[1]} inputs, coverage {first[2]} to {last[2]}, corpus {last[3]}"


def run(target: Target, seconds: int) -> bool:
    # libFuzzer's options are separated by spaces, so these paths are relative to the crate.
    work = pathlib.Path(os.path.relpath(WORK, target.crate))
    corpus, failures = work / "corpus" / target.name, work / "failures" / target.name
    log = WORK / "logs" / f"{target.name}.log"
    for directory in (target.crate / corpus, target.crate / failures, log.parent):
        directory.mkdir(parents=True, exist_ok=True)
    limits = f"-max_total_time={seconds} -timeout={INPUT_SECONDS_MAX} -max_len={INPUT_BYTES_MAX}"
    # Fast inputs get more turns.
    options = f"{corpus} -artifact_prefix={failures}/ {limits} -entropic_scale_per_exec_time=1"
    env = {**os.environ, "KEYWARD_FUZZ_CORPUS": str(corpus), "BOLERO_LIBFUZZER_ARGS": options}
    # With one thread, the test runs in the thread that gets libFuzzer's alarm.
    command = [target.executable, "--exact", target.test, "--nocapture", "--test-threads=1"]
    with log.open("w") as output:
        ended = subprocess.run(command, cwd=target.crate, env=env, stdout=output, stderr=output, check=False)
    text = log.read_text(errors="replace")
    passed, summary = judge(ended.returncode, text)
    print(f"{target.name}: {summary}", flush=True)
    if not passed:
        print(*re.findall(r"^(?:panicked at .*(?:\n.+){0,3}|.*ERROR: libFuzzer.*)", text, re.MULTILINE), sep="\n")
        for name in re.findall(r"Test unit written to (\S+)", text):
            file = (target.crate / name).resolve()
            print(f"The input, in {file}:\n{file.read_bytes()!r}")
        print(f"The log is in {log}.", flush=True)
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run these tests, named without fuzz_")
    parser.add_argument("--seconds", type=int, help="run each test once, for this long")
    arguments, tests = parser.parse_args(), declared()
    names = sorted(name for name, _ in tests)
    wanted = sorted({name.removeprefix("fuzz_") for name in arguments.only or names})
    if unknown := [name for name in wanted if name not in names]:
        parser.error(f"no fuzz test is named {unknown[0]}: choose from {', '.join(names)}")
    if arguments.seconds is not None and arguments.seconds < 1:
        parser.error("the number of seconds must be at least 1")
    targets = [one for one in build([file for name, file in tests if name in wanted]) if one.name in wanted]
    built = sorted(target.name for target in targets)
    if not built or built != wanted:
        wrong = [name for name in wanted if built.count(name) != 1]
        sys.exit(f"error: each fuzz test must be built, and have a name of its own: {wrong}")
    while True:
        failed = [target.name for target in targets if not run(target, arguments.seconds or PASS_SECONDS)]
        print(f"{len(targets) - len(failed)} passed, {len(failed)} failed", *failed)
        if failed or arguments.seconds:
            return int(bool(failed))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
