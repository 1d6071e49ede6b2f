"""The actions of IAM. `test_authorization.py` tests the decisions."""
import json
import re

from support import ACCOUNT

from . import actions, each, shows
from .access import BUILT_IN, DEV, allow, iam_tags, name_of, new_name, policy, root, trust
from .client import is_near

HOLDERS = ["User", "Group", "Role"]
KINDS = [*HOLDERS, "Policy"]
DOCUMENT = policy(allow("kms:Encrypt", StringEquals={"kms:EncryptionContext:text": "<a> & b+c%20ü"}))
ABSENT = ["ListMFADevices", "ListSSHPublicKeys", "ListServiceSpecificCredentials", "ListSigningCertificates"]


def for_kinds(patterns, kinds=KINDS):
    return [pattern.format(kind) for pattern in patterns.split() for kind in kinds]


def creation(kind, name):
    document = dict(Role=dict(AssumeRolePolicyDocument=trust(DEV)), Policy=dict(PolicyDocument=DOCUMENT))
    return {f"{kind}Name": name, **document.get(kind, {})}


def create(kms, kind, **request):
    """Creates an entity, and returns the parameter that names it."""
    arn = kms.call(f"Create{kind}", **creation(kind, new_name()), **request)[kind]["Arn"]
    return dict(PolicyArn=arn) if kind == "Policy" else {f"{kind}Name": name_of(arn)}


def listed(kms, action, member=None, **request):
    """Reads a list in pages of one item. Returns the items, or the sorted values of one member."""
    items = []
    while True:
        page = kms.call(action, MaxItems=1, **request)
        new = [item for value in page.values() if isinstance(value, list) for item in value]
        assert len(new) <= 1 and page["IsTruncated"] == ("Marker" in page)
        items += new
        if not page["IsTruncated"]:
            return sorted(item[member] for item in items) if member else items
        request["Marker"] = page["Marker"]


def test_parameters_are_those_of_aws(kms):
    values = dict(string="x" * 20, integer=3600, boolean=True, list=[dict(ProviderArn="x" * 20)],
                  structure=dict(SubjectSourceKey="x"))
    for name, action in actions.ACTIONS.items():
        shape = actions.model(name).input_shape
        assert set(action.required) == set(shape.required_members) and set(action.optional) <= set(shape.members), name
        if action.required:
            kms.fails("Validation", name)
        for parameter in actions.unsupported(name):
            request = {member: values[shape.members[member].type_name] for member in [parameter, *action.required]}
            assert parameter in kms.fails("Validation", name, **request).message


@shows(*for_kinds("Create{} Get{} Delete{} List{}s"), "ListPolicies")
@each("kind, id_prefix", list(zip(KINDS, ["AIDA", "AGPA", "AROA", "ANPA"])))
def test_life_cycle(kms, regions, kind, id_prefix):
    path, list_action = f"/{new_name()}/a/", "ListPolicies" if kind == "Policy" else f"List{kind}s"
    names = [create(kms, kind, Path=path) for _ in range(2)]
    first, second = (kms.call(f"Get{kind}", **name)[kind] for name in names)
    assert first["Arn"] == f"arn:aws:iam::{ACCOUNT}:{kind.lower()}{path}{first[f'{kind}Name']}"
    assert re.fullmatch(id_prefix + "[A-Z0-9]{12,}", first[f"{kind}Id"]) and first[f"{kind}Id"] != second[f"{kind}Id"]
    assert first["Path"] == path and is_near(first["CreateDate"], regions.time_in())
    assert listed(kms, list_action, "Arn", PathPrefix=path[:-2]) == sorted([first["Arn"], second["Arn"]])
    # Names are unique in an account, whatever their case and path.
    kms.fails("AlreadyExists", f"Create{kind}", **creation(kind, first[f"{kind}Name"].upper()))
    kms.fails("Validation", f"Create{kind}", **creation(kind, "a b"))
    kms.call(f"Delete{kind}", **names[0])
    for action in [f"Get{kind}", f"Delete{kind}"]:
        kms.fails("NotFound", action, **names[0])
    assert listed(kms, list_action, "Arn", PathPrefix=path) == [second["Arn"]]


