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


@contextlib.contextmanager
def region_with(binary, **settings):
    """Starts a Region of one node with these settings in `[audit]`."""
    with Regions(binary, names=[REGION], flag="--region") as regions:
        [config] = regions.data.rglob("keyward.toml")
        text = config.read_text()
        for name, value in settings.items():
            text = re.sub(rf"(?m)^{name} = .*", f"{name} = {value}", text)
        config.write_text(text)
        regions.restart()
        yield regions


@pytest.fixture(scope="module")
def regions(binary):
    # This budget refills by one ordinary record in 4 s.
    with region_with(binary, budget_bytes=256 * 1024) as regions:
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
    """Makes invalid calls whose records would have 640 kB. Returns their number."""
    for _ in range(40):
        assert error_name(caller.attempt("CreateKey", Description="x" * 15_000)) == "Validation"
    return 40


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
    stub = stubs.access_services.AccessServiceStub(stubs.channels(regions.env[REGION])[0])
    stub.CallAction(stubs.access_messages.CallActionRequest(Action="GetCallerIdentity"), wait_for_ready=True)

    def applied(user):
        return set(dev.ListUserPolicies(UserName=user)["PolicyNames"])

    def records(user):
        found = query(regions, "--event", "PutUserPolicy")
        return [record for record in found if record["requestParameters"].get("userName") == user]

    def user_with_unknown_outcome():
        user = dev.CreateUser(UserName=new_name())["User"]["UserName"]
        # From 0.5 ms to 0.7 s, so that some timeouts end during the change on any machine.
        for step in range(19):
            parameters = {"UserName": user, "PolicyName": f"p{step}", "PolicyDocument": PADDED_POLICY}
            message = stubs.access_messages.CallActionRequest(Action="PutUserPolicy", Parameters=parameters)
            with contextlib.suppress(grpc.RpcError):
                stub.CallAction(message, timeout=1.5**step / 2000)
        names = applied(user)
        is_found = any(
            record["additionalEventData"]["keyward"].get("outcomeUnknown")
            and record["requestParameters"]["policyDocument"] == PADDED_POLICY
            and record["requestParameters"]["policyName"] in names
            for record in records(user)
        )
        return is_found and user

    user = wait_until(user_with_unknown_outcome)

    def recorded_in_full():
        parameters = [record["requestParameters"] for record in records(user)]
        return {one["policyName"] for one in parameters if one["policyDocument"] == PADDED_POLICY}

    wait_until(lambda: applied(user) <= recorded_in_full())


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
    assert 14 < recorded.total() < calls and summarized
    wait_until(lambda: sum(part.total() for part in trail_of(regions, flooder, "GetCallerIdentity")) == 200)
    assert trail_of(regions, flooder, "GetCallerIdentity")[1]
    assert trail_of(regions, flooder, "GenerateRandom") == ({None: 30}, {})
    assert trail_of(regions, administrator, "CreateKey") == ({"MalformedPolicyDocumentException": 30}, {})
    assert trail_of(regions, neighbor, "CreateKey") == ({"AccessDenied": 30}, {})
    regions.keyward("audit", "verify")


def test_calls_of_sts_that_the_protocol_throttles_are_in_the_trail(regions, dev):
    caller = dev.with_access_key(user_in(dev, "100000000003").arn)
    expected = collections.Counter()
    while expected["Throttling"] < 20:
        expected[error_name(caller.attempt("GetCallerIdentity"))] += 1
        assert expected.total() < 20_000
    wait_until(lambda: sum(trail_of(regions, caller, "GetCallerIdentity"), collections.Counter()) == expected)


def test_a_guest_s_flood_is_charged_to_its_own_account(regions, dev):
    guest, host = (
        dev.principal(f"arn:aws:iam::{account}:user/{new_name()}", "administrator")
        for account in ["100000000007", "100000000008"]
    )
    regions.keyward("policy", "attach", "AdministratorAccess", f"user/{guest.name}", "--account", "100000000007")
    regions.keyward("policy", "attach", "AdministratorAccess", f"user/{host.name}", "--account", "100000000008")
    use_up_budget(guest.assume(host.role(trust(root("100000000007")))))
    resident = user_in(dev, "100000000008")
    for _ in range(30):
        resident.denied("CreateKey")
    assert trail_of(regions, resident, "CreateKey") == ({"AccessDenied": 30}, {})

    def summarized_accounts():
        return {one["serviceEventDetails"].get("accountId") for one in query(regions, "--event", "SummarizeCalls")}

    wait_until(lambda: "100000000007" in summarized_accounts())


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
    for _ in range(50):
        assert ask(signer, denied) and ask(other, denied)
    assert len(ask(signer, *names, denied)) == 1
    wait_until(lambda: sum(part.total() for part in trail_of(regions, signer, "AuthorizeRequest")) == 51)
    assert trail_of(regions, signer, "AuthorizeRequest")[1]
    assert trail_of(regions, other, "AuthorizeRequest") == ({"AccessDenied": 50}, {})
    # The service goes on with the resources that are allowed.
    last = query(regions, "--principal", signer.arn, "--event", action)[-1]
    assert set(names) <= set(last["requestParameters"].values())


