"""SearchKeys, SearchIdentities and CheckPermissions show nothing that the older calls would not show."""

import datetime
import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from xml.etree import ElementTree

import pytest
import stubs
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from parity.access import DEV, OTHER_ACCOUNT, Caller, allow, deny, iam_tags, key_policy, new_name, policy, root, trust
from parity.client import error_name, key_id, tags
from parity.protocols import KmsError
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, wait_until

IAM = f"arn:aws:iam::{ACCOUNT}"
READ_KEYS = ["kms:DescribeKey", "kms:ListAliases", "kms:ListResourceTags", "kms:GetKeyLastUsage"]
PREVIEW = "keyward:WhoCan keyward:SimulateRequest"
LIST_KEYS = allow(["kms:ListKeys", *READ_KEYS])


@pytest.fixture(scope="module")
def regions(binary):
    """These tests count principals, and switch the two-person rule on."""
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("grpc", regions, Evidence("search", "grpc", shown=set()))


@pytest.fixture(scope="module")
def operator(regions, dev):
    env = regions.env[REGION]
    return dev._copy(_variables={f"KEYWARD_{name}": env[f"KEYWARD_OPERATOR_{name}"] for name in ["CERT", "KEY"]})


@pytest.fixture(scope="module")
def partner(regions, dev):
    """The administrator of another account."""
    regions.keyward("user", "create", "partner", "--account", OTHER_ACCOUNT)
    regions.keyward("policy", "attach", "AdministratorAccess", "user/partner", "--account", OTHER_ACCOUNT)
    return dev.client_of(f"arn:aws:iam::{OTHER_ACCOUNT}:user/partner")


def from_xml(element):
    children = list(element)
    names = [child.tag.split("}")[1] for child in children]
    if not children:
        return {"true": True, "false": False, None: []}.get(element.text, element.text)
    if names[0] == "member":
        return [from_xml(child) for child in children]
    if names[0] == "entry":
        return {key.text: from_xml(value) for key, value in children}
    return {name: from_xml(child) for name, child in zip(names, children, strict=True)}


def act_as_iam(caller, action, parameters):
    """Calls in IAM's protocol, which sessions and access keys need."""
    key, url = caller.credentials, caller._regions.env[REGION]["AWS_ENDPOINT_URL_KMS"]
    body = urllib.parse.urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
    request = AWSRequest("POST", url, {"Content-Type": "application/x-www-form-urlencoded"}, body)
    credentials = Credentials(key["AccessKeyId"], key["SecretAccessKey"], key.get("SessionToken"))
    SigV4Auth(credentials, "iam", REGION).add_auth(request)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        response = opener.open(urllib.request.Request(url, body, dict(request.headers)), timeout=TIMEOUT_SECONDS)
    except urllib.error.HTTPError as failure:
        error = from_xml(ElementTree.parse(failure).getroot())["Error"]
        raise KmsError(error["Code"].replace("NoSuchEntity", "NotFound") + "Exception", error["Message"]) from None
    return from_xml(ElementTree.parse(response).getroot())[f"{action}Result"]


def act(caller, action, **parameters):
    parameters = {name: str(value) for name, value in parameters.items() if value is not None}
    if caller._protocol == "aws":
        return act_as_iam(caller, action, parameters)
    message = stubs.access_messages.CallActionRequest(Action=action, Parameters=parameters)
    return json.loads(caller._connection._send(caller._connection._access.CallAction, message)["Json"])


def error_of(call, *arguments, **parameters):
    with pytest.raises(KmsError) as raised:
        call(*arguments, **parameters)
    return raised.value


def pages(caller, action, **parameters):
    found = [act(caller, action, **parameters)]
    while marker := found[-1].get("Marker"):
        found.append(act(caller, action, Marker=marker, **parameters))
    return found


def keys(caller, **parameters):
    return {key["KeyArn"]: key for page in pages(caller, "SearchKeys", **parameters) for key in page["Keys"]}


