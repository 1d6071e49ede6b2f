"""What the audit trail says about large requests, lost callers and floods, and what a denial reveals."""

import collections
import contextlib
import hashlib
import json
import re

import grpc
import pytest
import stubs
from parity import actions
from parity.access import OTHER_ACCOUNT, Caller, allow, new_name, policy, root, trust
from parity.client import error_name
from parity.protocols import Grpc, KmsError
from parity.table import Evidence
from support import ACCOUNT, REGION, Regions, wait_until

PADDED_POLICY = " " * 17_000 + policy(allow("kms:Decrypt"))


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION], flag="--region") as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("grpc", regions, Evidence("records", "grpc", shown=set()))


def user_in(dev, account, path=""):
    return dev.principal(f"arn:aws:iam::{account}:user/{path}{new_name()}", "user")


def query(regions, *options):
    return [json.loads(line) for line in regions.keyward("audit", "query", "--output=json", *options).splitlines()]


def trail_of(regions, caller, event):
    """Returns the outcomes of a caller's calls: those with a record, and those in summaries."""
    recorded, summarized = collections.Counter(), collections.Counter()
    for record in query(regions, "--principal", caller.arn, "--event", event):
        if record["eventName"] != "SummarizeCalls":
            recorded[record.get("errorCode")] += 1
        for calls in record.get("serviceEventDetails", {}).get("calls", []):
            if (calls["principalArn"], calls["eventName"]) == (caller.arn, event):
                summarized[calls.get("errorCode")] += calls["count"]
    return recorded, summarized


def use_up_budget(caller):
    """Makes invalid calls whose records would have 24 MB. Returns their number."""
    for _ in range(1500):
        assert error_name(caller.attempt("CreateKey", Description="x" * 15_000)) == "Validation"
    return 1500


def test_a_large_request_that_is_rejected_names_its_target(regions, dev):
    stranger, name = dev.user(), new_name()
    request = {"UserName": name, "PolicyName": "padded", "PolicyDocument": PADDED_POLICY}
    stranger.denied("PutUserPolicy", **request)
    dev.fails("NotFound", "PutUserPolicy", **request)
    records = [record["requestParameters"] for record in query(regions, "--event", "PutUserPolicy")][-2:]
    ending = f"...[{len(PADDED_POLICY)} bytes, SHA-256 {hashlib.sha256(PADDED_POLICY.encode()).hexdigest()}]"
    assert [(one.get("userName"), one.get("policyName")) for one in records] == [(name, "padded")] * 2
    assert [one["policyDocument"].lstrip() for one in records] == [ending] * 2

    stranger.denied("PutKeyPolicy", KeyId=(key := dev.key()), Policy=PADDED_POLICY)
    assert query(regions, "--event", "PutKeyPolicy")[-1]["requestParameters"]["keyId"] == key


def test_a_change_is_recorded_in_full_if_its_caller_is_gone(regions, dev):
    user = dev.user()
    stub = stubs.access_services.AccessServiceStub(stubs.channels(regions.env[REGION])[0])
    stub.CallAction(stubs.access_messages.CallActionRequest(Action="GetCallerIdentity"), wait_for_ready=True)

    def records():
        found = query(regions, "--event", "PutUserPolicy")
        return [record for record in found if record["requestParameters"].get("userName") == user.name]

    def is_applied_with_unknown_outcome():
        for step in range(1, 20):
            parameters = {"UserName": user.name, "PolicyName": f"p{step}", "PolicyDocument": PADDED_POLICY}
            message = stubs.access_messages.CallActionRequest(Action="PutUserPolicy", Parameters=parameters)
            with contextlib.suppress(grpc.RpcError):
                stub.CallAction(message, timeout=step / 2000)
        applied = dev.ListUserPolicies(UserName=user.name)["PolicyNames"]
        return any(
            record["additionalEventData"]["keyward"].get("outcomeUnknown")
            and record["requestParameters"]["policyDocument"] == PADDED_POLICY
            and record["requestParameters"]["policyName"] in applied
            for record in records()
        )

    wait_until(is_applied_with_unknown_outcome)
    applied = set(dev.ListUserPolicies(UserName=user.name)["PolicyNames"])
    wait_until(lambda: applied <= {record["requestParameters"]["policyName"] for record in records()})


def test_a_flood_is_summarized_and_hides_no_permitted_call_and_no_other_account(regions, dev):
    flooder, neighbor = user_in(dev, "100000000001"), user_in(dev, "100000000002")
    administrator = dev.principal(f"arn:aws:iam::100000000001:user/{new_name()}", "administrator")
    calls = use_up_budget(flooder)
    for _ in range(200):
        flooder.GetCallerIdentity()
    for _ in range(30):
        neighbor.denied("CreateKey")
        flooder.GenerateRandom(NumberOfBytes=1)
        administrator.fails("MalformedPolicyDocument", "CreateKey", Policy="{}" + " " * 9000)
    wait_until(lambda: sum(part.total() for part in trail_of(regions, flooder, "CreateKey")) == calls)
    recorded, summarized = trail_of(regions, flooder, "CreateKey")
    assert 900 < recorded.total() < calls and summarized
    wait_until(lambda: sum(part.total() for part in trail_of(regions, flooder, "GetCallerIdentity")) == 200)
    assert trail_of(regions, flooder, "GetCallerIdentity")[1]
    assert trail_of(regions, flooder, "GenerateRandom") == ({None: 30}, {})
    assert trail_of(regions, administrator, "CreateKey") == ({"MalformedPolicyDocumentException": 30}, {})
    assert trail_of(regions, neighbor, "CreateKey") == ({"AccessDenied": 30}, {})
    regions.keyward("audit", "verify")


