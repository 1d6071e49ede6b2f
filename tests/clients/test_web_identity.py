"""AssumeRoleWithWebIdentity: who gets a session, when it ends, and what the audit trail says."""

import contextlib
import itertools
import json
import time

import boto3
import pytest
import stubs
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from issuer import AUDIENCE, Issuer, Key
from parity.access import Caller, allow, name_of, new_name, policy, root, trust
from parity.client import error_name
from parity.table import Evidence
from pod_fleet import grpc_ports, metric
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import IAM, Person
from test_costly_policies import SEARCH
from test_records import region_with
from web_identity_support import (
    FORM,
    TAGS_CLAIM,
    aws_ports,
    connection_to,
    exchange,
    form,
    post,
    register,
    web_trust,
)

OK, DENIED, INVALID = (200, None), (403, "AccessDenied"), (400, "InvalidIdentityToken")
NOT_VALID = (400, "ValidationError")
ADDRESSES = (f"127.0.0.{number}" for number in itertools.count(2))


class World:
    """A provider, and a role with all permissions that trusts its subject `workload`."""

    def __init__(self, regions, issuer):
        self.regions, self.issuer, self.provider = regions, issuer, issuer.provider_arn(ACCOUNT)
        self.dev = Caller("aws", regions, Evidence("web_identity", "aws", shown=set()))
        self.operator, self.ports = Person(regions, regions.env[REGION]), aws_ports(regions)
        register(regions, issuer)
        self.role = self.new_role(StringEquals={f"{issuer.name}:sub": "workload"})

    def new_role(self, *actions, **conditions):
        return self.dev.role(web_trust(self.provider, *actions, **conditions), allow("*"))

    def ask(self, token=None, role=None, port=None, **parameters):
        def attempt():
            answer = exchange(port or self.ports[0], role or self.role, token or self.issuer.token(), **parameters)
            return answer.status != 503 and answer

        return wait_until(attempt)

    def session(self, *arguments, **parameters):
        answer = self.ask(*arguments, **parameters)
        assert answer.error == OK, answer
        return self.dev.with_credentials(answer.members, answer.members["Arn"])

    def family(self):
        """Returns a session, one of a further role, and those of a service for each."""
        first, service = self.session(), self.dev.service()
        chained = first.assume(self.dev.role(trust(root()), allow("*")))
        return [first, chained, first.through(service), chained.through(service)]

    def trail(self):
        trails = self.regions.data.glob("**/data/audit")
        return "".join(self.operator.run("audit query --output=json --directory", one).stdout for one in trails)


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def world(regions, tmp_path):
    with Issuer(tmp_path, path=f"/{new_name()}") as issuer:
        yield World(regions, issuer)


def works(client):
    error = error_name(client.outcome("GenerateRandom", {"NumberOfBytes": 1}))
    assert error in [None, "UnrecognizedClient", "AccessDenied"]
    return error != "UnrecognizedClient"


def key_id(client):
    return client.credentials["AccessKeyId"]


def test_boto3_needs_only_the_variables(world, monkeypatch, tmp_path):
    blob = world.dev.Encrypt(KeyId=world.dev.key(), Plaintext=b"secret")["CiphertextBlob"]
    endpoint, file = world.regions.env[REGION]["AWS_ENDPOINT_URL_STS"], tmp_path / "token"
    variables = {"ROLE_ARN": world.role, "WEB_IDENTITY_TOKEN_FILE": str(file), "ENDPOINT_URL": endpoint}
    for name, value in variables.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    file.write_text(world.issuer.token() + "\n")
    session = boto3.Session(region_name=REGION)
    assert session.client("kms").decrypt(CiphertextBlob=blob)["Plaintext"] == b"secret"
    assert (
        f":assumed-role/{name_of(world.role)}/botocore-session-" in session.client("sts").get_caller_identity()["Arn"]
    )
    file.write_text(world.issuer.token(sub="other"))
    with pytest.raises(ClientError, match=r"\(AccessDenied\).*Not authorized to perform sts:AssumeRoleWithWeb"):
        boto3.Session(region_name=REGION).client("kms").decrypt(CiphertextBlob=blob)


