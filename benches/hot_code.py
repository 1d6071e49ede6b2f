"""Profiles a node under load, and rewrites crates/keyward/hot-code.ld. Needs `perf`, and the right to use it.

The linker puts the functions of that file side by side (docs/decisions/0033-hot-code.md).
"""

import argparse
import collections
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path.append(str(ROOT / "tests/clients"))

import support  # type: ignore[import-not-found]

SCRIPT = ROOT / "crates/keyward/hot-code.ld"
MIX = "--mix=encrypt=2,decrypt=1,generate-data-key=1"
LOADS = [[MIX], [MIX, "--streams"], [MIX, "--protocol=aws"], [MIX, "--protocol=aws", "--http=2"]]
SAMPLES_MIN = 4
# A pattern also matches the other instances of a generic function, which are mostly cold.
BYTES_PER_SAMPLE_MAX = 1000


def output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def pattern(symbol: str) -> str:
    """Replaces the hash in a symbol, which changes with each version."""
    return re.sub(r"17h[0-9a-f]{16}E.*", "17h", symbol).split(".llvm.")[0] + "*"


def code_sizes(binary: str) -> collections.Counter[str]:
    """Returns the bytes of Rust code that each pattern matches."""
    sizes: collections.Counter[str] = collections.Counter()
    for size, symbol in re.findall(r"^\w+ (\w+) [tT] (_ZN\S+17h\S+|_R\S+)$", output("nm", "-S", binary), re.MULTILINE):
        sizes[pattern(symbol)] += int(size, 16)
    return sizes


def read_samples(profile: Path) -> collections.Counter[str]:
    return collections.Counter(
        map(pattern, output("perf", "script", "-i", profile, "-F", "ip,sym", "--no-demangle").split())
    )


def take_samples(binary: str) -> collections.Counter[str]:
    with (
        support.Regions(binary, "--no-ui", names=[support.REGION]) as regions,
        tempfile.TemporaryDirectory() as scratch,
    ):
        regions.keyward("quota", "set", "--each-principal", "--limit=10000000/s")
        pids, profile = output("pgrep", "-d,", "-f", regions.data).strip(), Path(scratch, "profile")
        with subprocess.Popen(["perf", "record", "--quiet", "-F", "5000", "-p", pids, "-o", profile]) as perf:
            try:
                for options in LOADS:
                    regions.keyward("bench", "--duration=5s", "--warm-up=0s", *options)
            finally:
                perf.terminate()
        return read_samples(profile)


def render(samples: Mapping[str, int], sizes: Mapping[str, int]) -> str:
    hot = sorted(
        name
        for name, count in samples.items()
        if count >= SAMPLES_MIN and 0 < sizes.get(name, 0) <= count * BYTES_PER_SAMPLE_MAX
    )
    if not hot:
        sys.exit("error: the profile has no function of the binary: check that perf works, and that it has symbols")
    print(f"{len(hot)} functions, {sum(sizes[name] for name in hot) // 1000} kB")
    lines = "".join(f".text.{name}\n" for name in hot)
    return (
        f"/* `make hot-code` writes this file. */\nSECTIONS {{ .text.hot : {{ *(\n{lines}) }} }} INSERT BEFORE .text;\n"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="an optimised build of keyward")
    binary = str(Path(parser.parse_args().binary).resolve())
    support.ignore_aws_configuration()
    SCRIPT.write_text(render(take_samples(binary), code_sizes(binary)), encoding="utf-8")


if __name__ == "__main__":
    main()
