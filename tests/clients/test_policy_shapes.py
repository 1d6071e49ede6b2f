"""The decisions of policies in the shapes that Terraform's modules, the CDK, eksctl and Ansible write."""

import json

import pytest
import test_real_policies
from parity.access import allow, deny, policy, root, trust
from support import ACCOUNT, REGION
from test_access_commands import Person

dev = test_real_policies.dev
OWNER = allow("kms:*", to=root())
USE = ["kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*", "kms:DescribeKey"]
MANAGE = [f"kms:{verb}*" for verb in ["Create", "Describe", "Enable", "List", "Put", "Update", "Disable", "Get"]]


def can(caller, key):
    """Returns which of four calls pass."""
    calls = {
        "Encrypt": {"Plaintext": b"x"},
        "DescribeKey": {},
        "EnableKey": {},
        "CreateGrant": {"GranteePrincipal": root(), "Operations": ["Decrypt"]},
    }
    return " ".join(name for name, request in calls.items() if caller.can(name, KeyId=key, **request))


def test_terraform_with_administrators_users_and_service_users(dev):
    admin, user, attacher = dev.user(), dev.user(), dev.user()
    for_aws = allow("kms:CreateGrant", to=[attacher.arn], Bool={"kms:GrantIsForAWSResource": "true"})
    key = dev.key(Policy=policy(OWNER, allow(MANAGE, to=[admin.arn]), allow(USE, to=[user.arn]), for_aws))
    assert can(admin, key) == "DescribeKey EnableKey CreateGrant"
    assert can(user, key) == "Encrypt DescribeKey"
    assert can(attacher, key) == can(dev.user(), key) == ""


def test_terraform_with_a_role_that_trusts_an_account_by_a_condition(dev):
    named, other = (dev.user(allow("sts:AssumeRole")) for _ in range(2))
    role = dev.role(trust(root(), ArnLike={"aws:PrincipalArn": [named.arn]}, StringEquals={"sts:ExternalId": ["id"]}))
    request = {"RoleArn": role, "RoleSessionName": "run"}
    assert named.can("AssumeRole", ExternalId="id", **request)
    assert not named.can("AssumeRole", **request) and not other.can("AssumeRole", ExternalId="id", **request)


def test_the_cdk_grants_in_the_identity_policy_by_arn_or_by_alias(dev):
    key, other = (dev.key(Policy=policy(OWNER)) for _ in range(2))
    alias = f"alias/{key[-8:]}"
    dev.CreateAlias(AliasName=alias, TargetKeyId=key)
    all_keys = f"arn:aws:kms:{REGION}:{ACCOUNT}:key/*"
    by_alias = allow(USE[:4], on=all_keys, **{"ForAnyValue:StringEquals": {"kms:ResourceAliases": alias}})
    for user in [dev.user(allow(USE[:4], on=key)), dev.user(by_alias)]:
        assert (can(user, key), can(user, other)) == ("Encrypt", "")


def test_the_cdk_opens_its_bootstrap_key_only_through_a_service(dev):
    service, user = dev.service("assets.amazonaws.com"), dev.user()
    only = {"kms:CallerAccount": ACCOUNT, "kms:ViaService": [f"assets.{REGION}.amazonaws.com"]}
    key = dev.key(Policy=policy(allow(MANAGE, to=root()), allow(USE, to="*", StringEquals=only)))
    assert user.through(service, "assets").can_encrypt(key)
    assert not user.can_encrypt(key) and not dev.can_encrypt(key)


@pytest.mark.parametrize(("account", "is_allowed"), [("shop:orders", True), ("shop:other", False)])
def test_eksctl_binds_a_role_to_one_service_account(dev, regions, account, is_allowed):
    issuer = f"oidc.eks.invalid/id/{account[5:].upper()}"
    provider = dev.CreateOpenIDConnectProvider(Url=f"https://{issuer}", ClientIDList=["sts.amazonaws.com"])
    claims = {f"{issuer}:aud": "sts.amazonaws.com", f"{issuer}:sub": "system:serviceaccount:shop:orders"}
    action = "sts:AssumeRoleWithWebIdentity"
    role = dev.role(trust({"Federated": provider["OpenIDConnectProviderArn"]}, [action], StringEquals=claims))
    token = f"--issuer https://{issuer} --subject system:serviceaccount:{account}"
    person = Person(regions, regions.env[REGION])
    assert person(f"policy simulate {role} {action} {token}", status=None)["Allowed"] is is_allowed


def test_ansible_writes_single_values_an_account_number_and_yaml_booleans(dev):
    statement = {"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": "kms:*", "Resource": "*"}
    key = dev.key(Policy=json.dumps({"Version": "2012-10-17", "Id": "key-default-1", "Statement": statement}))
    without_mfa = deny("kms:EnableKey", BoolIfExists={"aws:MultiFactorAuthPresent": False})
    assert can(dev.user(allow("kms:*"), without_mfa), key) == "Encrypt DescribeKey CreateGrant"
    assert can(dev.user(), key) == ""


def test_an_account_can_be_named_by_the_root_of_sts(boto_kms):
    account = boto_kms.create_key()["KeyMetadata"]["AWSAccountId"]
    principal = {"AWS": f"arn:aws:sts::{account}:root"}
    statement = {"Effect": "Allow", "Principal": principal, "Action": "kms:*", "Resource": "*"}
    key = boto_kms.create_key(Policy=json.dumps({"Statement": [statement]}))["KeyMetadata"]["KeyId"]
    assert boto_kms.encrypt(KeyId=key, Plaintext=b"x")["CiphertextBlob"]