@pytest.mark.parametrize("wrong", [None, "key", "secret", "region", "linked region"])
def test_a_signature_is_ignored(world, wrong):
    env = world.regions.env[REGION]
    key = "AKIA" + "A" * 16 if wrong == "key" else env["AWS_ACCESS_KEY_ID"]
    credentials = Credentials(key, "x" if wrong == "secret" else env["AWS_SECRET_ACCESS_KEY"])
    region = {"region": "ap-south-1", "linked region": OTHER_REGION}.get(wrong, REGION)
    for subject, expected in [("workload", OK), ("other", DENIED)]:
        body = form(world.role, world.issuer.token(sub=subject))
        request = AWSRequest("POST", f"http://127.0.0.1:{world.ports[0]}/", FORM, body)
        SigV4Auth(credentials, "sts", region).add_auth(request)
        with contextlib.closing(connection_to(world.ports[0])) as connection:
            assert post(connection, body, dict(request.headers)).error == expected


def test_no_other_action_works_without_a_signature(world):
    token = world.issuer.token()
    with contextlib.closing(connection_to(world.ports[0])) as connection:
        for action in ["AssumeRole", "GetCallerIdentity", "CreateRole"]:
            answer = post(connection, form(world.role, token, Action=action))
            assert answer.error == (403, "MissingAuthenticationToken")
        answer = post(connection, form(world.role, token) + "&Action=AssumeRole")
        assert answer.error == (400, "MalformedQueryString")


def test_parameters_have_limits(world):
    malformed = (400, "MalformedPolicyDocument")
    for parameters, expected in [
        ({"token": "abc"}, NOT_VALID),
        ({"token": "a" * 20_000}, INVALID),
        ({"token": "a" * 20_001}, NOT_VALID),
        ({"token": "a" * 300_000}, NOT_VALID),
        ({"role": f"{IAM}:user/dev"}, NOT_VALID),
        ({"RoleSessionName": "a/b"}, NOT_VALID),
        ({"DurationSeconds": "899"}, NOT_VALID),
        ({"DurationSeconds": "3601"}, NOT_VALID),
        ({"ProviderId": "www.amazon.com"}, NOT_VALID),
        ({"Account": ACCOUNT}, NOT_VALID),
        ({"Policy": "{"}, malformed),
        ({"PolicyArns.member.1.arn": f"{IAM}:policy/absent"}, malformed),
    ]:
        assert world.ask(**parameters).error == expected, str(parameters)[:100]
    assert world.ask().members["Arn"].endswith("/web-identity")


def test_only_a_trusted_token_learns_that_a_role_exists(world):
    issuer, now = world.issuer, int(time.time())
    disabled, for_accounts = world.new_role(), world.dev.role(trust("*", "sts:*"))
    stubs.as_operator(world.regions, "DisablePrincipal", Arn=disabled)
    for token, expected in [
        (issuer.token(key=Key("ES256", kid=issuer.keys[0].kid)), INVALID),
        (issuer.token(aud="other"), INVALID),
        (issuer.token(iss="https://unknown.example"), INVALID),
        (issuer.token(iat=now - 9000, exp=now - 4000), (400, "ExpiredTokenException")),
        (issuer.token(sub="other"), DENIED),
    ]:
        roles = [world.role, f"{IAM}:role/absent", disabled, for_accounts]
        answers = [world.ask(token, role, DurationSeconds="43200", Policy="{") for role in roles]
        assert {answer.error for answer in answers} == {expected}
        texts = {"".join(filter(str.isalpha, answer.members["Message"].split("(request")[0])) for answer in answers}
        assert len(texts) == 1
    assert world.ask(role="arn:aws:iam::444455556666:role/other").error == INVALID


def test_break_glass_cannot_be_assumed(world):
    keepers = [world.operator.new_user() for _ in range(2)]
    world.operator("break-glass seal --threshold 2", *(f"--keeper={one.arn}" for one in keepers))
    change = {"RoleName": "keyward-break-glass", "PolicyDocument": web_trust(world.provider)}
    assert error_name(world.dev.outcome("UpdateAssumeRolePolicy", change))
    assert world.ask(role=f"{IAM}:role/keyward-break-glass").error == DENIED


def test_tags_in_the_token(world):
    tags = {"principal_tags": {"team": ["a"], "task": ["b"]}, "transitive_tag_keys": ["team"]}
    token = world.issuer.token(**{TAGS_CLAIM: tags})
    assert world.ask(token).error == DENIED
    role = world.new_role("sts:TagSession", StringEquals={"aws:RequestTag/team": "a"})
    first = world.session(token, role)
    chained = first.assume(world.dev.role(trust(root()), allow("*")))
    for tag, value, expected in [("team", "a", [True, True]), ("task", "b", [True, False])]:
        statement = allow("kms:Encrypt", to="*", StringEquals={f"aws:PrincipalTag/{tag}": value})
        key = world.dev.key(Policy=policy(statement), BypassPolicyLockoutSafetyCheck=True)
        assert [one.can_encrypt(key) for one in [first, chained]] == expected
    large = {"principal_tags": {"team": ["a"]} | {f"tag{number}": ["x" * 250] for number in range(35)}}
    assert world.ask(world.issuer.token(**{TAGS_CLAIM: large}), role).error == (400, "PackedPolicyTooLarge")