def identities(caller, **parameters):
    return [one for page in pages(caller, "SearchIdentities", **parameters) for one in page["Identities"]]


def arns(caller, **parameters):
    return [one["Arn"] for one in identities(caller, **parameters)]


def permissions(caller, *actions, key=None):
    members = {f"Actions.member.{number}": action for number, action in enumerate(actions, 1)}
    return act(caller, "CheckPermissions", KeyId=key, **members)["Permissions"]


def may(caller, action, key=None):
    return permissions(caller, action, key=key)[action]["Allowed"]


def named_key(dev, name, **request):
    key = dev.key(**request)
    dev.CreateAlias(AliasName=f"alias/{name}", TargetKeyId=key)
    return key


def in_hours(hours):
    return f"{datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=hours):%FT%T}Z"


def share(dev, key, *statements):
    dev.PutKeyPolicy(KeyId=key, Policy=key_policy(allow("kms:*", to=root()), *statements))


class TestKeys:
    def test_filters(self, dev):
        word = new_name()
        used = named_key(dev, f"{word}-used", Tags=tags(**{word: "a"}))
        idle = dev.key(Description=f"Über {word}", Tags=tags(**{word: "b"}))
        dev.encrypt(used)
        dev.DisableKey(KeyId=idle)
        for parameters, expected in [
            ({"Text": word.upper()}, [used, idle]),
            ({"Text": f"üBER {word}"}, [idle]),
            ({"Text": key_id(idle)[:13]}, [idle]),
            ({"Text": idle}, [idle]),
            ({"TagKey": word}, [used, idle]),
            ({"TagKey": word, "TagValue": "b"}, [idle]),
            ({"TagKey": word, "TagValue": ""}, []),
            ({"Text": word, "KeyState": "Disabled"}, [idle]),
            ({"Text": word, "UsedSince": in_hours(-1)}, [used]),
            ({"Text": word, "UnusedSince": in_hours(-1)}, [idle]),
            ({"Text": word, "UnusedSince": in_hours(1)}, [used, idle]),
            ({"KeyId": f"alias/{word}-used"}, [used]),
            ({"KeyId": used, "KeyState": "Disabled"}, []),
        ]:
            assert list(keys(dev, **parameters)) == expected, parameters

    def test_a_row_agrees_with_the_older_calls(self, dev):
        name = new_name()
        key = named_key(dev, name, Description="text", Tags=tags(a="1"), MultiRegion=True)
        dev.encrypt(key)
        dev.ScheduleKeyDeletion(KeyId=key)
        row, described = keys(dev, KeyId=key)[key], dev.describe(key)
        for member in [
            "KeyId",
            "Description",
            "KeyState",
            "KeySpec",
            "KeyUsage",
            "KeyManager",
            "MultiRegion",
            "Origin",
        ]:
            assert row[member] == described[member]
        last = dev.GetKeyLastUsage(KeyId=key)["KeyLastUsage"]
        times = {"CreationDate": described["CreationDate"], "DeletionDate": described["DeletionDate"]}
        for member, time in (times | {"LastUsed": last["Timestamp"]}).items():
            assert row[member] == f"{time:%FT%T}Z"
        assert (row["Aliases"], row["Tags"], row["Hidden"]) == ([f"alias/{name}"], {"a": "1"}, [])
        assert row["LastOperation"] == "Encrypt"

    def test_pages_have_each_key_once_and_aliases_first(self, dev):
        word = new_name()
        plain = sorted(dev.key(Description=word) for _ in range(3))
        named = [named_key(dev, f"{word}-{letter}") for letter in "cab"]
        dev.CreateAlias(AliasName=f"alias/{word}-z", TargetKeyId=named[1])
        found = pages(dev, "SearchKeys", Text=word, MaxItems=2)
        assert [key["KeyArn"] for page in found for key in page["Keys"]] == [*named[1:], named[0], *plain]
        shares = [page["Searched"] for page in found]
        assert shares == sorted(set(shares)) and shares[-1] == 1

    def test_a_deny_on_one_key_hides_its_members_from_rows_and_filters(self, dev):
        word = new_name()
        shown, hidden = (dev.key(Description=word, Tags=tags(**{word: "a"})) for _ in range(2))
        for key in [shown, hidden]:
            dev.encrypt(key)
        user = dev.user(LIST_KEYS, deny("kms:*", hidden))
        assert keys(user)[hidden] == {
            "KeyId": key_id(hidden),
            "KeyArn": hidden,
            "Account": ACCOUNT,
            "Aliases": [],
            "Hidden": ["kms:DescribeKey", "kms:ListResourceTags", "kms:GetKeyLastUsage"],
        }
        for parameters in [{"Text": word}, {"TagKey": word}, {"KeyState": "Enabled"}, {"UsedSince": in_hours(-1)}]:
            found = keys(user, **parameters)
            assert shown in found and hidden not in found
        assert hidden not in keys(user, UnusedSince=in_hours(1))
        # A right guess and a wrong guess look the same.
        right, wrong = (act(user, "SearchKeys", KeyId=hidden, TagKey=guess) for guess in [word, "other"])
        assert right == wrong and "1 key on which you lack kms:ListResourceTags" in right["NotCovered"][0]

    def test_hidden_aliases_decide_neither_matches_nor_order_nor_markers(self, dev):
        word = new_name()
        named_key(dev, word), dev.key()
        user = dev.user(allow("kms:ListKeys"))
        assert not keys(user, Text=word)
        found = pages(user, "SearchKeys", MaxItems=1)
        listed = [key["KeyArn"] for key in user.ListKeys(Limit=1000)["Keys"]]
        assert [page["Keys"][0]["KeyArn"] for page in found] == listed
        assert not any(b"alias" in bytes.fromhex(page["Marker"][1:]) for page in found[:-1])
        assert all("Aliases" not in page["Keys"][0] for page in found)

    def test_list_aliases_alone_lists_only_keys_with_aliases(self, dev):
        named, plain = named_key(dev, new_name()), dev.key()
        user = dev.user(allow("kms:ListAliases"))
        assert named in keys(user) and plain not in keys(user)
        assert "without kms:ListKeys" in act(user, "SearchKeys")["NotCovered"][0]

    def test_an_auditor_sees_what_usage_and_who_can_show(self, dev):
        word = new_name()
        key = named_key(dev, f"{word}-a", Description="secret", Tags=tags(a="1"))
        dev.CreateAlias(AliasName=f"alias/{word}-b", TargetKeyId=key)
        dev.encrypt(key)
        auditor = dev.user(allow(["keyward:GetUsage", "keyward:WhoCan"]))
        row = keys(auditor, Text=word)[key]
        assert row["Aliases"] == [act(auditor, "GetUsage", KeyId=key)["Rows"][0]["Alias"]]
        assert row["KeyState"] == "Enabled" and row["LastUsed"].endswith(":00:00Z") and row["LastUsedIsHour"]
        assert not row.keys() & {"Description", "Tags", "LastOperation", "CreationDate"}
        assert not keys(auditor, Text=f"{word}-b")

    def test_without_permissions_there_is_no_list(self, dev):
        key, user = dev.key(), dev.user()
        assert "not authorized to perform: kms:ListKeys" in error_of(keys, user).message
        assert keys(user, KeyId=key)[key].keys() == {"KeyId", "KeyArn", "Account", "Hidden"}
        dev.set_policy(user.arn, allow("keyward:SearchKeys"))
        assert error_of(keys, user).name == "AccessDenied"

    def test_other_accounts(self, dev, partner, operator):
        key, own = named_key(dev, new_name(), Tags=tags(a="1")), partner.key()
        missing = key[:-12] + "0" * 12
        assert key not in keys(partner) and own in keys(partner)
        assert error_of(keys, partner, Account=ACCOUNT).name == "AccessDenied"
        assert error_of(keys, partner, KeyId=key_id(key)).name == "NotFound"
        errors = [error_of(keys, partner, KeyId=one) for one in [key, missing]]
        assert errors[0].message.replace(key, missing) == errors[1].message
        assert permissions(partner, "kms:Encrypt", key=key) == permissions(partner, "kms:Encrypt", key=missing)

        share(dev, key, allow("kms:*", to=root(OTHER_ACCOUNT)))
        row = keys(partner, KeyId=key)[key]
        assert row["KeyState"] == "Enabled" and not row.keys() & {"Aliases", "Tags"}
        assert may(partner, "kms:Encrypt", key) and not may(partner, "kms:DisableKey", key)

        assert {key, own} <= keys(operator).keys() and key not in keys(operator, Account=OTHER_ACCOUNT)
        assert keys(operator, KeyId=key_id(own))[own]["Hidden"] == []
        assert error_of(keys, operator, KeyId=key, Account=OTHER_ACCOUNT).name == "NotFound"

    def test_sessions_have_their_own_limits(self, dev):
        markup = "</Tags><a b>&"
        key = dev.key(Tags=tags(**{markup: "<v>"}))
        role = dev.role(trust(DEV), LIST_KEYS)
        assert keys(dev.assume(role), KeyId=key)[key]["Tags"] == {markup: "<v>"}
        narrow = dev.assume(role, Policy=policy(allow("kms:ListKeys")))
        assert keys(narrow)[key]["Hidden"] == READ_KEYS
        assert may(narrow, "kms:ListKeys") and not may(narrow, "kms:DescribeKey", key)
        assert arns(narrow, Principal=narrow.arn) == [role]

        # Such a session can call KMS, but neither IAM nor GetUsage.
        user = dev.user(allow(["kms:ListKeys", "keyward:*", "iam:*"]))
        session = dev.with_access_key(user.arn).session()
        assert keys(session)[key]["Hidden"] == READ_KEYS and "KeyState" not in keys(session)[key]
        assert error_of(arns, session).name == "AccessDenied" and not may(session, "iam:ListUsers")
        assert error_of(arns, session, Principal=DEV).name == "NotFound"
        forwarded = dev.with_access_key(DEV).through(dev.service())
        for action in ["SearchKeys", "SearchIdentities", "CheckPermissions"]:
            assert "can only call KMS" in error_of(act, forwarded, action).message

    @pytest.mark.parametrize(
        ("parameters", "error", "text"),
        [
            ({"KeyState": "On"}, "Validation", "use one of Enabled"),
            ({"UsedSince": "yesterday"}, "Validation", "RFC 3339"),
            ({"Marker": "s00"}, "InvalidMarker", "start again"),
            ({"MaxItems": 0}, "Validation", "maxItems"),
            ({"KeyId": "alias/none"}, "NotFound", "alias/none"),
        ],
    )
    def test_bad_input(self, dev, parameters, error, text):
        found = error_of(act, dev, "SearchKeys", **parameters)
        assert found.name == error and text in found.message


