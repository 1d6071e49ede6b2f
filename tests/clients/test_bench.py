"""`keyward bench` and drills in AWS's protocol, and comparisons of reports. No test depends on speed."""

import http.server
import json
import os
import shlex
import signal
import subprocess
import threading
import time

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support import REGION, TIMEOUT_SECONDS, Regions, accepts_connections, reserve_ports, wait_until

# Before its load, the bench calls each operation once, and fails if that call does.
BRIEF = "bench --duration 1s --warm-up 0s --in-flight 3 --timeout 60 --output json"
AWS = f"{BRIEF} --protocol aws"
EVERYTHING = (
    "encrypt,decrypt,re-encrypt,generate-data-key,generate-data-key-without-plaintext,generate-random,"
    "describe-key,update-key-description,create-key,sign,verify,generate-mac,verify-mac"
)
SESSION = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "the/secret", "AWS_SESSION_TOKEN": "the+token="}


@pytest.fixture(scope="module")
def regions(binary):
    """One node with TLS."""
    with Regions(binary, names=[REGION]) as regions:
        for config in regions.data.rglob("keyward.toml"):
            config.write_text(config.read_text().replace("tls = false", "tls = true"))
        regions.restart()
        env = regions.env[REGION]
        env.update({name: value.replace("http:", "https:") for name, value in env.items()})
        env["AWS_CA_BUNDLE"] = env["KEYWARD_CA"]
        yield regions


@pytest.fixture
def aws_env(regions):
    return {name: value for name, value in regions.env[REGION].items() if name.startswith("AWS_")}


