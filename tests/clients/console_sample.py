"""Fills a development Region with the keys, identities and history of a payments company.

As a program, it writes the screenshot of the README: `make screenshot`.
"""

import argparse
import collections
import contextlib
import json
import math
import os
import random

import boto3
from botocore import xform_name
from botocore.config import Config
from botocore.exceptions import ClientError
from console_support import Chromium, Console
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, Regions, ignore_aws_configuration, wait_until

IAM = f"arn:aws:iam::{ACCOUNT}"
ENCRYPT = ["kms:Encrypt", "kms:GenerateDataKey"]
# By alias: the description, the team, and further parameters of CreateKey.
KEYS = {
    "card-vault": ("Card numbers at rest", "payments", {}),
    "ledger": ("Entries of the double-entry ledger", "finance", {"MultiRegion": True}),
    "invoices": ("Invoices in the document archive", "finance", {}),
    "customer-profiles": ("Names and addresses of customers", "accounts", {}),
    "database-backups": ("Nightly backups of PostgreSQL", "platform", {}),
    "webhook-signing": ("Signs webhooks", "payments", {"KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY"}),
    "session-tokens": (
        "Authenticates sessions",
        "accounts",
        {"KeySpec": "HMAC_256", "KeyUsage": "GENERATE_VERIFY_MAC"},
    ),
    "bank-transfer-files": ("Awaits key material from the bank", "finance", {"Origin": "EXTERNAL"}),
    "staging": ("Everything in the staging environment", "platform", {}),
    "fraud-model-2025": ("Training data of the retired fraud model", "risk", {}),
    "legacy-exports": ("CSV exports, replaced by the data warehouse", "finance", {}),
}
ROLES = {
    "checkout": "Takes payments in the shop",
    "settlement": "Settles the day's payments with the banks",
    "fraud-scoring": "Scores payments before they are accepted",
    "support-desk": "Tools of customer support",
    "backup": "Writes and restores database backups",
    "data-migration": "Moved the card vault from the previous provider",
}
# The caller, the operation, the key, the calls in an hour, and how many hours ago they ended. Some are denied.
TRAFFIC = [
    ("checkout", "Encrypt", "card-vault", 4, 0),
    ("checkout", "Sign", "webhook-signing", 1, 0),
    ("checkout", "GenerateMac", "session-tokens", 1, 0),
    ("settlement", "Decrypt", "card-vault", 2, 0),
    ("settlement", "GenerateDataKey", "ledger", 1.5, 0),
    ("settlement", "GenerateDataKey", "invoices", 0.5, 0),
    ("fraud-scoring", "Decrypt", "card-vault", 0.5, 3),
    ("fraud-scoring", "Decrypt", "fraud-model-2025", 0.5, 240),
    ("support-desk", "Decrypt", "customer-profiles", 0.7, 0),
    ("support-desk", "Decrypt", "card-vault", 0.15, 0),
    ("backup", "GenerateDataKey", "database-backups", 0.1, 0),
    ("reporting", "Decrypt", "invoices", 0.3, 0),
    ("reporting", "Decrypt", "ledger", 0.1, 0),
]


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=2)


def statement(sid, action, resource="*", effect="Allow", principal=None, **more):
    named = {"Principal": {"AWS": principal}} if principal else {}
    return {"Sid": sid, "Effect": effect, **named, "Action": action, "Resource": resource, **more}


def role(name):
    return f"{IAM}:role/{name}"


