"""`keyward key access` and `keyward policy preview`, compared with real calls (docs/govern/policies.md)."""

import json

import pytest
import stubs
from parity.access import DEV, OTHER_ACCOUNT, Caller, allow, deny, key_policy, name_of, new_name, policy, root, trust
from parity.table import Evidence
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, Regions, wait_until
from test_access_commands import Person

KINDS = ["Gains", "Loses", "Narrowed", "Widened", "Changed"]
SHOP, BANK = ({"kms:EncryptionContext:app": app} for app in ["shop", "bank"])


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("aws", regions, Evidence("key access", "aws", shown=set()))


@pytest.fixture(scope="module")
def operator(regions):
    return Person(regions, regions.env[REGION])


def person_with(operator, *statements, account=ACCOUNT):
    """Returns a new user who runs the command line."""
    new = operator.person(new_name())
    new.arn = f"arn:aws:iam::{account}:{new.user}"
    operator(f"user create {new.name} --account {account}")
    operator(f"policy put inline {new.user} - --account {account}", stdin=policy(*statements))
    operator(f"principal renew {new.arn} --out {new.name}")
    return new


@pytest.fixture(scope="module")
def auditor(operator):
    new = operator.new_user()
    operator(f"policy attach KeywardAccessAuditor {new.user}")
    return new


@pytest.fixture
def key(dev):
    """A key that only DEV may use."""
    return dev.key(Policy=key_policy())


def share(dev, key, *statements):
    dev.PutKeyPolicy(KeyId=key, Policy=key_policy(*statements))


def access(person, key, options=""):
    return {row["Arn"]: row for row in person(f"key access {key} {options}")["Principals"]}


def can(row):
    return {one["Action"]: one for one in row["Can"]}


def preview(person, key, *statements):
    return person(f"policy preview {key} -", stdin=key_policy(*statements))


def changes(person, key, *statements):
    """Returns the kind of change of each action of each principal."""
    return {
        row["Arn"]: {one if isinstance(one, str) else one["Action"]: kind for kind in KINDS for one in row[kind]}
        for row in preview(person, key, *statements)["Changes"]
    }


def passing(caller, key):
    """Returns the apps for which a real Encrypt passes."""
    return {app for app in ["shop", "bank", "other"] if caller.can_encrypt(key, EncryptionContext={"app": app})}


def test_can_is_beside_did(dev, auditor, key):
    busy, idle, former, stranger, grantee = (dev.user() for _ in range(5))
    both = ["kms:Encrypt", "kms:Decrypt"]
    share(dev, key, allow(both, to=[busy.arn, former.arn]))
    assert busy.can_encrypt(key) and busy.can_encrypt(key) and former.can_encrypt(key) and not stranger.can_encrypt(key)
    share(dev, key, allow(both, to=busy.arn), allow("kms:Encrypt", to=idle.arn, StringEquals=SHOP))
    dev.grant(key, grantee.arn, "Decrypt")

    rows = access(auditor, key)
    assert set(list(rows)[:2]) == {busy.arn, former.arn}
    assert set(rows) == {DEV, busy.arn, idle.arn, former.arn, stranger.arn, grantee.arn}
    assert rows[busy.arn]["Can"] == [
        {"Action": "kms:Encrypt", "Group": "use", "Conditional": False, "Unused": False},
        {"Action": "kms:Decrypt", "Group": "use", "Conditional": False, "Unused": True},
    ]
    [reason] = rows[busy.arn]["Reasons"]
    assert reason.startswith("key policy") and reason.endswith("allows kms:Encrypt and kms:Decrypt.")
    [did] = rows[busy.arn]["Did"]
    assert (did["Operation"], did["Calls"], did["Denied"], did["LastDeniedHour"]) == ("Encrypt", 2, 0, None)
    [tried] = rows[stranger.arn]["Did"]
    assert (tried["Calls"], tried["Denied"], tried["LastHour"]) == (1, 1, None) and tried["LastDeniedHour"]
    assert rows[former.arn]["Can"] == rows[stranger.arn]["Can"] == []
    assert can(rows[idle.arn])["kms:Encrypt"]["Conditional"]
    assert "grant " in rows[grantee.arn]["Reasons"][0]
    assert "kms:Sign" not in can(rows[DEV]) and can(rows[DEV])["kms:PutKeyPolicy"]["Group"] == "manage"
    for action in [*both, "kms:DisableKey"]:
        listed = auditor(f"key who-can {key} {action}")["Principals"]
        assert {one["Arn"]: one["Conditional"] for one in listed} == {
            arn: can(row)[action]["Conditional"] for arn, row in rows.items() if action in can(row)
        }

    assert set(access(auditor, key, "--show unused")) == {DEV, idle.arn, grantee.arn}
    assert set(access(auditor, key, "--show used")) == {busy.arn, former.arn}
    assert set(access(auditor, key, "--show denied")) == {stranger.arn}
    assert set(access(auditor, key, f"--search {idle.name.upper()}")) == {idle.arn}
    [line] = [line for line in auditor.run(f"key access {key}").stdout.splitlines() if busy.arn in line]
    assert line.split() == [busy.arn, "Encrypt,Decrypt", "-", "-", "Encrypt", did["LastHour"], "0"]


