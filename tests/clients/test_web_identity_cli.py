"""The `keyward` command with a web identity session, over TLS to the AWS ports of three nodes."""

import contextlib
import http.server
import json
import os
import re
import socket
import subprocess
import threading
import time
from types import SimpleNamespace

import pytest
import test_outgoing
from issuer import AUDIENCE, Issuer
from parity.access import allow, new_name, policy
from production import Region
from support import ACCOUNT, REGION, TIMEOUT_SECONDS
from web_identity_support import web_trust

ROLE = f"arn:aws:iam::{ACCOUNT}:role/job"
EXCHANGE = "AssumeRoleWithWebIdentity"
tunnel = test_outgoing.proxy


class Job:
    """A workload that has only a token file, a role, endpoints and the Region's CA."""

    def __init__(self, region, issuer, directory):
        self.region, self.issuer, self.token_file = region, issuer, directory / "token"
        self.token_file.write_text(issuer.token(sub="job") + "\n")
        self.variables = {
            "KEYWARD_ENDPOINTS": ",".join(f"127.0.0.1:{node.aws_port}" for node in region.nodes),
            "KEYWARD_CA": region.ca,
            "AWS_ROLE_ARN": ROLE,
            "AWS_WEB_IDENTITY_TOKEN_FILE": self.token_file,
        }

    def attempt(self, *arguments, stdin="", **variables):
        """Runs the command. A variable of None is unset."""
        env = {name: value for name, value in (self.variables | variables).items() if value is not None}
        command = [self.region.binary, "--timeout", "60", *arguments]
        return subprocess.run(
            command, env=env, input=stdin, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS, check=False
        )

    def run(self, *arguments, **options):
        result = self.attempt(*arguments, **options)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def json(self, *arguments, **options):
        return json.loads(self.run(*arguments, "--output", "json", **options))

    def fails(self, status, *arguments, **options):
        """Returns the error of a command. It must have no part of a token."""
        result = self.attempt(*arguments, **options)
        assert (result.returncode, result.stdout) == (status, ""), result.stderr
        assert "eyJ" not in result.stderr
        return result.stderr

    def certificate(self):
        """Returns the variables of the user's certificate."""
        return self.region.grpc_files() | {"KEYWARD_ENDPOINTS": self.region.nodes[0].address}


@pytest.fixture(scope="module")
def world(binary, module_directory):
    directory = module_directory("session")
    with Region(binary, directory) as region, Issuer(module_directory("issuer")) as issuer:

        def file(name, text):
            (directory / name).write_text(text)
            return directory / name

        trust = web_trust(issuer.provider_arn(ACCOUNT), StringLike={f"{issuer.name}:sub": "job*"})
        for command in (
            ["oidc-provider", "create", issuer.url, "--client-id", AUDIENCE, "--keys-file", file("k", issuer.jwks())],
            ["role", "create", "job", "--trust", file("trust", trust)],
            ["policy", "put", "all", "role/job", file("policy", policy(allow(["kms:*", "iam:*", "keyward:*"])))],
            ["policy", "put", "all", "user/app", directory / "policy"],
        ):
            region.operator(*command, "--account", ACCOUNT)
        yield region, issuer


@pytest.fixture
def job(world, tmp_path):
    return Job(*world, tmp_path)


@contextlib.contextmanager
def proxy(node, edit=lambda call: None):
    """Yields a loopback URL without TLS, and the calls that it has passed on to a node.

    `edit` can change the status, headers and body of a response. A body of None loses the response.
    """
    calls = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with contextlib.closing(node.connect()) as connection:
                connection.request("POST", "/", request, dict(self.headers))
                response = connection.getresponse()
                headers = {name.lower(): value for name, value in response.getheaders()}
                call = SimpleNamespace(request=request, status=response.status, headers=headers, body=response.read())
            target = self.headers.get("X-Amz-Target")
            call.name = target.split(".")[1] if target else re.search(rb"Action=(\w+)", request)[1].decode()
            call.key = re.findall(r"Credential=(\w+)", self.headers.get("Authorization", ""))
            calls.append(call)
            edit(call)
            if call.body is None:
                self.close_connection = True
                return
            self.send_response_only(call.status)
            for name, value in (call.headers | {"content-length": len(call.body)}).items():
                self.send_header(name, value)
            self.end_headers()
            with contextlib.suppress(ConnectionError):
                self.wfile.write(call.body)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", calls
        finally:
            server.shutdown()


