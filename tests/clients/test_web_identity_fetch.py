"""How nodes get the keys of an issuer: from where, how often, and what happens while the issuer fails."""

import contextlib
import hashlib
import http.client
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import time
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import boto3
import pytest
from issuer import AUDIENCE, DISCOVERY, KEYS, Issuer, Key, certificates
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, run, wait_until
from test_access_commands import Person

OK, INVALID, NO_KEYS = "ok", "InvalidIdentityToken", "IDPCommunicationError"
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def host_roots(module_directory):
    path = module_directory("roots") / "roots.pem"
    path.write_bytes(certificates("127.0.0.1")[0])
    return path


@pytest.fixture(scope="module")
def regions(binary, host_roots):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(host_roots))
        with Regions(binary, "--allow-issuers", "127.0.0.1") as regions:
            yield regions


class Provider:
    """An issuer, its provider, and a role that trusts it."""

    def __init__(self, regions, issuer, options):
        self.regions, self.issuer, self.name = regions, issuer, f"fetch-{next(NUMBERS)}"
        self.create(*options)
        statement = {
            "Effect": "Allow",
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": issuer.provider_arn(ACCOUNT)},
            "Condition": {"StringEquals": {f"{issuer.name}:sub": "workload"}},
        }
        trust = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        boto3.Session().client("iam").create_role(RoleName=self.name, AssumeRolePolicyDocument=trust)

    def create(self, *options):
        self.regions.keyward("oidc-provider", "create", self.issuer.url, "--client-id", AUDIENCE, *options)

    def command(self, verb, *options):
        self.regions.keyward("oidc-provider", verb, self.issuer.url, *options)

    def call(self, region=REGION, source="127.0.0.1", **token):
        """Returns the error's code, or OK, and the response."""
        # The tests advance the Region's clock.
        token = self.issuer.token(exp=int(time.time()) + 86_400, **token)
        form = {
            "Action": "AssumeRoleWithWebIdentity",
            "Version": "2011-06-15",
            "RoleArn": f"arn:aws:iam::{ACCOUNT}:role/{self.name}",
            "RoleSessionName": "test",
            "WebIdentityToken": token,
        }
        port = aws_port(self.regions, region)
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS, source_address=(source, 0))
        with contextlib.closing(connection):
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
            connection.request("POST", "/", urllib.parse.urlencode(form), headers)
            response = connection.getresponse()
            body = response.read().decode()
        return OK if response.status == 200 else re.search("<Code>(.*?)</Code>", body)[1], body

    def outcome(self, **token):
        return self.call(**token)[0]

    def refusal(self):
        code, body = self.call()
        assert code == NO_KEYS, body
        return re.search("<Message>(.*?)</Message>", body)[1].replace(self.issuer.url, "ISSUER")

    def log(self, text):
        """Returns the node's lines about this provider that have the text."""
        (path,) = (self.regions.data / REGION).glob("*/node.log")
        return [line for line in path.read_text().splitlines() if self.issuer.name in line and text in line]

    def wait_until_stored(self, times=1):
        wait_until(lambda: len(self.log("keys have changed")) >= times)


def aws_port(regions, region=REGION):
    variables = regions.env[region]
    return urllib.parse.urlsplit(variables.get("AWS_ENDPOINT_URL") or variables["AWS_ENDPOINT_URL_STS"]).port


def metrics(regions):
    with urllib.request.urlopen(f"http://127.0.0.1:{aws_port(regions) - 10}/metrics") as page:
        return page.read().decode()


@pytest.fixture
def new_issuer(tmp_path):
    with contextlib.ExitStack() as stack:
        # With a path of its own, an issuer differs from an earlier one that had its port.
        yield lambda host="127.0.0.1": stack.enter_context(Issuer(tmp_path, host, f"/{next(NUMBERS)}/issuer"))


@pytest.fixture
def register(regions, dev_env, new_issuer):
    """Creates a provider, by default with a new issuer and its CA."""
    providers = []

    def register(issuer=None, options=None):
        issuer = issuer or new_issuer()
        providers.append(Provider(regions, issuer, ["--ca-file", issuer.ca_file] if options is None else options))
        return providers[-1]

    yield register
    for provider in providers:
        provider.command("delete")


