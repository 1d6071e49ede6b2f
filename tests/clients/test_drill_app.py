"""`keyward drill app` with the example applications (docs/test/applications.md)."""

import json
import os
import subprocess
import sys
from xml.etree import ElementTree

import pytest
from support import JAVASCRIPT, ROOT, reserve_ports

EXAMPLES = ROOT / "examples/chaos"


@pytest.fixture
def drill(binary, tmp_path):
    """Returns the exit status, and the checks by their result. PORT in an argument is a free port."""

    def drill(*arguments):
        with reserve_ports() as ports:
            base = ports.getsockname()[1]
            command = [binary, "drill", "app", f"--port-base={base}", f"--report={tmp_path}", "--output=json"]
            command += [str(argument).replace("PORT", str(base + 99)) for argument in arguments]
            env = os.environ | {"NODE_PATH": str(JAVASCRIPT / "node_modules"), "AWS_PROFILE": "absent"}
            result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        print(result.stdout, result.stderr)
        results = {"passed": [], "weakness": [], "not observed": []}
        for check in json.loads(result.stdout)["Checks"]:
            results[check["Result"]].append(check["Check"])
            assert check["Observed"] and bool(check["Advice"]) == (check["Result"] == "weakness")
        failures = ElementTree.parse(tmp_path / "junit.xml").findall(".//testcase[failure]")
        assert [case.get("name") for case in failures] == results["weakness"]
        return result.returncode, results

    return drill


def service(name):
    options = [f"--seed={EXAMPLES / 'seed.toml'}", "--probe=http://127.0.0.1:PORT/"]
    return [*options, "--", sys.executable, "-B", EXAMPLES / name, "PORT"]


def test_each_planted_weakness_is_found(drill):
    status, results = drill("--only=throttling,errors,hang,lost-node,lost-region,disabled-key", *service("careless.py"))
    assert results["weakness"] == [
        "throttling",
        "errors",
        "hang",
        "lost-node",
        "replicas",
        "lost-region",
        "disabled-key",
    ]
    assert status == 1


def test_the_careful_application_has_none(drill):
    status, results = drill("--patience=60s", *service("careful.py"))
    assert (status, len(results["passed"])) == (0, 12)


def test_the_javascript_sdk_retries_and_has_no_timeout(drill):
    _, results = drill("--only=errors,hang", "--", "node", EXAMPLES / "job.cjs")
    assert "errors" in results["passed"] and results["weakness"] == ["hang"]


def test_a_later_call_meets_the_faults_too_and_silence_is_no_recovery(drill):
    program = """
import boto3, botocore.config, service
first, second = (boto3.client("kms", config=botocore.config.Config(retries={"total_max_attempts": n})) for n in [2, 1])
is_broken = False
def operation():
    global is_broken
    if not is_broken:
        first.describe_key(KeyId="alias/app")
        is_broken = True
        second.encrypt(KeyId="alias/app", Plaintext=b"x")
        is_broken = False
    return b""
service.serve(operation)
"""
    command = ["env", f"PYTHONPATH={EXAMPLES}", sys.executable, "-Bc", program, "PORT"]
    _, results = drill("--only=errors", "--probe=http://127.0.0.1:PORT/", "--", *command)
    assert (results["weakness"], results["not observed"]) == (["errors of Encrypt"], ["recovery"])


def test_nothing_passes_for_a_command_that_makes_no_call(drill):
    status, results = drill("--", "true")
    assert (status, results["passed"], results["weakness"]) == (1, [], ["no-fault"])
