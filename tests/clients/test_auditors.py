"""The events and the access review of one account (docs/govern/auditors.md)."""

import csv
import datetime
import json
import re
import uuid

import production
import pytest
import test_key_access
from console_support import Console, segment
from parity.access import DEV, OTHER_ACCOUNT, allow, deny, key_policy, root, trust
from support import REGION, Regions, wait_until
from test_access_commands import Person
from test_key_access import access, person_with

regions, dev, operator = test_key_access.regions, test_key_access.dev, test_key_access.operator


@pytest.fixture(scope="module")
def auditor(operator):
    new = operator.new_user()
    operator(f"policy attach KeywardAuditor {new.user}")
    return new


@pytest.fixture(scope="module")
def outsider(operator):
    return person_with(operator, allow(["kms:*", "keyward:*"]), account=OTHER_ACCOUNT)


def events(person, options=""):
    return [json.loads(line) for line in person.run(f"audit events --output json {options}").stdout.splitlines()]


def test_an_auditor_reads_only_the_events_of_its_account(dev, operator, auditor, outsider):
    shared = dev.key(Policy=key_policy(allow("kms:Encrypt", to=root(OTHER_ACCOUNT)) | {"Sid": "SecretName"}))
    private = outsider("key create")["Arn"]
    for node in operator.env["KEYWARD_ENDPOINTS"].split(","):
        outsider(f"key encrypt {shared} --endpoint {node}")
    outsider.fails(f"key show {shared}")
    operator.fails(f"user create {outsider.name} --account {OTHER_ACCOUNT}")
    operator(f"key access {private}")

    mine, theirs = events(auditor), events(outsider)
    for secret in [outsider.name, private, "InitializeRegion"]:
        assert secret not in json.dumps(mine)
    assert "SecretName" not in json.dumps(theirs) and auditor.name not in json.dumps(theirs)
    assert {"CreateUser", "IssueCertificate", "CreateKey", "DescribeKey"} <= {event["eventName"] for event in theirs}
    uses = events(auditor, f"--key-id {shared} --event Encrypt")
    assert [event["userIdentity"]["accountId"] for event in uses] == [OTHER_ACCOUNT] * 3
    assert events(auditor, f"--key-id {shared} --event Encrypt --newest --limit 2") == uses[:0:-1]
    assert events(auditor, f"--principal {outsider.arn}") == events(auditor, f"--key-id {private}") == []

    assert "only operators" in auditor.fails(f"audit events --account {OTHER_ACCOUNT}")
    auditor.fails("audit query")
    nobody = operator.new_user()
    assert "keyward:LookupEvents" in nobody.fails("audit events")
    assert "keyward:ReviewAccess" in nobody.fails("audit review")


def test_naming_another_account_hides_no_call(operator, auditor, outsider):
    person = person_with(operator, allow("*"))
    person.fails(f"approval deny {uuid.uuid4()} --reason {root(OTHER_ACCOUNT)}")
    person.fails(f"key access {outsider('key create')['Arn']}")
    seen = {event["eventName"]: event["requestParameters"] for event in events(auditor, f"--principal {person.arn}")}
    assert seen["DenyRequest"]["reason"] == root(OTHER_ACCOUNT)
    assert OTHER_ACCOUNT in seen["ListKeyAccess"]["keyId"]


def test_a_denied_call_does_not_show_whether_another_accounts_key_exists(operator, auditor, outsider):
    person, existing = person_with(operator, allow("*")), outsider("key create")["Arn"]
    missing = f"{existing.split('/')[0]}/{uuid.uuid4()}"
    for key in existing, missing:
        person.fails(f"key encrypt {key}")

    def lasting(event):
        own = event["additionalEventData"]["keyward"]
        text = json.dumps(event | {"additionalEventData": event["additionalEventData"] | {"keyward": sorted(own)}})
        return re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}|\d\d:\d\d:\d\d", "", text)

    one, other = map(lasting, events(auditor, f"--principal {person.arn} --event Encrypt"))
    assert one == other


