"""Compares two builds in one run, in turns: the CPU time of calls, and the rate of a key in SoftHSM."""

import argparse
import contextlib
import os
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import hsm_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

ROUNDS, SEGMENT_BYTES = 12, 2 << 20
LOADS = {
    "Encrypt with SigV4": "--mix=encrypt --protocol=aws",
    "Encrypt": "--mix=encrypt",
    "Decrypt": "--mix=decrypt",
    "GenerateDataKey": "--mix=generate-data-key",
    "Encrypt on one stream": "--mix=encrypt --streams --connections=1",
}


class Node:
    """A Region of one node, with a token of its own. `client` makes the load."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, client: str, compress: bool) -> None:
        token = hsm_support.Token(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        os.environ.update(token.variables)
        regions = stack.enter_context(support.Regions(binary, names=[support.REGION]))
        self.site = history_support.Site(regions, support.REGION)
        config = self.site.node / "keyward.toml"
        audit = f"[audit]\ncompress = {str(compress).lower()}\nsegment_bytes = {SEGMENT_BYTES}\n\n"
        config.write_text(token.allow(re.sub(r"\[audit\][^[]*", audit, config.read_text())))
        regions.restart()
        regions.keyward(*token.registration())
        regions.binary, env = client, self.site.env
        credentials = {"AccessKeyId": env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": env["AWS_SECRET_ACCESS_KEY"]}
        kms = self.site.aws("kms", credentials)
        store = hsm_support.create_store(kms)
        hsm_support.connect(kms, store)
        self.key, self.stored_key = self.site("key create")["Arn"], hsm_support.create_key(kms, store)
        # Linux numbers the CPU clock of a process in this way.
        self.clock = (~int(support.run("pgrep", "-f", f"dev node --config {self.site.node}/")) << 3) | 2

    def wait_until_idle(self) -> None:
        """A new node generates a stock of RSA keys."""
        last = -1.0
        while (now := time.clock_gettime(self.clock)) > last + 0.1:
            last = now
            time.sleep(1)

    def load(self, options: str, key: str) -> Any:
        return self.site(f"bench {options} --key-id={key} --duration=500ms --warm-up=0s")

    def cost(self, options: str) -> float:
        began = time.clock_gettime(self.clock)
        calls = int(self.load(options, self.key)["Succeeded"])
        time.sleep(0.06)
        return (time.clock_gettime(self.clock) - began) / calls

    def rate_in_token(self) -> float:
        return float(self.load("--mix=encrypt", self.stored_key)["GoodputPerSecond"])


def ratios(nodes: list[Node], sample: Callable[[Node], float]) -> list[list[float]]:
    """Returns the sorted ratios of each further node to the first."""
    rounds = [[sample(node) for node in nodes[::way]][::way] for way in [1, -1] * (ROUNDS // 2)]
    return [sorted(one[at] / one[0] for one in rounds) for at in range(1, len(nodes))]


def shown(found: list[float]) -> str:
    return f"{statistics.median(found):.2f} x ({found[2]:.2f} to {found[-3]:.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s old/keyward target/release/keyward")
    parser.add_argument("binaries", nargs=2, type=os.path.abspath, help="the baseline, and the binary to judge")
    old, new = parser.parse_args().binaries
    support.ignore_aws_configuration()
    with contextlib.ExitStack() as stack:
        nodes = [Node(stack, binary, new, compress) for binary, compress in [(old, False), (new, False), (new, True)]]
        for node in nodes:
            node.wait_until_idle()
        for name, options in LOADS.items():
            report(name, "; ".join(map(shown, ratios(nodes, partial(Node.cost, options=options)))))
        [rates] = ratios(nodes[:2], Node.rate_in_token)
        is_met = report("rate with a key in SoftHSM", shown(rates), "at least 0.55", statistics.median(rates) >= 0.55)
    figures.finish()
    if not is_met:
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