@pytest.mark.parametrize("protocol", ["grpc", "aws"])
def test_throttled_calls_of_sts_are_in_the_trail(regions, dev, protocol):
    caller = user_in(dev, "100000000003")
    if protocol == "aws":
        caller = dev.with_access_key(caller.arn)
    else:
        stub = stubs.access_services.AccessServiceStub(stubs.channels(regions.env[REGION] | caller._variables)[0])
    message = stubs.access_messages.CallActionRequest(Action="GetCallerIdentity")

    def some_errors():
        if protocol == "aws":
            return [(name := error_name(caller.attempt("GetCallerIdentity"))) and f"{name}Exception"]
        calls = [stub.CallAction.future(message, wait_for_ready=True) for _ in range(50)]
        return [call.exception() and stubs.error_detail(call).Code for call in calls]

    expected = collections.Counter()
    while expected["ThrottlingException"] < 20:
        expected.update(some_errors())
        assert expected.total() < 20_000
    wait_until(lambda: sum(trail_of(regions, caller, "GetCallerIdentity"), collections.Counter()) == expected)


def test_a_service_s_flood_is_charged_to_the_signer(regions, dev):
    service = dev.service()
    signer, other = (dev.with_access_key(user_in(dev, account).arn) for account in ["100000000004", "100000000005"])
    action, allowed, denied = service.name.split(".")[0] + ":Delete", "arn:aws:x:::allowed/", "arn:aws:x:::denied"

    def ask(caller, *resources):
        return service.AuthorizeRequest(
            **caller.signature_for(service.name),
            ActionName=action,
            Resources=resources,
            ResourcePolicy=policy(allow(action, allowed + "*", to=caller.arn)),
        )["Denials"]

    use_up_budget(signer)
    names = [f"{allowed}{number:0100}" for number in range(20)]
    for _ in range(100):
        assert ask(signer, denied) and ask(other, denied)
    assert len(ask(signer, *names, denied)) == 1
    wait_until(lambda: sum(part.total() for part in trail_of(regions, signer, "AuthorizeRequest")) == 101)
    assert trail_of(regions, signer, "AuthorizeRequest")[1]
    assert trail_of(regions, other, "AuthorizeRequest") == ({"AccessDenied": 100}, {})
    # The service goes on with the resources that are allowed.
    last = query(regions, "--principal", signer.arn, "--event", action)[-1]
    assert set(names) <= set(last["requestParameters"].values())


def test_a_denial_is_the_same_whether_another_account_s_entity_exists_or_not(regions, dev):
    name = new_name()
    user = dev.CreateUser(UserName=name, Path="/secret/")["User"]["Arn"]
    dev.CreateGroup(GroupName=name, Path="/secret/")
    dev.role(trust(root()), RoleName=name, Path="/secret/")
    dev.CreatePolicy(PolicyName=name, PolicyDocument=policy(allow("kms:*")))
    key = dev.with_access_key(user).credentials["AccessKeyId"]
    connection = Grpc(regions.env[REGION] | user_in(dev, OTHER_ACCOUNT)._variables)

    def denial(action, name, key, account):
        values = {
            "UserName": name,
            "GroupName": name,
            "RoleName": name,
            "PolicyName": name,
            "AccessKeyId": key,
            "PolicyArn": f"arn:aws:iam::{ACCOUNT}:policy/{name}",
            "VersionId": "v1",
            "Status": "Active",
            "RoleArn": f"arn:aws:iam::{ACCOUNT}:role/secret/{name}",
            "RoleSessionName": "session",
            "Description": "",
            "PolicyDocument": "{}",
            "AssumeRolePolicyDocument": "{}",
            "Tags": "",
            "TagKeys": "",
        }
        values["PermissionsBoundary"] = values["PolicyArn"]
        declared = actions.ACTIONS[action]
        parameters = {one: values[one] for one in declared.required + list({"UserName"} & set(declared.optional))}
        message = stubs.access_messages.CallActionRequest(Action=action, Parameters=parameters | account)
        with pytest.raises(KmsError, match="^AccessDenied") as error:
            connection._send(connection._access.CallAction, message)
        return re.sub(rf"{name}|\(request id .*", "", error.value.message)

    for action, declared in actions.ACTIONS.items():
        if declared.service == "iam" or action == "AssumeRole":
            for account in [{}, {"Account": ACCOUNT}]:
                assert denial(action, name, key, account) == denial(action, new_name(), "AKIA" + "A" * 16, account)


def test_a_node_that_stops_writes_its_summaries(regions, dev):
    flooder = user_in(dev, "100000000006")
    calls = use_up_budget(flooder)
    regions.restart()
    recorded, summarized = trail_of(regions, flooder, "CreateKey")
    assert summarized and recorded.total() + summarized.total() == calls