class TestIdentities:
    def test_lists_need_the_permissions_of_iam(self, dev, partner, operator):
        word = new_name()
        user, role = dev.user(UserName=f"{word}-u"), dev.role(trust(DEV), RoleName=f"{word}-r")
        service, foreign = dev.service(f"{word}.example"), partner.user(UserName=word)
        assert arns(operator, Text=word.upper(), MaxItems=1) == [service.arn, role, user.arn, foreign.arn]
        assert arns(operator, Text=word, IdentityKind="role") == [role]
        assert arns(operator, Text=word, Account=OTHER_ACCOUNT) == [foreign.arn]
        assert arns(dev, Text=word) == [role, user.arn]
        assert arns(operator, IdentityKind="operator") and not arns(dev, IdentityKind="operator")

        assert "iam:ListUsers" in error_of(arns, user).message
        dev.set_policy(user.arn, allow("iam:ListUsers"))
        found = pages(user, "SearchIdentities", MaxItems=1)
        assert arns(user) == [one["Arn"] for one in user.ListUsers(MaxItems=1000)["Users"]]
        assert not any(b"role" in bytes.fromhex(page["Marker"][1:]) for page in found[:-1])
        assert found[0]["NotCovered"] == ["without iam:ListRoles, you see no roles"]
        [row] = identities(user, Text=DEV)
        assert not row.keys() & {"Enabled", "HomeRegion", "CertificateExpiry"}

    def test_each_detail_needs_its_own_permission(self, dev, operator):
        managed, group = dev.managed_policy(allow("kms:*")), new_name()
        user = dev.user(allow("kms:Encrypt"), Tags=iam_tags(a="1"), PermissionsBoundary=managed)
        dev.AttachUserPolicy(UserName=user.name, PolicyArn=managed)
        dev.CreateGroup(GroupName=group)
        dev.AddUserToGroup(GroupName=group, UserName=user.name)
        details = {
            "iam:GetUser": {"Tags": {"a": "1"}, "PermissionsBoundary": managed},
            "iam:ListUserTags": {"Tags": {"a": "1"}},
            "iam:ListUserPolicies": {"InlinePolicies": ["inline"]},
            "iam:ListAttachedUserPolicies": {
                "AttachedPolicies": [{"PolicyName": managed.split("/")[1], "PolicyArn": managed}]
            },
            "iam:ListGroupsForUser": {"Groups": [{"GroupName": group, "Arn": f"{IAM}:group/{group}"}]},
            "keyward:SimulateRequest": {"Enabled": True},
        }
        everything = {name: value for members in details.values() for name, value in members.items()}
        viewer = dev.user()
        for action, members in details.items():
            dev.set_policy(viewer.arn, allow(["iam:ListUsers", action]))
            [row] = identities(viewer, Principal=user.arn)
            assert {name: row[name] for name in row.keys() & everything} == members and action not in row["Hidden"]
            assert "Certificates" not in row and "iam:ListAccessKeys" in row["Hidden"]
        [row] = identities(operator, Principal=f"user/{user.name}")
        assert everything.items() <= row.items() and row["HomeRegion"] == REGION
        assert [one["NotAfter"] for one in row["Certificates"]] == [row["CertificateExpiry"]]
        stubs.as_operator(dev._regions, "DisablePrincipal", Arn=user.arn)
        assert identities(viewer, Principal=user.arn)[0]["Enabled"] is False

    def test_a_hidden_principal_looks_like_a_missing_one(self, dev, partner, operator):
        hidden = dev.user()
        user = dev.user(allow("iam:GetUser"), deny("iam:GetUser", hidden.arn))
        assert arns(user, Principal=DEV) == [DEV] and arns(hidden, Principal=hidden.arn) == [hidden.arn]
        missing, an_operator = f"{IAM}:user/{new_name()}", arns(operator, IdentityKind="operator")[0]
        cases = [(user, missing), (user, hidden.arn), (partner, DEV), (dev, an_operator)]
        assert len({error_of(arns, caller, Principal=arn).message.replace(arn, "") for caller, arn in cases}) == 1

    def test_principals_of_a_linked_region(self, dev, operator):
        user = dev.user(allow(["iam:*", "kms:ListKeys"]))
        wait_until(lambda: not error_name(user.other.attempt("ListUsers")) and may(user.other, "iam:GetUser"))
        assert not may(user.other, "iam:CreateUser") and not user.other.can("CreateUser", UserName=new_name())
        assert may(user, "iam:CreateUser")

        # `dev` exists in both Regions. IAM lists an ARN once, and only operators learn its home.
        rows = identities(operator, Text=DEV, MaxItems=1)
        assert [one["HomeRegion"] for one in rows] == [REGION, OTHER_REGION]
        assert ["HomeRegion" in one for one in identities(dev, Text=DEV)] == [False]