def serve_chain(issuer, directory, host="127.0.0.1"):
    """Lets the issuer send a new CA's certificate after its own. Returns the thumbprint of that CA."""
    ca, identity = certificates(host)
    (directory / "chain.pem").write_bytes(identity + ca)
    issuer.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    issuer.tls.load_cert_chain(directory / "chain.pem")
    return hashlib.sha1(ssl.PEM_cert_to_DER_cert(ca.decode())).hexdigest()


def test_a_pasted_key_set_needs_no_network(register, new_issuer, tmp_path):
    issuer = new_issuer()
    (tmp_path / "keys.json").write_text(issuer.jwks())
    provider = register(issuer, ["--keys-file", tmp_path / "keys.json"])
    assert provider.outcome() == OK
    issuer.rotate("ES256")
    assert provider.outcome() == INVALID
    assert issuer.connections == 0


def test_the_first_calls_share_one_fetch_and_unknown_key_ids_cause_one_a_minute(register):
    provider, began = register(), time.monotonic()
    provider.issuer.rotate("ES256")
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda _: provider.outcome(), range(8))) == {OK}
        assert provider.issuer.count(DISCOVERY) == provider.issuer.count(KEYS) == 1
        # After 1,000 rejections, a node only counts the failed calls of an address. Later tests need their records.
        headers = [{"kid": f"key-{number}"} for number in range(1000)]
        outcomes = set(pool.map(lambda header: provider.outcome(source="127.0.0.3", header=header), headers))
    assert outcomes == {INVALID}
    assert 2 <= provider.issuer.count(KEYS) <= 2 + (time.monotonic() - began) // 60
    assert len(provider.log("keys have changed")) <= 1, "equal keys are stored once"
    assert provider.outcome() == OK


def test_an_untimely_token_causes_no_fetch_and_is_named_with_the_keys_that_the_node_has(register, regions):
    provider, operator = register(), Person(regions, regions.env[REGION])

    def subject(**token):
        code, body = provider.call(nbf=int(time.time()) + 80_000, **token)
        assert code == INVALID and "valid only in" in body
        [record] = operator.records("AssumeRoleWithWebIdentity", re.search("<RequestId>(.*?)<", body)[1])
        return record["userIdentity"].get("userName")

    assert subject() is None and provider.issuer.connections == 0
    assert provider.outcome() == OK
    assert [subject(), subject(header={"kid": "unknown"})] == ["workload", None]
    assert provider.issuer.count(KEYS) == 1


def test_a_key_set_may_begin_with_a_byte_order_mark(register):
    provider = register()
    provider.issuer.body = provider.issuer.jwks().encode("utf-8-sig")
    assert provider.outcome() == OK


def test_a_new_key_works_at_once_and_a_withdrawn_one_ends_without_a_call(register, regions):
    provider = register()
    issuer, first = provider.issuer, provider.issuer.keys[0]
    assert provider.outcome() == OK
    second = issuer.rotate("ES256", keep=True)
    assert provider.outcome() == provider.outcome(key=first) == OK
    provider.wait_until_stored(2)
    shown = json.loads(regions.keyward("oidc-provider", "show", issuer.url, "--output", "json"))
    assert sorted(shown["KeyIdList"]) == sorted([first.kid, second.kid])

    issuer.keys = [second]
    regions.advance_clock(minutes=5)
    provider.wait_until_stored(3)
    assert (provider.outcome(key=first), provider.outcome(key=second)) == (INVALID, OK)

    issuer.keys = []
    regions.advance_clock(minutes=5)
    provider.wait_until_stored(4)
    assert provider.outcome(key=second) == NO_KEYS