@shows(*for_kinds("Create{} Tag{} Untag{} List{}Tags"))
@each("kind", ["User", "Role", "Policy"])
def test_tags(kms, kind):
    name = create(kms, kind, Tags=iam_tags(a="1", b="2", c="ü"))
    kms.call(f"Tag{kind}", Tags=iam_tags(b="", d="4"), **name)
    kms.call(f"Untag{kind}", TagKeys=["a", "absent"], **name)
    kms.fails("LimitExceeded", f"Tag{kind}", Tags=iam_tags(**{f"t{n}": "" for n in range(48)}), **name)
    expected = iam_tags(b="", c="ü", d="4")
    assert listed(kms, f"List{kind}Tags", **name) == kms.call(f"Get{kind}", **name)[kind]["Tags"] == expected


@shows(*for_kinds("Put{}Policy Get{}Policy List{}Policies Delete{}Policy"))
@each("kind", HOLDERS)
def test_inline_policies(kms, kind):
    name = create(kms, kind)
    for policy_name, document in [("a", policy(allow("kms:Sign"))), ("a", DOCUMENT), ("b", DOCUMENT)]:
        kms.call(f"Put{kind}Policy", PolicyName=policy_name, PolicyDocument=document, **name)
        assert kms.call(f"Get{kind}Policy", PolicyName=policy_name, **name) == dict(
            name, PolicyName=policy_name, PolicyDocument=json.loads(document))
    assert listed(kms, f"List{kind}Policies", **name) == ["a", "b"]
    kms.call(f"Delete{kind}Policy", PolicyName="a", **name)
    for action in [f"Get{kind}Policy", f"Delete{kind}Policy"]:
        kms.fails("NotFound", action, PolicyName="a", **name)
    kms.fails("DeleteConflict", f"Delete{kind}", **name)


@shows(*for_kinds("Attach{}Policy Detach{}Policy ListAttached{}Policies"), "ListEntitiesForPolicy", "ListPolicies")
@each("kind", HOLDERS)
def test_attachments(kms, kind):
    path, built_in = f"/{new_name()}/", BUILT_IN + "KeywardKeyUser"
    name, other = create(kms, kind, Path=path), create(kms, "Role" if kind == "User" else "User")
    arn, _ = (create(kms, "Policy", Path=path)["PolicyArn"] for _ in range(2))
    for attached in [arn, arn, built_in]:
        kms.call(f"Attach{kind}Policy", PolicyArn=attached, **name)
    kms.call("AttachRolePolicy" if kind == "User" else "AttachUserPolicy", PolicyArn=arn, **other)
    kms.fails("NotFound", f"Attach{kind}Policy", PolicyArn=arn + "x", **name)
    assert listed(kms, f"ListAttached{kind}Policies", "PolicyArn", **name) == [arn, built_in]
    assert listed(kms, f"ListAttached{kind}Policies", "PolicyArn", PathPrefix=path, **name) == [arn]
    assert listed(kms, "ListPolicies", "Arn", Scope="Local", PathPrefix=path, OnlyAttached=True) == [arn]
    assert listed(kms, "ListPolicies", Scope="AWS", PathPrefix=path) == []
    assert len(listed(kms, "ListEntitiesForPolicy", PolicyArn=arn)) == 2
    assert kms.GetPolicy(PolicyArn=arn)["Policy"]["AttachmentCount"] == 2
    for only in [dict(EntityFilter=kind), dict(PathPrefix=path)]:
        assert listed(kms, "ListEntitiesForPolicy", f"{kind}Name", PolicyArn=arn, **only) == list(name.values())
    kms.fails("DeleteConflict", "DeletePolicy", PolicyArn=arn)
    kms.fails("DeleteConflict", f"Delete{kind}", **name)
    kms.call(f"Detach{kind}Policy", PolicyArn=arn, **name)
    kms.fails("NotFound", f"Detach{kind}Policy", PolicyArn=arn, **name)


