"""Queries that people write for CloudTrail find Keyward's records (docs/govern/audit.md)."""

import datetime
import gzip
import json
import types
import urllib.parse

import jmespath
import pytest
from botocore.exceptions import ClientError
from support import ACCOUNT, REGION, Regions, run
from test_access_commands import IAM, Person, key_policy, policy, statement, trust

GUEST = "444455556666"
# CloudTrail user guide, "CloudTrail record contents" and "CloudTrail userIdentity element".
ALWAYS = {
    "eventVersion",
    "userIdentity",
    "eventTime",
    "eventSource",
    "eventName",
    "awsRegion",
    "sourceIPAddress",
    "requestParameters",
    "responseElements",
    "requestID",
    "eventID",
    "readOnly",
    "eventType",
    "managementEvent",
    "eventCategory",
}
OPTIONAL = {
    "userAgent",
    "errorCode",
    "errorMessage",
    "additionalEventData",
    "resources",
    "recipientAccountId",
    "serviceEventDetails",
    "sharedEventID",
    "tlsDetails",
}
IDENTITY = {"type", "principalId", "arn", "accountId", "accessKeyId", "userName", "sessionContext", "invokedBy"}


def make_calls(dev):
    """Returns what the responses said."""
    own = {"AccessKeyId": dev.env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": dev.env["AWS_SECRET_ACCESS_KEY"]}
    dev("policy attach AdministratorAccess user/dev")
    dev(f"user create guest --account {GUEST}")
    kms, iam, made = dev.aws("kms", own), dev.aws("iam", own), types.SimpleNamespace()
    made.user = iam.create_user(UserName="ada", Tags=[{"Key": "team", "Value": "a"}])["User"]
    made.access_key = iam.create_access_key(UserName="ada")["AccessKey"]
    made.trust = trust(f"arn:aws:iam::{GUEST}:root")
    made.role = iam.create_role(RoleName="app", AssumeRolePolicyDocument=made.trust, MaxSessionDuration=7200)["Role"]
    made.policy = iam.create_policy(PolicyName="read", PolicyDocument=policy(statement("kms:ListKeys")))["Policy"]
    iam.create_policy_version(
        PolicyArn=made.policy["Arn"], PolicyDocument=policy(statement("kms:*")), SetAsDefault=True
    )
    iam.attach_role_policy(RoleName="app", PolicyArn=made.policy["Arn"])
    iam.untag_user(UserName="ada", TagKeys=["team"])
    with pytest.raises(ClientError) as missing:
        iam.get_user(UserName="nobody")
    made.error = missing.value.response["Error"]["Code"]
    for unsupported in [iam.update_user, iam.get_account_summary]:
        with pytest.raises(ClientError, match="InvalidAction"):
            unsupported(UserName="ada")
    own_text = dev.aws("iam", own)
    own_text.meta.events.register("before-call", lambda params, **_: params["body"].update(Action="MyOwnText"))
    with pytest.raises(ClientError, match="InvalidAction"):
        own_text.get_user()

    shared = statement("kms:Encrypt", Principal={"AWS": f"arn:aws:iam::{GUEST}:root"})
    made.key = kms.create_key(Policy=key_policy(shared))["KeyMetadata"]
    arn = made.key["Arn"]
    kms.create_alias(AliasName="alias/shared", TargetKeyId=arn)
    made.grant = kms.create_grant(KeyId=arn, GranteePrincipal=made.user["Arn"], Operations=["Decrypt"])
    kms.retire_grant(KeyId=arn, GrantId=made.grant["GrantId"])
    kms.rotate_key_on_demand(KeyId=arn)
    dev.records("RotateKey", arn)

    dev(f"policy attach AdministratorAccess user/guest --account {GUEST}")
    made.guest_key = dev(f"access-key create arn:aws:iam::{GUEST}:user/guest")
    guest, sts = dev.aws("kms", made.guest_key), dev.aws("sts", made.guest_key)
    made.guest_id = sts.get_caller_identity()["UserId"]
    guest.encrypt(KeyId=arn, Plaintext=b"text")
    with pytest.raises(ClientError):
        guest.disable_key(KeyId=arn)
    made.session = sts.assume_role(
        RoleArn=made.role["Arn"],
        RoleSessionName="job",
        DurationSeconds=900,
        Tags=[{"Key": "team", "Value": "b"}],
        TransitiveTagKeys=["team"],
        PolicyArns=[{"arn": made.policy["Arn"]}],
    )
    dev.aws("kms", made.session["Credentials"]).list_resource_tags(KeyId=arn)
    dev(f"key show {arn}")
    made.dev_id = iam.get_user()["User"]["UserId"]
    kms.schedule_key_deletion(KeyId=arn, PendingWindowInDays=7)
    return made


def query(dev, options=""):
    return [json.loads(line) for line in dev.run(f"audit query --output=json {options}").stdout.splitlines()]


@pytest.fixture(scope="module")
def made(binary):
    with Regions(binary, names=[REGION], flag="--region") as regions:
        dev = Person(regions, regions.env[REGION])
        made = make_calls(dev)
        made.dev, made.query = dev, query(dev)
        run("openssl", "genrsa", "-out", "audit.key", "2048", cwd=regions.data)
        dev("audit export --out export --signing-key audit.key")
        logs = sorted(regions.data.glob("export/AWSLogs/*/CloudTrail/*/*/*/*/*.json.gz"))
        made.export = [event for log in logs for event in json.loads(gzip.decompress(log.read_bytes()))["Records"]]
        yield made


@pytest.fixture(params=["query", "export"])
def find(request, made):
    return lambda expression: jmespath.search(expression, getattr(made, request.param))


def test_who_created_what(made, find):
    key = made.key["KeyId"]
    assert find(f"[?responseElements.keyMetadata.keyId=='{key}'].userIdentity.principalId") == [made.dev_id]
    assert find("[?requestParameters.userName=='ada'].responseElements.user.userId") == [made.user["UserId"]]
    assert find("[?eventName=='CreateRole'].responseElements.role.roleId") == [made.role["RoleId"]]
    assert find("[?eventName=='CreatePolicy'].responseElements.policy.arn") == [made.policy["Arn"]]
    assert find("[].responseElements.policyVersion.[versionId, isDefaultVersion]") == [["v2", True]]
    access_keys = "[?eventSource=='{}'].responseElements.accessKey.[accessKeyId, userName]"
    assert find(access_keys.format("iam.amazonaws.com")) == [[made.access_key["AccessKeyId"], "ada"]]
    assert find(access_keys.format("operator.keyward"))[-1][0] == made.guest_key["AccessKeyId"]
    assert find("[?eventName=='ScheduleKeyDeletion'].responseElements.keyState") == ["PendingDeletion"]
    [document] = find("[].responseElements.role.assumeRolePolicyDocument")
    assert document.startswith("%7B") and json.loads(urllib.parse.unquote(document)) == json.loads(made.trust)
    [created] = find(f"[?responseElements.keyMetadata.keyId=='{key}'].responseElements.keyMetadata.creationDate")
    created = datetime.datetime.strptime(created, "%b %d, %Y, %I:%M:%S %p").replace(tzinfo=datetime.UTC)
    assert created == made.key["CreationDate"].replace(microsecond=0)


def test_parameters_are_nested_and_have_defaults(made, find):
    assert find("[?eventName=='CreateUser'].requestParameters.tags[]") == [{"key": "team", "value": "a"}]
    assert find("[?eventName=='UntagUser'].requestParameters.tagKeys") == [["team"]]
    [parameters, _] = find("[?eventName=='AssumeRole'].requestParameters")
    assert (parameters["transitiveTagKeys"], parameters["policyArns"]) == (["team"], [{"arn": made.policy["Arn"]}])
    assert find("[?eventName=='CreateKey'] | [-1].requestParameters.keySpec") == "SYMMETRIC_DEFAULT"
    assert find("[?eventName=='RetireGrant'].additionalEventData.grantId") == [made.grant["GrantId"]]
    assert find("[?resources[?ends_with(ARN, ':alias/shared')]].eventName") == ["CreateAlias"]


def test_a_session_leads_back_to_whoever_assumed_the_role(made, find):
    [identity] = find("[?eventName=='ListResourceTags'].userIdentity")
    assert identity["principalId"] == made.session["AssumedRoleUser"]["AssumedRoleId"]
    role, context = made.role, identity["sessionContext"]
    issuer = {
        "type": "Role",
        "principalId": role["RoleId"],
        "arn": role["Arn"],
        "accountId": ACCOUNT,
        "userName": "app",
    }
    assert context["sessionIssuer"] == issuer and context["attributes"]["mfaAuthenticated"] == "false"
    datetime.datetime.strptime(context["attributes"]["creationDate"], "%Y-%m-%dT%H:%M:%SZ")
    issued = f"[?responseElements.credentials.accessKeyId=='{identity['accessKeyId']}']"
    assert find(f"{issued}.userIdentity.principalId") == [made.guest_id] * 2
    assert find(f"{issued}.responseElements.assumedRoleUser.arn") == [identity["arn"]] * 2
    assert find(f"{issued} | [0].resources") == [{"accountId": ACCOUNT, "type": "AWS::IAM::Role", "ARN": role["Arn"]}]
    # A caller with a certificate has the same id.
    assert find("[?eventName=='DescribeKey'] | [-1].userIdentity.principalId") == made.dev_id


@pytest.mark.parametrize("name", ["Encrypt", "AssumeRole"])
def test_both_accounts_have_an_event(made, find, name):
    caller, owner = find(f"[?eventName=='{name}' && userIdentity.accountId=='{GUEST}']")
    assert (caller["recipientAccountId"], owner["recipientAccountId"]) == (GUEST, ACCOUNT)
    assert owner["userIdentity"] == {"type": "AWSAccount", "principalId": made.guest_id, "accountId": GUEST}
    assert caller["sharedEventID"] == owner["sharedEventID"] and caller["eventID"] != owner["eventID"]
    assert caller["requestID"] == owner["requestID"] and "AdministratorAccess" not in json.dumps(owner)
    assert owner["eventID"] in [event["eventID"] for event in query(made.dev, f"--event {name} --cloudtrail")]


def test_errors_and_service_events(made, find):
    assert find("[?eventName=='DisableKey'].[errorCode, recipientAccountId, sharedEventID]") == [
        ["AccessDenied", GUEST, None]
    ]
    assert find("[?requestParameters.userName=='nobody'].errorCode") == [made.error] == ["NoSuchEntity"]
    [rotated] = find(f"[?eventName=='RotateKey' && serviceEventDetails.keyId=='{made.key['KeyId']}']")
    assert (rotated["sourceIPAddress"], rotated["recipientAccountId"]) == ("AWS Internal", ACCOUNT)
    assert len(rotated["requestID"]) == 36 and rotated["userIdentity"]["accountId"] == ACCOUNT


def test_an_unsupported_action_has_its_name_if_aws_has_it(find):
    expected = [["UpdateUser", False], ["GetAccountSummary", True], ["Unknown", True]]
    assert find("[?errorCode=='InvalidAction'].[eventName, readOnly]") == expected


def test_a_call_without_tls_has_no_tls_details(made):
    assert "tlsDetails" not in query(made.dev, "--event CreateRole --cloudtrail")[0]
    assert query(made.dev, "--event CreateRole")[0]["tlsDetails"]["tlsVersion"] == "none"
    assert set(jmespath.search("[].tlsDetails.tlsVersion", made.export)) == {"TLSv1.3"}


def test_a_filter_takes_the_name_from_a_policy_and_warns_of_a_short_principal(made):
    for name in ["kms:Encrypt", "iam:CreateRole", "sts:AssumeRole"]:
        assert query(made.dev, f"--event {name}") == query(made.dev, f"--event {name[4:]}") != []
    assert "whole ARN" in made.dev.fails("audit query --principal dev --output=json", status=2)


def test_an_export_has_only_cloudtrails_members(made):
    for event in made.export:
        assert ALWAYS <= event.keys() <= ALWAYS | OPTIONAL and event["userIdentity"].keys() <= IDENTITY, event
        assert event["userIdentity"].get("sessionContext", {}).keys() <= {"sessionIssuer", "attributes"}
        assert not any("." in name for name in event["requestParameters"] or {}) and event.get("resources") != []
        assert "accessKeyId" not in (event["responseElements"] or {})
        datetime.datetime.strptime(event["eventTime"], "%Y-%m-%dT%H:%M:%SZ")
    typed = "[?eventName=='AssumeRole'] | [0].[requestParameters.durationSeconds, readOnly]"
    assert jmespath.search(typed, made.export) == [900, True]
    assert jmespath.search("[?requestParameters.setAsDefault==`true`].eventName", made.export) == [
        "CreatePolicyVersion"
    ]
    assert jmespath.search("[?eventName=='RotateKey'].userIdentity.invokedBy", made.export) == ["AWS Internal"]


def test_a_query_keeps_the_members_of_0_1_0(made):
    event = query(made.dev, "--event AssumeRole")[0]
    assert event["requestParameters"].items() >= {"tags.member.1.Key": "team", "durationSeconds": "900"}.items()
    assert event["responseElements"]["accessKeyId"] == made.session["Credentials"]["AccessKeyId"]
    for error in ["NotFoundException", "NoSuchEntity", "NoSuchEntityException"]:
        assert len(query(made.dev, f"--event GetUser --error {error}")) == 1
    for options in ["--limit 1", f"--principal arn:aws:iam::{GUEST}:user/guest"]:
        assert query(made.dev, f"--event AssumeRole {options}") == [event]
    assert query(made.dev, f"--principal {IAM}:user/dev --event DescribeKey")[-1]["userIdentity"]["userName"] == "dev"


def test_no_record_has_a_secret(made):
    files = b"".join(path.read_bytes() for path in made.dev.regions.data.glob("**/data/audit/audit-*"))
    credentials = made.session["Credentials"]
    assert credentials["AccessKeyId"].encode() in files
    secrets = [one["SecretAccessKey"] for one in [credentials, made.access_key, made.guest_key]]
    for secret in [*secrets, credentials["SessionToken"], made.grant["GrantToken"]]:
        assert secret.encode() not in files
