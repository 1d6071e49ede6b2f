"""Calls that AWS accepts, and that only some clients make."""

import json
import socket
import urllib.error
import urllib.parse
import urllib.request

import pytest
from parity.access import allow
from s3_support import User, fails
from support import ACCOUNT, REGION, Regions


@pytest.fixture(scope="module")
def user(binary):
    with Regions(binary, "--s3", names=[REGION]) as regions:
        yield User(regions)


def fetch(url):
    try:
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url).read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()


def test_presigned_urls(user):
    session = User(user.regions, user.client("sts").get_session_token()["Credentials"])
    for caller, service, action in [(user, "iam", "get_user"), (session, "sts", "get_caller_identity")]:
        url = caller.client(service).generate_presigned_url(action, HttpMethod="GET")
        assert f"<Arn>{user.arn}</Arn>" in fetch(url)
        assert "SignatureDoesNotMatch" in fetch(url + "&UserName=operator")
        assert "UnknownOperation" in fetch(url.replace(f"%2F{service}%2F", "%2Fkms%2F"))
    trail = user.regions.keyward("audit", "query", "--output=json")
    assert session.credentials["SessionToken"] not in trail
    records = [json.loads(line) for line in trail.splitlines()]
    rejected = {record["eventSource"] for record in records if "Signature" in record.get("errorCode", "")}
    assert rejected == {"iam.amazonaws.com", "sts.amazonaws.com"}


def test_describing_a_managed_key_creates_it_once_and_only_with_permission(user):
    fails("NotFoundException", user.user(allow("kms:Encrypt")).kms.describe_key, KeyId="alias/aws/s3")
    assert "alias/aws/s3" not in str(user.kms.list_aliases())
    first, second = (user.kms.describe_key(KeyId="alias/aws/s3")["KeyMetadata"] for _ in range(2))
    assert first == second and first["KeyManager"] == "AWS"
    fails("NotFoundException", user.kms.describe_key, KeyId="alias/aws/unregistered")


def test_a_grant_can_name_a_service_linked_role(user):
    role, key = f"arn:aws:iam::{ACCOUNT}:role/aws-service-role/autoscaling.amazonaws.com/Scaling", user.key()
    user.kms.create_grant(KeyId=key, GranteePrincipal=role, Operations=["Decrypt"])
    assert [grant["GranteePrincipal"] for grant in user.kms.list_grants(KeyId=key)["Grants"]] == [role]


def test_half_a_request_does_not_keep_a_connection_as_long_as_a_whole_one(user):
    address = urllib.parse.urlsplit(user.env["AWS_ENDPOINT_URL_KMS"])
    with socket.create_connection((address.hostname, address.port), timeout=90) as connection:
        connection.sendall(b"POST / HTTP/1.1\r\nHost: a")
        assert connection.recv(100) == b""