@shows(*for_kinds("Create{} Put{}PermissionsBoundary Delete{}PermissionsBoundary", ["User", "Role"]),
       "ListEntitiesForPolicy", "ListPolicies")
@each("kind", ["User", "Role"])
def test_boundaries(kms, kind):
    def boundary():
        return kms.call(f"Get{kind}", **name)[kind].get("PermissionsBoundary", {}).get("PermissionsBoundaryArn")

    path = f"/{new_name()}/"
    first, second = (create(kms, "Policy", Path=path)["PolicyArn"] for _ in range(2))
    name = create(kms, kind, PermissionsBoundary=first)
    kms.fails("NotFound", f"Put{kind}PermissionsBoundary", PermissionsBoundary=first + "x", **name)
    assert boundary() == first
    kms.call(f"Put{kind}PermissionsBoundary", PermissionsBoundary=second, **name)
    assert boundary() == second
    assert listed(kms, "ListPolicies", "Arn", PathPrefix=path, PolicyUsageFilter="PermissionsBoundary") == [second]
    for usage, count in [("PermissionsBoundary", 1), ("PermissionsPolicy", 0)]:
        assert len(listed(kms, "ListEntitiesForPolicy", PolicyArn=second, PolicyUsageFilter=usage)) == count
    kms.fails("DeleteConflict", "DeletePolicy", PolicyArn=second)
    kms.call(f"Delete{kind}PermissionsBoundary", **name)
    assert boundary() is None


@shows("AddUserToGroup", "RemoveUserFromGroup", "GetGroup", "ListGroupsForUser")
def test_groups(kms):
    users, groups = [create(kms, "User") for _ in range(2)], [create(kms, "Group") for _ in range(11)]
    for user, group in [(users[1], groups[0]), *((users[0], group) for group in groups[:10])]:
        kms.AddUserToGroup(**user, **group)
    kms.fails("LimitExceeded", "AddUserToGroup", **users[0], **groups[10])
    kms.fails("NotFound", "AddUserToGroup", UserName="unknown", **groups[0])
    assert listed(kms, "GetGroup", "UserName", **groups[0]) == sorted(user["UserName"] for user in users)
    assert len(set(listed(kms, "ListGroupsForUser", "Arn", **users[0]))) == 10
    kms.fails("DeleteConflict", "DeleteGroup", **groups[0])
    kms.fails("DeleteConflict", "DeleteUser", **users[1])
    kms.RemoveUserFromGroup(**users[1], **groups[0])
    assert listed(kms, "ListGroupsForUser", **users[1]) == []


@shows("CreateRole", "UpdateRole", "UpdateRoleDescription", "UpdateAssumeRolePolicy")
def test_roles(kms):
    state = dict(Description="first", MaxSessionDuration=7200)
    name = create(kms, "Role", **state)
    assert kms.GetRole(**name)["Role"].items() >= state.items()
    for action, change in [("UpdateRole", dict(MaxSessionDuration=43_200)), ("UpdateRole", dict(Description="<&>")),
                           ("UpdateRoleDescription", dict(Description="third"))]:
        kms.call(action, **name, **change)
        state |= change
        assert kms.GetRole(**name)["Role"].items() >= state.items()
    kms.UpdateAssumeRolePolicy(PolicyDocument=trust(root()), **name)
    assert kms.GetRole(**name)["Role"]["AssumeRolePolicyDocument"] == json.loads(trust(root()))


