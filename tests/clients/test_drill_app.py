"""`keyward drill app` with the example applications (docs/test/applications.md)."""

import json
import os
import subprocess
import sys
from xml.etree import ElementTree

import pytest
from programs import program
from support import ACCOUNT, JAVASCRIPT, ROOT, reserve_ports, wait_until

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
        results = {"passed": [], "weakness": [], "not observed": [], "not applicable": [], "accepted": []}
        for check in json.loads(result.stdout)["Checks"]:
            is_accepted = check["Accepted"] and check["Result"] != "not applicable"
            results["accepted" if is_accepted else check["Result"]].append(check["Check"])
            assert check["Observed"] and bool(check["Advice"]) == (check["Result"] == "weakness")
        failures = ElementTree.parse(tmp_path / "junit.xml").findall(".//testcase[failure]")
        assert [case.get("name") for case in failures] == results["weakness"]
        assert all(float(case.get("time")) >= 0 for case in ElementTree.parse(tmp_path / "junit.xml").iter("testcase"))
        drill.checks = {check["Check"]: check for check in json.loads(result.stdout)["Checks"]}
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
    assert (status, len(results["passed"])) == (0, 13)


def test_the_javascript_sdk_retries_and_has_no_timeout(drill):
    _, results = drill("--only=errors,hang", "--", "node", EXAMPLES / "job.cjs")
    assert "errors" in results["passed"] and results["weakness"] == ["hang"]
    assert "requestTimeout" in drill.checks["hang"]["Advice"]


def test_a_later_call_meets_the_faults_too_and_silence_is_no_recovery(drill):
    text = """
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
    command = ["env", f"PYTHONPATH={EXAMPLES}", sys.executable, "-Bc", text, "PORT"]
    _, results = drill("--only=errors", "--probe=http://127.0.0.1:PORT/", "--", *command)
    assert (results["weakness"], results["not observed"]) == (["errors of Encrypt"], ["recovery"])


def test_nothing_passes_for_a_command_that_makes_no_call(drill):
    status, results = drill("--", "true")
    assert (status, results["passed"], results["weakness"]) == (1, [], ["no-fault"])


def test_a_drill_that_is_killed_in_its_set_up_frees_its_ports(binary, tmp_path):
    def nodes():
        return subprocess.run(["pgrep", "-f", f"{tmp_path}/keyward-drill-"], capture_output=True, check=False).stdout

    with reserve_ports() as ports:
        command = [binary, "drill", "app", f"--port-base={ports.getsockname()[1]}", f"--report={tmp_path}/report"]
        with subprocess.Popen([*command, "--", "true"], env={"TMPDIR": tmp_path}) as drill:
            wait_until(lambda: len(nodes().split()) > 3)
            drill.kill()
        wait_until(lambda: not nodes())


def python_service(text):
    command = ["env", f"PYTHONPATH={EXAMPLES}", sys.executable, "-Bc", text, "PORT"]
    return ["--probe=http://127.0.0.1:PORT/", "--", *command]


def test_a_team_accepts_what_it_knows_and_nothing_worse(drill, binary, tmp_path):
    text = """
import boto3, botocore.config, service
kms = boto3.client("kms", config=botocore.config.Config(retries={"total_max_attempts": 1}))
kms.describe_key(KeyId="alias/app")
service.serve(lambda: kms.encrypt(KeyId="alias/app", Plaintext=b"x"))
"""
    entry = "[[accept]]\ncheck = '{}'\nresult = '{}'\nreason = 'a <good> reason'\n".format
    known = entry("cold-start", "weakness") + entry("lost-region", "not applicable")
    options = ["--only=errors,cold-start,lost-region", f"--accept={tmp_path}/accept.toml", *python_service(text)]
    (tmp_path / "accept.toml").write_text(known + entry("errors", "not observed"))
    status, results = drill(*options)
    assert (status, results["weakness"], results["accepted"]) == (1, ["errors"], ["cold-start"])
    assert "total_max_attempts" in drill.checks["errors"]["Advice"]
    assert drill.checks["no-fault"]["Observed"].startswith("1.0 calls for an operation after the first, besides 2")
    (tmp_path / "accept.toml").write_text(known + entry("errors", "weakness"))
    status, results = drill(*options)
    assert (status, results["not applicable"]) == (0, ["lost-region"])
    assert "a &lt;good&gt; reason" in (tmp_path / "report.html").read_text()

    (tmp_path / "accept.toml").write_text(known + entry("no-fault", "weakness"))
    command = [binary, "drill", "app", f"--report={tmp_path}", options[1], "--", "true"]
    assert "accept.toml: line 9" in subprocess.run(command, capture_output=True, text=True, check=False).stderr


IDS = ["11111111-2222-4333-8444-555555555555", "99999999-2222-4333-8444-555555555555"]
REGIONS = ["us-east-1", "eu-west-1"]


def key_in_each_region(directory):
    keys = list(zip(IDS, REGIONS, strict=True))
    (directory / "seed.toml").write_text("".join(f"[[key]]\nid = '{key}'\nregion = '{name}'\n" for key, name in keys))
    options = [f"--seed={directory}/seed.toml", "--only=lost-region"]
    return options, [f"arn:aws:kms:{name}:{ACCOUNT}:key/{key}" for key, name in keys]


def test_the_encryption_sdk_moves_from_a_disabled_key_but_not_from_a_lost_region(drill, tmp_path):
    options, arns = key_in_each_region(tmp_path)
    text = f"""
import aws_encryption_sdk, boto3, botocore.config, service
from aws_cryptographic_material_providers.mpl import AwsCryptographicMaterialProviders, config, models
providers = AwsCryptographicMaterialProviders(config.MaterialProvidersConfig())
once = botocore.config.Config(retries=dict(total_max_attempts=1))
first, second = (
    providers.create_aws_kms_keyring(
        models.CreateAwsKmsKeyringInput(kms_key_id=arn, kms_client=boto3.client("kms", arn.split(":")[3], config=once))
    )
    for arn in {arns}
)
keyring = providers.create_multi_keyring(models.CreateMultiKeyringInput(generator=first, child_keyrings=[second]))
sdk = aws_encryption_sdk.EncryptionSDKClient()
message, _ = sdk.encrypt(source=b"x", keyring=keyring)
service.serve(lambda: sdk.decrypt(source=message, keyring=keyring))
"""
    _, results = drill(*options, "--only=disabled-key", "--patience=10s", *python_service(text))
    assert "disabled-key" in results["passed"] and f"uses {IDS[1]} instead" in drill.checks["disabled-key"]["Observed"]
    # Its keyrings try the next key after an error of KMS, and not after one of the connection.
    assert results["weakness"] == ["replicas", "lost-region"]
    assert "ConnectionClosedError" in (tmp_path / "application.log").read_text()


@pytest.mark.integration
def test_sops_fails_over_to_the_key_of_another_region(drill, tmp_path):
    options, arns = key_in_each_region(tmp_path)
    (tmp_path / "plain.json").write_text('{"a": "b"}')
    sops, file = program("sops"), tmp_path / "secret.json"
    encrypt = f"{sops} encrypt --kms {','.join(arns)} --output {file} {tmp_path}/plain.json"
    script = f"export SOPS_DISABLE_VERSION_CHECK=1; test -e {file} || {encrypt}; {sops} decrypt {file}"
    status, _ = drill(*options, "--only=disabled-key", "--patience=60s", "--", "sh", "-c", script)
    assert status == 0 and all(IDS[1] in drill.checks[name]["Observed"] for name in ["replicas", "lost-region"])
