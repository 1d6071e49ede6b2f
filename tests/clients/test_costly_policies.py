"""Costly policies and long searches do not hurt other accounts. Names in two spellings decide nothing."""

import concurrent.futures
import json
import os
import subprocess

import pytest
from parity.access import OTHER_ACCOUNT, Caller, allow, deny, iam_tags, key_policy, new_name, policy, root, trust
from parity.client import error_name, tags
from parity.table import Evidence
from support import REGION, TIMEOUT_SECONDS, Regions, wait_until

# Searching a text of n letters "a" for this pattern takes about 1.5 * n * n steps, and finds nothing.
SEARCH = f"*{'a?' * 120}b*"
LONG = "a" * 250


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("aws", regions, Evidence("costly policies", "aws", shown=set()))


def administrator(regions, dev, account):
    name = new_name()
    regions.keyward("user", "create", name, "--account", account)
    regions.keyward("policy", "attach", "AdministratorAccess", f"user/{name}", "--account", account)
    return dev.client_of(f"arn:aws:iam::{account}:user/{name}")


def costly_key(owner, aliases, action="kms:Encrypt"):
    """Creates a key whose policy needs 90,000 steps for each alias, and then allows the action to nobody."""
    statement = allow(action, to="*", **{"ForAnyValue:StringLike": {"kms:ResourceAliases": SEARCH}})
    others = allow(["kms:CreateAlias", "kms:PutKeyPolicy"], to=owner.arn)
    key = owner.key(Policy=policy(others))
    for _ in range(aliases):
        owner.CreateAlias(AliasName=f"alias/{LONG[:230]}{new_name()}", TargetKeyId=key)
    owner.PutKeyPolicy(KeyId=key, Policy=policy(others, statement))
    return key


def as_json(regions, *arguments):
    return json.loads(regions.keyward(*arguments, "--output", "json"))


class TestCostlyDecisions:
    """Each caller's tag is long, so the first statement of its policy is too costly for an async thread."""

    COSTLY = deny("*", StringLike={"aws:PrincipalTag/long": SEARCH})

    def test_operations_have_the_same_results_and_explanations(self, regions, dev):
        key, other = dev.key(), dev.key()
        user = dev.user(self.COSTLY, allow(["kms:Encrypt", "kms:Decrypt"], key), Tags=iam_tags(long=LONG))
        blob = user.Encrypt(KeyId=key, Plaintext=b"x")["CiphertextBlob"]
        assert user.Decrypt(CiphertextBlob=blob)["Plaintext"] == b"x"
        message = user.denied("Encrypt", KeyId=other, Plaintext=b"x")
        assert "no identity-based policy allows" in message
        explanation = as_json(regions, "explain", message.split("request id ")[1][:36])
        assert "covers only Resource" in json.dumps(explanation)

    def test_the_lockout_check_has_the_same_result(self, dev):
        user = dev.user(self.COSTLY, allow("kms:*"), Tags=iam_tags(long=LONG))
        key = user.key(Policy=policy(allow("kms:*", to=root())))
        user.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=key_policy())

    def test_actions_and_sessions_have_the_same_results(self, dev):
        key = dev.key()
        user = dev.user(self.COSTLY, allow(["iam:GetUser", "sts:*"]), Tags=iam_tags(long=LONG))
        assert user.can("GetUser") and not user.can("ListUsers")
        role = dev.role(trust(root()), self.COSTLY, allow("kms:Encrypt", StringEquals={"aws:PrincipalTag/a": "b"}))
        for value, is_allowed in [("b", True), ("c", False)]:
            assert user.assume(role, Tags=iam_tags(long=LONG, a=value)).can_encrypt(key) == is_allowed

    def test_requests_to_services_have_the_same_results(self, dev):
        user = dev.user(self.COSTLY, allow("shop:Buy", "arn:aws:shop:::a"), Tags=iam_tags(long=LONG))
        response = dev.service("shop.example").AuthorizeRequest(
            ActionName="shop:Buy",
            Resources=["arn:aws:shop:::a", "arn:aws:shop:::b"],
            **user.signature_for("shop.example"),
        )
        assert [one["Resource"] for one in response["Denials"]] == ["arn:aws:shop:::b"]

    def test_a_flood_is_refused_and_uses_up_no_other_budget(self, regions, dev):
        guest, key = administrator(regions, dev, OTHER_ACCOUNT), costly_key(dev, aliases=50)
        bystanders = []
        for owner in [dev, guest]:
            bystanders.append((owner.user(self.COSTLY, allow("kms:*"), Tags=iam_tags(long=LONG)), owner.key()))
        assert not guest.can_encrypt(key)
        with concurrent.futures.ThreadPoolExecutor(48) as pool:
            flood = [pool.submit(guest.attempt, "Encrypt", KeyId=key, Plaintext=b"x") for _ in range(96)]
            wait_until(lambda: any(call.done() for call in flood))
            for user, own_key in bystanders:
                assert error_name(user.attempt("Encrypt", KeyId=own_key, Plaintext=b"x")) is None
        assert {error_name(call.result()) for call in flood} == {"AccessDenied", "Throttling"}
        assert any("budget for costly policy decisions" in call.result().message for call in flood)

    def test_policies_that_are_parsed_on_another_thread_have_the_same_results(self, dev):
        names = [f"name-{number}" for number in range(300)]
        statement = allow("kms:Encrypt", StringEquals={"kms:EncryptionContext:name": names})
        user = dev.user(allow("sts:AssumeRole"))
        key = dev.key(Policy=key_policy(statement | {"Principal": {"AWS": user.arn}}))
        session = user.assume(dev.role(trust(root(), StringNotEquals={"sts:ExternalId": names}), statement))
        for caller, on in [(user, key), (session, dev.key())]:
            assert caller.can_encrypt(on, EncryptionContext={"name": names[-1]})
            assert not caller.can_encrypt(on, EncryptionContext={"name": "other"})
        dev.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=key_policy(statement))