def act(regions, action, **parameters):
    """Calls an action as the operator."""
    channel = stubs.channels(regions.env[REGION], ["KEYWARD_CA", "KEYWARD_OPERATOR_KEY", "KEYWARD_OPERATOR_CERT"])[0]
    message = stubs.access_messages.CallActionRequest(Action=action, Parameters=parameters)
    stub = stubs.access_services.AccessServiceStub(channel)
    return json.loads(stub.CallAction(message, timeout=TIMEOUT_SECONDS, wait_for_ready=True).Json)


def test_pages_have_each_row_once(regions, dev, key):
    users = [dev.user() for _ in range(4)]
    share(dev, key, allow("kms:Encrypt", to=[user.arn for user in users]))
    assert users[2].can_encrypt(key)
    for action, name, more in [
        ("ListKeyAccess", "Principals", {}),
        ("PreviewKeyPolicy", "Changes", {"PolicyDocument": key_policy()}),
    ]:
        request, pages = dict(KeyId=key, MaxItems="2", **more), []
        while not pages or pages[-1]["Marker"]:
            pages.append(act(regions, action, **request))
            request["Marker"] = pages[-1]["Marker"]
        arns = [row["Arn"] for page in pages for row in page[name]]
        assert arns[0] == users[2].arn and all(len(page[name]) <= 2 for page in pages)
        assert sorted(arn for arn in arns if arn != DEV) == sorted(user.arn for user in users)
        assert pages[0]["Searched"] < pages[-1]["Searched"] == 1


def test_each_side_needs_its_permission(dev, operator, key):
    user = dev.user()
    share(dev, key, allow("kms:Encrypt", to=user.arn))
    assert user.can_encrypt(key)
    of_access, of_usage, nobody = (
        person_with(operator, *statements)
        for statements in [
            [allow("keyward:*"), deny("keyward:GetUsage")],
            [allow("keyward:GetUsage")],
            [allow(["keyward:ListKeyAccess", "keyward:PreviewKeyPolicy"])],
        ]
    )
    found = of_access(f"key access {key}")
    assert found["UsageHidden"] and [row["Arn"] for row in found["Principals"]] == sorted([DEV, user.arn])
    assert all(row["Did"] == [] and "Unused" not in row["Can"][0] for row in found["Principals"])
    assert "keyward:GetUsage" in of_access.fails(f"key access {key} --show used")
    [row] = preview(of_access, key)["Changes"]
    assert (row["Loses"], row["LastHours"]) == ([{"Action": "kms:Encrypt", "LastHour": None}], {})

    found = of_usage(f"key access {key}")
    assert found["AccessHidden"] and all(row["Did"] and not row["Can"] + row["Reasons"] for row in found["Principals"])
    assert "keyward:WhoCan" in of_usage.fails(f"key access {key} --show unused")
    for person in [of_usage, nobody]:
        assert "AccessDenied" in person.fails(f"policy preview {key} -", stdin=key_policy())
    assert "AccessDenied" in nobody.fails(f"key access {key}")


def test_the_trail_of_a_key_has_the_deletion_of_its_alias(regions, dev, key):
    dev.CreateAlias(AliasName="alias/short-lived", TargetKeyId=key)
    dev.DeleteAlias(AliasName="alias/short-lived")
    assert key in regions.keyward("audit", "query", "--event=DeleteAlias", "--output=json")


def test_a_domain_key_leaves_a_node_with_a_record(regions):
    assert regions.keyward("audit", "query", "--event=ExportDomainKey", "--output=json").count('"rootId"') >= 2