def test_a_job_uses_keys_without_a_certificate(job, tmp_path):
    key = job.json("key", "create", "--alias", "alias/job")["KeyId"]
    ciphertext = job.run("key", "encrypt", "alias/job", "--context", "a=b", stdin="secret")
    assert job.run("key", "decrypt", "--context", "a=b", stdin=ciphertext) == "secret"
    assert job.run("key", "decrypt", "--context", "a=b", stdin=ciphertext, **job.certificate()) == "secret"
    assert job.json("key", "data-key", key).keys() == job.json("key", "data-key", key, **job.certificate()).keys()

    plain, sealed, opened = (tmp_path / name for name in ("plain", "sealed", "opened"))
    plain.write_bytes(os.urandom(300_000))
    job.run("file", "encrypt", "--key-id", key, plain, "-o", sealed)
    job.run("file", "decrypt", sealed, "-o", opened)
    assert opened.read_bytes() == plain.read_bytes()

    signer = job.json("key", "create", "--spec", "ECC_NIST_P256", "--usage", "SIGN_VERIFY")["KeyId"]
    signature = tmp_path / "signature"
    signature.write_text(job.run("key", "sign", signer, stdin="message"))
    job.run("key", "verify", signer, "--signature", signature, stdin="message")
    assert "KMSInvalidSignature" in job.fails(3, "key", "verify", signer, "--signature", signature, stdin="other")


def test_output_and_errors_equal_those_over_grpc(job):
    key = job.json("key", "create", "--description", 'a "b" <c> & é', "--tag", "team=shop")["KeyId"]
    job.run("grant", "create", key, ROLE, "Decrypt", "--context", "a=b")
    statuses = set()
    for command in (
        ["key", "show", key],
        ["key", "tags", key],
        ["key", "rotations", key],
        ["key", "policy", "show", key],
        ["key", "who-can", key, "kms:Decrypt"],
        ["key", "list"],
        ["grant", "list", key],
        ["role", "show", "job"],
        ["oidc-provider", "list"],
        ["policy", "simulate", "role/job", "decrypt", "--key-id", key],
        ["key", "show", "alias/none"],
        ["role", "show", "none"],
        ["key", "decrypt"],
    ):
        for output in ("table", "json"):
            results = [
                job.attempt(*command, "--output", output, stdin="AAAA", **how) for how in ({}, job.certificate())
            ]
            session, certificate = ((one.returncode, one.stdout, one.stderr) for one in results)
            assert session == certificate, command
            statuses.add(session[0])
    assert statuses == {0, 3}


def test_a_denial_is_explained_with_the_sessions_name(job, tmp_path):
    key = job.json("key", "create")["KeyId"]
    document = tmp_path / "deny.json"
    document.write_text(policy({"Effect": "Deny", "Action": "kms:Encrypt", "Resource": f"arn:aws:kms:*:*:key/{key}"}))
    job.run("policy", "put", "deny", "role/job", document)
    error = job.fails(3, "key", "encrypt", key, stdin="x", AWS_ROLE_SESSION_NAME="build-7")
    assert "assumed-role/job/build-7" in error
    explanation = job.run("explain", re.search(r"keyward explain ([0-9a-f-]+)", error)[1])
    assert job.issuer.name in explanation


