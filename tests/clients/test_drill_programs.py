"""A program as the load of a drill (docs/reference/drill-format.md)."""

import csv
import os
import subprocess
import sys

from support import reserve_ports

PROGRAM = """
import json, os, time, boto3
boto3.client("kms").encrypt(KeyId=os.environ["KEYWARD_KEY_ID"], Plaintext=b"x")
print(json.dumps({"operation": "=1+1", "took_us": 1, "ended": "succeeded"}), flush=True)
time.sleep(600)
"""
DRILL = """
name = "a program that hangs"
duration = "30s"
topology = { regions = ["us-east-1"], nodes = 1 }
key = [{ name = "files", regions = ["us-east-1"] }]
load = [{ name = "app", region = "us-east-1", key = "files", program = ["%s", "%s"] }]
promise = [{ name = "no long outage", load = "app", outage_max = "5s" }]
"""


def test_an_sdk_reaches_the_drills_region_and_its_silence_is_an_outage(binary, tmp_path):
    program, drill, report = (tmp_path / name for name in ["app.py", "drill.toml", "report"])
    program.write_text(PROGRAM)
    drill.write_text(DRILL % (sys.executable, program))
    elsewhere = {"AWS_ENDPOINT_URL_KMS": "http://127.0.0.1:1", "AWS_PROFILE": "absent", "AWS_SESSION_TOKEN": "old"}
    with reserve_ports() as ports:
        port = str(ports.getsockname()[1])
        command = [binary, "drill", "run", drill, "--report", report, "--port-base", port, "--expect-fail"]
        result = subprocess.run(command, env=os.environ | elsewhere, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    rows = csv.DictReader((report / "history.csv").read_text().splitlines())
    assert [(row["operation"], row["ended"]) for row in rows if row["load"] == "app"] == [("'=1+1", "succeeded")]
