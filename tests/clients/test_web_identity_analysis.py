"""Web identities in policies, and in explain, simulate, who-can, lint, searches of the audit trail and usage."""

import json

import pytest
from issuer import AUDIENCE, Issuer
from parity.access import Caller, allow, deny, key_policy, name_of, new_name, policy, root, trust
from parity.table import Evidence
from support import ACCOUNT, REGION, Regions, wait_until
from test_access_commands import Person
from web_identity_support import ACTION, aws_ports, exchange, register, web_trust

ORDERS, BILLING = "system:serviceaccount:shop:orders", "system:serviceaccount:shop:billing"
PARTNER = "444455556666"


class World:
    """A provider whose issuer has a port, and upper case in its path."""

    def __init__(self, regions, issuer):
        self.regions, self.issuer, self.provider = regions, issuer, issuer.provider_arn(ACCOUNT)
        self.dev = Caller("aws", regions, Evidence("web_identity", "aws", shown=set()))
        self.operator, self.sub = Person(regions, regions.env[REGION]), f"{issuer.name}:sub"
        register(regions, issuer)

    def role(self, subjects, *statements, operator="StringEquals"):
        return self.dev.role(web_trust(self.provider, **{operator: {self.sub: subjects}}), *statements)

    def ask(self, role, subject, **claims):
        def attempt():
            answer = exchange(aws_ports(self.regions)[0], role, self.issuer.token(sub=subject, **claims))
            return answer.status != 503 and answer

        return wait_until(attempt)

    def session(self, role, subject):
        answer = self.ask(role, subject)
        assert answer.status == 200, answer
        return self.dev.with_credentials(answer.members, answer.members["Arn"])

    def explain(self, request_id, person=None):
        def attempt():
            return (person or self.operator).run("explain --output=json", request_id, status=None).stdout

        return json.loads(wait_until(attempt))

    def simulate(self, role, action, subject, *options, allowed):
        token = ["--issuer", self.issuer.url, "--subject", subject]
        found = self.operator("policy simulate", role, action, *token, *options, status=int(not allowed))
        assert (found["Allowed"], found["Issuer"], found["Subject"]) == (allowed, self.issuer.url, subject)
        return " ".join(found["Findings"])

    def lint(self, document):
        found = self.operator("policy lint --file -", stdin=document, status=None)
        return [warning["Rule"] for warning in found["Warnings"]]

    def who_can(self, key):
        """Returns the web identities of each principal that can encrypt."""
        found = self.operator("key who-can", key, "encrypt")["Principals"]
        assert all(one["Issuer"] == self.issuer.url for entry in found for one in entry["WebIdentities"])
        names = ["Subject", "IsPattern", "Conditional", "Via"]
        return {entry["Arn"]: [tuple(map(one.get, names)) for one in entry["WebIdentities"]] for entry in found}

    def records(self, count, *options):
        """Waits until a search of all nodes finds so many records."""

        def query():
            lines = self.operator.run("audit query --output=json", *options).stdout.splitlines()
            return len(lines) >= count and [json.loads(line) for line in lines]

        return wait_until(query)


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=(REGION,)) as regions:
        yield regions


@pytest.fixture
def world(regions, tmp_path):
    with Issuer(tmp_path, path=f"/Tenant/{new_name()}") as issuer:
        yield World(regions, issuer)


def test_only_the_provider_admits_a_token(world):
    for_all, for_provider = (allow(ACTION, on=None, to=to) for to in ["*", {"Federated": world.provider}])
    with_email = for_provider | {"Condition": {"StringNotEquals": {f"{world.issuer.name}:email": "eve"}}}
    for statements, status in [
        ([for_provider], 200),
        ([for_all, allow(ACTION, on=None, to=root())], 403),
        ([for_provider, deny(ACTION, on=None, to="*")], 403),
        ([with_email], 403),
    ]:
        assert world.ask(world.dev.role(policy(*statements)), ORDERS, email="eve").status == status, statements