def test_options_and_the_sdks_variables_select_the_session(job):
    url = f"https://127.0.0.1:{job.region.nodes[1].aws_port}/"
    only_aws = {"KEYWARD_ENDPOINTS": None, "KEYWARD_CA": None, "AWS_ENDPOINT_URL": url, "AWS_CA_BUNDLE": job.region.ca}
    job.run("key", "random", **only_aws)
    # The options win over a certificate in the environment, and over the variables.
    others = job.certificate() | {"AWS_ROLE_ARN": "other", "AWS_WEB_IDENTITY_TOKEN_FILE": "/none"}
    with proxy(job.region.nodes[0]) as (url, calls):
        options = ["--endpoint", url, "--role-arn", ROLE, "--web-identity-token-file", "/dev/stdin"]
        job.run("key", "random", *options, "--role-session-name", "n1", stdin=job.token_file.read_text(), **others)
    assert [call.name for call in calls] == [EXCHANGE, "GenerateRandom"]
    assert b"RoleSessionName=n1&" in calls[0].request


@pytest.mark.parametrize("value", ["", "nonsense", b"\xff"])
def test_a_certificate_ignores_the_sdks_variables(job, value):
    names = ["ROLE_ARN", "WEB_IDENTITY_TOKEN_FILE", "ROLE_SESSION_NAME", "ENDPOINT_URL", "CA_BUNDLE", "ACCESS_KEY_ID"]
    variables = job.certificate() | {f"AWS_{name}": value for name in names}
    job.run("key", "random", **variables)
    directory = job.region.directory
    operator = {"KEYWARD_OPERATOR_CERT": directory / "operator.pem", "KEYWARD_OPERATOR_KEY": directory / "operator.key"}
    job.run("cluster", "status", **variables | operator | {"KEYWARD_CERT": None, "KEYWARD_KEY": None})