def test_a_denial_is_the_same_whether_another_account_s_entity_exists_or_not(regions, dev):
    name = new_name()
    user = dev.CreateUser(UserName=name, Path="/secret/")["User"]["Arn"]
    dev.CreateGroup(GroupName=name, Path="/secret/")
    dev.role(trust(root()), RoleName=name, Path="/secret/")
    dev.CreatePolicy(PolicyName=name, PolicyDocument=policy(allow("kms:*")))
    dev.CreateOpenIDConnectProvider(Url=f"https://issuer.example/{name}")
    key = dev.with_access_key(user).credentials["AccessKeyId"]
    connection = Grpc(regions.env[REGION] | user_in(dev, OTHER_ACCOUNT)._variables)

    def denial(action, name, key, account):
        values = {
            "UserName": name,
            "GroupName": name,
            "InstanceProfileName": name,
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
            "Url": f"https://issuer.example/{name}",
            "OpenIDConnectProviderArn": f"arn:aws:iam::{ACCOUNT}:oidc-provider/issuer.example/{name}",
            "ClientID": "id",
            "ThumbprintList": "",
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


class TestPermittedCalls:
    """Each budget has one byte. So the first record that is charged spends it for days."""

    @pytest.fixture(scope="class")
    @classmethod
    def regions(cls, binary):
        with region_with(binary, budget_bytes=1, permitted_budget_bytes=1) as regions:
            yield regions

    @pytest.fixture(scope="class")
    @classmethod
    def dev(cls, regions):
        return Caller("grpc", regions, Evidence("records", "grpc", shown=set()))

    @staticmethod
    def key_user(dev, account):
        """Returns a client of AWS's protocol, and a key that it may use."""
        administrator = dev.principal(f"arn:aws:iam::{account}:user/{new_name()}", "administrator")
        return dev.with_access_key(user_in(dev, account).arn), administrator.key()

    @staticmethod
    def assert_refused(caller, account, operation, **request):
        error = caller.attempt(operation, **request)
        assert error_name(error) == "Throttling", error
        assert f"account {account} " in error.message and "audit.permitted_budget_bytes" in error.message

    def test_large_records_spend_the_budget_of_their_account_alone(self, regions, dev):
        (user, key), (neighbor, other_key) = self.key_user(dev, ACCOUNT), self.key_user(dev, OTHER_ACCOUNT)
        for _ in range(20):
            assert user.can_encrypt(key, EncryptionContext={"ordinary": "x" * 1000})
        assert user.can_encrypt(key, EncryptionContext={"large": "x" * 8000})
        for _ in range(20):
            self.assert_refused(user, ACCOUNT, "Encrypt", KeyId=key, Plaintext=b"x")
            self.assert_refused(dev, ACCOUNT, "GetCallerIdentity")
        assert neighbor.can_encrypt(other_key)

        # The operator belongs to the same account.
        regions.keyward("cluster", "status")
        regions.keyward("user", "create", new_name())
        regions.keyward("principal", "disable", user.arn)
        expected = ({None: 21, "ThrottlingException": 1}, {"ThrottlingException": 19})
        wait_until(lambda: trail_of(regions, user, "Encrypt") == expected)
        wait_until(lambda: trail_of(regions, dev, "GetCallerIdentity") == ({}, {"Throttling": 20}))

    def test_a_call_of_sts_has_no_free_bytes(self, dev):
        user, key = self.key_user(dev, "100000000001")
        session = user.session()
        self.assert_refused(user, "100000000001", "GetSessionToken")
        self.assert_refused(session, "100000000001", "Encrypt", KeyId=key, Plaintext=b"x")

    def test_a_request_to_a_service_is_charged_to_the_signer(self, dev):
        service = dev.service("shop.example")
        signer, other = (dev.with_access_key(user_in(dev, one).arn) for one in ["100000000002", "100000000003"])

        def request(caller, resources):
            return dict(
                caller.signature_for(service.name),
                ActionName="shop:Buy",
                Resources=[f"arn:aws:shop:::{number:0100}" for number in range(resources)],
                ResourcePolicy=policy(allow("shop:Buy", to=caller.arn)),
            )

        for resources in [1, 1, 100]:
            assert not service.AuthorizeRequest(**request(signer, resources)).get("Denials")
        self.assert_refused(service, "100000000002", "AuthorizeRequest", **request(signer, 1))
        assert not service.AuthorizeRequest(**request(other, 1)).get("Denials")