class Sample:
    """`keys` has the ARNs by alias. `files(name)` is the prefix of the certificate of one of these users:

    `maria` manages keys, `priya` audits, `tom` may do nearly nothing, and `second` is a second operator.
    """

    def __init__(self, regions, hours=0):
        self.regions, self.env, self.keys, self._blobs = regions, regions.env[REGION], {}, {}
        self._random, self._session = random.Random(1), boto3.Session()
        own = {"AccessKeyId": self.env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": self.env["AWS_SECRET_ACCESS_KEY"]}
        self.kms, self.iam = self._client("kms", own), self._client("iam", own)
        self._create_identities()
        self._create_keys()
        self._allow()
        self._live(hours)
        self._change_keys()
        self._throttle()
        self._ask_for_approval()

    def files(self, name):
        return self.regions.data / name

    def _keyward(self, words, *arguments):
        return json.loads(self.regions.keyward(*words.split(), *arguments, "--output=json"))

    def _client(self, service, credentials):
        return self._session.client(
            service,
            REGION,
            endpoint_url=self.env["AWS_ENDPOINT_URL_KMS"],
            aws_access_key_id=credentials["AccessKeyId"],
            aws_secret_access_key=credentials["SecretAccessKey"],
            aws_session_token=credentials.get("SessionToken"),
            config=Config(retries={"total_max_attempts": 1}),
        )

    def _create_identities(self):
        for name in ["maria", "priya", "tom", "reporting", "scheduler"]:
            self.iam.create_user(UserName=name)
        for name in ["maria", "priya", "tom"]:
            self._keyward(f"principal renew {IAM}:user/{name} --out", self.files(name))
        self._keyward(f"principal create {IAM}:user/second --kind operator --out", self.files("second"))
        trust = {"Effect": "Allow", "Principal": {"AWS": f"{IAM}:user/scheduler"}, "Action": "sts:AssumeRole"}
        for name, description in ROLES.items():
            self.iam.create_role(RoleName=name, Description=description, AssumeRolePolicyDocument=document(trust))
        self._sts = self._client("sts", self.iam.create_access_key(UserName="scheduler")["AccessKey"])
        self._reporting = self._client("kms", self.iam.create_access_key(UserName="reporting")["AccessKey"])

    def _create_keys(self):
        for alias, (description, team, more) in KEYS.items():
            tags = {"team": team, "environment": "staging" if alias == "staging" else "production"}
            tags |= {"compliance": "pci-dss"} if alias == "card-vault" else {}
            tags = [{"TagKey": name, "TagValue": value} for name, value in tags.items()]
            key = self.keys[alias] = self.kms.create_key(Description=description, Tags=tags, **more)["KeyMetadata"][
                "Arn"
            ]
            self.kms.create_alias(AliasName=f"alias/{alias}", TargetKeyId=key)
        self.kms.create_key()
        self.kms.create_alias(AliasName="alias/pan", TargetKeyId=self.keys["card-vault"])
        for alias in ["card-vault", "ledger", "customer-profiles"]:
            self.kms.enable_key_rotation(KeyId=self.keys[alias])
        if OTHER_REGION in self.regions.names:
            self._keyward(f"key replicate {self.keys['ledger']} {OTHER_REGION}")
        for alias in {alias for _, operation, alias, _, _ in TRAFFIC if operation == "Decrypt"}:
            encrypted = self.kms.encrypt(
                KeyId=self.keys[alias], Plaintext=b"text", EncryptionContext={"purpose": "payment"}
            )
            self._blobs[alias] = encrypted["CiphertextBlob"]

    def _allow(self):
        keys, iam = self.keys, self.iam
        for_payments = {"StringEquals": {"kms:EncryptionContext:purpose": "payment"}}
        card_vault = document(
            statement("AccountPoliciesApply", "kms:*", principal=f"{IAM}:root"),
            statement("CheckoutStoresCards", [*ENCRYPT, "kms:Decrypt"], principal=role("checkout")),
            statement("SettlementReadsCards", "kms:Decrypt", principal=role("settlement"), Condition=for_payments),
            statement("Migration", ["kms:Decrypt", "kms:ReEncrypt*"], principal=role("data-migration")),
            statement("SupportNeverSeesCards", "kms:Decrypt", effect="Deny", principal=role("support-desk")),
        )
        self.kms.put_key_policy(KeyId=keys["card-vault"], PolicyName="default", Policy=card_vault)
        for name, allowed in {
            "checkout": statement(
                "Sign", ["kms:Sign", "kms:GenerateMac"], [keys["webhook-signing"], keys["session-tokens"]]
            ),
            "settlement": statement("WriteBooks", [*ENCRYPT, "kms:Decrypt"], [keys["ledger"], keys["invoices"]]),
            "fraud-scoring": statement("ReadTrainingData", "kms:Decrypt", keys["fraud-model-2025"]),
            "support-desk": statement("ReadCustomerData", "kms:Decrypt"),
            "backup": statement("Backups", [*ENCRYPT, "kms:Decrypt"], keys["database-backups"]),
        }.items():
            iam.put_role_policy(RoleName=name, PolicyName="keys", PolicyDocument=document(allowed))

        manage = [
            "Create*",
            "Describe*",
            "Enable*",
            "Disable*",
            "List*",
            "Get*",
            "Put*",
            "Update*",
            "Revoke*",
            "Rotate*",
        ]
        manage += ["TagResource", "UntagResource", "DeleteAlias", "ScheduleKeyDeletion", "CancelKeyDeletion"]
        manage = document(statement("ManageKeys", [f"kms:{action}" for action in manage]))
        manage = iam.create_policy(PolicyName="key-administration", PolicyDocument=manage)["Policy"]["Arn"]
        iam.create_group(GroupName="security")
        iam.attach_group_policy(GroupName="security", PolicyArn=manage)
        iam.add_user_to_group(GroupName="security", UserName="maria")
        self._keyward("policy attach KeywardAccessAuditor user/priya")
        for name, allowed in {
            "tom": [
                statement("Browse", ["kms:ListKeys", "kms:ListAliases"]),
                statement("Staging", "kms:*", keys["staging"]),
            ],
            "reporting": [statement("ReadInvoices", "kms:Decrypt", keys["invoices"])],
        }.items():
            iam.put_user_policy(UserName=name, PolicyName="keys", PolicyDocument=document(*allowed))

        constraints = {"EncryptionContextSubset": {"purpose": "payment"}}
        for name, grantee, alias, more in [
            ("score-payments", role("fraud-scoring"), "card-vault", {"Constraints": constraints}),
            ("yearly-audit", f"{IAM}:user/reporting", "card-vault", {"RetiringPrincipal": f"{IAM}:user/maria"}),
            ("restore-drill", f"{IAM}:user/tom", "database-backups", {}),
        ]:
            self.kms.create_grant(
                KeyId=keys[alias], Name=name, GranteePrincipal=grantee, Operations=["Decrypt"], **more
            )

    def _caller(self, name):
        if name == "reporting":
            return self._reporting
        return self._client("kms", self._sts.assume_role(RoleArn=role(name), RoleSessionName="worker")["Credentials"])

    def _call(self, kms, operation, alias):
        key, context = self.keys[alias], {"EncryptionContext": {"purpose": "payment"}}
        parameters = {
            "Encrypt": {"Plaintext": b"text", **context},
            "Decrypt": {"CiphertextBlob": self._blobs.get(alias), **context},
            "GenerateDataKey": {"KeySpec": "AES_256", **context},
            "Sign": {"Message": b"text", "SigningAlgorithm": "ECDSA_SHA_256"},
            "GenerateMac": {"Message": b"text", "MacAlgorithm": "HMAC_SHA_256"},
        }
        try:
            getattr(kms, xform_name(operation))(KeyId=key, **parameters[operation])
        except ClientError as error:
            return error.response["Error"]["Code"]
        return None

    def _live(self, hours):
        """Moves the clock through these hours, in steps that get shorter, and makes the calls of each step."""
        while hours > 0:
            step = min(hours, 1 if hours <= 24 else 6 if hours <= 7 * 24 else 24)
            now = self.regions.time_in()
            by_day = 1 - 0.6 * math.cos(now.hour / 12 * math.pi) if step < 24 else 1
            self._make_calls(hours, step * by_day * (0.5 if now.weekday() > 4 else 1))
            self.regions.advance_clock(hours=step)
            hours -= step
        self._make_calls(0, 1)

    def _make_calls(self, hours_ago, busy_hours):
        calls = collections.defaultdict(list)
        for caller, operation, alias, rate, ended in TRAFFIC:
            count = rate * busy_hours * self._random.uniform(0.7, 1.3)
            # At the end, each kind of call occurs.
            count = int(count + self._random.random()) if hours_ago else math.ceil(count)
            if hours_ago >= ended:
                calls[caller] += [(operation, alias)] * count
        for caller, own in calls.items():
            kms = own and self._caller(caller)
            for operation, alias in own:
                assert self._call(kms, operation, alias) in (None, "AccessDeniedException")

    def _change_keys(self):
        self.kms.rotate_key_on_demand(KeyId=self.keys["card-vault"])
        self.kms.disable_key(KeyId=self.keys["fraud-model-2025"])
        self.kms.schedule_key_deletion(KeyId=self.keys["legacy-exports"], PendingWindowInDays=21)

    def _throttle(self):
        self._keyward("quota set --each-account --limit 2000/s")
        self._keyward(f"quota set --principal {IAM}:user/reporting --limit 20/m")
        for _ in range(3):
            wait_until(lambda: self._call(self._reporting, "Decrypt", "invoices") == "ThrottlingException")

    def _ask_for_approval(self):
        self._keyward("approval require --allow-gaps Destruction")
        with contextlib.suppress(ClientError):
            self.kms.schedule_key_deletion(KeyId=self.keys["fraud-model-2025"], PendingWindowInDays=30)
        assert self._keyward("approval list")["Approvals"]


def main():
    parser = argparse.ArgumentParser(description="Writes a screenshot of a key's Access tab, with sample data.")
    parser.add_argument("keyward", help="the binary")
    parser.add_argument(
        "--out", default=ROOT / "docs/govern/console.png", help="the file (default: that of the manual)"
    )
    arguments = parser.parse_args()
    ignore_aws_configuration()
    with Regions(os.path.abspath(arguments.keyward), names=[REGION]) as regions:
        key = Sample(regions, hours=48).keys["card-vault"].split("/")[1]
        with (
            Console(regions.binary, regions.env[REGION]) as console,
            Chromium() as chromium,
            chromium.tab(console, width=1360, height=900) as tab,
        ):
            tab.go(f"/keys/{key}")
            tab.settle()
            tab.page.screenshot(path=arguments.out)


if __name__ == "__main__":
    main()