def test_a_source_identity_is_refused(world):
    token = world.issuer.token(**{"https://aws.amazon.com/source_identity": "kim"})
    assert world.ask(token).error == (403, "IDPRejectedClaim")


class TestEnds:
    def reasons(self, world, clients):
        listed = {one["AccessKeyId"]: one for one in world.operator("access-key list")["AccessKeys"]}
        return [listed[key_id(client)]["EndReason"] for client in clients]

    def test_deleting_the_provider(self, world):
        family, service = world.family(), world.dev.service()
        signed = family[0].signature_for(service.name)
        assert all(map(works, family)) and service.AuthorizeRequest(**signed)["Status"] == "Valid"
        world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
        assert not any(map(works, family)) and world.ask().error == INVALID
        assert service.AuthorizeRequest(**signed)["Status"] == "InvalidAccessKey"
        register(world.regions, world.issuer)
        assert all(f"{world.provider} was deleted" in reason for reason in self.reasons(world, family))
        assert works(world.session()) and not any(map(works, family))

    def test_removing_the_client_id(self, world):
        def change(action, client_id):
            world.dev.call(
                f"{action}OpenIDConnectProvider", OpenIDConnectProviderArn=world.provider, ClientID=client_id
            )

        change("AddClientIDTo", "other")
        family, other = world.family(), world.session(world.issuer.token(aud="other"))
        change("RemoveClientIDFrom", AUDIENCE)
        assert works(other) and not any(map(works, family)) and world.ask().error == INVALID
        change("AddClientIDTo", AUDIENCE)
        assert all(f"client id {AUDIENCE} was removed" in reason for reason in self.reasons(world, family))
        assert works(world.session()) and not any(map(works, family))

    def test_disabling_the_role_for_a_moment(self, world):
        family = world.family()
        for method in ["DisablePrincipal", "EnablePrincipal"]:
            stubs.as_operator(world.regions, method, Arn=world.role)
            assert not any(map(works, family))
        assert works(world.session())

    def test_recreating_the_role(self, world):
        family, name = world.family(), name_of(world.role)
        world.dev.DeleteRolePolicy(RoleName=name, PolicyName="inline")
        world.dev.DeleteRole(RoleName=name)
        world.dev.role(web_trust(world.provider), allow("*"), RoleName=name)
        assert works(world.session()) and not any(map(works, family))


def test_a_linked_region_issues_its_own_sessions(world):
    [port] = aws_ports(world.regions, OTHER_REGION)
    wait_until(lambda: world.ask(port=port).error == OK)
    here, there = world.session(), world.session(port=port)
    assert [works(one) for one in [here, here.other, there, there.other]] == [True, False, False, True]
    world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
    wait_until(lambda: not works(there.other))


def test_a_role_trusts_only_the_provider_of_its_region(world):
    [port], genuine = aws_ports(world.regions, OTHER_REGION), world.issuer.token()
    wait_until(lambda: world.ask(port=port).error == OK)
    world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
    wait_until(lambda: world.ask(port=port).error == INVALID)
    world.issuer.rotate("ES256")
    register(world.regions, world.issuer, region=OTHER_REGION)
    wait_until(lambda: world.ask().error != INVALID)
    assert [world.ask(port=one).error for one in [world.ports[0], port]] == [DENIED, DENIED]
    assert world.ask(genuine).error == INVALID