@pytest.fixture
def keyward(binary, tmp_path):
    """Runs a command with only these variables. Returns its output, or its error."""

    def call(command, env, status=0):
        result = subprocess.run(
            [binary, *shlex.split(command)],
            env={"PATH": os.environ["PATH"], **env},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        output = result.stdout + result.stderr
        assert result.returncode == status, output
        assert not any(env[name] in output for name in ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"] if env.get(name))
        return result.stderr if status else result.stdout

    return call


def flawless(output):
    report = json.loads(output)
    assert report["Succeeded"] and not report["Failed"] + report["Rejected"], report["Errors"]
    return report


@pytest.mark.parametrize("version", ["1.1", "2"])
def test_every_operation_needs_only_the_variables_of_aws(keyward, aws_env, version):
    report = flawless(keyward(f"{AWS} --http {version} --mix {EVERYTHING} --size 1,4096 --keys 2", aws_env))
    assert (report["Protocol"], report["HttpVersion"], report["Server"]) == ("aws", version, None)
    assert report["Client"]["CpuUsPerCall"] > 0


def test_a_session_uses_existing_keys_by_their_usage(keyward, aws_env, boto_kms, key):
    mac = boto_kms.create_key(KeySpec="HMAC_384", KeyUsage="GENERATE_VERIFY_MAC")["KeyMetadata"]["KeyId"]
    session = boto3.client("sts").get_session_token()["Credentials"]
    values = [session[name] for name in ["AccessKeyId", "SecretAccessKey", "SessionToken"]]
    env = aws_env | dict(zip(SESSION, values, strict=True))
    command = f"{AWS} --key-id {mac} --key-id {key} --mix verify-mac"
    assert ["MACs", "HMAC_384 with HMAC_SHA_384"] in flawless(keyward(f"{command},decrypt", env))["Parameters"]
    assert "no operation of the mix can use" in keyward(command, env, 2)
    assert "sign needs a key for SIGN_VERIFY" in keyward(f"{command},decrypt,sign", env, 2)


def test_runs_in_both_protocols_are_compared(keyward, dev_env, tmp_path):
    load = "--mix sign,verify,generate-mac,verify-mac --signing-key-spec ECC_NIST_EDWARDS25519 --principals 2"
    assert flawless(keyward(f"{BRIEF} {load} --save a.json --title '<i>\x1b'", dev_env))["Protocol"] == "grpc"
    assert flawless(keyward(f"{AWS} {load} --save b.json", dev_env))["Server"]["Region"] == REGION
    assert "keyward-bench" not in keyward("access-key list", dev_env)

    compare = "bench --compare a.json b.json"
    table = keyward(f"{compare} --save c.html --save c.json", {})
    assert "settings differ: Protocol" in table and "\x1b" not in table
    comparison = json.loads(keyward(f"{compare} --output json", {}))
    assert comparison == json.loads((tmp_path / "c.json").read_text())
    assert {figure["Verdict"] for figure in comparison["Figures"]} == {"NoInterval"}
    page = (tmp_path / "c.html").read_text()
    assert "<svg" in page and "<i>" not in page
    assert "would replace" in keyward(f"{compare} --save ./b.json", {}, 2)
    assert ".html or .json" in keyward(f"{compare} --save c.csv", {}, 2)
    assert "cannot be used with" in keyward(f"{compare} --seed 1", {}, 2)
    assert "c.json: not a JSON report" in keyward("bench --compare a.json c.json", {}, 1)


def test_a_report_without_quotas_says_why(keyward, dev_env):
    report = flawless(keyward(f"{AWS} --observe", dev_env))
    # On a slow machine, the observations of this short load can be far enough apart.
    assert bool(report["Quotas"]) != ("raise --duration" in str(report["Warnings"]))


@pytest.mark.parametrize("protocol", ["grpc", "aws"])
def test_calls_whose_connection_is_reset_are_counted_as_lost(keyward, dev_env, boto_kms, protocol):
    key = boto_kms.create_key()["KeyMetadata"]["Arn"]
    keyward(f"fault add --reset --operation Encrypt --key-id {key} --share 30% --seed 1", dev_env)
    try:
        options = f"--protocol {protocol} --key-id {key} --rate 40 --duration 1s --warm-up 0s --timeout 60"
        report = json.loads(keyward(f"bench {options} --output json", dev_env))
    finally:
        keyward("fault clear", dev_env)
    reasons = {one["Reason"] for one in report["Errors"] if one["Outcome"] == "Failed"}
    assert reasons - {"no connection"} == {"the connection was lost"}


def test_sigterm_leaves_no_access_key_and_no_enabled_key(binary, keyward, dev_env, boto_kms):
    def keys():
        return {key["KeyId"] for key in boto_kms.list_keys(Limit=1000)["Keys"]}

    before = keys()
    command = "bench --protocol aws --rate 5 --duration 5m --timeout 60 --principals 1"
    with subprocess.Popen([binary, *command.split()], env=dev_env) as bench:
        try:
            while "keyward-bench" not in keyward("access-key list", dev_env):
                assert bench.poll() is None
        finally:
            bench.terminate()
    assert "keyward-bench" not in keyward("access-key list", dev_env)
    states = [boto_kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"] for key in keys() - before]
    assert states == ["PendingDeletion"] and bench.returncode == 143


@pytest.mark.parametrize(
    ("command", "changes", "status", "expected"),
    [
        (AWS, {"AWS_ENDPOINT_URL_KMS": ""}, 2, "AWS_ENDPOINT_URL) is missing"),
        (AWS, {"AWS_REGION": "", "AWS_DEFAULT_REGION": ""}, 2, "--region"),
        (AWS, {"AWS_SECRET_ACCESS_KEY": ""}, 2, "AWS_SECRET_ACCESS_KEY is missing"),
        (AWS, {"AWS_SESSION_TOKEN": "two words"}, 2, "AWS_SESSION_TOKEN is invalid"),
        (AWS, {"AWS_SECRET_ACCESS_KEY": "another-secret"}, 3, "InvalidSignatureException"),
        (AWS, {"AWS_CA_BUNDLE": ""}, 1, "AWS_CA_BUNDLE"),
        (f"{AWS} --region a/b", {}, 2, "the Region is invalid"),
        (f"{AWS} --streams", {}, 2, "needs --protocol grpc"),
        (f"{AWS} --cert a.pem", {}, 2, "--cert has no effect"),
        (f"{AWS} --observe", {}, 2, "KEYWARD_ENDPOINTS"),
        (f"{BRIEF} --http 2", {}, 2, "needs --protocol aws"),
        (f"{BRIEF} --mac-key-spec HMAC_512", {}, 2, "needs generate-mac"),
        (f"{BRIEF} --mix sign --streams", {}, 2, "cannot be sent on a stream"),
    ],
)
def test_errors_name_their_cause(keyward, aws_env, command, changes, status, expected):
    assert expected in keyward(command, aws_env | changes, status)


class OtherServer(http.server.BaseHTTPRequestHandler):
    """Speaks HTTP/1.0, and decrypts wrongly."""

    def do_POST(self):
        self.server.last = self.headers, self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(b'{"CiphertextBlob": "YQ==", "Plaintext": "YQ=="}')


def test_another_server_gets_the_headers_of_boto3_and_its_responses_are_checked(keyward):
    with http.server.HTTPServer(("127.0.0.1", 0), OtherServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            boto3.Session(*SESSION.values(), REGION).client("kms", endpoint_url=url).decrypt(CiphertextBlob=b"a")
            of_boto3, _ = server.last
            error = keyward(f"{AWS} --endpoint-url {url} --region {REGION} --key-id a --mix decrypt", SESSION, 1)
        finally:
            server.shutdown()
    assert "Decrypt returned another plaintext" in error and "--http" not in error
    headers, body = server.last
    assert set(headers) == set(of_boto3)
    signed = of_boto3["Authorization"].split("SignedHeaders=")[1].split(",")[0]
    request = AWSRequest("POST", url, {name: headers[name] for name in signed.split(";")}, body)
    request.context["timestamp"] = headers["X-Amz-Date"]
    auth = SigV4Auth(Credentials(*SESSION.values()), "kms", REGION)
    signature = auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)
    assert headers["Authorization"].endswith(f"{auth.scope(request)}, SignedHeaders={signed}, Signature={signature}")


class ServerThatOnlyCreates(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(200 if self.headers["X-Amz-Target"].endswith("CreateKey") else 400)
        self.end_headers()
        self.wfile.write(b'{"KeyMetadata": {"KeyId": "a"}, "__type": "AccessDeniedException"}')


def test_a_failed_bench_also_reports_what_it_leaves_behind(keyward):
    with http.server.HTTPServer(("127.0.0.1", 0), ServerThatOnlyCreates) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            error = keyward(f"{AWS} --endpoint-url http://127.0.0.1:{server.server_port} --region {REGION}", SESSION, 3)
        finally:
            server.shutdown()
    assert "Encrypt is rejected" in error and "ScheduleKeyDeletion" in error and "created by a load" in error


class SlowServer(OtherServer):
    """Completes at most five calls a second."""

    def do_POST(self):
        time.sleep(0.2)
        super().do_POST()


def test_the_goodput_of_an_overloaded_server_leaves_out_its_backlog(keyward):
    with http.server.HTTPServer(("127.0.0.1", 0), SlowServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        load = "bench --protocol aws --rate 12 --duration 3s --warm-up 0s --connections 1 --timeout 60 --output json"
        command = f"{load} --endpoint-url http://127.0.0.1:{server.server_port} --region {REGION} --key-id a"
        try:
            report = flawless(keyward(command, SESSION))
        finally:
            server.shutdown()
    assert report["GoodputPerSecond"] < 7
    assert "piled up" in str(report["Warnings"]) and "--connections 1" in str(report["Warnings"])


@pytest.mark.parametrize("attached", [False, True])
def test_a_drill_has_loads_in_the_protocol(keyward, dev_env, key, tmp_path, attached):
    load = f'region = "{REGION}", key = "key", rate = 10, protocol = "aws"'
    own = f"""
        topology = {{ regions = ["{REGION}"], nodes = 1 }}
        key = [{{ name = "key", regions = ["{REGION}"] }}]
        principal = [{{ name = "clerk" }}]
        load = [{{ name = "a", {load} }}, {{ name = "b", http = "2", principal = "clerk", {load} }}]
    """
    existing = f"""
        key = [{{ name = "key", id = "{key}", regions = ["{REGION}"] }}]
        load = [{{ name = "a", {load} }}]
        [[attach.region]]
        name = "{REGION}"
        env_prefix = ""
        aws_endpoints = ["{dev_env["AWS_ENDPOINT_URL_KMS"]}"]
        aws_credentials = "credentials"
    """
    (tmp_path / "drill.toml").write_text(f'name = "aws"\nduration = "1s"{existing if attached else own}')
    (tmp_path / "credentials").write_text("".join(f"{name.lower()} = {dev_env.get(name, '')}\n" for name in SESSION))
    command = "drill run drill.toml --report report"
    if attached:
        keyward(command, dev_env)
        assert "keyward-load/" in keyward(f"audit query --key-id {key} --event Encrypt --output json", dev_env)
    else:
        with reserve_ports() as ports:
            keyward(f"{command} --port-base {ports.getsockname()[1]}", {})
    loads = json.loads((tmp_path / "report/report.json").read_text())["Report"]["Loads"]
    assert {(load["Protocol"], load["Succeeded"] > 0) for load in loads} == {("aws", True)}


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_stopped_drill_leaves_no_region_and_no_files(binary, tmp_path, number):
    (tmp_path / "drill.toml").write_text(f"""
        name = "stopped"
        duration = "10m"
        topology = {{ regions = ["{REGION}"], nodes = 1 }}
        key = [{{ name = "key", regions = ["{REGION}"] }}]
        load = [{{ name = "a", region = "{REGION}", key = "key", rate = 5 }}]
        step = [{{ at = "1s", run = "key list" }}]
    """)
    env = {"PATH": os.environ["PATH"], "TMPDIR": tmp_path}
    with reserve_ports() as ports:
        base = ports.getsockname()[1]
        command = [binary, "drill", "run", "drill.toml", "--report=report", f"--port-base={base}"]
        with subprocess.Popen(command, cwd=tmp_path, env=env, stdout=subprocess.PIPE, text=True) as drill:
            try:
                assert any("key list" in line for line in drill.stdout) and accepts_connections(base + 1)
                drill.send_signal(number)
                status = drill.wait(TIMEOUT_SECONDS)
            finally:
                drill.kill()
        assert not list(tmp_path.glob("keyward-drill-*")) and status == 128 + number
        wait_until(lambda: not accepts_connections(base + 1))
