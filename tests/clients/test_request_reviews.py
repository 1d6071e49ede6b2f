"""What an approver without permissions sees of changes in IAM and of deletions (docs/govern/approvals.md)."""

from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError
from console_support import Console
from parity.access import allow, policy
from support import REGION, Regions
from test_access_commands import IAM, Person, find
from test_key_access import person_with

GUARDED = "UpdateAssumeRolePolicy PutRolePolicy AttachGroupPolicy SetDefaultPolicyVersion ScheduleKeyDeletion"
GITHUB = "token.actions.githubusercontent.com"


def trust(principal, action="sts:AssumeRole", **more):
    return policy({"Effect": "Allow", "Action": action, "Principal": principal, **more})


@pytest.fixture(scope="module")
def people(binary):
    with Regions(binary, names=[REGION]) as regions:
        operator = Person(regions, regions.env[REGION])
        author, approver = (person_with(operator, allow(action)) for action in ["*", "kms:GenerateRandom"])
        iam = author.aws("iam", operator(f"access-key create {author.arn}"))
        key = author("key create --alias alias/orders")["Arn"]
        operator(f"principal create {operator.person('second').arn} --kind operator --out second")
        operator(
            f"approval require --allow-gaps {GUARDED} CreateUser RemoveUserFromGroup CreateKey --approver {approver.arn}"
        )
        yield SimpleNamespace(author=author, approver=approver, iam=iam, key=key)


def asks(call, **parameters):
    with pytest.raises(ClientError, match="second person") as refused:
        call(**parameters)
    return find(r"approval id (\w{16})", str(refused.value))


def views(people, request):
    """Returns what the command line and the console show before the exact request."""
    approver = people.approver
    with Console(approver.regions.binary, approver.env, cwd=approver.regions.data) as console:
        page = console.client.get(f"/approvals/{request}").text
    return approver.run(f"approval show {request}").stdout.split("ApprovalId")[0], page.split("The exact request")[0]


def reviewed(people, request):
    return people.approver(f"approval show {request}")["Review"]["Policies"][0]


def is_open(people, request):
    return people.approver(f"approval show {request}")["Approval"]["Status"] != "Void"


def test_a_trust_policy_shows_its_lines_its_warnings_and_who_gains(people):
    people.iam.create_role(RoleName="open", AssumeRolePolicyDocument=trust({"AWS": people.author.arn}))
    request = asks(people.iam.update_assume_role_policy, RoleName="open", PolicyDocument=trust({"AWS": "*"}))
    review = reviewed(people, request)
    own = people.author("policy lint --type trust --file -", stdin=review["New"], status=None)
    assert [it["Message"] for it in review["Warnings"]] == [it["Message"] for it in own["Warnings"]] != []
    assert review["Affected"][0] == {"Name": "*", "Effect": "GainsRole"}
    assert {"Name": people.author.arn, "Effect": "KeepsRole"} in review["Affected"]
    for view in views(people, request):
        assert f'"{people.author.arn}"' in view and "verybody" in view and review["Warnings"][0]["Rule"] in view
    assert people.author(f"approval show {request}")["Review"] is None


def test_tokens_are_named_with_the_claim_that_limits_their_owner(people):
    people.iam.create_role(RoleName="ci", AssumeRolePolicyDocument=trust({"AWS": people.author.arn}))
    provider, owner = f"{IAM}:oidc-provider/{GITHUB}", {"StringEquals": {f"{GITHUB}:repository_owner_id": "7"}}
    new = trust({"Federated": provider}, "sts:AssumeRoleWithWebIdentity", Condition=owner)
    request = asks(people.iam.update_assume_role_policy, RoleName="ci", PolicyDocument=new)
    assert reviewed(people, request)["Affected"] == [
        {"Name": f'"*" of {provider} with the trusted repository_owner_id', "Effect": "GainsRole"},
        {"Name": people.author.arn, "Effect": "LosesRole"},
    ]


