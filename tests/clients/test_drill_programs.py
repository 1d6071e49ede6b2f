"""A program as the load of a drill (docs/reference/drill-format.md)."""

import csv
import json
import os
import subprocess
import sys

from support import REGION, reserve_ports, wait_until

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
load = [{ name = "app", region = "us-east-1", key = "files", program = ["%s", "app.py"], directory = "%s" }]
promise = [{ name = "no long outage", load = "app", outage_max = "5s" }]
"""


def test_an_sdk_reaches_the_drills_region_and_its_silence_is_an_outage(binary, tmp_path):
    program, drill, report = (tmp_path / name for name in ["app.py", "drill.toml", "report"])
    program.write_text(PROGRAM)
    drill.write_text(DRILL % (sys.executable, tmp_path))
    elsewhere = {"AWS_ENDPOINT_URL_KMS": "http://127.0.0.1:1", "AWS_PROFILE": "absent", "AWS_SESSION_TOKEN": "old"}
    with reserve_ports() as ports:
        port = str(ports.getsockname()[1])
        command = [binary, "drill", "run", drill, "--report", report, "--port-base", port, "--expect-fail"]
        result = subprocess.run(command, env=os.environ | elsewhere, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    rows = csv.DictReader((report / "history.csv").read_text().splitlines())
    assert [(row["operation"], row["ended"]) for row in rows if row["load"] == "app"] == [("'=1+1", "succeeded")]


def test_a_command_that_calls_no_region_fails_the_drill(binary, tmp_path):
    load = '{{ name = "{}", region = "us-east-1", key = "files", repeat = true, program = {} }}'
    loads = [load.format("app", '["keyward", "key", "random"]'), load.format("idle", '["true"]')]
    with reserve_ports() as ports, reserve_ports() as own:
        port = own.getsockname()[1] + 1
        serve = json.dumps(
            ["sh", "-c", f"{binary} key random && exec {sys.executable} -m http.server -b 127.0.0.1 {port}"]
        )
        loads.append(load.format("web", serve).replace("repeat = true", f'probe = "http://127.0.0.1:{port}/"'))
        promises = [f'{{ name = "{name} runs", load = "{name}", goodput_min = 0.1 }}' for name in ["app", "web"]]
        (drill := tmp_path / "drill.toml").write_text(
            DRILL.split("load =")[0].replace("30s", "20s")
            + f"load = [{', '.join(loads)}]\npromise = [{', '.join(promises)}]"
        )
        options = [f"--report={tmp_path}", f"--port-base={ports.getsockname()[1]}", "--output=json"]
        result = subprocess.run([binary, "drill", "run", drill, *options], capture_output=True, text=True, check=False)
    assert result.returncode == 1, result.stderr
    broken = [one["Measured"] for one in json.loads(result.stdout)["Verdicts"] if one["Verdict"] != "held"]
    assert broken == ["1 violations: no record has a call of idle"]


def test_a_stopped_drill_undoes_its_faults(regions, key, boto_kms, tmp_path):
    plug = tmp_path / "pulled"
    (drill := tmp_path / "drill.toml").write_text(f"""
        name = "stopped"
        duration = "5m"
        key = [{{ name = "k", id = "{key}", regions = ["{REGION}"] }}]
        load = [{{ name = "app", region = "{REGION}", key = "k", rate = 1 }}]
        step = [
            {{ at = "0s", run = "key disable {{k}}" }},
            {{ at = "0s", run = "fault add --reset --key-id {{k}}" }},
            {{ at = "0s", command = "other" }},
            {{ at = "0s", command = "pull" }},
        ]
        [attach]
        region = [{{ name = "{REGION}", env_prefix = "" }}]
        allow = ["key disable", "key enable", "fault add", "other", "pull", "push"]
        command = [
            {{ name = "other", run = "true" }},
            {{ name = "pull", run = "touch {plug}", undo = "push" }},
            {{ name = "push", run = "rm {plug}" }},
        ]
    """)
    command = [regions.binary, "drill", "run", drill, f"--report={tmp_path}"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        wait_until(lambda: plug.exists() or process.poll() is not None)
        process.terminate()
        assert f"not undone in {REGION}: the command other" in process.stderr.read()
    assert not plug.exists() and boto_kms.describe_key(KeyId=key)["KeyMetadata"]["Enabled"]