def test_a_bad_issuer_gets_an_error_without_its_response_and_is_not_asked_again_for_a_minute(register, new_issuer):
    cases = [
        ("slow", None, "in time"),
        ("drip", KEYS, "in time"),
        ("huge", DISCOVERY, "discovery document is invalid, too large"),
        ("huge", KEYS, "key set is invalid, too large"),
        ("gzip", KEYS, "key set is invalid"),
        ("garbage", KEYS, "key set is invalid"),
        ("error", None, "status 500"),
        ("redirect", KEYS, "redirects are not followed"),
        ("down", None, "unreachable"),
    ]
    providers, target, began = [register() for _ in cases], new_issuer(), time.monotonic()
    for provider, (mode, only, _) in zip(providers, cases, strict=True):
        provider.issuer.mode, provider.issuer.only, provider.issuer.redirect_to = mode, only, target.url + KEYS
    with ThreadPoolExecutor(2) as pool:
        slow = pool.map(Provider.refusal, providers[:2])
        others = [provider.refusal() for provider in providers[2:]]
    for provider, message, (_, only, expected) in zip(providers, [*slow, *others], cases, strict=True):
        assert expected in message and "internal page" not in message
        assert wait_until(lambda provider=provider: provider.log("failed to fetch"))
        assert expected in provider.refusal()
        assert provider.issuer.connections <= (2 if only == KEYS else 1) * (1 + (time.monotonic() - began) // 60)
    assert providers[3].log("more than 262144 bytes")
    assert target.connections == 0


def test_an_address_that_is_not_allowed_sees_no_connection(register, new_issuer, regions):
    outside, direct = new_issuer("127.0.0.2"), register(new_issuer("127.0.0.2"))
    assert "web_identity.allowed_addresses" in direct.refusal()
    for host in ["127.0.0.2", "[::ffff:127.0.0.2]"]:
        indirect = register()
        indirect.issuer.discovery["jwks_uri"] = f"https://{host}:{outside.port}/keys"
        message = indirect.refusal()
        assert "web_identity.allowed_addresses" in message and "127.0.0.2" not in message
        assert wait_until(lambda indirect=indirect: indirect.log("does not allow"))
    assert direct.issuer.connections == outside.connections == 0
    assert 'keyward_issuer_fetches_total{outcome="not_allowed"}' in metrics(regions)

    down = register()
    down.issuer.mode = "down"
    assert down.refusal() == direct.refusal(), "callers cannot tell the two apart"


def test_a_name_counts_by_its_address_and_a_token_cannot_name_where_its_key_is(register, new_issuer):
    provider, other = register(), new_issuer()
    issuer = provider.issuer
    issuer.discovery["jwks_uri"] = issuer.discovery["jwks_uri"].replace("127.0.0.1", "localhost")
    assert provider.outcome() == OK
    assert provider.outcome(key=other.keys[0], header={"jku": other.url + KEYS, "x5u": other.url}) == INVALID
    assert provider.outcome(key=other.keys[0], iss=other.url) == INVALID
    assert other.connections == 0


def test_the_provider_s_ca_replaces_the_host_s_roots_and_its_change_ends_the_keys(register, new_issuer, host_roots):
    provider = register(options=[])
    assert "not trusted" in provider.refusal()
    host_roots.write_text(provider.issuer.ca_pem)
    provider.command("update", "--thumbprint", "0" * 40)
    assert provider.outcome() == OK
    provider.wait_until_stored()
    provider.command("update", "--ca-file", new_issuer().ca_file)
    assert "not trusted" in provider.refusal()


def test_a_thumbprint_is_a_trust_anchor_and_the_name_is_still_verified(register, new_issuer, tmp_path):
    issuer = new_issuer()
    thumbprint = serve_chain(issuer, tmp_path)
    provider = register(issuer, ["--thumbprint", "0" * 40])
    assert "not trusted" in provider.refusal()
    provider.command("update", "--thumbprint", thumbprint.upper())
    assert provider.outcome() == OK

    # An impostor sends the right CA after a certificate that another one has signed.
    ca = (tmp_path / "chain.pem").read_text().split("-----END CERTIFICATE-----\n")[1] + "-----END CERTIFICATE-----\n"
    (tmp_path / "impostor.pem").write_bytes(certificates("127.0.0.1")[1] + ca.encode())
    impostor = new_issuer()
    impostor.tls.load_cert_chain(tmp_path / "impostor.pem")
    assert "not trusted" in register(impostor, ["--thumbprint", thumbprint]).refusal()

    misnamed = new_issuer()
    thumbprint = serve_chain(misnamed, tmp_path, host="127.0.0.9")
    assert "not trusted" in register(misnamed, ["--thumbprint", thumbprint]).refusal()
    assert impostor.requests == misnamed.requests == []


def test_the_last_good_keys_outlive_the_issuer_and_a_restart_but_not_the_provider(register, regions):
    provider = register()
    issuer = provider.issuer
    assert provider.outcome() == OK
    provider.wait_until_stored()
    issuer.mode = "error"
    regions.restart()
    regions.advance_clock(hours=1)
    wait_until(lambda: "keyward_issuers_failing 1" in metrics(regions))
    assert provider.outcome() == OK
    assert provider.outcome(header={"kid": "perhaps-new"}) == NO_KEYS
    # The provider reaches the linked Region, but its keys do not.
    wait_until(lambda: provider.outcome(region=OTHER_REGION) == NO_KEYS)

    provider.command("delete")
    wait_until(lambda: "keyward_issuers_failing 0" in metrics(regions))
    provider.create("--ca-file", issuer.ca_file)
    assert "status 500" in provider.refusal()
    issuer.mode = "ok"
    regions.advance_clock(minutes=1)
    assert provider.outcome() == OK


def test_a_full_budget_does_not_keep_a_withdrawn_key_alive(register, regions):
    provider = register()
    issuer, withdrawn = provider.issuer, provider.issuer.keys[0]
    assert provider.outcome() == OK
    provider.wait_until_stored()
    costly = {"Effect": "Deny", "Action": "kms:Sign", "Resource": [f"arn:aws:kms:*:*:key/{'a*' * 200}"] * 20}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [costly]})
    boto3.Session().client("iam").put_role_policy(RoleName=provider.name, PolicyName="costly", PolicyDocument=policy)
    regions.keyward("quota", "budget", "set", "--account", ACCOUNT, "--limit", "1MiB")
    try:
        issuer.keys = [Key(), Key()]
        provider.outcome()
        wait_until(lambda: provider.log("used up its budget"))
    finally:
        issuer.mode = "error"
        regions.keyward("quota", "budget", "reset", "--account", ACCOUNT)
    assert provider.outcome() == OK
    regions.restart()
    assert provider.outcome(key=withdrawn) == NO_KEYS