def test_an_operators_waiting_change_in_another_account_is_hidden_from_its_own(binary, tmp_path):
    (tmp_path / "policy.json").write_text(key_policy(allow("kms:Decrypt") | {"Sid": "MarkedStatement"}))
    with Regions(binary, names=[REGION]) as regions:
        operator = Person(regions, regions.env[REGION])
        auditor = operator.new_user()
        operator(f"policy attach KeywardAuditor {auditor.user}")
        operator(f"principal create {auditor.arn}-second --kind operator --out {tmp_path}/second")
        operator("approval require --allow-gaps Destruction")
        assert "approval id" in operator.fails(
            f"policy create MarkedName {tmp_path}/policy.json --account {OTHER_ACCOUNT}"
        )
        assert "Marked" not in json.dumps(events(auditor))
        [waiting] = events(operator, f"--account {OTHER_ACCOUNT} --outcome waiting")
        assert waiting["requestParameters"]["policyName"] == "MarkedName"
        assert events(operator, f"--account {OTHER_ACCOUNT} --outcome denied") == []


def test_every_account_learns_of_an_identity_that_can_copy_its_records(operator, auditor, tmp_path):
    before = len(events(auditor, "--event CreatePrincipal"))
    operator(f"principal create arn:aws:iam::{OTHER_ACCOUNT}:user/copier --kind backup --out {tmp_path}/copier")
    assert len(events(auditor, "--event CreatePrincipal")) == before + 1


def test_an_operators_change_of_an_access_key_belongs_to_its_account(operator, auditor, outsider):
    key = operator(f"access-key create {outsider.arn}")["AccessKeyId"]
    operator(f"access-key disable {key}")
    operator(f"access-key delete {key}")
    seen = [event["eventName"] for event in events(outsider) if key in json.dumps(event)]
    assert seen == ["CreateAccessKey", "SetAccessKeyStatus", "DeleteAccessKey"]
    assert key not in json.dumps(events(auditor))
    assert f"  {auditor.name}  " in auditor.run("audit events --event AttachUserPolicy --output table").stdout


def test_neither_a_session_nor_re_encrypt_reveals_the_other_account(dev, operator, auditor):
    person = person_with(operator, allow("*"), account=OTHER_ACCOUNT)
    caller, shared = dev.client_of(person.arn), dev.key(Policy=key_policy(allow("kms:*", to=root(OTHER_ACCOUNT))))
    blob, private = caller.Encrypt(KeyId=shared, Plaintext=b"x")["CiphertextBlob"], caller.key()
    caller.ReEncrypt(CiphertextBlob=blob, DestinationKeyId=private, DestinationEncryptionContext={"a": "private"})
    [seen] = map(json.dumps, events(auditor, "--event ReEncrypt"))
    assert shared in seen and private not in seen and "private" not in seen
    caller.assume(dev.role(trust(root(OTHER_ACCOUNT)))).GetCallerIdentity()
    assert events(auditor, f"--principal {person.arn}") == []


def test_the_console_lists_and_exports_the_same_events(regions, dev, auditor, outsider):
    key = dev.key(Policy=key_policy(allow("kms:Encrypt", to=root(OTHER_ACCOUNT))))
    dev.CreateAlias(AliasName="alias/audited", TargetKeyId=key)
    for _ in range(200):
        dev.Encrypt(KeyId=key, Plaintext=b"x")
    outsider(f"key encrypt {key}")
    with Console(regions.binary, auditor.env, cwd=regions.data) as console:
        page = console.client.get("/audit?key=alias/audited&operation=Encrypt&since=2020-01-01")
        assert len(page.rows) == 200 and "This list is partial" in page.text
        assert page.rows[0]["Principal"] == OTHER_ACCOUNT and outsider.name not in page.text
        exported = [json.loads(line) for line in console.client.press(page, "Export").body.splitlines()]
        assert len(exported) == 201 and exported == events(auditor, f"--key-id {key} --event Encrypt")
        assert "No records match" in console.client.get(f"/audit?principal={outsider.arn}").text
        assert exported[-1]["eventTime"][11:19] in page.rows[0]["Time (UTC)"]