def test_credentials_that_an_sdk_has_obtained_need_their_option(job):
    with proxy(job.region.nodes[0]) as (url, calls):
        job.run("key", "random", KEYWARD_ENDPOINTS=url)
    issued = json.loads(calls[0].body)["Credentials"]
    variables = {
        "AWS_ACCESS_KEY_ID": issued["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": issued["SecretAccessKey"],
        "AWS_SESSION_TOKEN": issued["SessionToken"],
        "AWS_REGION": REGION,
        "AWS_ROLE_ARN": None,
        "AWS_WEB_IDENTITY_TOKEN_FILE": None,
    }
    command = ["key", "random", "--aws-credentials"]
    job.run(*command, **variables)
    assert "--cert is missing" in job.fails(2, "key", "random", **variables)
    assert "AWS_REGION is missing" in job.fails(2, *command, **variables | {"AWS_REGION": None})
    assert "AWS_SESSION_TOKEN is invalid" in job.fails(2, *command, **variables | {"AWS_SESSION_TOKEN": "a\nb"})
    assert "credentials belong" in job.fails(3, *command, **variables | {"AWS_SECRET_ACCESS_KEY": "wrong"})

    for change in ["--remove-client-id", "--add-client-id"]:
        job.region.operator("oidc-provider", "update", job.issuer.url, change, AUDIENCE, "--account", ACCOUNT)
    assert "next: get a new session" in job.fails(3, *command, **variables)


def test_a_signer_that_may_not_describe_its_key_is_told_to_name_the_algorithm(job):
    denied = json.loads(policy(allow("kms:*", to=ACCOUNT)))
    denied["Statement"].append({"Effect": "Deny", "Principal": "*", "Action": "kms:DescribeKey", "Resource": "*"})
    create = ["key", "create", "--spec", "ECC_NIST_P256", "--usage", "SIGN_VERIFY", "--policy", "-"]
    key = job.json(*create, stdin=json.dumps(denied))["KeyId"]
    assert "next: pass --algorithm" in job.fails(3, "key", "sign", key, stdin="message")
    job.run("key", "sign", key, "--algorithm", "ECDSA_SHA_256", stdin="message")


def test_a_session_is_reused_and_then_renewed_with_the_new_token(job):
    node, later_token = job.region.nodes[0], job.issuer.token(sub="job-later")
    with proxy(node) as (url, calls):
        job.run("key", "create", "--alias", f"alias/{new_name()}", KEYWARD_ENDPOINTS=url)
    assert [call.name for call in calls].count(EXCHANGE) == 1

    def expire(call):
        if call.name == EXCHANGE:
            call.body = re.sub(rb'"Expiration":"\d{4}', b'"Expiration":"2000', call.body)
            job.token_file.write_text(later_token)

    with proxy(node, expire) as (url, calls):
        job.run("key", "create", "--alias", f"alias/{new_name()}", KEYWARD_ENDPOINTS=url)
    exchanges, signed = calls[::2], calls[1::2]
    assert {call.name for call in exchanges} == {EXCHANGE}
    assert [later_token.encode() in call.request for call in exchanges[:2]] == [False, True]
    assert signed[0].key != signed[1].key


@pytest.mark.parametrize(
    ("command", "action"), [(["key", "create"], "CreateKey"), (["user", "create", "once"], "CreateUser")]
)
def test_a_change_whose_response_is_lost_happens_once(job, command, action):
    lost = []

    def lose_first(call):
        if call.name == action and not lost:
            lost.append(call.body)
            call.body = None

    with proxy(job.region.nodes[0], lose_first) as (url, calls):
        job.run(*command, KEYWARD_ENDPOINTS=url)
    assert [call.body for call in calls if call.name == action] == [None, *lost]


def test_exit_status_says_whether_a_change_may_have_happened(job):
    def losing(name):
        return proxy(job.region.nodes[0], lambda call: call.name == name and setattr(call, "body", None))

    with losing("CreateKey") as (url, _):
        assert "took effect" in job.fails(4, "key", "create", KEYWARD_ENDPOINTS=url)
    with losing(EXCHANGE) as (url, calls):
        assert "cannot get a session" in job.fails(1, "key", "create", KEYWARD_ENDPOINTS=url)
    assert {call.name for call in calls} == {EXCHANGE}


def test_a_command_fails_over_between_endpoints(job):
    with socket.socket() as closed, socket.create_server(("127.0.0.1", 0)) as silent:
        closed.bind(("127.0.0.1", 0))
        ports = [closed.getsockname()[1], silent.getsockname()[1], job.region.nodes[2].aws_port]
        job.run("key", "create", KEYWARD_ENDPOINTS=",".join(f"127.0.0.1:{port}" for port in ports))

    def fail_after_exchange(call):
        if call.name != EXCHANGE:
            call.status, call.headers, call.body = 503, {}, b""

    with proxy(job.region.nodes[0], fail_after_exchange) as (url, calls):
        job.run("key", "random", KEYWARD_ENDPOINTS=f"{url},127.0.0.1:{job.region.nodes[1].aws_port}")
    assert [call.name for call in calls] == [EXCHANGE, "GenerateRandom"]


def test_commands_that_need_a_certificate_say_so_before_they_call(job, tmp_path):
    with proxy(job.region.nodes[0]) as (url, calls):
        for command in (
            ["cluster", "status"],
            ["principal", "create", ROLE, "--kind", "user", "--out", tmp_path / "new"],
            ["key", "disable", "alias/job", "--all-regions"],
            ["audit", "query"],
        ):
            error = job.fails(2, *command, KEYWARD_ENDPOINTS=url)
            assert "needs a certificate" in error
            assert "KEYWARD_OPERATOR_CERT" in error
    assert (calls, list(tmp_path.iterdir())) == ([], [job.token_file])


def test_wrong_options_name_their_fix_and_send_nothing(job):
    token = job.token_file.read_text().strip()
    with proxy(job.region.nodes[0]) as (url, calls):
        job.variables["KEYWARD_ENDPOINTS"] = url
        for variables, cause in (
            ({"AWS_ROLE_ARN": ""}, "--role-arn (AWS_ROLE_ARN) is missing"),
            ({"AWS_ROLE_ARN": "job"}, "must be an ARN"),
            ({"AWS_ROLE_ARN": token}, "must be an ARN"),
            ({"AWS_ROLE_SESSION_NAME": "a/b"}, "2 to 64"),
            ({"AWS_WEB_IDENTITY_TOKEN_FILE": None}, "(AWS_WEB_IDENTITY_TOKEN_FILE) is missing"),
            ({"AWS_WEB_IDENTITY_TOKEN_FILE": token}, "save it in a file"),
            ({"KEYWARD_ENDPOINTS": None}, "AWS_ENDPOINT_URL) is missing"),
            ({"KEYWARD_ENDPOINTS": f"{url}/kms"}, "without a path"),
            ({"KEYWARD_ENDPOINTS": url.replace("http", "https"), "KEYWARD_CA": None}, "--ca"),
        ):
            assert cause in job.fails(2, "key", "create", **variables)
        assert "two callers" in job.fails(2, "key", "create", "--role-arn", ROLE, "--cert", job.region.ca)
        for content, cause in (
            (" \n", "it is empty"),
            (json.dumps({"value": token}), "only the token"),
            (f"{token}\n{token}", "only the token"),
            ((job.region.directory / "app.key").read_text(), "not a JSON Web Token"),
            (token * 200, "64 KiB"),
        ):
            job.token_file.write_text(content)
            assert cause in job.fails(1, "key", "create")
        job.token_file.unlink()
        assert str(job.token_file) in job.fails(1, "key", "create")
    assert calls == []


def test_rejected_tokens_name_cause_and_fix(job):
    past = int(time.time()) - 7200
    for claims, cause, fix in (
        ({"sub": "job", "iat": past, "nbf": past, "exp": past + 60}, "Expired", "put a new token"),
        ({"sub": "job", "aud": "other"}, "InvalidIdentityToken", "oidc-provider show"),
        ({"sub": "stranger"}, "AccessDenied", "trust policy"),
    ):
        job.token_file.write_text(job.issuer.token(**claims))
        error = json.loads(job.fails(3, "key", "create", "--output", "json"))["Error"]
        assert cause in error["Code"]
        assert ROLE in error["Message"]
        assert fix in error["Next"]


def test_the_token_goes_only_to_a_verified_aws_port(job):
    node = job.region.nodes[0]
    for endpoint, cause in (
        (node.address, "this is a gRPC port"),
        (f"http://127.0.0.1:{node.aws_port}", "https://"),
        (f"127.0.0.1:{node.observe_port}", "has no TLS"),
        (f"http://127.0.0.1:{node.observe_port}", "is not from Keyward"),
        (job.issuer.url, "not issued by the given CA"),
    ):
        error = job.fails(1, "key", "create", KEYWARD_ENDPOINTS=endpoint)
        assert cause in error
        assert "AWS port" in error
    assert job.issuer.requests == []


def test_a_foreign_response_is_neither_followed_nor_shown_nor_kept(job):
    def redirect(call):
        call.status, call.headers, call.body = 307, {"location": job.issuer.url}, call.request

    def flood(call):
        call.body = b" " * (5 << 20) + call.body

    for edit, cause in ((redirect, "status 307"), (flood, "limit")):
        with proxy(job.region.nodes[0], edit) as (url, _):
            assert cause in job.fails(1, "key", "random", KEYWARD_ENDPOINTS=url)
    assert job.issuer.requests == []


def test_a_session_uses_the_http_proxy_only_on_request(job, tunnel):
    job.run("key", "random", KEYWARD_HTTPS_PROXY=tunnel.url)
    assert not tunnel.targets
    job.run("key", "random", KEYWARD_HTTPS_PROXY=tunnel.url, KEYWARD_PROXY_SESSIONS="1")
    assert f"127.0.0.1:{job.region.nodes[0].aws_port}" in tunnel.targets
