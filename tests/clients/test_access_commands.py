"""The commands of docs/govern/policies.md."""
import base64
import hashlib
import itertools
import json
import re
import subprocess
import urllib.request

import boto3
import pytest
from botocore.exceptions import ClientError

from support import ACCOUNT, AWS_CLI, OTHER_REGION, PATIENT, REGION, ROOT, TIMEOUT_SECONDS, Regions, wait_until

IAM = f"arn:aws:iam::{ACCOUNT}"
FAILED, USAGE, REJECTED = 1, 2, 3
NUMBERS = itertools.count()


class Person:
    """Runs the command line with one person's certificates. `words` are arguments without spaces."""

    def __init__(self, regions, env, name="dev"):
        self.regions, self.env, self.name = regions, env, name
        self.user, self.arn = f"user/{name}", f"{IAM}:user/{name}"

    def run(self, words, *arguments, stdin="text", status=0):
        env = {**PATIENT, **self.env} if status == 0 else self.env
        result = subprocess.run([self.regions.binary, *words.split(), *arguments], env=env, input=stdin,
                                cwd=self.regions.data, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        assert status in (None, result.returncode), result.stdout + result.stderr
        return result

    def __call__(self, *arguments, **options):
        return json.loads(self.run(*arguments, "--output=json", **options).stdout)

    def fails(self, *arguments, status=REJECTED, **options):
        return self.run(*arguments, status=status, **options).stderr

    def asks(self, *arguments, **options):
        """Runs a command that needs an approval, and returns the approval id."""
        return find(r"keyward approval approve (\w{16})", self.fails(*arguments, **options))

    def person(self, name):
        env = {name: value for name, value in self.env.items() if "OPERATOR" not in name}
        return Person(self.regions, {**env, "KEYWARD_CERT": f"{name}.pem", "KEYWARD_KEY": f"{name}.key"}, name)

    def new_user(self):
        new = self.person(f"user-{next(NUMBERS)}")
        self(f"user create {new.name}")
        self(f"principal renew {new.arn} --out {new.name}")
        return new

    def aws(self, service, credentials):
        return boto3.client(service, REGION, endpoint_url=self.env["AWS_ENDPOINT_URL_KMS"],
                            aws_access_key_id=credentials["AccessKeyId"],
                            aws_secret_access_key=credentials["SecretAccessKey"],
                            aws_session_token=credentials.get("SessionToken"))

    def records(self, event, *texts):
        """Waits for audit records of an event that contain all texts."""
        def query():
            lines = [line for trail in self.regions.data.glob("**/data/audit") for line in
                     self.run(f"audit query --output=json --event {event} --directory", trail).stdout.splitlines()]
            return [json.loads(line) for line in lines if all(text in line for text in texts)]
        return wait_until(query)


def find(pattern, text):
    match = re.search(pattern, text, re.DOTALL)
    assert match, text
    return match[1]


def column(rows, name):
    return [row[name] for row in rows]


def statement(action, **more):
    return {"Effect": "Allow", "Action": action, "Resource": "*", **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent="\t")


def key_policy(*statements):
    return policy(statement("kms:*", Principal={"AWS": f"{IAM}:root"}), *statements)


def trust(arn):
    return policy({"Effect": "Allow", "Action": ["sts:AssumeRole", "sts:TagSession"], "Principal": {"AWS": arn}})


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def dev(regions):
    """The principal and the operator of `keyward dev env`."""
    return Person(regions, regions.env[REGION])


@pytest.fixture
def ada(dev):
    """A user with a certificate and no permissions."""
    return dev.new_user()


@pytest.fixture
def key(dev):
    return dev("key create")["Arn"]


def test_try_it_works_in_a_second_region_after_a_restart(regions):
    regions.restart()
    script = find(r"## Try it.*?```sh\n(.*?)```", (ROOT / "docs/govern/policies.md").read_text())
    script = script.replace("dev env", f"dev env --data {regions.data} --region {OTHER_REGION}")
    prelude = f"""keyward() {{ '{regions.binary}' "$@"; }}; aws() {{ '{AWS_CLI}' "$@"; }}\n"""
    result = subprocess.run(["sh", "-c", prelude + script], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    # The linter warns that the principal `dev` both manages and uses the key.
    assert result.stderr == "error: the call would be denied\nerror: the check found 1 warning(s)\n", result.stdout
    find(rf"(Allowed +false.*\nArn +{IAM}:user/analyst\n.*administrator-can-use)", result.stdout)


def test_users_and_groups(dev):
    assert dev("user create bob --path /shop/ --tag a=1 --boundary KeywardKeyUser")["Arn"] == f"{IAM}:user/shop/bob"
    assert "AlreadyExists" in dev.fails("user create bob")
    for command in ["user tag bob b=2", "user untag bob a", "group create staff", "group add-user staff bob"]:
        dev(command)
    shown = dev("user show bob")
    assert (shown["Tags"], shown["Groups"]) == ({"b": "2"}, ["staff"])
    assert shown["PermissionsBoundary"] == "arn:aws:iam::aws:policy/KeywardKeyUser"
    assert dev("group show staff")["Users"] == ["bob"]
    assert "user/shop/bob" in dev.run("user list").stdout and "group/staff" in dev.run("group list").stdout
    assert "what to remove first" in dev.fails("user delete bob")
    for command in ["group remove-user staff bob", "group delete staff", "user delete bob"]:
        dev(command)
    assert "keyward user list" in dev.fails("user show bob")


def test_an_operator_starts_an_account_and_lists_have_all_pages(dev, ada):
    dev("user create admin --account 444455556666")
    dev("policy attach IAMFullAccess user/admin --account 444455556666")
    iam = dev.aws("iam", dev("access-key create arn:aws:iam::444455556666:user/admin"))
    for number in range(100):
        iam.create_user(UserName=f"u{number}")
    assert len(dev("user list --account 444455556666")["Users"]) == 101
    dev(f"policy attach IAMFullAccess {ada.user}")
    assert ada.arn in column(ada("user list")["Users"], "Arn")
    ada.fails("user list --account 444455556666")


def test_managed_policies(dev, ada, key):
    assert "kms:Decrypt" in ada.run("policy show KeywardKeyUser").stdout
    assert "policy lint --file" in dev.fails("policy create use -", stdin="{}")
    arn = dev("policy create use -", stdin=policy(statement("kms:Decrypt")))["Arn"]
    dev(f"policy attach use {ada.user}")
    assert dev(f"user show {ada.name}")["AttachedPolicies"] == [arn]
    ada.fails(f"key encrypt {key}")
    # More updates than a policy has versions.
    for number in range(6):
        document = policy(statement("kms:Encrypt", Sid=f"V{number}"))
        dev("policy update use -", stdin=document)
    assert dev("policy show use") == json.loads(document)
    ada(f"key encrypt {key}")
    assert "DeleteConflict" in dev.fails("policy delete use")
    dev(f"policy detach {arn} {ada.user}")
    ada.fails(f"key encrypt {key}")
    assert arn in column(dev("policy list")["Policies"], "Arn")
    dev("policy delete use")
    assert arn not in column(dev("policy list")["Policies"], "Arn")


def test_inline_policies_and_simulation(dev, ada, key):
    document = policy(statement("kms:GenerateDataKey", Condition={"StringEquals": {"kms:EncryptionContext:a": "1"}}))
    dev(f"policy put own {ada.user} -", stdin=document)
    assert dev(f"policy show own {ada.user}") == json.loads(document)
    assert dev(f"user show {ada.name}")["InlinePolicies"] == ["own"]
    simulate = f"policy simulate {ada.user} generate-data-key --key-id {key} --context kms:EncryptionContext:a="
    assert dev(simulate + "1")["Allowed"]
    assert not dev(simulate + "2", status=FAILED)["Allowed"]
    ada.fails(simulate + "1")
    found = {one["Arn"]: one["Conditional"] for one in dev(f"key who-can {key} generate-data-key")["Principals"]}
    assert found[ada.arn] and not found[dev.arn]
    dev(f"policy remove own {ada.user}")
    dev(simulate + "1", status=FAILED)


def test_roles(dev, ada, key):
    arn = dev("role create reader --trust - --max-session 7200 --tag a=1", stdin=trust(dev.arn))["Arn"]
    ada.fails("role assume reader")
    dev("role set-trust reader -", stdin=trust(ada.arn))
    for command in ["role tag reader b=2", "role untag reader a", "policy attach KeywardKeyUser role/reader"]:
        dev(command)
    shown = dev("role show reader")
    assert shown["Tags"] == {"b": "2"} and ada.arn in shown["TrustPolicy"]
    assert arn in column(dev("role list")["Roles"], "Arn")
    dev(f"policy simulate {ada.user} sts:AssumeRole --resource {arn}")
    [role] = [one for one in dev(f"key who-can {key} encrypt")["Principals"] if one["Arn"] == arn]
    assert role["AssumableBy"] == [ada.arn]
    session = ada("role assume reader --session-name job --valid 7200 --tag c=3")
    assert session["Arn"].endswith(":assumed-role/reader/job")
    dev.aws("kms", session).encrypt(KeyId=key, Plaintext=b"x")
    dev("policy detach KeywardKeyUser role/reader")
    dev("role delete reader")
    dev.fails("role show reader")


def test_services(dev):
    dev.fails("service register Backup", status=USAGE)
    assert "backup.example" in dev.aws("sts", dev("service register backup.example")).get_caller_identity()["Arn"]
    assert "access-key create" in dev.fails("service register backup.example", status=FAILED)
    assert column(dev("service list")["Services"], "Name") == ["backup.example"]


def test_key_policies_and_lint(dev, ada, key):
    public = key_policy(statement("kms:Encrypt", Principal="*"))
    assert "public-principal" in dev.run("policy lint --file -", stdin=public, status=FAILED).stdout
    for harmless in [trust(ada.arn), policy(statement("kms:Decrypt", Resource=key))]:
        assert dev("policy lint --file -", stdin=harmless) == {"Warnings": []}
    key = dev("key create --policy -", stdin=public)["Arn"]
    assert dev(f"key policy show {key}") == json.loads(public)
    assert "public-principal" in column(dev(f"policy lint --key-id {key}", status=FAILED)["Warnings"], "Rule")
    ada(f"key encrypt {key}")
    dev(f"key policy put {key} -", stdin=key_policy())
    ada.fails(f"key encrypt {key}")


def test_grants(dev, ada, key):
    create = f"grant create {key} {ada.arn} Encrypt --context a=1 --retiring-principal {ada.arn}"
    grant = dev(create, "--exact")["GrantId"]
    [listed] = dev(f"grant list {key}")["Grants"]
    assert (listed["GrantId"], listed["Constraints"]) == (grant, {"EncryptionContextEquals": {"a": "1"}})
    assert dev(f"grant list --retiring-principal {ada.arn}")["Grants"] == [listed]
    ada(f"key encrypt {key} --context a=1")
    ada.fails(f"key encrypt {key} --context a=1 --context b=2")
    dev(f"grant revoke {key} {grant}")
    ada(f"grant retire {key}", dev(create)["GrantId"])
    ada("grant retire --token", dev(create)["GrantToken"])
    ada.fails(f"key encrypt {key} --context a=1")


def explain(dev, request_id):
    explained = dev("explain", request_id)
    assert explained["Remedy"]
    return " ".join([explained["Outcome"], *explained["Findings"], explained["Remedy"]])


def denial_id(person, command):
    return find(r"`keyward explain (\S+)`", person.fails(command))


def test_explain_names_the_statement_as_it_was(dev, ada, key):
    deny = statement("kms:Encrypt", Sid="NotAda", Effect="Deny", Principal={"AWS": ada.arn})
    dev(f"key policy put {key} -", stdin=key_policy(deny))
    request = denial_id(ada, f"key encrypt {key}")
    dev(f"key policy put {key} -", stdin=key_policy())
    assert "NotAda" in explain(dev, request)
    ada.fails("explain", request)
    dev(f"policy attach KeywardAccessAuditor {ada.user}")
    assert "NotAda" in explain(ada, request)
    assert "NotFound" in dev.fails("explain", "0" * 32)


def test_explain_names_the_condition(dev, ada, key):
    condition = {"StringEquals": {"kms:EncryptionContext:dept": "shop"}}
    dev(f"policy put own {ada.user} -", stdin=policy(statement("kms:Encrypt", Condition=condition)))
    assert "kms:EncryptionContext:dept" in explain(dev, denial_id(ada, f"key encrypt {key} --context dept=hr"))


def test_explain_names_the_grant(dev, ada, key):
    grant = dev(f"grant create {key} {ada.arn} Encrypt --context a=1")["GrantId"]
    ada(f"key encrypt {key} --context a=1")
    assert grant in explain(dev, dev.records("Encrypt", key)[0]["requestID"])
    assert grant in explain(dev, denial_id(ada, f"key encrypt {key}"))


def test_explain_names_the_boundary(dev, ada, key):
    dev(f"policy attach KeywardKeyUser {ada.user}")
    dev(f"policy set-boundary KeywardAccessAuditor {ada.user}")
    assert "boundary" in explain(dev, denial_id(ada, f"key encrypt {key}"))
    dev(f"policy remove-boundary {ada.user}")
    ada(f"key encrypt {key}")


def test_explain_names_the_session_policy(dev, key):
    dev("role create limited --trust -", stdin=trust(dev.arn))
    dev("policy attach KeywardKeyUser role/limited")
    session = dev("role assume limited --policy -", stdin=policy(statement("kms:Decrypt")))
    with pytest.raises(ClientError) as denied:
        dev.aws("kms", session).encrypt(KeyId=key, Plaintext=b"x")
    assert "session policy" in explain(dev, denied.value.response["ResponseMetadata"]["RequestId"])


def test_explain_names_the_key_state(dev, key):
    dev(f"key disable {key}")
    dev.fails(f"key encrypt {key}")
    find("(Disabled.*[Ee]nable)", explain(dev, dev.records("Encrypt", key)[0]["requestID"]))


def test_explain_names_the_quota(dev, ada, key):
    dev(f"policy attach KeywardKeyUser {ada.user}")
    dev(f"quota set --principal {ada.arn} --limit 1/d")
    wait_until(lambda: "Throttling" in ada.run(f"key encrypt {key} --timeout 1", status=None).stderr)
    find("(Throttling.*quota)", explain(dev, dev.records("Encrypt", ada.arn, "Throttling")[0]["requestID"]))


def test_bad_shares_do_not_open_break_glass(dev):
    dev.fails("break-glass seal --shares 2 --threshold 3 --out old", status=USAGE)
    for out in ["old", "new"]:
        dev(f"break-glass seal --shares 3 --threshold 2 --out {out}")
    assert "already exists" in dev.fails("break-glass seal --shares 3 --threshold 2 --out old", status=FAILED)
    files = sorted((dev.regions.data / "new").iterdir())
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600] * 3
    opening = "break-glass open --reason test"
    assert "1 of 2" in dev.fails(f"{opening} new/share-1 new/share-1", status=USAGE)
    assert "different seals" in dev.fails(f"{opening} new/share-1 old/share-2", status=FAILED)
    assert "AccessDenied" in dev.fails(f"{opening} old/share-1 old/share-2")
    crockford, base32 = "0123456789ABCDEFGHJKMNPQRSTVWXYZ", "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
    share = bytearray(base64.b32decode(files[1].read_text().translate(str.maketrans(crockford, base32, "-\n"))))
    share[20] ^= 1
    valid = hashlib.sha256(b"keyward share checksum v1" + share[:52]).digest()[:8]
    for checksum, error in [(share[52:], "share-2 is damaged"), (valid, "altered")]:
        files[1].write_text(base64.b32encode(share[:52] + checksum).decode().translate(str.maketrans(base32, crockford)))
        assert error in dev.fails(f"{opening} new/share-1 new/share-2", status=FAILED)
    assert column(dev("break-glass status")["Accounts"], "Status") == ["Sealed"]


def wait_for_alarm(dev, value):
    config = (dev.regions.data / REGION / "node-1/keyward.toml").read_text()
    address = find(r'\[observe].*?listen = "(.*?)"', config)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    wait_until(lambda: f"\nkeyward_break_glass_open {value}" in opener.open(f"http://{address}/metrics").read().decode())


@pytest.mark.parametrize("end", ["close", "expiry"])
def test_break_glass_repairs_a_key_once(dev, ada, key, end):
    locked = policy(statement("kms:*", Effect="Deny", Principal="*"))
    assert "MalformedPolicy" in dev.fails(f"key policy put {key} -", stdin=locked)
    dev(f"key policy put {key} - --bypass-lockout-check", stdin=locked)
    dev.fails(f"key policy put {key} -", stdin=key_policy())
    dev(f"break-glass seal --shares 5 --threshold 3 --valid 900 --out {end}")
    opening = f"break-glass open {end}/share-1 {end}/share-3 {end}/share-4 --reason test-{end}"
    kms = dev.aws("kms", ada(opening))
    ada.fails(opening)
    kms.put_key_policy(KeyId=key, Policy=key_policy())
    dev(f"key encrypt {key}")
    [status] = dev("break-glass status")["Accounts"]
    assert (status["Status"], status["OpenedBy"], status["Reason"]) == ("Open", ada.arn, f"test-{end}")
    dev.records("OpenBreakGlass", ada.arn, f"test-{end}")
    dev.records("PutKeyPolicy", key, "keyward-break-glass")
    wait_for_alarm(dev, 1)
    wait_until(lambda: re.search("ERROR.*break-glass", (dev.regions.data / REGION / "node-1/node.log").read_text()))
    if end == "close":
        dev("break-glass close")
    else:
        dev.regions.advance_clock(seconds=901)
    with pytest.raises(ClientError):
        kms.get_key_policy(KeyId=key)
    ada.fails(opening)
    assert column(dev("break-glass status")["Accounts"], "Status") == ["Used"]
    wait_for_alarm(dev, 0)


class TestTwoPersonRule:
    @pytest.fixture(scope="class")
    @classmethod
    def regions(cls, binary):
        with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
            dev = Person(regions, regions.env[REGION])
            assert "two" in dev.fails("approval require --allow-gaps RemoveNode")
            for name, kind in [("second", "operator"), ("approver", "administrator")]:
                dev(f"principal create {IAM}:user/{name} --kind {kind} --out {name}")
            yield regions

    @pytest.fixture(autouse=True)
    def second(self, dev):
        """The second operator. The rule is on during the test."""
        second = dev.person("second")
        dev("approval require --allow-gaps ScheduleKeyDeletion PutKeyPolicy UpdateKeyDescription RemoveNode --valid 3600",
            "--approver", f"{IAM}:user/approver")
        yield second
        second("approval approve", dev.asks("approval off"))
        dev("approval off")
        assert dev("approval list")["Rule"] is None

    def test_an_approval_allows_the_same_call_once(self, dev, second, key):
        delete = f"key schedule-deletion {key} --days 30"
        approval = dev.asks(delete)
        assert dev.asks(delete) == approval
        [listed] = [one for one in second("approval list")["Approvals"] if one["ApprovalId"] == approval]
        assert (listed["Requester"], listed["Status"]) == (dev.arn, "Pending")
        assert {key, "30"} <= set(map(str, listed["Parameters"].values()))
        second("approval approve", approval)
        assert dev.asks(f"key schedule-deletion {key} --days 7") != approval
        assert dev.person("approver").asks(delete) != approval
        assert dev(delete)["KeyState"] == "PendingDeletion"
        dev.records("ApproveRequest", approval, second.arn)
        dev.records("ScheduleKeyDeletion", approval, dev.arn)
        dev.records("UseApproval", approval, dev.arn, second.arn)
        dev(f"key cancel-deletion {key}")
        dev.asks(delete)

    def test_who_may_approve(self, dev, key):
        approver, delete = dev.person("approver"), f"key schedule-deletion {key}"
        own = approver.asks(delete)
        approver.fails("approval approve", own)
        dev.person(dev.env["KEYWARD_CERT"].removesuffix(".pem")).fails("approval approve", own)
        approver.fails("approval approve", dev.asks("user create by-operator"))
        approver("approval approve", dev.asks(delete))
        dev(delete)

    def test_a_denial_is_final(self, dev, second, key):
        approval = dev.asks(f"key schedule-deletion {key}")
        second("approval deny", approval)
        dev.person("approver").fails("approval approve", approval)
        assert "denied" in dev.fails(f"key schedule-deletion {key}")
        dev.records("DenyRequest", approval)

    def test_an_approval_expires(self, dev, second, key):
        second("approval approve", dev.asks(f"key schedule-deletion {key}"))
        dev.regions.advance_clock(seconds=3601)
        dev.asks(f"key schedule-deletion {key}")

    def test_a_request_cannot_forge_the_list(self, dev, second, key):
        dev.asks(f"key set-description {key}", "\x1b[2J\nStatus forged")
        shown = second.run("approval list").stdout
        assert "forged" in shown and "\x1b" not in shown and "\nStatus forged" not in shown

    def test_one_operator_cannot_become_two(self, dev, second):
        for command in [f"principal create {IAM}:user/third --kind operator --out third",
                        f"principal renew {second.arn} --out copy"]:
            approval = dev.asks(command)
            dev.fails("approval approve", approval)
            second("approval approve", approval)
            dev(command)
        dev.person("third")("cluster status")

    def test_one_operator_cannot_lock_out_the_other(self, dev, second):
        dev.asks(f"principal disable {second.arn}")

    def test_a_simulation_mentions_the_approval(self, dev, key):
        assert "second person" in dev(f"policy simulate user/dev ScheduleKeyDeletion --key-id {key}")["Findings"][0]

    def test_registering_a_service_needs_two_approvals(self, dev, second):
        for _ in range(2):
            second("approval approve", dev.asks("service register backup.example"))
        assert dev("service register backup.example")["SecretAccessKey"]

    def test_sealing_needs_an_approval_and_break_glass_needs_none(self, dev, second, key):
        seal = "break-glass seal --shares 3 --out shares --threshold"
        second("approval approve", dev.asks(seal, "2"))
        assert "--threshold 2" in dev.fails(seal, "3", status=USAGE)
        dev(seal, "2")
        assert "has seen all shares" in dev.fails("break-glass open shares/share-3 shares/share-1 --reason test")
        session = second("break-glass open shares/share-3 shares/share-1 --reason test")
        dev.asks(f"key policy put {key} -", stdin=key_policy())
        dev.aws("kms", session).put_key_policy(KeyId=key, Policy=key_policy())
        role = f"{IAM}:role/keyward-break-glass"
        with pytest.raises(ClientError, match="cannot assume roles"):
            dev.aws("sts", session).assume_role(RoleArn=role, RoleSessionName="later")
        dev("break-glass close")
        second("approval approve", dev.asks(f"access-key create {role}"))
        assert "break-glass open" in dev.fails(f"access-key create {role}", status=None)

    def test_keepers_are_separate_people(self, dev, second):
        puppet, create = dev.person("puppet"), f"principal create {IAM}:user/puppet --kind user --out puppet"
        second("approval approve", dev.asks(create))
        dev(create)
        seal = f"break-glass seal --threshold 2 --keeper {puppet.arn} --keeper {IAM}:user/operator"
        assert "separate people" in dev.fails(seal, status=None)
        second("approval approve", dev.asks(seal, "--keeper", second.arn))
        dev(seal, "--keeper", second.arn)
        opening = f"break-glass open --reason test --account {ACCOUNT}"
        for keeper in [dev, puppet, dev]:
            assert "SessionToken" not in keeper(opening)
        assert second(opening)["SessionToken"]
        dev("break-glass close")

    def test_removing_a_node(self, dev, second):
        second("approval approve", dev.asks("cluster remove 3"))
        dev.asks("cluster remove 2")
        dev("cluster remove 3 --timeout 60")
        assert len(dev("cluster status")["Nodes"]) == 2


def test_a_certificate_on_the_command_line_replaces_the_operators(dev, ada):
    dev.fails(f"user list --cert {ada.name}.pem --key {ada.name}.key")


def test_who_can_does_not_reveal_the_tags_of_another_account(dev, ada, key):
    dev("user create tagged --tag project=merger --account 777788889999")
    dev(f"policy attach KeywardAccessAuditor {ada.user}")

    def who_can(guess):
        condition = {"StringLike": {"aws:PrincipalTag/project": guess}}
        dev(f"key policy put {key} -", stdin=key_policy(statement("kms:Decrypt", Principal="*", Condition=condition)))
        return [row["Arn"] for row in ada(f"key who-can {key} decrypt")["Principals"]]
    found = who_can("mer*")
    assert found == who_can("other*") and "*" in found and "777788889999" not in str(found)


def test_a_linked_region_can_neither_ask_for_approval_nor_use_an_operators_name(binary):
    with Regions(binary) as regions:
        here, there = (Person(regions, regions.env[name]) for name in [REGION, OTHER_REGION])
        key = here("key create")["Arn"]
        here(f"principal create {IAM}:user/second --kind operator --out second")
        here("approval require --allow-gaps DisableKey")
        for name, error in [("puppet", "only principals of this Region"), ("second", "is an operator or a service")]:
            there(f"principal create {IAM}:user/{name} --kind administrator --out foreign-{name}")
            wait_until(lambda: error in here.person(f"foreign-{name}").fails(f"key disable {key}", status=None))