@shows("CreatePolicy", "ListPolicyVersions", *for_kinds("{}PolicyVersion", ["Create", "Get", "SetDefault", "Delete"]))
def test_policy_versions(kms):
    name, document = create(kms, "Policy", Description="text"), policy(allow("kms:Sign"))
    for number in range(2, 6):
        version = kms.CreatePolicyVersion(PolicyDocument=document, SetAsDefault=number == 3, **name)["PolicyVersion"]
        assert (version["VersionId"], version["IsDefaultVersion"]) == (f"v{number}", number == 3)
    kms.fails("LimitExceeded", "CreatePolicyVersion", PolicyDocument=document, **name)
    assert kms.GetPolicy(**name)["Policy"].items() >= dict(DefaultVersionId="v3", Description="text").items()
    kms.SetDefaultPolicyVersion(VersionId="v1", **name)
    version = kms.GetPolicyVersion(VersionId="v1", **name)["PolicyVersion"]
    assert version["IsDefaultVersion"] and version["Document"] == json.loads(DOCUMENT)
    kms.fails("DeleteConflict", "DeletePolicyVersion", VersionId="v1", **name)
    kms.fails("DeleteConflict", "DeletePolicy", **name)
    kms.DeletePolicyVersion(VersionId="v5", **name)
    kms.fails("NotFound", "SetDefaultPolicyVersion", VersionId="v5", **name)
    kms.CreatePolicyVersion(PolicyDocument=document, **name)
    assert listed(kms, "ListPolicyVersions", "VersionId", **name) == ["v1", "v2", "v3", "v4", "v6"]


@shows("CreateAccessKey", "ListAccessKeys", "GetAccessKeyLastUsed", "UpdateAccessKey", "DeleteAccessKey")
def test_access_keys(kms):
    user = create(kms, "User")
    keys = [kms.CreateAccessKey(**user)["AccessKey"] for _ in range(2)]
    kms.fails("LimitExceeded", "CreateAccessKey", **user)
    kms.fails("DeleteConflict", "DeleteUser", **user)
    client, name = kms.with_credentials(keys[0]), dict(AccessKeyId=keys[0]["AccessKeyId"])
    usage = kms.GetAccessKeyLastUsed(**name)
    assert usage["UserName"] == user["UserName"] and "LastUsedDate" not in usage["AccessKeyLastUsed"]
    kms.UpdateAccessKey(Status="Inactive", **name, **user)
    assert listed(kms, "ListAccessKeys", "Status", **user) == ["Active", "Inactive"]
    client.fails("UnrecognizedClient", "GetCallerIdentity")
    kms.UpdateAccessKey(Status="Active", **name, **user)
    assert name_of(client.GetCallerIdentity()["Arn"]) == user["UserName"]
    kms.DeleteAccessKey(**name, **user)
    client.fails("UnrecognizedClient", "GetCallerIdentity")
    assert listed(kms, "ListAccessKeys", "AccessKeyId", **user) == [keys[1]["AccessKeyId"]]


@shows(*ABSENT, "ListInstanceProfilesForRole", "ListVirtualMFADevices", "DeleteLoginProfile", "ListAccountAliases",
       "GetLoginProfile", "GetInstanceProfile")
def test_absent_objects(kms):
    for action in ABSENT:
        assert listed(kms, action, UserName="dev") == []
        kms.fails("NotFound", action, UserName="unknown")
    assert listed(kms, "ListServiceSpecificCredentials", ServiceName="codecommit.amazonaws.com") == []
    assert listed(kms, "ListInstanceProfilesForRole", **create(kms, "Role")) == []
    assert listed(kms, "ListVirtualMFADevices", AssignmentStatus="Any") == []
    assert listed(kms, "ListAccountAliases") == []
    kms.fails("NotFound", "DeleteLoginProfile", UserName="dev")
    kms.fails("NotFound", "GetLoginProfile", UserName="dev")
    kms.fails("NotFound", "GetInstanceProfile", InstanceProfileName="web")