def test_an_identitys_page_has_the_last_use_of_its_certificate(regions, operator, auditor):
    person = person_with(operator, allow("kms:ListKeys"))
    with Console(regions.binary, auditor.env, cwd=regions.data) as console:

        def details():
            return console.client.get(f"/identities/{segment(person.arn)}").one(".card", "Details").text

        assert "No use in this Region's events" in details()
        person("key list")
        [event] = events(auditor, f"--principal {person.arn} --newest --limit 1")
        assert f"Last used in this Region at {event['eventTime'][:19].replace('T', ' ')}" in details()


def reviewed(person, key):
    review = person("audit review")
    return review, next(one for one in review["Keys"] if one["Arn"] == key)


def test_a_review_agrees_with_the_access_of_each_key(dev, auditor, outsider):
    tagged = {"StringEquals": {"aws:ResourceTag/team": "a"}}
    users = [
        dev.user(allow("kms:*", **tagged)),
        dev.user(allow("kms:*"), deny("kms:Decrypt", StringEquals={"kms:EncryptionContext:a": "b"})),
        dev.user(allow("kms:*"), deny("kms:*", NumericLessThan={"kms:TrailingDaysWithoutKeyUsage": "30"})),
        dev.user(allow("kms:*"), PermissionsBoundary="arn:aws:iam::aws:policy/KeywardKeyUser"),
        dev.user(),
        dev.user(),
    ]
    keys = [
        dev.key(),
        dev.key(Tags=[{"TagKey": "team", "TagValue": "a"}]),
        dev.key("HMAC_256"),
        dev.key(Policy=key_policy(allow("kms:Decrypt", to=[users[4].arn, outsider.arn]))),
        dev.key(Policy=key_policy(allow("kms:Encrypt", to="*"), deny("kms:*", to=users[0].arn))),
    ]
    dev.CreateGrant(KeyId=keys[0], GranteePrincipal=users[5].arn, Operations=["Encrypt", "Decrypt"])
    users[5].Encrypt(KeyId=keys[0], Plaintext=b"x")

    def names(row):
        return {can["Action"][4:] + "?" * can["Conditional"] for can in row["Can"] if can["Group"] != "read"}

    for key in reversed(keys):
        review, found = reviewed(auditor, key)
        sets = review["Sets"]
        assert found["WasUsed"] is (key == keys[0])
        can = {
            arn: {*sets[row["CanUse"]], *sets[row["CanManage"]]}
            for row in found["Access"]
            for arn in sets[row["Principals"]]
        }
        assert can == {arn: names(row) for arn, row in access(auditor, key).items() if names(row)}
    [caller] = [one for one in found["Callers"] if one["Arn"] == users[5].arn]
    assert (sets[caller["Called"]], sets[caller["Unused"]], caller["Calls"]) == (["Encrypt"], ["Decrypt"], 1)
    assert review["Trails"] == dict.fromkeys("123", "intact")


def test_every_answer_has_those_who_assume_a_role_or_change_the_policy(regions, dev, auditor):
    user = dev.user()
    first = dev.role(trust(user.arn))
    second = dev.role(trust(first))
    key = dev.key(Policy=key_policy(allow(["kms:Decrypt", "kms:PutKeyPolicy"], to=second)))
    (review, _), who_can = reviewed(auditor, key), auditor(f"key who-can {key} decrypt")
    [listed] = [one for one in who_can["Principals"] if one["Arn"] == second]
    assert listed["AssumableBy"] == access(auditor, key)[second]["AssumableBy"] == [first, user.arn]
    assert review["Sets"][review["AssumableBy"][second]] == [first, user.arn]
    assert set(who_can["CanChangePolicy"]) == {DEV, second, first, user.arn}
    with Console(regions.binary, auditor.env, cwd=regions.data) as console:
        assert user.arn in console.client.get(f"/keys/{key.split('/')[1]}").text
        page = console.client.get(f"/identities/{segment(user.arn)}")
        assert second.split(":")[-1] in page.one(".card", "Keys that it can use").text
        assert "AKIA" in page.one(".card", "Access keys").text