class TestAudit:
    def test_records_name_the_issuer_and_the_subject(self, world):
        family, name = world.family(), world.issuer.name
        assert all(map(works, family)) and world.ask(world.issuer.token(sub="other")).error == DENIED
        for subject, text, error in [("workload", key_id(family[0]), None), ("other", '"other"', "AccessDenied")]:
            [record] = world.operator.records("AssumeRoleWithWebIdentity", world.provider, text)
            assert record["userIdentity"] == {
                "type": "WebIdentityUser",
                "principalId": f"{world.provider}:{AUDIENCE}:{subject}",
                "userName": subject,
                "identityProvider": world.provider,
            }
            assert (record.get("errorCode"), record["recipientAccountId"]) == (error, ACCOUNT)
            assert [one["ARN"] for one in record["resources"]] == [world.role]
        for client in family:
            [record] = world.operator.records("GenerateRandom", key_id(client))
            assert record["userIdentity"]["sessionContext"]["webIdFederationData"] == {
                "federatedProvider": world.provider,
                "attributes": {f"{name}:sub": "workload", f"{name}:aud": AUDIENCE},
            }

    def test_a_refused_token_is_named_only_if_its_signature_is_valid(self, world):
        issuer, now = world.issuer, int(time.time())
        forgers = [Key("ES256"), Key(issuer.keys[-1].alg, kid=issuer.keys[-1].kid)]

        def record_of(token, expected):
            answer = world.ask(token, Policy=policy(allow("*")))
            assert answer.error == expected
            [record] = world.operator.records("AssumeRoleWithWebIdentity", answer.members["RequestId"])
            assert record["errorCode"].startswith(expected[1]) and record["responseElements"] is None
            assert record["requestParameters"] == {"roleArn": world.role}
            return record

        for subject, claims, expected, reason in [
            ("stale", {"iat": now - 9000, "exp": now - 4000}, (400, "ExpiredTokenException"), "expired"),
            ("early", {"nbf": now + 3000}, INVALID, "valid only in"),
            ("astray", {"aud": "other"}, INVALID, "audience"),
        ]:
            for key in forgers:
                forged = record_of(issuer.token(sub="unproven", key=key, **claims), expected)
                assert forged["userIdentity"]["type"] == "Unknown" and "unproven" not in json.dumps(forged)
            record = record_of(issuer.token(sub=subject, **claims), expected)
            assert record["userIdentity"] == {
                "type": "WebIdentityUser",
                "principalId": f"{world.provider}:{claims.get('aud', AUDIENCE)}:{subject}",
                "userName": subject,
                "identityProvider": world.provider,
            }
            assert reason in record["errorMessage"] and record["recipientAccountId"] == ACCOUNT

    def test_no_token_is_kept_or_quoted(self, world):
        token, forged = world.issuer.token(), world.issuer.token(sub="unproven", key=Key("ES256"))
        answers = [world.ask(forged), world.ask(token + "a" * 20_000), world.ask(token, **{token: "1"})]
        for name in ["RoleArn", "RoleSessionName", "Policy", "PolicyArns.member.1.arn", "DurationSeconds"]:
            answers.append(world.ask(token, **{name: token}))
        assert {answer.status for answer in answers} == {400}
        issued = world.ask(token).members
        world.operator.records("AssumeRoleWithWebIdentity", issued["AccessKeyId"])
        files = b"".join(path.read_bytes() for path in world.regions.data.parent.rglob("*.log") if path.is_file())
        seen = world.trail() + json.dumps(answers) + files.decode(errors="replace")
        parts = [part[:60] for one in [token, forged] for part in one.split(".")[1:]]
        for secret in [*parts, "unproven", issued["SecretAccessKey"], issued["SessionToken"]]:
            assert secret not in seen


def test_sessions_use_the_audit_budget_of_the_account_and_failures_do_not(binary, tmp_path):
    account = "444455556666"
    with region_with(binary, permitted_budget_bytes=1) as regions, Issuer(tmp_path) as issuer:
        register(regions, issuer, "--account", account)
        trusted = web_trust(issuer.provider_arn(account), StringEquals={f"{issuer.name}:sub": "workload"})
        (tmp_path / "trust.json").write_text(trusted)
        regions.keyward("role", "create", "pods", "--trust", tmp_path / "trust.json", "--account", account)

        def ask(subject="workload", **parameters):
            role, token = f"arn:aws:iam::{account}:role/pods", issuer.token(sub=subject)
            return exchange(aws_ports(regions)[0], role, token, **parameters).error

        assert [ask("other"), ask(DurationSeconds="7200"), ask(), ask()] == [DENIED, NOT_VALID, OK, (400, "Throttling")]