def test_a_reload_changes_the_allowed_addresses(register, new_issuer, regions):
    (config,) = (regions.data / REGION).glob("*/keyward.toml")
    config.write_text(config.read_text().replace('"127.0.0.1/32"', '"127.0.0.1/32", "127.0.0.3"'))
    os.kill(int(run("pgrep", "-f", str(config.resolve()))), signal.SIGHUP)
    wait_until(lambda: "were reloaded" in config.with_name("node.log").read_text())
    assert register(new_issuer("127.0.0.3")).outcome() == OK


def test_by_default_a_node_fetches_nothing(binary, new_issuer, monkeypatch):
    with Regions(binary, names=[REGION], flag="--region") as regions:
        for name, value in regions.env[REGION].items():
            monkeypatch.setenv(name, value)
        issuer = new_issuer()
        assert "web_identity.allowed_addresses" in Provider(regions, issuer, ["--ca-file", issuer.ca_file]).refusal()
        assert issuer.connections == 0
        (config,) = regions.data.glob("*/keyward.toml")
        assert "web_identity" not in config.read_text()

        for value, expected in [("public,10.0.0.0/8:443", '"10.0.0.0/8:443"'), ("public,0.0.0.0/0", "its own host")]:
            environment = os.environ | {"KEYWARD_WEB_IDENTITY_ALLOWED_ADDRESSES": value}
            command = [binary, "config", "check", "--config", config]
            result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            assert expected in result.stdout + result.stderr
            assert (result.returncode == 0) == ("10.0" in value)
