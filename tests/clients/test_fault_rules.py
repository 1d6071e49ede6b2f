"""Fault rules on both protocols and all nodes (docs/test/fault-rules.md)."""

import json
import os
import subprocess
import urllib.parse

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionClosedError, ReadTimeoutError
from console_support import Console, as_operator
from history_support import Site
from support import ACCOUNT, REGION, Regions, wait_until


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes=3", names=[REGION], flag="--region") as regions:
        yield regions


@pytest.fixture
def k(regions, dev_env):
    def keyward(line, status=0):
        command = [regions.binary, *line.split(), "--output=json", "--timeout=60"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == status, result.stdout + result.stderr
        return result.stdout + result.stderr if status else result.stdout

    yield keyward
    keyward("fault clear")


def once(node=1, **options):
    port = urllib.parse.urlsplit(os.environ["AWS_ENDPOINT_URL_KMS"]).port + node - 1
    config = Config(retries={"total_max_attempts": 1}, **options)
    return boto3.client("kms", endpoint_url=f"http://127.0.0.1:{port}", config=config)


def is_injected(call, **request):
    """Repeats a call that a busy machine has failed."""

    def status():
        try:
            return call(**request) and "served"
        except ClientError as error:
            return error.response["ResponseMetadata"]["HTTPStatusCode"] < 500 and error.response["Error"]["Code"]

    return {"served": False, "DisabledException": True}[wait_until(status)]


def test_a_rule_selects_its_calls_on_every_node_and_is_shown(k, key, boto_kms):
    other = boto_kms.create_key()["KeyMetadata"]["Arn"]
    k(f"fault add --reset --principal arn:aws:iam::{ACCOUNT}:user/other")
    rule = json.loads(k(f"fault add --error DisabledException --operation DescribeKey --key-id {key}"))["Id"]
    assert all(is_injected(once(node).describe_key, KeyId=key) for node in [1, 2, 3])
    assert f"{key} is disabled." in k(f"key show {key}", status=3)
    assert not is_injected(once().describe_key, KeyId=other)
    assert not is_injected(once().encrypt, KeyId=key, Plaintext=b"x")
    assert rule in k("fault list") and rule in k("diagnose", status=1)
    assert f'"faultRuleId":"{rule}"' in k(f"audit query --key-id {key}")
    k(f"fault clear {rule}")
    assert not is_injected(once().describe_key, KeyId=key)
    assert "no fault rule" in k(f"fault clear {rule}", status=3)


@pytest.mark.parametrize(
    ("code", "status", "message"),
    [
        (
            "AccessDeniedException",
            400,
            (
                f"User: arn:aws:iam::{ACCOUNT}:user/dev is not authorized to perform: kms:Encrypt on resource: KEY "
                "because no identity-based policy allows the kms:Encrypt action (request id REQUEST)"
            ),
        ),
        ("ExpiredTokenException", 400, "The security token included in the request is expired"),
        ("InvalidKeyUsageException", 400, "KEY key usage is SIGN_VERIFY which is not valid for Encrypt."),
        ("KMSInternalException", 500, ""),
        ("DependencyTimeoutException", 503, ""),
        ("ServiceUnavailable", 503, ""),
        ("InternalFailure", 500, ""),
        ("RequestExpired", 400, ""),
    ],
)
def test_an_error_has_the_form_of_aws(k, key, code, status, message):
    k(f"fault add --error {code} --operation Encrypt")
    with pytest.raises(ClientError) as raised:
        once().encrypt(KeyId=key, Plaintext=b"x")
    message = message.replace("KEY", key).replace("REQUEST", raised.value.response["ResponseMetadata"]["RequestId"])
    assert raised.value.response["Error"] == {"Code": code, "Message": message}
    assert raised.value.response["ResponseMetadata"]["HTTPStatusCode"] == status
    assert "The fault rule" in k(f"explain {raised.value.response['ResponseMetadata']['RequestId']}")


def test_a_restore_ends_all_rules(binary):
    with Regions(binary, names=[REGION]) as regions:
        site = Site(regions, REGION)
        site("fault add --error DisabledException --operation ListKeys --for 1h")
        site("snapshot save with-rule")
        assert not site.works("key list")
        site.restore("with-rule")
        assert site("fault list") == {"FaultRules": []}
        site("key list")


def test_a_rule_applies_to_streams_and_the_console_shows_it(k, regions, key):
    rule = json.loads(k("fault add --error DisabledException --operation Encrypt"))["Id"]
    assert "is disabled" in k(f"bench --streams --key-id {key}", status=3)
    with Console(regions.binary, as_operator(regions.env[REGION])) as console:
        wait_until(lambda: rule in console.client.get_whole("/").text)


def test_a_count_and_a_share_are_the_same_each_time(k):
    def selected(options):
        k(f"fault add --error DisabledException {options}")
        kms = once()
        found = [is_injected(kms.list_keys) for _ in range(40)]
        k("fault clear")
        return found

    assert selected("--count 2") == [True] * 2 + [False] * 38
    first = selected("--share 25% --seed 1")
    assert 0 < sum(first) < 20
    assert first == selected("--share 25% --seed 1") != selected("--share 25% --seed 2")


@pytest.mark.parametrize(
    ("effect", "error", "is_served"),
    [
        ("--reset", ConnectionClosedError, False),
        ("--lose-response", ConnectionClosedError, True),
        ("--hang", ReadTimeoutError, False),
        ("--delay 2m", ReadTimeoutError, True),
    ],
)
def test_a_call_without_a_response(k, key, boto_kms, effect, error, is_served):
    k(f"fault add {effect} --operation DisableKey")
    with pytest.raises(error):
        once(read_timeout=5 if error is ReadTimeoutError else 60).disable_key(KeyId=key)
    wait_until(lambda: "DisableKey" in k(f"audit query --key-id {key}"))
    assert boto_kms.describe_key(KeyId=key)["KeyMetadata"]["Enabled"] != is_served


def test_grpc_connections_are_reset_until_the_rule_expires(k):
    k("fault add --reset")
    assert json.loads(k("key list", status=1))["Error"]["Code"] is None
    k("fault clear")
    k("fault add --reset --for 1s")
    wait_until(lambda: json.loads(k("fault list")) == {"FaultRules": []})
    k("key list")


@pytest.mark.parametrize(
    ("options", "status", "words"),
    [
        ("--error Oops", 3, "no error 'Oops'"),
        ("--hang --operation decrypt", 3, "no operation 'decrypt'"),
        ("--hang --key-id alias/absent", 3, "alias/absent"),
        ("--hang --for 25h", 3, "1 to 86400"),
        ("--hang --count 0", 3, "at least 1"),
        ("--hang --share 10", 2, "such as 10%"),
        ("--hang --reset", 2, "cannot be used with"),
    ],
)
def test_a_wrong_rule_is_not_added(k, options, status, words):
    assert words in k(f"fault add {options}", status=status)
    assert json.loads(k("fault list")) == {"FaultRules": []}