def test_a_role_is_shown_with_those_who_reach_it_through_another(people):
    def role(name, trusted):
        return people.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust({"AWS": trusted}))["Role"]["Arn"]

    outer = role("outer", "*")
    inner, closed = role("inner", outer), role("closed", people.author.arn)
    decrypts = policy(allow("kms:Decrypt"))
    request = asks(people.iam.put_role_policy, RoleName="inner", PolicyName="use", PolicyDocument=decrypts)
    [affected] = reviewed(people, request)["Affected"]
    assert {"*", outer} <= set(affected["Assumers"]["Names"]) and not affected["Assumers"]["IsPartial"]
    line, page = views(people, request)
    assert f"everybody can assume {inner}" in line and "Everybody in any other account can assume this role" in page
    people.approver(f"approval deny {request}")

    session = inner.replace(":iam:", ":sts:").replace(":role/", ":assumed-role/") + "/job"
    request = people.author.asks("key create --policy -", stdin=policy(allow("kms:*", to=[session, people.author.arn])))
    assert [it.get("Assumers") for it in reviewed(people, request)["Affected"]] == [None, affected["Assumers"]]
    people.approver(f"approval deny {request}")

    new, command = policy(allow("kms:Decrypt", to=[inner, closed])), f"policy preview {people.key} -"
    found = {row["Arn"]: row.get("Assumers") for row in people.author(command, stdin=new)["Changes"]}
    assert found[inner] == affected["Assumers"] and found[closed]["Names"] == [people.author.arn]
    assert found[people.author.arn] is None
    assert f"everybody can assume {inner}" in people.author.run(command, stdin=new).stdout


def test_only_requests_whose_policy_has_changed_end(people):
    def put(name, action):
        return {"RoleName": "app", "PolicyName": name, "PolicyDocument": policy(allow(action))}

    people.iam.create_role(RoleName="app", AssumeRolePolicyDocument=trust({"AWS": people.author.arn}))
    calls = [put("a", "kms:Encrypt"), put("a", "kms:Decrypt"), put("b", "kms:Sign")]
    requests = [asks(people.iam.put_role_policy, **call) for call in calls]
    for request in requests:
        people.approver(f"approval approve {request}")
    people.iam.put_role_policy(**calls[0])
    people.iam.put_role_policy(**calls[2])
    assert reviewed(people, asks(people.iam.put_role_policy, **calls[1]))["Present"] == calls[0]["PolicyDocument"]
    broken = asks(people.iam.put_role_policy, **calls[0] | {"PolicyDocument": "{"})
    assert all("invalid" in view for view in views(people, broken))


def test_an_attached_policy_cannot_be_exchanged_after_its_approval(people):
    iam, harmless = people.iam, policy(allow("kms:ListKeys"))
    arn = iam.create_policy(PolicyName="shared", PolicyDocument=harmless)["Policy"]["Arn"]
    group = iam.create_group(GroupName="team")["Group"]["Arn"]
    iam.add_user_to_group(GroupName="team", UserName=people.author.name)
    request = asks(iam.attach_group_policy, GroupName="team", PolicyArn=arn)
    review = reviewed(people, request)
    assert review["New"] == harmless and [it["Name"] for it in review["Affected"]] == [group, people.author.arn]
    people.approver(f"approval approve {request}")
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(allow("kms:*")), SetAsDefault=True)
    assert not is_open(people, request)
    back = reviewed(people, asks(iam.set_default_policy_version, PolicyArn=arn, VersionId="v1"))
    assert "kms:*" in back["Present"] and back["New"] == harmless


def test_a_boundary_and_the_policies_of_a_group_are_shown_and_cannot_be_exchanged(people):
    iam, narrow = people.iam, policy(allow("kms:ListAliases"))
    arn = iam.create_policy(PolicyName="limit", PolicyDocument=narrow)["Policy"]["Arn"]
    iam.create_group(GroupName="crew")
    iam.put_group_policy(GroupName="crew", PolicyName="own", PolicyDocument=narrow)
    bounded = asks(iam.create_user, UserName="new", PermissionsBoundary=arn)
    leaving = asks(iam.remove_user_from_group, GroupName="crew", UserName=people.author.name)
    assert reviewed(people, bounded)["New"] == reviewed(people, leaving)["Present"] == narrow
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(allow("*")), SetAsDefault=True)
    assert [is_open(people, request) for request in [bounded, leaving]] == [False, True]
    iam.put_group_policy(GroupName="crew", PolicyName="more", PolicyDocument=narrow)
    assert not is_open(people, leaving)


def test_the_policy_of_a_new_key_names_everybody(people):
    text = policy(allow("kms:*", to=people.author.arn), allow("kms:Decrypt", to="*"))
    review = reviewed(people, people.author.asks("key create --policy -", stdin=text))
    assert [it["Name"] for it in review["Affected"]] == ["*", people.author.arn] and review["Warnings"]


def test_a_deletion_shows_users_aliases_and_grants(people):
    key = people.key
    people.author(f"key encrypt {key}")
    people.author(f"grant create {key} {IAM}:user/dev Decrypt")
    request = people.author.asks(f"key schedule-deletion {key}")
    assert people.approver(f"approval show {request}")["Review"]["Deletion"].get("LastUsed")
    for view in views(people, request):
        assert all(text in view for text in ["alias/orders", "user/dev", "Encrypt", people.author.name]), view