def test_a_certificate_on_the_command_line_wins_over_the_operator(operator, auditor):
    assert "AccessDenied" in operator.fails(f"principal list --cert {auditor.name}.pem --key {auditor.name}.key")


def test_usage_alone_does_not_show_the_state_of_a_key(operator, auditor, key):
    assert auditor(f"key access {key}")["KeyState"] == "Enabled"
    assert person_with(operator, allow("keyward:GetUsage"))(f"key access {key}").get("KeyState") is None


def test_other_accounts_stay_hidden(dev, operator, auditor, key):
    caller, silent = (person_with(operator, allow(["kms:*", "keyward:*"]), account=OTHER_ACCOUNT) for _ in range(2))
    shared = allow("kms:Encrypt", to=root(OTHER_ACCOUNT))
    assert changes(auditor, key, shared) == {root(OTHER_ACCOUNT): {"kms:Encrypt": "Gains"}}
    share(dev, key, shared)
    assert "CallsOf" in access(auditor, key, "--show unused")[root(OTHER_ACCOUNT)]
    caller.run(f"key encrypt {key}")

    rows = access(auditor, key)
    assert set(rows) == {DEV, caller.arn, root(OTHER_ACCOUNT)} and silent.name not in json.dumps(rows)
    assert rows[root(OTHER_ACCOUNT)]["Can"] == [
        {"Action": "kms:Encrypt", "Group": "use", "Conditional": True, "Unused": False}
    ]
    assert access(auditor, key, f"--search {silent.name}") == {}
    assert {caller.arn, silent.arn} < set(access(operator, key.rsplit("/", 1)[1]))
    # Neither a condition nor a deletion reveals anything about a principal.
    probes = [
        allow("kms:Encrypt", to=root(OTHER_ACCOUNT), StringEquals={"aws:username": name}) for name in [silent.name, "x"]
    ]
    narrowed = {arn: {"kms:Encrypt": "Narrowed"} for arn in [caller.arn, root(OTHER_ACCOUNT)]}
    assert [changes(auditor, key, probe) for probe in probes] == [narrowed, narrowed]
    operator(f"principal disable {caller.arn}")
    assert access(auditor, key)[caller.arn] == rows[caller.arn]
    assert access(operator, key)[caller.arn]["Can"] == []

    for command in [f"key access {key}", f"policy preview {key} -"]:
        assert "does not belong to account" in silent.fails(command, stdin=key_policy())


def test_a_preview_foretells_real_calls(dev, auditor, key):
    named, with_iam, grantee = dev.user(), dev.user(allow("kms:Encrypt", key)), dev.user()
    dev.grant(key, grantee.arn, "Encrypt")
    role = dev.role(trust(DEV))
    callers = {one.arn: one for one in [named, with_iam, grantee]} | {role: dev.assume(role)}
    everyone = list(callers)

    def encrypt(to, **conditions):
        return allow("kms:Encrypt", to=to, **conditions)

    steps = [
        ([encrypt([named.arn, grantee.arn, role])], {named.arn: "Gains", role: "Gains"}),
        ([encrypt(root())], {named.arn: "Loses", role: "Loses", with_iam.arn: "Gains"}),
        ([encrypt(root(), StringEquals=SHOP)], {with_iam.arn: "Narrowed"}),
        ([encrypt(root(), StringEquals=BANK)], {with_iam.arn: "Changed"}),
        ([encrypt(root(), StringEquals=SHOP), encrypt(root(), StringEquals=BANK)], {with_iam.arn: "Widened"}),
        ([encrypt(root(), StringEquals=BANK) | {"Sid": "moved"}, encrypt(root(), StringEquals=SHOP)], {}),
        (
            [encrypt(root()), deny("kms:Encrypt", to=everyone, StringEquals=SHOP)],
            {with_iam.arn: "Changed", grantee.arn: "Narrowed"},
        ),
        ([deny("kms:Encrypt", to=everyone)], {with_iam.arn: "Loses", grantee.arn: "Loses"}),
    ]
    before = {arn: passing(caller, key) for arn, caller in callers.items()}
    for statements, expected in steps:
        foretold = {
            arn: row["kms:Encrypt"] for arn, row in changes(auditor, key, *statements).items() if arn in callers
        }
        assert foretold == expected
        assert {arn: passing(caller, key) for arn, caller in callers.items()} == before
        share(dev, key, *statements)
        after = {arn: passing(caller, key) for arn, caller in callers.items()}
        for arn in callers:
            old, new = before[arn], after[arn]
            assert {
                None: old == new,
                "Gains": not old and new,
                "Loses": old and not new,
                "Narrowed": new and new < old,
                "Widened": old and new > old,
                "Changed": old - new and new - old,
            }[foretold.get(arn)], (statements, arn)
        before = after