def test_bad_tokens_are_summarized_and_do_not_lock_out_their_address(world):
    address, bad = next(ADDRESSES), form(world.role, "not a token")
    good = form(world.role, world.issuer.token())

    def records():
        return world.trail().count(f'"sourceIPAddress":"{address}"')

    def flood(connection, calls):
        assert {post(connection, bad).error for _ in range(calls)} == {INVALID}
        answer = post(connection, good)
        assert answer.error == OK
        world.operator.records("AssumeRoleWithWebIdentity", answer.members["AccessKeyId"])

    with contextlib.closing(connection_to(world.ports[0], address)) as connection:
        assert post(connection, good).error == OK
        began = time.monotonic()
        flood(connection, 1500)
        # The address has 1,000 records, and 10 more in each second.
        assert 1000 < records() <= 1002 + 10 * (time.monotonic() - began + 1)


def test_idle_connections_of_workloads_do_not_use_up_their_address(world):
    address = next(ADDRESSES)
    with contextlib.ExitStack() as stack:

        def stays_open(token):
            connection = stack.enter_context(contextlib.closing(connection_to(world.ports[0], address)))
            return post(connection, form(world.role, token)).error, connection.sock is not None

        assert stays_open(world.issuer.token()) == (OK, True)
        # An address can have 1,000 connections.
        assert {stays_open("not a token") for _ in range(520)} == {(INVALID, True)}
        assert stays_open(world.issuer.token()) == (OK, False)


def test_an_address_gets_only_a_part_of_the_memory_for_large_requests(world):
    port, address = world.ports[0], next(ADDRESSES)

    def ask(source, padding):
        with contextlib.closing(connection_to(port, source)) as connection:
            return post(connection, form(world.role, world.issuer.token(padding="x" * padding))).error

    def is_throttled_behind_stalled_requests():
        with contextlib.ExitStack() as stack:
            # Each takes 1/32 of the address's part, except for 400 bytes.
            for _ in range(32):
                connection = stack.enter_context(contextlib.closing(connection_to(port, address)))
                connection.request("POST", "/", headers=FORM | {"Content-Length": str(256 * 1024 - 100)})
            assert [ask(address, 0), ask("127.0.0.1", 10_000)] == [OK, OK]
            return ask(address, 10_000) == (400, "Throttling")

    wait_until(is_throttled_behind_stalled_requests)


def test_a_costly_trust_policy_is_decided_on_another_thread(world):
    role = world.new_role(**{"ForAnyValue:StringLike": {f"{world.issuer.name}:amr": SEARCH}})
    tokens = [world.issuer.token(amr=["a" * 239, "a" * 238, "a" * 240 + last]) for last in "bc"]
    assert [world.ask(token, role).error for token in tokens] == [OK, DENIED]
    [port] = grpc_ports(world.regions.env[REGION])
    assert metric(port, 'keyward_costly_decisions_total{outcome="decided"}') >= 2


class TestThreeNodes:
    @pytest.fixture(scope="class")
    @classmethod
    def regions(cls, binary):
        with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
            Person(regions, regions.env[REGION])(f"principal create {IAM}:user/second --kind operator --out second")
            yield regions

    def test_deleting_the_provider_ends_sessions_on_every_node(self, world):
        def status(credentials, port):
            endpoint = {"AWS_ENDPOINT_URL_KMS": f"http://127.0.0.1:{port}"}
            client = world.dev.with_credentials(credentials)
            client._variables |= endpoint
            return works(client)

        sessions = [world.session(port=port).credentials for port in world.ports]
        pairs = list(itertools.product(sessions, world.ports))
        assert len(pairs) == 9 and all(itertools.starmap(status, pairs))
        world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
        assert not any(itertools.starmap(status, pairs))

    @contextlib.contextmanager
    def rule(self, world, operation):
        second = world.operator.person("second")
        world.operator(f"approval require --allow-gaps {operation}")
        try:
            yield second
        finally:
            second("approval approve", world.operator.asks("approval off"))
            world.operator("approval off")

    def test_whoever_has_the_issuer_is_no_second_person(self, world):
        key, [session, chained, *_] = world.dev.key(), world.family()
        user = world.dev.CreateUser(UserName=new_name())["User"]
        world.dev.set_policy(user["Arn"], allow("*"))
        obtained = world.dev.with_credentials(chained.CreateAccessKey(UserName=user["UserName"])["AccessKey"])
        with self.rule(world, "DisableKey") as second:
            for client in [session, chained, obtained]:
                assert "web identity" in client.denied("DisableKey", KeyId=key)
            assert second("approval list")["Approvals"] == []
            assert works(world.session())

    def test_a_rule_on_assume_role_has_no_way_around_it(self, world):
        with self.rule(world, "AssumeRole"):
            answer = world.ask()
            assert answer.error == DENIED and "two-person rule" in answer.members["Message"]