def test_a_trust_policy_reads_further_claims(world):
    name, issuer = world.issuer.name, world.issuer.url
    conditions = {
        "ForAllValues:StringEquals": {f"{name}:iss": issuer, f"{name}:aud": AUDIENCE},
        "StringEquals": {world.sub: ORDERS, f"{name}:Repository_Id": "7"},
        "StringNotEquals": {f"{name}:environment": "test"},
    }
    document = web_trust(world.provider, **conditions)
    role = world.dev.role(document)
    for claims, is_admitted in [
        ({"repository_id": "7"}, True),
        ({"repository_id": 7, "environment": "live"}, True),
        ({"repository_id": "7", "environment": "test"}, False),
        ({"repository_id": "8"}, False),
        ({}, False),
    ]:
        assert world.ask(role, ORDERS, **claims).status == (200 if is_admitted else 403), claims
        context = [f"--context={name}:{claim}={value}" for claim, value in claims.items()]
        simulated = world.operator(
            f"policy simulate {role} {ACTION} --issuer {issuer} --subject {ORDERS}", *context, status=None
        )
        assert simulated["Allowed"] == is_admitted, claims
    warnings = world.operator("policy lint --type trust --file -", stdin=document, status=1)["Warnings"]
    assert [one["Rule"] for one in warnings] == ["for-all-values-without-null"]
    typo = world.dev.role(web_trust(world.provider, StringNotEquals={f"{name}:enviroment": "test"}))
    assert world.ask(typo, ORDERS).status == 403

    unless_named = deny(ACTION, on=None, to="*") | {"Condition": {"Bool": {"sts:RoleAuthorizedByIdp": False}}}
    role = world.dev.role(policy(allow(ACTION, on=None, to={"Federated": world.provider}), unless_named))
    tokens = [{"https://aws.amazon.com/roles": [role]}, {}, {"sts:RoleAuthorizedByIdp": True}]
    assert [world.ask(role, ORDERS, **claims).status for claims in tokens] == [200, 403, 403]


def test_a_costly_trust_policy_is_decided_in_full(world):
    methods = [f"{number:x}" * 255 for number in range(16)]
    patterns = {f"{world.issuer.name}:amr": [*(f"*x?{number}*" for number in range(40)), "*f?f*"]}
    role = world.dev.role(web_trust(world.provider, StringLike=patterns))
    assert [world.ask(role, ORDERS, amr=amr).status for amr in [methods, methods[:-1]]] == [200, 403]


def test_later_calls_have_the_claims_but_further_roles_do_not(world):
    own_context = {"kms:EncryptionContext:owner": f"${{{world.sub}}}"}
    role = world.role([ORDERS, BILLING], allow("kms:Encrypt", StringEquals=own_context), allow("sts:AssumeRole"))
    orders, billing, key = world.session(role, ORDERS), world.session(role, BILLING), world.dev.key()
    assert orders.can_encrypt(key, EncryptionContext={"owner": ORDERS})
    assert not billing.can_encrypt(key, EncryptionContext={"owner": ORDERS})

    of_orders = {"StringEquals": {world.sub: ORDERS, "aws:FederatedProvider": world.provider}}
    further = world.dev.role(trust(role, **of_orders))
    assert not billing.can("AssumeRole", RoleArn=further, RoleSessionName="next")
    key = world.dev.key(Policy=key_policy(allow("kms:Encrypt", to=[role, further], **of_orders)))
    chained, service = orders.assume(further), world.dev.service()
    callers = [orders, orders.through(service), billing, chained, chained.through(service)]
    assert [one.can_encrypt(key) for one in callers] == [True, True, False, False, False]


def test_another_account_cannot_pose_as_a_subject(world):
    admin = world.dev.principal(f"arn:aws:iam::{PARTNER}:user/{new_name()}", "user")
    world.operator(f"policy attach AdministratorAccess user/{admin.name} --account {PARTNER}")
    register(world.regions, world.issuer, "--account", PARTNER)
    role = admin.role(web_trust(world.issuer.provider_arn(PARTNER)), allow("kms:*"))
    document = key_policy(allow("kms:Encrypt", to="*", StringEquals={world.sub: ORDERS}))
    key = world.dev.CreateKey(Policy=document)["KeyMetadata"]["Arn"]
    assert world.session(world.role(ORDERS), ORDERS).can_encrypt(key)
    assert not world.session(role, ORDERS).can_encrypt(key)
    assert world.lint(document) == ["public-principal"]

    world.dev.PutKeyPolicy(KeyId=key, Policy=key_policy(allow("kms:Encrypt", to=role)))
    assert world.operator("key who-can", key, "encrypt")["Principals"][-1]["WebIdentities"]
    env = {name: value for name, value in world.operator.env.items() if "OPERATOR" not in name}
    world.operator("policy attach KeywardAccessAuditor user/dev")
    hidden = Person(world.regions, env)("key who-can", key, "encrypt")["Principals"][-1]
    assert (hidden["Arn"], hidden["WebIdentities"]) == (role, [])