def test_the_text_of_users_stays_text(regions, dev, auditor, tmp_path):
    key = dev.key(Description='=1+1,"<script>;=2')
    auditor(f"audit review --save {tmp_path}/a.csv --save {tmp_path}/a.html")
    assert "&lt;script&gt;" in (page := (tmp_path / "a.html").read_text()) and "<script" not in page
    with Console(regions.binary, auditor.env, cwd=regions.data) as console:
        downloaded = console.client.press(console.client.get("/review"), "Download CSV")
    for text in [(tmp_path / "a.csv").read_text(), downloaded.body]:
        [row] = [row for row in csv.DictReader(text.splitlines()) if (row["Row"], row["Key"]) == ("key", key)]
        assert row["Note"] == "'=1+1,\"<script>;'=2"


def test_the_files_of_a_review_show_control_characters_as_codes(dev, auditor, tmp_path):
    dev.key(Description="a\x1b[2J\u202eb")
    auditor(f"audit review --save {tmp_path}/a.csv --save {tmp_path}/a.html")
    assert all("a\\u001b[2J\\u202eb" in (tmp_path / name).read_text() for name in ["a.csv", "a.html"])


def test_a_period_without_a_start_has_90_days(regions, auditor):
    review = auditor(f"audit review --until {regions.time_in(days=-120):%F}")
    since, until = (datetime.datetime.fromisoformat(review[name]) for name in ["Since", "Until"])
    assert (until - since).days == 90


def test_a_node_that_is_down_fails_the_search_and_the_review(regions, auditor):
    regions.fault("down", f"{REGION}/3")
    try:
        for command in ["events", "review"]:
            assert "node 3 does not respond" in auditor.fails(f"audit {command}", status=7)
        with Console(regions.binary, auditor.env, cwd=regions.data) as console:
            assert "node 3 does not respond" in (page := console.client.get("/audit")).text
            assert "would be incomplete" in console.client.press(page, "Export", status=503).text
    finally:
        regions.fault("heal", "--wait")


def test_retention_leaves_a_gap_only_in_its_own_period(binary, tmp_path):
    with production.Region(binary, tmp_path) as region:
        pruned = region.nodes[1]
        pruned.stop()
        pruned.start(KEYWARD_AUDIT_RESERVE_BYTES=str(1 << 60))
        wait_until(lambda: "audit prune" in pruned.log.read_text())
        assert region.prune_everything() == [False, True, False]
        pruned.restart()

        with pytest.raises(AssertionError, match="retention has removed old records of node 2"):
            region.operator_text("audit", "events", "--strict")
        with pytest.raises(AssertionError, match="retention has removed old records of node 2"):
            region.operator("audit", "review")
        since = f"{datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=3):%F}"
        region.operator_text("audit", "events", "--strict", "--since", since)

        region.operator("policy", "attach", "KeywardAuditor", "user/app")
        env = region.grpc_files() | {"KEYWARD_ENDPOINTS": region.nodes[0].address}
        with Console(binary, {name: str(value) for name, value in env.items()}, cwd=tmp_path) as console:
            for query, name in [("since=2020-01-01", "events-partial.jsonl"), (f"since={since}", "events.jsonl")]:
                exported = console.client.press(console.client.get(f"/audit?{query}"), "Export")
                assert exported.headers["Content-Disposition"].endswith(f"={name}")


@pytest.mark.parametrize("command", ["audit query", "audit events"])
def test_a_filter_that_is_not_understood_is_an_error(dev, operator, command):
    key = dev.key().split("/")[1]
    for option, why in [
        (f"--key {key}", "--key-id"),
        ("--key alias/orders", "--key-id"),
        ("--event Decrpyt", "no event 'Decrpyt'"),
        ("--error AccesDenied", "is no error"),
        ("--principal alice", "whole ARN"),
    ]:
        result = operator.run(f"{command} {option}", status=2)
        assert why in result.stderr and not result.stdout
    for option in ["--event ResumeNode", "--event s3:GetObject", "--error NoSuchEntity --event Decrypt"]:
        assert operator.run(f"{command} {option} --output json").stdout == ""