def test_a_preview_considers_sessions(dev, auditor, key):
    role = dev.role(trust(DEV))
    session, limited = dev.assume(role), dev.assume(role, "limited", Policy=policy(allow("kms:DescribeKey")))
    for_role = allow("kms:Encrypt", to=role)
    for_all = allow("kms:Encrypt", to="*", ArnEquals={"aws:PrincipalArn": role})
    share(dev, key, for_all)
    assert limited.can_encrypt(key) and access(auditor, key)[role]["Assumable"]
    assert changes(auditor, key, for_role)[role] == {"kms:Encrypt": "Narrowed"}
    share(dev, key, for_role)
    assert session.can_encrypt(key) and not limited.can_encrypt(key)

    # NotPrincipal exempts the role, but not its sessions.
    others = deny("kms:Encrypt") | {"NotPrincipal": {"AWS": [root(), DEV, role]}}
    assert changes(auditor, key, for_role, others) == {role: {"kms:Encrypt": "Narrowed"}}
    share(dev, key, for_role, others)
    assert not session.can_encrypt(key)

    share(dev, key)
    assert changes(auditor, key, allow("kms:Encrypt", to=session.arn)) == {session.arn: {"kms:Encrypt": "Gains"}}


def test_a_preview_binds_and_refuses_as_put_does(dev, operator, auditor, key):
    arn = dev.CreateUser(UserName=new_name())["User"]["Arn"]
    statement = allow("kms:Encrypt", to=arn)
    share(dev, key, statement)
    assert auditor.run(f"policy preview {key} -", stdin=key_policy(statement)).stdout.startswith("no change")
    dev.DeleteUser(UserName=name_of(arn))
    for text in [key_policy(statement), "{", key_policy(statement | {"Effect": "Permit"})]:
        message = dev.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=text).message
        assert message in auditor.fails(f"policy preview {key} -", stdin=text)
    # The same text now names another user.
    user = dev.user(UserName=name_of(arn))
    assert not user.can_encrypt(key)
    assert changes(auditor, key, statement) == {arn: {"kms:Encrypt": "Gains"}}
    share(dev, key, statement)
    assert user.can_encrypt(key)
    [line] = auditor.run(f"policy preview {key} -", stdin=key_policy()).stdout.splitlines()[1:]
    assert line.split() == [arn, "loses", "kms:Encrypt", access(auditor, key)[arn]["Did"][0]["LastHour"]]

    operator("policy put audit user/dev -", stdin=policy(allow(["keyward:WhoCan", "keyward:SimulateRequest"])))
    as_dev = Person(operator.regions, {name: value for name, value in operator.env.items() if "OPERATOR" not in name})
    for text, expected in [
        (key_policy(), [False, False]),
        (policy(allow("kms:*", to=arn)), [False, True]),
        (policy(statement), [True, True]),
    ]:
        found = as_dev(f"policy preview {key} -", stdin=text)
        assert [found["LocksOut"], found["LocksOutCaller"]] == expected
        if found["LocksOutCaller"]:
            dev.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=text)


def test_old_calls_and_a_node_that_is_down(regions, dev, operator, key):
    user = dev.user()
    share(dev, key, allow("kms:Encrypt", to=user.arn))
    assert user.can_encrypt(key)
    wait_until(lambda: operator(f"key access {key}")["NotCovered"] == [])
    assert "choose a period" in operator.fails(f"key access {key} --since 2999-01-01")
    assert "retention" in operator.run(f"key access {key} --since 2001-01-01").stderr
    start = f"{regions.time_in(days=-1):%Y-%m-%d}"
    regions.advance_clock(days=91)
    operator(f"key show {key}")
    assert user.arn in access(operator, key, "--show unused")
    assert list(access(operator, key, f"--show used --since {start}")) == [user.arn]

    regions.fault("down", f"{REGION}/3")
    wait_until(lambda: "not covered: node 3 did not respond" in operator.run(f"key access {key}").stderr)