def test_lint_checks_files_and_stored_policies(world):
    provider, good = world.provider, {"StringEquals": {world.sub: ORDERS}}
    for document, rules in [
        (web_trust(provider, **good), []),
        (web_trust(provider), ["any-subject"]),
        (web_trust(provider, StringEquals={f"{world.issuer.name}:aud": AUDIENCE}), ["any-subject"]),
        (web_trust(provider, StringLike={world.sub: "*"}), ["any-subject"]),
        (web_trust(provider, StringEquals={"other.example:sub": ORDERS}), ["any-subject", "other-issuer"]),
        (web_trust(provider, **good, Null={f"{world.issuer.name}:nickname": True}), ["unsupported-claim"]),
        (web_trust(provider.lower(), **good), ["absent-principal"]),
        (web_trust(provider.replace(ACCOUNT, PARTNER), **good), ["absent-principal"]),
        (trust({"Federated": provider}, **good), ["federated-action"]),
        (web_trust(provider.replace("provider/", "provider/https://"), **good), ["absent-principal"]),
        (web_trust(provider, StringEquals={world.sub: "system:serviceaccount:shop:*"}), ["literal-wildcard"]),
        (web_trust(provider, StringLike={world.sub: "system:serviceaccount:shop:*"}), []),
    ]:
        assert world.lint(document) == rules, document
    open_role, limited = world.dev.role(web_trust(provider)), world.role(ORDERS)

    def stored(role):
        return [one["Rule"] for one in world.operator("policy lint", status=1)["Warnings"] if one["Resource"] == role]

    assert (stored(open_role), stored(limited)) == (["any-subject"], [])
    world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=provider)
    assert stored(limited) == ["absent-principal"]


def test_explain_names_the_issuer_and_the_subject(world):
    role = world.role(ORDERS, allow("sts:AssumeRole"))
    name = f"auditor-{new_name()}"
    world.operator(f"principal create arn:aws:iam::{ACCOUNT}:user/{name} --kind user --out {name}")
    world.operator(f"policy attach KeywardAccessAuditor user/{name}")
    auditor = world.operator.person(name)

    denied = world.explain(world.ask(role, BILLING).members["RequestId"], auditor)
    assert (denied["Issuer"], denied["Subject"], denied["Principal"]) == (world.issuer.url, BILLING, world.provider)
    assert denied["Outcome"] == "AccessDeniedException" and denied["Resources"] == [role]
    assert f'{world.sub} ["{ORDERS}"] (actual value: "{BILLING}")' in " ".join(denied["Findings"])
    allowed = world.explain(world.ask(role, ORDERS).members["RequestId"], auditor)
    assert (allowed["Outcome"], allowed["Subject"]) == ("Success", ORDERS)
    assert allowed["Findings"][0].startswith("Allowed by trust policy")
    absent = world.explain(world.ask(f"{role}-absent", ORDERS).members["RequestId"], auditor)
    assert absent["Remedy"].startswith("Check that the role exists")
    expired = world.explain(world.ask(role, ORDERS, iat=1, exp=2).members["RequestId"])
    assert "Expired" in expired["Outcome"] and expired["Subject"] == ORDERS
    [record] = world.records(1, "--issuer", world.issuer.url, "--subject", ORDERS, "--error", "ExpiredTokenException")
    assert record["requestID"] == expired["RequestId"]

    first, key = world.session(role, ORDERS), world.dev.key()
    callers = [first, first.assume(world.dev.role(trust(role)))]
    assert not any(caller.can_encrypt(key) for caller in callers)
    for record in world.records(2, "--issuer", world.issuer.url, "--event", "Encrypt"):
        later = world.explain(record["requestID"], auditor)
        assert (later["Issuer"], later["Subject"]) == (world.issuer.url, ORDERS)
        assert later["Principal"] in [caller.arn for caller in callers]
        assert ORDERS in auditor.run("explain", record["requestID"]).stdout