KEY_CALLS = {
    "DescribeKey": {},
    "ListResourceTags": {},
    "GetKeyPolicy": {},
    "ListGrants": {},
    "EnableKey": {},
    "UpdateKeyDescription": {"Description": ""},
    "TagResource": {"Tags": tags(b="2")},
    "Encrypt": {"Plaintext": b"x"},
}


class TestOwnPermissions:
    @pytest.mark.parametrize(
        ("statements", "of_key"),
        [
            ([], []),
            ([allow("kms:*")], []),
            ([allow("kms:*"), deny(["kms:List*", "kms:Encrypt"])], []),
            ([allow(["kms:*", "iam:ListUsers"])], [deny("kms:Get*", to="*")]),
            ([allow("kms:*", StringEquals={"aws:ResourceTag/a": "1"})], []),
            ([allow("*", StringEquals={"aws:ResourceTag/a": "2"})], []),
            ([allow("*", IpAddress={"aws:SourceIp": "192.0.2.0/24"})], []),
            ([allow("*", DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"})], []),
            ([allow("kms:*", StringEquals={"kms:ViaService": f"s3.{REGION}.amazonaws.com"})], []),
            ([], [allow("kms:DescribeKey", to="*")]),
        ],
    )
    def test_answers_agree_with_real_calls(self, dev, statements, of_key):
        key, user = dev.key(Tags=tags(a="1")), dev.user(*statements)
        share(dev, key, *of_key)
        real = {f"kms:{name}": user.can(name, KeyId=key, **request) for name, request in KEY_CALLS.items()}
        real |= {action: user.can(action[4:]) for action in ["kms:ListKeys", "kms:ListAliases", "iam:ListUsers"]}
        assert {action: one["Allowed"] for action, one in permissions(user, *real, key=key).items()} == real

    def test_allowed_means_that_some_request_passes(self, dev):
        key = dev.key()
        user = dev.user(allow("kms:*", StringEquals={"kms:EncryptionContext:app": "a"}))
        assert may(user, "kms:Encrypt", key) and user.can_encrypt(key, EncryptionContext={"app": "a"})
        assert not may(user, "kms:DescribeKey", key) and not user.can("DescribeKey", KeyId=key)

        grantee = dev.user()
        dev.grant(key, grantee.arn, "Encrypt", Constraints={"EncryptionContextSubset": {"app": "a"}})
        assert may(grantee, "kms:Encrypt", key) and not may(grantee, "kms:Decrypt", key)

        dev.set_policy(user.arn, allow("kms:CreateAlias", key))
        assert not may(user, "kms:CreateAlias", key)
        aliases, own = f"arn:aws:kms:*:{ACCOUNT}:alias/team-*", f"{IAM}:user/${{aws:username}}"
        dev.set_policy(user.arn, allow("kms:CreateAlias", [key, aliases]), allow("iam:GetUser", own))
        assert may(user, "kms:CreateAlias", key) and user.can("CreateAlias", AliasName="alias/team-a", TargetKeyId=key)
        assert may(user, "iam:GetUser") and user.can("GetUser") and not may(user, "iam:GetRole")

    @pytest.mark.parametrize(
        "granted",
        [
            None,
            "keyward:WhoCan",
            "keyward:GetUsage",
            "iam:ListRoles",
            "kms:ListKeys",
            "keyward:SimulateRequest",
            PREVIEW,
        ],
    )
    def test_the_new_actions_follow_the_older_permissions(self, dev, granted):
        key = dev.key()
        calls = {
            "SearchKeys": ({}, ["keyward:GetUsage", "kms:ListKeys"]),
            "SearchIdentities": ({}, ["iam:ListRoles"]),
            "ListKeyAccess": ({"KeyId": key}, ["keyward:WhoCan", "keyward:GetUsage", PREVIEW]),
            "PreviewKeyPolicy": ({"KeyId": key, "PolicyDocument": key_policy()}, [PREVIEW]),
        }
        user = dev.user(allow([f"keyward:{name}" for name in calls] + (granted or "kms:Encrypt").split()))
        for name, (parameters, needed) in calls.items():
            assert may(user, f"keyward:{name}") == (granted in needed)
            if granted in needed:
                act(user, name, **parameters)
            else:
                assert error_of(act, user, name, **parameters).name == "AccessDenied"

    def test_simulate_refuses_actions_without_a_permission_of_their_own(self, dev, operator):
        for action, advice in [("SearchKeys", "kms:ListKeys"), ("CheckPermissions", "every principal")]:
            assert advice in error_of(act, operator, "SimulateRequest", Principal=DEV, ActionName=action).message

    def test_operators_and_bad_input(self, dev, operator):
        found = act(operator, "CheckPermissions")
        assert (found["IsOperator"], found["Region"], found["Permissions"]) == (True, REGION, {})
        assert may(operator, "keyward:SearchKeys") and may(operator, "keyward:ApproveRequest")
        assert not may(operator, "kms:DescribeKey", key_id(dev.key())) and not may(dev, "keyward:ApproveRequest")
        assert "is not an action" in error_of(may, dev, "kms:Nothing").message
        assert error_of(may, dev, "kms:Encrypt", "alias/none").name == "NotFound"

    def test_questions_leave_no_denial_in_the_trail(self, regions, dev):
        key, user = dev.key(), dev.user(allow("kms:ListAliases"))
        assert not may(user, "kms:DisableKey", key)
        keys(user)

        def records():
            lines = regions.keyward("audit", "query", "--principal", user.arn, "--output", "json").splitlines()
            return lines if len(lines) >= 2 else None

        assert not any("denial" in line or "AccessDenied" in line for line in wait_until(records))


def test_commands(regions, dev):
    word = new_name()
    key, user = named_key(dev, word, Tags=tags(**{word: "a=b"})), dev.user(allow(["kms:ListKeys", "iam:ListUsers"]))
    assert f"alias/{word}" in (table := regions.keyward("key", "search", "--tag", f"{word}=a=b")) and "never" in table
    found = json.loads(regions.keyward("key", "search", word, "--unused-since", "2020-01-01", "--output", "json"))
    assert [one["KeyArn"] for one in found["Keys"]] == [key]
    assert "(none)" in regions.keyward("key", "search", word, "--state", "Disabled")
    assert "inline" in regions.keyward("principal", "search", "--principal", f"user/{user.name}")

    env = {name: value for name, value in regions.env[REGION].items() if "OPERATOR" not in name} | user._variables
    for words, shown in [(["key", "search", key_id(key)], key_id(key)), (["principal", "search", "user/dev"], DEV)]:
        result = subprocess.run([regions.binary, *words], env=env, capture_output=True, text=True, check=True)
        assert shown in result.stdout and "?" in result.stdout and "fields are hidden" in result.stderr


def test_the_two_person_rule(regions, dev, tmp_path):
    """It stays on, so this test comes last."""
    key, user = dev.key(), dev.user(allow("kms:*"))
    regions.keyward("principal", "create", f"{IAM}:user/second", "--kind", "operator", "--out", tmp_path / "second")
    regions.keyward("approval", "require", "--allow-gaps", "DisableKey")
    found = permissions(user, "kms:DisableKey", "kms:EnableKey", key=key)
    assert {action: (one["Allowed"], one["NeedsApproval"]) for action, one in found.items()} == {
        "kms:DisableKey": (True, True),
        "kms:EnableKey": (True, False),
    }
    assert "needs a second person" in user.denied("DisableKey", KeyId=key) and user.can("EnableKey", KeyId=key)
