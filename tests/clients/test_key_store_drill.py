"""The drill `key-store`, with a second store and with a promise that cannot hold.

This test shares the machine, so it does not depend on latency. `tests/region/drill.rs` checks the drill's own promises.
"""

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
at = "14s"
run = "key-store show {vault}"
expect_stdout = "vault"
within = "30s"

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
    broken = [verdict for verdict in report["Verdicts"] if not verdict["Held"]]
    assert "nobody notices" in [verdict["Name"] for verdict in broken]
    assert not any(verdict["Invariant"] for verdict in broken), result.stdout
    steps = report["Steps"][:4]
    conditions = ["wrong", "slow, by 1000 ms", "gone", "healthy"]
    assert [step["Command"] for step in steps] == [f"key store vault is {it}" for it in conditions]

    with (directory / "history.csv").open() as history:
        calls = list(csv.DictReader(history))
    during_faults = {
        (call["key"], call["ended"])
        for call in calls
        if steps[0]["EndedUs"] < int(call["sent_us"])
        and int(call["began_us"]) + int(call["took_us"]) < steps[-1]["BeganUs"]
    }
    assert {key for key, ended in during_faults if ended == "succeeded"} == {"orders", "letters"}
    assert ("secrets", "KMSInvalidStateException") in during_faults
    assert ("orders", "KMSInvalidStateException") not in during_faults
    # No step has connected the store again.
    at_the_end = {(call["key"], call["ended"]) for call in calls if call["load"] == "(end)"}
    assert at_the_end == {(key, "succeeded") for key in ["secrets", "orders", "letters"]}