def test_simulate_takes_a_token(world):
    role, amr = world.role([ORDERS, BILLING]), f"{world.issuer.name}:amr"
    assert "allows" in world.simulate(f"role/{name_of(role)}", ACTION, ORDERS, allowed=True)
    assert '(actual value: "other")' in world.simulate(role, ACTION, "other", allowed=False)
    assert "not a client id" in world.simulate(role, ACTION, ORDERS, "--audience", "other", allowed=False)

    statement = allow("kms:Encrypt", to=role, StringLike={world.sub: "*orders", amr: "mfa"})
    options = ["--key-id", world.dev.key(Policy=key_policy(statement)), "--context", f"{amr}=mfa"]
    world.simulate(role, "encrypt", ORDERS, *options, allowed=True)
    world.simulate(role, "encrypt", ORDERS, *options[:2], allowed=False)
    assert BILLING in world.simulate(role, "encrypt", BILLING, *options, allowed=False)
    assert "gets no new session" in world.simulate(role, "encrypt", "old-orders", *options, allowed=True)

    token = ["--issuer", world.issuer.url, "--subject", ORDERS]
    for arguments, text in [
        ([role, ACTION], "pass --issuer and --subject"),
        (["user/dev", ACTION, *token], "is not a role"),
        ([role, ACTION, *token, "--context", "other.example:aud=a"], "one issuer"),
        ([role, ACTION, *token, "--context", f"{world.issuer.name}:nickname=a"], "unknown condition key"),
        ([role, ACTION, "--issuer", "http://a.example", "--subject", "a"], "expected a URL"),
    ]:
        assert text in world.operator.fails("policy simulate", *arguments, status=None), arguments
    world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
    assert "no provider" in world.simulate(role, ACTION, ORDERS, allowed=False)


def test_who_can_names_issuers_and_subjects(world):
    listed, like = world.role([ORDERS, BILLING]), world.role("repo:acme/*", operator="StringLike")
    anybody, first = world.dev.role(web_trust(world.provider)), world.role([ORDERS, BILLING])
    second = world.dev.role(trust(first, StringEquals={world.sub: BILLING}))
    key = world.dev.key(
        Policy=key_policy(
            allow("kms:Encrypt", to=listed, StringEquals={world.sub: ORDERS}),
            allow("kms:Encrypt", to=[like, anybody, second]),
        )
    )
    assert world.who_can(key) == {
        world.dev.arn: [],
        listed: [(ORDERS, False, False, None)],
        like: [("repo:acme/*", True, True, None)],
        anybody: [("*", True, False, None)],
        second: [(BILLING, False, False, first)],
    }
    table = world.operator.run("key who-can", key, "encrypt").stdout
    assert f'subject "{BILLING}" of {world.issuer.url}, via {first}' in table
    assert f'subjects like "repo:acme/*" of {world.issuer.url} (conditional)' in table
    world.dev.DeleteOpenIDConnectProvider(OpenIDConnectProviderArn=world.provider)
    assert not any(world.who_can(key).values())


def test_who_can_says_if_a_role_has_more_subjects_than_it_lists(world):
    role = world.role([f"pod-{number}" for number in range(201)])
    key = world.dev.key(Policy=key_policy(allow("kms:Encrypt", to=role)))
    entry, user = world.operator("key who-can", key, "encrypt")["Principals"]
    assert len(entry["WebIdentities"]) == 200 and entry["HasMoreWebIdentities"] and not user["HasMoreWebIdentities"]


def test_the_trail_and_usage_know_web_identities(world):
    stranger = f'=1+1,"{new_name()}"  ok é\\'
    role, key = world.role("*", allow("*"), operator="StringLike"), world.dev.key()
    for subject in [stranger, BILLING]:
        assert world.session(role, subject).can_encrypt(key)

    assert len(world.records(4, "--issuer", world.issuer.name)) == 4
    found = world.records(2, "--subject", stranger)
    assert sorted(record["eventName"] for record in found) == ["AssumeRoleWithWebIdentity", "Encrypt"]
    assert not world.operator.run("audit query --issuer", world.issuer.url.lower(), "--subject", stranger).stdout
    trails = world.regions.data.glob("**/data/audit")
    local = "".join(world.operator.run("audit query --subject", stranger, "--directory", one).stdout for one in trails)
    quoted = stranger.replace("\\", "\\\\").replace('"', '\\"')
    assert [f'"{quoted}" of {world.issuer.url}' in line for line in local.splitlines()] == [True, True]
    assert world.explain(found[0]["requestID"])["Subject"] == stranger

    rows = world.operator("usage report --by principal --key-id", key)["Rows"]
    assert {row["Name"]: row["Calls"] for row in rows if row["Calls"]} == {role: 2, world.dev.arn: 1}