class TestSearches:
    @pytest.fixture(scope="class")
    @classmethod
    def lint(cls, regions, dev):
        """A key of another account whose lint needs billions of steps, and the certificate of its owner."""
        account = "777788889999"
        owner = administrator(regions, dev, account)
        key = costly_key(owner, aliases=50, action="kms:*")
        for _ in range(300):
            owner.CreateUser(UserName=new_name())
        files = owner.with_certificate(owner.arn)._variables
        return key, files

    @staticmethod
    def start(regions, files, *arguments):
        env = {**os.environ, **regions.env[REGION], **files}
        env = {name: value for name, value in env.items() if not (files and name.startswith("KEYWARD_OPERATOR"))}
        # Each node has its own threads, and the command would try the others too.
        env["KEYWARD_ENDPOINTS"] = env["KEYWARD_ENDPOINTS"].split(",")[0]
        return subprocess.Popen(
            [regions.binary, *arguments], env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )

    def succeeds(self, regions, files, *arguments):
        process = self.start(regions, files, *arguments)
        process.communicate(timeout=TIMEOUT_SECONDS)
        return process.returncode == 0

    def test_a_long_search_delays_only_its_account_and_ends_at_its_deadline(self, regions, dev, lint):
        key, files = lint
        simulate = ["policy", "simulate", "user/dev", "kms:ListKeys"]
        own_search = ["policy", "lint", "--file", regions.data / "policy.json", "--timeout"]
        own_search[3].write_text(key_policy())
        assert self.succeeds(regions, files, *own_search, "60")
        dev_files = {name: regions.env[REGION][name] for name in files}

        long_search = ["policy", "lint", "--key-id", key, "--timeout"]
        assert not self.succeeds(regions, files, *long_search, "1")
        assert self.succeeds(regions, files, *own_search, "15")

        # A command makes three attempts. All three of the others end before this search does.
        search = self.start(regions, files, *long_search, "60")
        try:
            wait_until(lambda: not self.succeeds(regions, files, *own_search, "1"))
            assert self.succeeds(regions, {}, "audit", "query", "--event", "CreateRole", "--timeout", "15")
            assert self.succeeds(regions, dev_files, *simulate, "--timeout", "15")
            assert search.poll() is None
        finally:
            search.kill()
            search.communicate()
            # Otherwise the search would keep a processor busy.
            regions.restart()


class TestTwoSpellings:
    @pytest.mark.parametrize(
        "statements",
        [
            [allow("kms:Encrypt", StringEquals={"aws:ResourceTag/env": "dev"})],
            [allow("kms:Encrypt"), deny("kms:Encrypt", StringNotEquals={"aws:ResourceTag/env": "dev"})],
        ],
        ids=["allow", "deny"],
    )
    def test_a_second_tag_of_a_key_does_not_open_it(self, regions, dev, statements):
        user, key = dev.user(*statements), dev.key(Tags=tags(env="prod"))
        dev.TagResource(KeyId=key, Tags=tags(ENV="dev"))
        message = user.denied("Encrypt", KeyId=key, Plaintext=b"x")
        assert "two spellings" in message
        assert "two spellings" in as_json(regions, "explain", message.split("request id ")[1][:36])["Remedy"]
        simulation = subprocess.run(
            [regions.binary, "policy", "simulate", user.arn, "encrypt", "--key-id", key],
            env=regions.env[REGION],
            capture_output=True,
            text=True,
            check=False,
        )
        assert simulation.returncode != 0 and "two spellings" in simulation.stdout
        [found] = [
            one for one in as_json(regions, "key", "who-can", key, "encrypt")["Principals"] if one["Arn"] == user.arn
        ]
        assert found["Conditional"]
        dev.TagResource(KeyId=key, Tags=tags(env="dev"))
        assert user.can_encrypt(key), "both spellings have the same value"

    def test_a_new_key_policy_must_not_depend_on_such_a_tag(self, dev):
        key = dev.key(Tags=tags(env="prod", ENV="dev"))
        text = policy(allow("kms:*", to=root(), StringEquals={"aws:ResourceTag/env": "dev"}))
        dev.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=text)

    def test_a_second_name_does_not_satisfy_a_grant(self, dev):
        user, key = dev.user(), dev.key()
        dev.grant(key, user.arn, "Encrypt", Constraints={"EncryptionContextSubset": {"dept": "shop"}})
        assert user.can_encrypt(key, EncryptionContext={"DEPT": "shop"})
        assert not user.can_encrypt(key, EncryptionContext={"dept": "hr", "DEPT": "shop"})

    def test_a_second_key_of_a_service_does_not_satisfy_a_condition(self, dev):
        user = dev.user(allow("mail:Send", StringEquals={"mail:Label/env": "dev"}))
        service = dev.service("mail.example")
        for context, is_allowed in [
            ({"mail:Label/env": "dev"}, True),
            ({"mail:Label/env": "prod", "mail:Label/ENV": "dev"}, False),
        ]:
            response = service.AuthorizeRequest(
                ActionName="mail:Send",
                Resources=["arn:aws:mail:::a"],
                Context=iam_tags(**context),
                **user.signature_for("mail.example"),
            )
            assert (not response.get("Denials")) == is_allowed
