"""Which tokens a node accepts from boto3, and the error of AWS that each other token gets."""

import json
import time

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from issuer import AUDIENCE, DISCOVERY, KEYS, Issuer, Key, base64url, compact
from support import ACCOUNT, REGION, Regions

ALGORITHMS = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512"]
ROLE = f"arn:aws:iam::{ACCOUNT}:role/workload"
ROLES = "https://aws.amazon.com/roles"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--allow-issuers", "127.0.0.1", names=[REGION], flag="--region") as regions:
        yield regions


def client(regions, service, **credentials):
    config = Config(retries={"total_max_attempts": 1}, parameter_validation=False)
    url = regions.env[REGION][f"AWS_ENDPOINT_URL_{service.upper()}"]
    return boto3.Session().client(service, REGION, endpoint_url=url, config=config, **credentials)


@pytest.fixture(scope="module")
def issuer(regions, module_directory):
    """Has a key for each algorithm, and one that is too weak. The role trusts its subject `workload`."""
    with Issuer(module_directory("issuer"), path="/Tenant") as issuer:
        issuer.keys = [Key(kid="weak", bits=1024), *(Key(alg, kid=alg) for alg in reversed(ALGORITHMS))]
        regions.keyward("oidc-provider", "create", issuer.url, "--client-id", AUDIENCE, "--ca-file", issuer.ca_file)
        statement = {
            "Effect": "Allow",
            "Principal": {"Federated": issuer.provider_arn(ACCOUNT)},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": {f"{issuer.name}:sub": "workload"}},
        }
        trust = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        keys = {name.lower(): regions.env[REGION][name] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
        client(regions, "iam", **keys).create_role(RoleName="workload", AssumeRolePolicyDocument=trust)
        yield issuer


@pytest.fixture(scope="module")
def assume(regions):
    sts = client(regions, "sts")
    return lambda token: sts.assume_role_with_web_identity(RoleArn=ROLE, RoleSessionName="pod", WebIdentityToken=token)


def refusal(assume, token):
    """Returns the status, the code and the message."""
    with pytest.raises(ClientError) as caught:
        assume(token)
    error = caught.value.response["Error"]
    assert not any(part in error["Message"] for part in token.split(".") if len(part) > 20)
    return caught.value.response["ResponseMetadata"]["HTTPStatusCode"], error["Code"], error["Message"]


def now(offset):
    return int(time.time()) + offset


def key_of(issuer, kid):
    return next(key for key in issuer.keys if key.kid == kid)


def with_payload(issuer, payload):
    return key_of(issuer, "RS256").sign(compact({"alg": "RS256", "kid": "RS256"}), payload)


def with_signature_of(token, other):
    return f"{token.rpartition('.')[0]}.{other.rpartition('.')[2]}"


GOOD = {alg: lambda i, alg=alg: i.token(key=key_of(i, alg)) for alg in ALGORITHMS} | {
    "with the newline of a file": lambda i: i.token() + "\n",
    "a list of one audience": lambda i: i.token(aud=[AUDIENCE]),
    "an authorized party": lambda i: i.token(aud=["a", "b"], azp=AUDIENCE),
    "from a clock that is behind": lambda i: i.token(iat=now(-600), exp=now(-30)),
    "from a clock that is ahead": lambda i: i.token(iat=now(270), nbf=now(270)),
    "nearly of the largest size": lambda i: i.token(groups="g" * 14_400),
    "for this role": lambda i: i.token(**{ROLES: [ROLE]}),
}


@pytest.mark.parametrize("case", GOOD)
def test_a_good_token_gets_a_session(issuer, assume, case):
    session = assume(GOOD[case](issuer))
    assert (session["SubjectFromWebIdentityToken"], session["Audience"]) == ("workload", AUDIENCE)
    assert session["AssumedRoleUser"]["Arn"] == f"arn:aws:sts::{ACCOUNT}:assumed-role/workload/pod"


# The token, and words of the message.
INVALID = {
    "issued in the future": (lambda i: i.token(iat=now(1800)), "valid only in"),
    "not yet valid": (lambda i: i.token(nbf=now(1800)), "valid only in"),
    "a time in milliseconds": (lambda i: i.token(exp=now(60) * 1000), "exp must be"),
    "a time as text": (lambda i: i.token(exp=str(now(60))), "exp must be"),
    "unsigned": (lambda i: i.token(header={"alg": "none"}), "must be signed with"),
    "unsigned, in capitals": (lambda i: i.token(header={"alg": "NONE"}), "must be signed with"),
    "its signature removed": (lambda i: with_signature_of(i.token(), ""), "not a signed JWT"),
    "HS256 with the public key": (lambda i: i.token(header={"alg": "HS256"}), "must be signed with"),
    "another key": (lambda i: i.token(key=Key(kid="RS256")), "signature does not match"),
    "another key on a curve": (lambda i: i.token(key=Key("ES512", kid="ES512")), "signature does not match"),
    "a changed subject": (lambda i: with_signature_of(i.token(), i.token("other")), "signature does not match"),
    "another algorithm than its key's": (lambda i: i.token(header={"alg": "RS512"}), "does not fit"),
    "an unknown key": (lambda i: i.token(key=Key("ES256")), "kid"),
    "a weak key": (lambda i: i.token(key=key_of(i, "weak")), "kid"),
    "no key id": (lambda i: i.token(header={"kid": None}), "needs a kid"),
    "a critical extension": (lambda i: i.token(header={"crit": ["exp"], "exp": 1}), "crit"),
    "another audience": (lambda i: i.token(aud="vault"), "audience"),
    "another authorized party": (lambda i: i.token(azp="vault"), "audience"),
    "several audiences": (lambda i: i.token(aud=[AUDIENCE, "vault"]), "several audiences"),
    "another role": (lambda i: i.token(**{ROLES: f"{ROLE}2"}), "roles claim"),
    "an issuer with a trailing slash": (lambda i: i.token(iss=f"{i.url}/"), "provider"),
    "an issuer in another case": (lambda i: i.token(iss=i.url.lower()), "provider"),
    "an issuer without TLS": (lambda i: i.token(iss=f"http://{i.name}"), "https://"),
    "a long subject": (lambda i: i.token("s" * 256), "sub must be"),
    "a subject of two lines": (lambda i: i.token("workload\nadmin"), "sub must be"),
    "two subjects": (lambda i: with_payload(i, b'{"sub": "other", "sub": "workload"}'), "the same name"),
    "deep nesting": (lambda i: with_payload(i, b"[" * 14_000), "not valid JSON"),
    "not UTF-8": (lambda i: with_payload(i, b'{"sub": "\xff"}'), "not valid JSON"),
    "encrypted": (lambda i: base64url(b'{"alg": "RSA-OAEP"}') + ".AA.AA.AA.AA", "must be signed with"),
    "not a JWT": (lambda i: "an opaque access token", "not a signed JWT"),
} | {
    f"without {claim}": (lambda i, claim=claim: i.token(**{claim: None}), f"lacks the claim {claim}")
    for claim in ["iss", "sub", "aud", "iat", "exp"]
}


@pytest.mark.parametrize("case", INVALID)
def test_a_bad_token_is_an_invalid_identity_token(issuer, assume, case):
    mint, words = INVALID[case]
    status, code, message = refusal(assume, mint(issuer))
    assert (status, code) == (400, "InvalidIdentityToken") and words in message, message


def test_other_refusals_have_their_own_codes(issuer, assume):
    assert refusal(assume, issuer.token(iat=now(-900), exp=now(-330)))[:2] == (400, "ExpiredTokenException")
    assert refusal(assume, issuer.token(groups="g" * 15_000))[:2] == (400, "ValidationError")
    assert refusal(assume, "a.b")[:2] == (400, "ValidationError")
    assert refusal(assume, issuer.token("other"))[:2] == (403, "AccessDenied")


def test_no_address_or_key_in_a_token_is_used(issuer, assume, tmp_path):
    with Issuer(tmp_path) as stranger:
        key = stranger.keys[0]
        header = {"jku": stranger.url + KEYS, "x5u": stranger.url + KEYS, "jwk": key.jwk()}
        for token in [
            issuer.token(key=key, header=header),
            issuer.token(key=key, header=header | {"kid": "RS256"}),
            issuer.token(key=key, header={"kid": stranger.url + KEYS}),
            stranger.token(),
        ]:
            assert refusal(assume, token)[:2] == (400, "InvalidIdentityToken")
        assert assume(issuer.token(header=header))["SubjectFromWebIdentityToken"] == "workload"
        assert stranger.connections == 0
    assert set(issuer.requests) == {issuer.path + DISCOVERY, issuer.path + KEYS}
