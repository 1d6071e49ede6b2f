"""What an approver compares, when a request becomes void, and what no operator can do alone."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from follow_support import protected
from history_support import Site
from marks import Caller, kms_request
from parity.access import allow, deny, policy, root, trust
from support import ACCOUNT, REGION, Regions
from test_access_commands import find
from test_all_calls import WithCertificate

IAM = f"arn:aws:iam::{ACCOUNT}"
GUARDED = "AssumeRole CreateGrant RevokeGrant UpdateAlias DisableKey TagResource PutRolePolicy SetQuota"
GUARDED += " ApplyQuotaProfile RetireGrant ScheduleKeyDeletion AttachGroupPolicy UntagUser CreatePolicyVersion"
GUARDED += " PutKeyPolicy UpdateAssumeRolePolicy"


@pytest.fixture(scope="module")
def site(binary):
    with Regions(binary, names=[REGION]) as regions:
        site = Site(regions, REGION)
        site(f"principal create {IAM}:user/second --kind operator --out second")
        site.second, site.admin = site.person("second"), site.new_user()
        site(f"policy attach AdministratorAccess {site.admin.user}")
        site(f"approval require --allow-gaps {GUARDED}")
        yield site


def changes(site, request):
    review = site.second(f"approval show {request}")["Review"]
    return {it["What"]: (it["Before"], it["After"]) for it in review["Changes"]}


def status(site, request):
    return site.second(f"approval show {request}")["Approval"]["Status"]


def approved(site, person, command, **options):
    site.second(f"approval approve {person.asks(command, **options)}")
    return person(command, **options)


def test_a_move_of_an_alias_names_the_key_that_loses_it(site):
    old, new, third = (site.admin("key create")["Arn"] for _ in range(3))
    site.admin(f"alias create alias/orders {old}")
    request = site.admin.asks(f"alias update alias/orders {new}")
    assert changes(site, request) == {"key of alias/orders": (old, new)}
    assert old in site.second.run(f"approval show {request}").stdout
    site.second(f"approval approve {request}")

    site.admin(f"key encrypt {old}")
    assert status(site, request) == "Approved"
    approved(site, site.admin, f"alias update alias/orders {third}")
    [record] = site.records("UpdateAlias", '"replaced"')
    assert record["additionalEventData"]["keyward"]["replaced"] == {"key of alias/orders": old}
    approved(site, site.admin, f"alias update alias/orders {old}")
    assert status(site, request) == "Void"
    assert "is void because" in site.second.fails(f"approval approve {request}")
    assert f"{request} is void" in site.admin.fails(f"alias update alias/orders {new}")
    assert not any(calls["Denied"] for row in site.admin(f"key access {new}")["Principals"] for calls in row["Did"])


def test_a_grant_is_shown_when_it_is_made_and_when_it_is_revoked(site):
    key = site.admin("key create")["Arn"]
    create = f"grant create {key} {site.admin.arn} Decrypt"
    [(what, (before, after))] = changes(site, site.admin.asks(create)).items()
    assert site.admin.arn in what and before is None and "Decrypt" in after
    revoke = f"grant revoke {key} {approved(site, site.admin, create)['GrantId']}"
    assert changes(site, site.admin.asks(revoke)) == {"grant": (f"{site.admin.arn} may call Decrypt", None)}


def test_a_new_grant_voids_a_deletion_and_its_token_stands_for_it(site):
    key = site.admin("key create")["Arn"]
    deletion = site.admin.asks(f"key schedule-deletion {key}")
    grant = approved(site, site.admin, f"grant create {key} {site.admin.arn} Decrypt RetireGrant")
    assert status(site, deletion) == "Void"
    before, after = changes(site, site.admin.asks(f"grant retire --token {grant['GrantToken']}"))["grant"]
    assert site.admin.arn in before and after is None


def test_a_tag_is_shown_with_its_present_value(site):
    key = site.admin("key create --tag env=test --tag team=a")["Arn"]
    request = site.admin.asks(f"key tag {key} env=prod")
    assert changes(site, request) == {"tag env": ("test", "prod")}
    approved(site, site.admin, f"key tag {key} team=b")
    assert status(site, request) == "Pending"
    approved(site, site.admin, f"key tag {key} env=restricted")
    assert status(site, request) == "Void"
    [record] = site.records("TagResource", '"replaced"', "restricted")
    assert record["additionalEventData"]["keyward"]["replaced"] == {"tag env": "test"}


@pytest.mark.parametrize("door", ["gRPC", "command line"])
def test_of_approved_changes_of_one_thing_that_run_at_once_only_one_is_made(site, door):
    by_api = Caller(WithCertificate(site, site.admin.name))

    def tag(key, value):
        """Returns the error. Only the command line sends an invocation id."""
        if door == "command line":
            done = site.admin.run(f"key tag {key} env={value}", status=None)
            return done.stderr if done.returncode else ""
        request = kms_request("TagResource", {"KeyId": key, "Tags": [{"TagKey": "env", "TagValue": value}]})
        answer = by_api("kms", "TagResource", request)
        return answer if "AccessDenied" in answer else ""

    for _ in range(3):
        key, values = site.admin("key create")["Arn"], ["a", "b", "c", "d"]
        for value in values:
            site.second(f"approval approve {find(r'approval id (.{16})', tag(key, value))}")
        with ThreadPoolExecutor(len(values)) as pool:
            errors = list(pool.map(tag, [key] * len(values), values))
        assert errors.count("") == 1
        # A call whose approval is void before its use has asked again.
        assert all("is void because" in error or "is pending" in error for error in errors if error)
        assert changes(site, site.admin.asks(f"key tag {key} env=e"))["tag env"][0] == values[errors.index("")]
        for request in site.second("approval list")["Approvals"]:
            if request["Status"] == "Pending" and request["Parameters"].get("keyArn") == key:
                site.second(f"approval deny {request['ApprovalId']}")


def test_a_review_shows_what_iam_will_really_do(site):
    by_api = Caller(WithCertificate(site, site.admin.name))
    by_api("iam", "CreateUser", {"UserName": "tagged", "Tags.member.1.Key": "team", "Tags.member.1.Value": "a"})
    answer = by_api("iam", "UntagUser", {"UserName": "tagged", "TagKeys.member.1": "TEAM"})
    assert changes(site, find(r"approval id (\w{16})", answer))["tag TEAM"] == ("a", None)
    arn = site.admin("policy create versioned -", stdin=policy(allow("kms:Decrypt")))["Arn"]
    answer = by_api("iam", "CreatePolicyVersion", {"PolicyArn": arn, "PolicyDocument": policy(deny("kms:Decrypt"))})
    review = site.second(f"approval show {find(r'approval id (.{16})', answer)}")["Review"]
    assert review["Policies"] == [] and "changes no access" in str(review["Changes"])


def test_a_new_member_voids_the_requests_for_a_group_and_waiting_ones_come_first(site):
    site.admin("group create team")
    site.admin("user create joiner")
    request = site.admin.asks("policy attach KeywardAuditor group/team")
    site.admin("user create bystander")
    assert status(site, request) == "Pending"
    site.admin("group add-user team joiner")
    assert status(site, request) == "Void"
    site.admin.asks("policy attach KeywardKeyUser group/team")
    waits = [it["Status"] == "Pending" for it in site.second("approval list")["Approvals"]]
    assert waits == sorted(waits, reverse=True) and len(set(waits)) == 2


def test_a_new_credential_shows_what_its_holder_may_do(site):
    request = site.asks(f"access-key create {site.admin.arn}")
    assert any(what.endswith("/AdministratorAccess") for what in changes(site, request))


def test_a_change_of_the_trust_policy_voids_the_requests_for_a_role(site):
    site.admin("role create worker --trust -", stdin=trust(site.admin.arn))
    wider = policy(allow(["kms:Decrypt", "kms:Encrypt"]), deny("kms:Sign"))
    requests = [
        site.admin.asks("policy put own role/worker -", stdin=wider),
        site.admin.asks(f"role assume {IAM}:role/worker"),
    ]
    [review] = site.second(f"approval show {requests[0]}")["Review"]["Policies"]
    assert (set(review["GainedActions"]), review["LostActions"]) == ({"kms:Encrypt", "kms:Decrypt"}, ["kms:Sign"])
    for request in requests:
        assert site.admin.arn in changes(site, request)["trust policy"][0]
        site.second(f"approval approve {request}")
    approved(site, site.admin, "role set-trust worker -", stdin=trust(root(ACCOUNT)))
    assert [status(site, it) for it in requests] == ["Void", "Void"]


def key_policy(*named):
    statements = [allow("kms:*") | {"Principal": {"AWS": arn}} for arn in [root(ACCOUNT), *named]]
    return policy(*statements)


def test_a_request_is_void_once_a_name_in_it_means_somebody_else(site):
    key, named = site.admin("key create")["Arn"], f"{IAM}:user/named"
    site.admin("user create named")
    site.admin("role create trusting --trust -", stdin=trust(site.admin.arn))
    requests = [
        site.admin.asks(f"grant create {key} {named} Decrypt"),
        site.admin.asks(f"key policy put {key} -", stdin=key_policy(named)),
        site.admin.asks("role set-trust trusting -", stdin=trust(named)),
    ]
    for request in requests:
        site.second(f"approval approve {request}")
    site.admin("user create unnamed")
    assert {status(site, it) for it in requests} == {"Approved"}
    site.admin("user delete named")
    site.admin("user create named")
    assert {status(site, it) for it in requests} == {"Void"}
    for request in requests:
        assert "Void" in site.second.run(f"approval show {request}").stdout


def test_a_request_for_a_user_is_void_once_that_is_another_one(binary):
    with Regions(binary, "--nodes=1", names=[REGION]) as regions:
        site = Site(regions, REGION)
        site(f"principal create {IAM}:user/second --kind operator --out second")
        site.second, admin = site.person("second"), site.new_user()
        site(f"policy attach AdministratorAccess {admin.user}")
        iam = site.aws("iam", site(f"access-key create {admin.arn}"))
        site("approval require --allow-gaps AddUserToGroup CreateAccessKey")
        admin("group create team")
        admin("user create twice")
        with pytest.raises(iam.exceptions.ClientError) as waiting:
            iam.create_access_key(UserName="twice")
        requests = [admin.asks("group add-user team twice"), find(r"\b([0-9a-f]{16})\b", str(waiting.value))]
        admin("user delete twice")
        admin("user create twice")
        assert [status(site, it) for it in requests] == ["Void", "Void"]


def test_a_grant_voids_a_new_key_policy_unless_its_grantee_had_that_access(site):
    key = site.admin("key create")["Arn"]
    approved(site, site.admin, f"grant create {key} {site.admin.arn} Decrypt")
    request = site.admin.asks(f"key policy put {key} -", stdin=key_policy())
    approved(site, site.admin, f"grant create {key} {site.admin.arn} Decrypt --name another")
    assert status(site, request) == "Pending"
    approved(site, site.admin, f"grant create {key} {site.admin.arn} Encrypt")
    assert status(site, request) == "Void"


def test_an_identity_policy_voids_a_new_key_policy_only_if_a_changed_statement_covers_its_holder(site):
    key = site.admin("key create")["Arn"]
    for name in ["covered", "uncovered"]:
        site.admin(f"user create {name}")
    present = json.loads(key_policy())
    approved(site, site.admin, f"key policy put {key} -", stdin=json.dumps(present))
    for_account = {"Effect": "Deny", "Principal": {"AWS": root(ACCOUNT)}, "Action": "kms:Sign", "Resource": "*"}
    of_user = site.admin.asks(f"key policy put {key} -", stdin=key_policy(f"{IAM}:user/covered"))
    of_account = site.admin.asks(f"key policy put {key} -", stdin=policy(*present["Statement"], for_account))
    site.admin("policy attach KeywardKeyUser user/uncovered")
    assert [status(site, it) for it in [of_user, of_account]] == ["Pending", "Void"]
    site.admin("policy attach KeywardKeyUser user/covered")
    assert status(site, of_user) == "Void"


def test_a_change_of_the_rule_voids_each_request(site):
    key = site.admin("key create")["Arn"]
    request = site.admin.asks(f"key disable {key}")
    site.second(f"approval approve {request}")
    approved(site, site, f"approval require --allow-gaps {GUARDED} DeleteAlias")
    assert status(site, request) == "Void"
    assert "is void because the two-person rule has changed" in site.admin.fails(f"key disable {key}")


def test_an_operators_request_shows_the_present_setting(site):
    approved(site, site, "quota set --each-principal --limit 1000000/day")
    [(before, after)] = changes(site, site.asks("quota set --each-principal --limit 2000000/day")).values()
    assert "1000000" in before.replace(",", "") and "2000000" in after
    assert changes(site, site.asks("approval off"))["guarded operations"][1] is None


def test_a_profile_shows_the_quotas_that_it_replaces(site):
    request = site.asks("quota profile apply aws-us-east-1")
    assert changes(site, request) == {"quota profile": (None, "aws-us-east-1")}
    approved(site, site, "quota profile apply aws-eu-west-1")
    assert status(site, request) == "Void"
    assert "all keys" in changes(site, site.asks("cluster invite"))["invitation"][1]


def test_under_the_two_person_rule_an_operator_cannot_stand_in_for_the_job(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site(f"principal create {IAM}:user/second --kind operator --out second")
        site("approval require --allow-gaps Destruction")
        site("key create")
        refused = site.run(f"backup run --to {tmp_path}/scratch", status=None)
        assert refused.returncode != 0 and "backup identity" in refused.stderr
        assert site("backup status")["UnstoredMaterials"] == 1
        site.job("run")
        assert site("backup status")["UnstoredMaterials"] == 0
