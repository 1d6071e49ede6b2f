"""The drill `key-store`, with a second store and with a promise that cannot hold."""

import csv
import json
import subprocess

from support import reserve_ports, run

ADDED = """
[[key_store]]
name = "spare"
region = "us-east-1"

[[key]]
name = "letters"
regions = ["us-east-1"]
key_store = "spare"

[[load]]
name = "other store"
region = "us-east-1"
key = "letters"
rate = 5

[[step]]
at = "9s"
run = "key-store describe {vault}"
expect_stdout = "vault"

[[promise]]
name = "another store keeps working"
load = "other store"
from = "4s"
until = "13s"
goodput_min = 1

[[promise]]
name = "nobody notices"
load = "key in the store"
errors_per_million = 0
"""


def test_a_failing_store_hurts_only_its_own_keys(binary, tmp_path):
    drill, directory = tmp_path / "drill.toml", tmp_path / "report"
    drill.write_text(run(binary, "drill", "show", "key-store") + ADDED)
    with reserve_ports() as ports:
        port = str(ports.getsockname()[1])
        command = [binary, "drill", "run", drill, "--report", directory, "--port-base", port, "--expect-fail"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    run(binary, "drill", "verify", directory)

    report = json.loads((directory / "report.json").read_text())["Report"]
    assert [verdict["Name"] for verdict in report["Verdicts"] if not verdict["Held"]] == ["nobody notices"], (
        result.stdout
    )
    steps = [step["Command"] for step in report["Steps"] if step["Command"].startswith("key store")]
    assert steps == [f"key store vault is {it}" for it in ["wrong", "slow, by 1000 ms", "gone", "healthy"]]

    # The drill has decrypted with every key at the end, so its invariants had something to check.
    with (directory / "history.csv").open() as history:
        final = [call for call in csv.DictReader(history) if call["load"] == "(end)"]
    assert {(call["key"], call["ended"]) for call in final} == {
        (key, "succeeded") for key in ["secrets", "orders", "letters"]
    }
