"""Who may use a key (docs/govern/policies.md). The expected results follow AWS's documentation."""
import json
import re
import uuid

import pytest

import stubs
from parity import actions, each, samples
from parity.access import (BUILT_IN, DEV, OTHER_ACCOUNT, Caller, allow, deny, iam_tags, key_policy, name_of, new_name,
                           policy, root, trust)
from parity.client import alias_name, error_name, is_near, key_id, tags
from parity.specs import MESSAGE
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until

ALL_KMS = allow("kms:*")
ARN_PREFIX = f"arn:aws:kms:{REGION}:{ACCOUNT}:"
UUID = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


def dev_client(regions):
    return Caller("aws", regions, Evidence("authorization", "aws", shown=set()))


@pytest.fixture(scope="module")
def dev(regions):
    """The principal of `keyward dev env`. It manages keys and IAM."""
    return dev_client(regions)


@pytest.fixture(scope="module")
def partner(regions, dev):
    """The administrator of another account."""
    name = new_name()
    regions.keyward("user", "create", name, "--account", OTHER_ACCOUNT)
    regions.keyward("policy", "attach", "AdministratorAccess", f"user/{name}", "--account", OTHER_ACCOUNT)
    return dev.client_of(f"arn:aws:iam::{OTHER_ACCOUNT}:user/{name}")


@pytest.fixture(scope="module")
def service(dev):
    return dev.service()


@pytest.fixture
def key(dev):
    return dev.key()


def share(dev, key, *statements):
    dev.PutKeyPolicy(KeyId=key, Policy=key_policy(*statements))


def can_assume(caller, role, **request):
    return caller.can("AssumeRole", RoleArn=role, RoleSessionName="session", **request)


def is_rejected(caller):
    """Returns whether the credentials of a caller are of no use. GetCallerIdentity needs no permission."""
    return error_name(caller.outcome("GetCallerIdentity", {})) in ["UnrecognizedClient", "AccessDenied"]


class TestTraps:
    def test_a_data_reader_without_decrypt_permission(self, dev, key):
        reader, blob = dev.user(allow(["s3:GetObject", "kms:DescribeKey"])), dev.encrypt(key)
        assert re.fullmatch(
            f"User: {reader.arn} is not authorized to perform: kms:Decrypt on resource: {key} because no "
            rf"identity-based policy allows the kms:Decrypt action \(request id {UUID}\)",
            reader.denied("Decrypt", CiphertextBlob=blob, KeyId=key))
        dev.set_policy(reader.arn, allow("kms:Decrypt", key))
        assert reader.decrypt(blob) == MESSAGE

    def test_denials_have_the_words_of_aws(self, dev, partner, key):
        def ending(caller, operation, **request):
            message = caller.denied(operation, **request)
            return re.fullmatch(rf"User: {caller.arn} is not authorized to perform: (.*) \(request id {UUID}\)", message)[1]

        user, blob = dev.user(allow("kms:CreateKey")), dict(CiphertextBlob=dev.encrypt(key))
        of_blob = "on the resource associated with this ciphertext"
        hidden = ("because the resource does not exist in this Region, no resource-based policies allow access, or a "
                  "resource-based policy explicitly denies access")
        elsewhere = dict(CiphertextBlob=dev.other.encrypt(dev.other.key()))
        assert ending(user, "Decrypt", **blob) == (
            f"kms:Decrypt {of_blob} because no identity-based policy allows the kms:Decrypt action")
        assert ending(partner, "Decrypt", **blob) == f"kms:Decrypt {of_blob} {hidden}"
        assert ending(dev, "Decrypt", **elsewhere) == f"kms:Decrypt {of_blob} {hidden}"
        assert ending(partner, "ReEncrypt", DestinationKeyId=key, **blob) == f"kms:ReEncryptFrom {of_blob} {hidden}"
        assert ending(partner, "DescribeKey", KeyId=key) == f"kms:DescribeKey on this resource {hidden}"
        assert ending(user, "CreateKey", Tags=tags(a="1")) == (
            "kms:TagResource because no identity-based policy allows the kms:TagResource action")

    def test_a_delegate_cannot_create_access_keys(self, dev):
        boundary = dev.managed_policy(ALL_KMS)
        delegate = dev.user(allow("iam:*", StringEquals={"iam:PermissionsBoundary": boundary}))
        user = dict(UserName=new_name())
        assert not delegate.can("CreateUser", **user)
        assert delegate.can("CreateUser", PermissionsBoundary=boundary, **user)
        assert not delegate.can("CreateAccessKey", **user)

    def test_an_administrator_who_cannot_decrypt(self, dev):
        administrator = dev.principal(f"{DEV}-{new_name()}", "administrator")
        key = administrator.key()
        request = dict(CiphertextBlob=dev.encrypt(key), KeyId=key)
        administrator.denied("Decrypt", **request)
        administrator.grant(key, administrator.arn, "Decrypt")
        share(administrator, key, allow("kms:*", to=administrator.arn))
        assert "explicit deny in an identity-based policy" in administrator.denied("Decrypt", **request)

    @each("key_side", [False, True])
    @each("caller_side", [False, True])
    def test_a_cross_account_reader_with_one_side_missing(self, dev, partner, key, key_side, caller_side):
        reader, blob = partner.user(allow("kms:Decrypt" if caller_side else "kms:Encrypt", key)), dev.encrypt(key)
        for principal in [reader.arn, root(OTHER_ACCOUNT), OTHER_ACCOUNT, "*"]:
            share(dev, key, allow("kms:Decrypt" if key_side else "kms:Encrypt", to=principal))
            assert reader.can("Decrypt", CiphertextBlob=blob) == (key_side and caller_side)

    def test_a_disabled_key_behind_data(self, dev, key):
        reader, blob = dev.user(allow("kms:Decrypt")), dev.encrypt(key)
        dev.DisableKey(KeyId=key)
        assert reader.fails("Disabled", "Decrypt", CiphertextBlob=blob).message == f"{key} is disabled."
        # A caller without permission does not learn the state.
        reader.denied("Encrypt", KeyId=key, Plaintext=MESSAGE)
        dev.EnableKey(KeyId=key)
        assert reader.decrypt(blob) == MESSAGE

    def test_deny_over_allow(self, dev, key):
        user = dev.user()
        dev.grant(key, user.arn, "Encrypt")
        for in_key, in_iam, kind in [([deny("kms:Encrypt", to=user.arn)], [], "a resource"),
                                     ([deny("kms:Encrypt", to=root())], [], "a resource"),
                                     ([], [deny("kms:Enc*")], "an identity")]:
            share(dev, key, allow("kms:*", to=[user.arn, root()]), *in_key)
            dev.set_policy(user.arn, ALL_KMS, *in_iam)
            assert f"explicit deny in {kind}-based policy" in user.denied("Encrypt", KeyId=key, Plaintext=MESSAGE)
            assert user.can("DescribeKey", KeyId=key)

    def test_a_snapshot_copied_without_its_key(self, dev, partner, key):
        data_key = dev.GenerateDataKey(KeyId=key, KeySpec="AES_256")
        snapshot, destination = dict(CiphertextBlob=data_key["CiphertextBlob"]), partner.key()
        partner.denied("Decrypt", **snapshot)
        partner.denied("ReEncrypt", DestinationKeyId=destination, **snapshot)
        share(dev, key, allow("kms:ReEncryptFrom", to=partner.arn))
        copy = partner.ReEncrypt(DestinationKeyId=destination, **snapshot)["CiphertextBlob"]
        share(dev, key)
        assert partner.decrypt(copy) == data_key["Plaintext"]

    def test_a_log_service_that_may_encrypt_while_analysts_may_decrypt(self, dev, service, key):
        analysts, trail = dev.role(trust(DEV)), f"arn:aws:logs:{REGION}:{ACCOUNT}:trail/main"
        share(dev, key, allow("kms:Decrypt", to=analysts),
              allow("kms:Encrypt", to=dict(Service=service.name), ArnEquals={"aws:SourceArn": trail}))
        writer, other_writer = (service.session("CreateServiceSession", SourceAccount=ACCOUNT, SourceArn=arn)
                                for arn in [trail, trail + "-2"])
        analyst, blob = dev.assume(analysts), writer.encrypt(key)
        assert analyst.decrypt(blob) == MESSAGE and not writer.can("Decrypt", CiphertextBlob=blob)
        assert not analyst.can_encrypt(key) and not other_writer.can_encrypt(key)

    def test_an_alias_that_grants_nothing(self, dev, key):
        alias = dev.alias(key)
        user = dev.user(allow("kms:*", ARN_PREFIX + alias))
        assert not any(user.can_encrypt(name) for name in [alias, ARN_PREFIX + alias, key])
        dev.set_policy(user.arn, allow("kms:Encrypt", key))
        assert user.can_encrypt(alias)
        dev.UpdateAlias(AliasName=alias, TargetKeyId=dev.key())
        assert not user.can_encrypt(alias)


class TestPolicies:
    def test_every_operation_needs_its_own_permission(self, dev):
        user = dev.user()
        for operation in samples.SUPPORTED:
            _, request = samples.sample(dev, operation)
            for action in ["ReEncryptFrom", "ReEncryptTo"] if operation == "ReEncrypt" else [operation]:
                dev.set_policy(user.arn, dict(Effect="Allow", NotAction=f"kms:{action}", Resource="*"))
                user.denied(operation, **request)
                if operation in samples.having("DryRun"):
                    user.denied(operation, DryRun=True, **request)

    def test_iam_policies_need_a_key_policy_that_allows_the_account(self, dev, key):
        with_iam, named = dev.user(ALL_KMS), dev.user()
        assert with_iam.can_encrypt(key) and not named.can_encrypt(key)
        share(dev, key, allow("kms:Encrypt", to=named.arn))
        assert "no resource-based policy allows" in with_iam.denied("Encrypt", KeyId=key, Plaintext=MESSAGE)
        assert named.can_encrypt(key)

    def test_creating_a_key_with_tags_or_a_replica(self, dev):
        user, replica = dev.user(allow("kms:CreateKey")), samples.sample(dev, "ReplicateKey")[1]
        assert user.can("CreateKey") and not user.can("CreateKey", Tags=tags(a="1"))
        dev.set_policy(user.arn, allow("kms:ReplicateKey"))
        user.denied("ReplicateKey", **replica)
        dev.set_policy(user.arn, allow(["kms:ReplicateKey", "kms:CreateKey"]))
        assert not user.can("ReplicateKey", Tags=tags(a="1"), **replica) and user.can("ReplicateKey", **replica)

    def test_tags_of_a_new_key_are_authorized_on_all_keys(self, dev):
        all_keys, user = f"arn:aws:kms:*:{ACCOUNT}:key/*", dev.user()
        for statements, allowed in [([allow("kms:TagResource", all_keys)], True), ([allow("kms:TagResource")], True),
                                    ([allow("kms:TagResource", dev.key())], False),
                                    ([ALL_KMS, deny("kms:TagResource", all_keys)], False)]:
            dev.set_policy(user.arn, allow("kms:CreateKey"), *statements)
            assert user.can("CreateKey", Tags=tags(a="1")) == allowed, statements

    def test_groups_and_policy_versions(self, dev, key):
        user, group, managed = dev.user(), dict(GroupName=new_name()), dict(PolicyArn=dev.managed_policy(ALL_KMS))
        member, inline = dict(group, UserName=user.name), dict(group, PolicyName="inline")
        denial = dict(PolicyDocument=policy(deny("kms:Encrypt")))
        for action, request, allowed in [
                ("CreateGroup", group, False), ("AttachGroupPolicy", group | managed, False),
                ("AddUserToGroup", member, True), ("CreatePolicyVersion", managed | denial, True),
                ("SetDefaultPolicyVersion", dict(managed, VersionId="v2"), False),
                ("SetDefaultPolicyVersion", dict(managed, VersionId="v1"), True),
                ("PutGroupPolicy", inline | denial, False), ("DeleteGroupPolicy", inline, True),
                ("RemoveUserFromGroup", member, False), ("AddUserToGroup", member, True),
                ("DetachGroupPolicy", group | managed, False)]:
            dev.call(action, **request)
            assert user.can_encrypt(key) == allowed, action

    def test_boundary_of_a_user(self, dev, key):
        boundary = dev.managed_policy(allow(["kms:DescribeKey", "kms:ListKeys"]), deny("kms:ListGrants"))
        user = dev.user(allow("kms:*", key), PermissionsBoundary=boundary)
        assert user.can("DescribeKey", KeyId=key) and not user.can("ListKeys")
        assert "no permissions boundary allows" in user.denied("Encrypt", KeyId=key, Plaintext=MESSAGE)
        share(dev, key, allow("kms:*", to=user.arn))
        assert user.can_encrypt(key)
        assert "explicit deny in a permissions boundary" in user.denied("ListGrants", KeyId=key)
        dev.DeleteUserPermissionsBoundary(UserName=user.name)
        assert user.can("ListGrants", KeyId=key)

    def test_aliases_need_permission_on_the_alias_and_on_each_key(self, dev):
        user, alias, old, new = dev.user(), alias_name(), dev.key(), dev.key()
        for operation, request, keys in [("CreateAlias", dict(TargetKeyId=old), [old]),
                                         ("UpdateAlias", dict(TargetKeyId=new), [old, new]),
                                         ("DeleteAlias", {}, [new])]:
            resources = [ARN_PREFIX + alias, *keys]
            for missing in [*resources, None]:
                dev.set_policy(user.arn, allow(f"kms:{operation}", [arn for arn in resources if arn != missing]))
                assert user.can(operation, AliasName=alias, **request) == (missing is None), (operation, missing)

    def test_each_side_of_re_encrypt_has_its_own_context(self, dev, key):
        user = dev.user(allow("kms:ReEncryptFrom", StringEquals={"kms:EncryptionContext:a": "old"}),
                        allow("kms:ReEncryptTo", StringEquals={"kms:EncryptionContext:a": "new"}))
        for source, destination, allowed in [("old", "new", True), ("old", "old", False), ("new", "new", False)]:
            assert allowed == user.can(
                "ReEncrypt", CiphertextBlob=dev.encrypt(key, EncryptionContext={"a": source}), DestinationKeyId=key,
                SourceEncryptionContext={"a": source}, DestinationEncryptionContext={"a": destination})


CONTEXT = dict(EncryptionContext={"dept": "it"})
# A condition key, its value, an operation, and the members that differ from the sample request.
REQUEST_CONDITIONS = [
    ("kms:BypassPolicyLockoutSafetyCheck", True, "PutKeyPolicy", dict(BypassPolicyLockoutSafetyCheck=True)),
    ("kms:BypassPolicyLockoutSafetyCheck", True, "CreateKey", dict(BypassPolicyLockoutSafetyCheck=True)),
    ("kms:DataKeyPairSpec", "ECC_NIST_P256", "GenerateDataKeyPair", {}),
    ("kms:EncryptionAlgorithm", "SYMMETRIC_DEFAULT", "Decrypt", {}),
    ("kms:EncryptionAlgorithm", "SYMMETRIC_DEFAULT", "GenerateDataKey", {}),
    ("kms:EncryptionContext:DEPT", "it", "Encrypt", CONTEXT),
    ("kms:EncryptionContext:dept", "it", "CreateGrant", dict(Constraints=dict(EncryptionContextEquals={"dept": "it"}))),
    ("kms:EncryptionContextKeys", ["dept"], "GenerateDataKey", CONTEXT),
    ("kms:ExpirationModel", "KEY_MATERIAL_DOES_NOT_EXPIRE", "ImportKeyMaterial", {}),
    ("kms:GrantConstraintType", "EncryptionContextSubset", "CreateGrant",
     dict(Constraints=dict(EncryptionContextSubset={"dept": "it"}))),
    ("kms:GranteePrincipal", DEV, "CreateGrant", {}),
    ("kms:GrantOperations", ["Decrypt"], "CreateGrant", dict(Operations=["Encrypt", "Decrypt"])),
    ("kms:KeyAgreementAlgorithm", "ECDH", "DeriveSharedSecret", {}),
    ("kms:KeyOrigin", "AWS_KMS", "Encrypt", {}),
    ("kms:KeyOrigin", "EXTERNAL", "CreateKey", dict(Origin="EXTERNAL")),
    ("kms:KeySpec", "ECC_NIST_P256", "Sign", {}),
    ("kms:KeySpec", "SYMMETRIC_DEFAULT", "CreateKey", {}),
    ("kms:KeySpec", "HMAC_256", "CreateKey", dict(CustomerMasterKeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")),
    ("kms:KeyUsage", "SIGN_VERIFY", "GetPublicKey", {}),
    ("kms:KeyUsage", "ENCRYPT_DECRYPT", "CreateKey", {}),
    ("kms:MacAlgorithm", "HMAC_SHA_256", "VerifyMac", {}),
    ("kms:MessageType", "RAW", "Sign", {}),
    ("kms:MultiRegion", False, "Encrypt", {}),
    ("kms:MultiRegion", True, "CreateKey", dict(MultiRegion=True)),
    ("kms:MultiRegionKeyType", "PRIMARY", "ReplicateKey", {}),
    ("kms:PrimaryRegion", OTHER_REGION, "UpdatePrimaryRegion", {}),
    ("kms:ReEncryptOnSameKey", True, "ReEncrypt", {}),
    ("kms:ReplicaRegion", OTHER_REGION, "ReplicateKey", {}),
    ("kms:RetiringPrincipal", root(), "CreateGrant", dict(RetiringPrincipal=root())),
    ("kms:RotationPeriodInDays", 90, "EnableKeyRotation", dict(RotationPeriodInDays=90)),
    ("kms:RotationPeriodInDays", 365, "EnableKeyRotation", {}),
    ("kms:ScheduleKeyDeletionPendingWindowInDays", 7, "ScheduleKeyDeletion", dict(PendingWindowInDays=7)),
    ("kms:ScheduleKeyDeletionPendingWindowInDays", 30, "ScheduleKeyDeletion", {}),
    ("kms:SigningAlgorithm", "ECDSA_SHA_256", "Verify", {}),
    ("kms:WrappingAlgorithm", "RSAES_OAEP_SHA_256", "GetParametersForImport", {}),
    ("kms:WrappingKeySpec", "RSA_2048", "GetParametersForImport", {}),
    ("aws:RequestTag/team", "a", "TagResource", {}),
    ("aws:RequestTag/team", "b", "CreateKey", dict(Tags=tags(team="b"))),
    ("aws:TagKeys", ["team"], "UntagResource", {}),
]


def conditions(values):
    """Yields for each condition key a condition that must deny, and then a condition that must allow."""
    for name, value in values.items():
        match value:
            case tuple():
                operator, right, wrong = value
            case bool():
                operator, right, wrong = "Bool", value, not value
            case int():
                operator, right, wrong = "NumericEquals", value, value + 1
            case _:
                operator = "ForAnyValue:StringEquals" if isinstance(value, list) else "StringEquals"
                right, wrong = value, "other"
        yield {operator: {name: wrong}}, False
        yield {operator: {name: right}}, True


def assert_in_iam_policy(dev, user, action, request, values):
    """Asserts that a call has these values of condition keys, as an IAM policy sees them."""
    others = dict(Effect="Allow", NotAction=f"{action}*", Resource="*")
    for condition, allowed in conditions(values):
        dev.set_policy(user.arn, others, allow(f"{action}*", **condition))
        assert user.can(action.split(":")[1], **request) == allowed, condition


def assert_in_key_policy(dev, caller, values, operation="Encrypt"):
    key, request = samples.sample(dev, operation)
    for condition, allowed in conditions(values):
        share(dev, key, allow(f"kms:{operation}", to="*", **condition))
        assert caller.can(operation, **request) == allowed, condition


@pytest.fixture(scope="class")
def shared_user(dev):
    return dev.user(Tags=iam_tags(team="a"))


class TestConditionKeys:
    @each("name, value, operation, members", REQUEST_CONDITIONS)
    def test_request(self, dev, shared_user, name, value, operation, members):
        key, request = samples.sample(dev, operation)
        if operation == "UpdatePrimaryRegion":
            dev.replicate(key)
        assert_in_iam_policy(dev, shared_user, f"kms:{operation}", request | members, {name: value})

    def test_time(self, dev, regions, shared_user):
        later, earlier = regions.time_in(hours=1), regions.time_in(hours=-1)
        dates = later.isoformat(), earlier.isoformat()
        assert_in_key_policy(dev, shared_user.session(), {
            "aws:CurrentTime": ("DateLessThan", *dates), "aws:TokenIssueTime": ("DateLessThan", *dates),
            "aws:EpochTime": ("NumericLessThan", int(later.timestamp()), int(earlier.timestamp()))})
        _, request = samples.sample(dev, "ImportKeyMaterial")
        request |= dict(ValidTo=later, ExpirationModel="KEY_MATERIAL_EXPIRES")
        assert_in_iam_policy(dev, shared_user, "kms:ImportKeyMaterial", request,
                             {"kms:ValidTo": int(later.timestamp())})

    def test_tags_and_aliases_of_the_key(self, dev, shared_user):
        key = dev.key(Tags=tags(team="a"))
        used, unused = dev.alias(key), dev.alias(key)
        assert_in_iam_policy(dev, shared_user, "kms:DescribeKey", dict(KeyId=ARN_PREFIX + used), {
            "aws:ResourceTag/team": "${aws:PrincipalTag/team}", "kms:ResourceAliases": [unused],
            "kms:RequestAlias": ("StringEquals", used, unused)})
        shared_user.denied("DescribeKey", KeyId=key)

    def test_user(self, dev, partner):
        user, absent = partner.user(ALL_KMS, Path="/path/", Tags=iam_tags(team="b")), ("Null", True, False)
        assert_in_key_policy(dev, user, {
            "kms:CallerAccount": OTHER_ACCOUNT, "aws:PrincipalAccount": OTHER_ACCOUNT, "aws:ResourceAccount": ACCOUNT,
            "aws:PrincipalArn": user.arn, "aws:PrincipalType": "User", "aws:PrincipalTag/team": "b",
            "aws:username": user.name, "aws:userid": user.GetCallerIdentity()["UserId"], "aws:RequestedRegion": REGION,
            "aws:PrincipalIsAWSService": False, "aws:ViaAWSService": False, "kms:ViaService": absent,
            "aws:MultiFactorAuthPresent": absent, "aws:TokenIssueTime": absent, "aws:SourceVpc": absent})

    def test_connection(self, dev, shared_user):
        # A development Region serves AWS's protocol without TLS.
        for caller, has_tls in [(shared_user, False), (dev.with_certificate(shared_user.arn), True)]:
            assert_in_key_policy(dev, caller, {
                "aws:SecureTransport": has_tls, "aws:SourceIp": ("IpAddress", "127.0.0.0/8", "10.0.0.0/8")})

    def test_role_session(self, dev):
        role = dev.role(trust(DEV), Tags=iam_tags(kept="role", replaced="role"))
        session = dev.assume(role, Tags=iam_tags(Replaced="session"))
        assert_in_key_policy(dev, session, {
            "aws:PrincipalArn": ("ArnEquals", role, session.arn), "aws:PrincipalType": "AssumedRole",
            "aws:userid": session.GetCallerIdentity()["UserId"], "aws:username": ("Null", True, False),
            "aws:PrincipalTag/kept": "role", "aws:PrincipalTag/replaced": ("StringEquals", "session", "role"),
            "aws:MultiFactorAuthPresent": False})

    def test_forwarded_access(self, dev, regions, shared_user):
        service = dev.service()
        regions.keyward("service", "restrict", service.name, "--unrestricted")
        assert_in_key_policy(dev, shared_user.through(service), {
            "kms:ViaService": service.name, "aws:ViaAWSService": True, "aws:CalledVia": [service.name],
            "aws:CalledViaFirst": service.name, "aws:CalledViaLast": service.name, "aws:PrincipalArn": shared_user.arn,
            "aws:PrincipalIsAWSService": False, "kms:GrantIsForAWSResource": True}, "CreateGrant")

    def test_service(self, dev, service):
        source = f"arn:aws:backup:{REGION}:{OTHER_ACCOUNT}:vault/a"
        session = service.session("CreateServiceSession", SourceAccount=OTHER_ACCOUNT, SourceArn=source)
        assert_in_key_policy(dev, session, {
            "aws:PrincipalIsAWSService": True, "aws:PrincipalServiceName": service.name, "aws:SourceArn": source,
            "aws:SourceAccount": OTHER_ACCOUNT, "aws:ViaAWSService": False, "kms:ViaService": ("Null", True, False)})

    def test_iam_and_sts(self, dev, shared_user):
        role, managed = dev.role(trust(root()), Tags=iam_tags(team="c")), BUILT_IN + "KeywardKeyUser"
        for action, request, values in [
                ("sts:AssumeRole",
                 dict(RoleArn=role, RoleSessionName="kim", ExternalId="id",
                      Tags=iam_tags(a="1"), TransitiveTagKeys=["a"]),
                 {"sts:ExternalId": "id", "sts:RoleSessionName": "kim", "sts:TransitiveTagKeys": ["a"],
                  "aws:RequestTag/a": "1", "aws:TagKeys": ["a"], "aws:ResourceTag/team": "c"}),
                ("iam:AttachRolePolicy", dict(RoleName=name_of(role), PolicyArn=managed),
                 {"iam:PolicyARN": managed, "iam:ResourceTag/team": "c"}),
                ("iam:CreateUser", dict(UserName=new_name(), PermissionsBoundary=managed),
                 {"iam:PermissionsBoundary": managed})]:
            assert_in_iam_policy(dev, shared_user, action, request, values)


class TestSessions:
    def test_who_can_assume_a_role(self, dev, partner):
        callers = [dev.user(), dev.user(allow("sts:AssumeRole")), partner.user(), partner]
        for trusted, expected in [([caller.arn for caller in callers], [True, True, False, True]),
                                  (root(), [False, True, False, False]), (OTHER_ACCOUNT, [False, False, False, True])]:
            role = dev.role(trust(trusted))
            assert [can_assume(caller, role) for caller in callers] == expected
        assert partner.assume(role).GetCallerIdentity()["Account"] == ACCOUNT
        assert not can_assume(partner, role + "-unknown")

    def test_external_id_and_permission_for_tags(self, dev, partner):
        role = dev.role(trust(partner.arn, "sts:AssumeRole", StringEquals={"sts:ExternalId": "right"}))
        assert can_assume(partner, role, ExternalId="right")
        for request in [{}, dict(ExternalId="wrong"), dict(ExternalId="right", Tags=iam_tags(a="1"))]:
            assert not can_assume(partner, role, **request)

    @each("limit", ["session policy", "permissions boundary"])
    def test_limits_apply_unless_the_key_policy_names_the_session(self, dev, key, limit):
        statement = allow(["kms:DescribeKey", "kms:ListKeys"])
        boundary = {} if limit == "session policy" else dict(PermissionsBoundary=dev.managed_policy(statement))
        role = dev.role(trust(DEV), allow("kms:*", key), **boundary)
        session = dev.assume(role) if boundary else dev.assume(role, Policy=policy(statement))
        assert session.can("DescribeKey", KeyId=key) and not session.can("ListKeys")
        for principal in [root(), role]:
            share(dev, key, allow("kms:Encrypt", to=principal))
            assert f"no {limit} allows" in session.denied("Encrypt", KeyId=key, Plaintext=MESSAGE)
        share(dev, key, allow("kms:Encrypt", to=session.arn))
        assert session.can_encrypt(key) and not dev.assume(role, "other").can_encrypt(key)

    def test_a_deleted_session_policy_allows_nothing(self, dev, key):
        managed = dev.managed_policy(allow("kms:ListKeys"))
        session = dev.assume(dev.role(trust(DEV), ALL_KMS), PolicyArns=[dict(arn=managed)])
        dev.DeletePolicy(PolicyArn=managed)
        assert not session.can_encrypt(key)

    def test_chaining_passes_only_transitive_tags(self, dev):
        first = dev.role(trust(DEV))
        second = dev.role(trust(first))
        session = dev.assume(first, Tags=iam_tags(a="1", b="2"), TransitiveTagKeys=["a"])
        last = session.assume(second).assume(dev.role(trust(second)))
        assert_in_key_policy(dev, last, {"aws:PrincipalTag/a": "1", "aws:PrincipalTag/b": ("Null", True, False)})
        session.fails("Tag", "AssumeRole", RoleArn=second, RoleSessionName="kim", Tags=iam_tags(A="3"))

    def test_durations(self, dev, regions):
        first = dev.role(trust(DEV))
        role = dev.role(trust([DEV, first]), MaxSessionDuration=7200)
        assert is_near(dev.assume(role).credentials["Expiration"], regions.time_in(hours=1))
        for caller, longest in [(dev, 7200), (dev.assume(first), 3600)]:
            session = caller.assume(role, DurationSeconds=longest)
            assert is_near(session.credentials["Expiration"], regions.time_in(seconds=longest))
            for seconds in [899, longest + 1]:
                caller.fails("Validation", "AssumeRole", RoleArn=role, RoleSessionName="kim", DurationSeconds=seconds)

    def test_a_session_of_a_user_cannot_call_iam_or_renew_itself(self, dev, key):
        session = dev.session()
        assert session.can_encrypt(key) and not session.can("ListUsers") and not session.can("GetSessionToken")
        session.assume(dev.role(trust(DEV))).denied("GetSessionToken")

    def test_ending_a_session_early(self, dev, regions, key):
        user = dev.user()
        role = dev.role(trust([DEV, user.arn]), ALL_KMS)
        sessions, name = [dev.assume(role), user.assume(role), dev.assume(role)], dict(RoleName=name_of(role))
        dev.UpdateAssumeRolePolicy(PolicyDocument=trust(DEV), **name)
        assert sessions[1].can_encrypt(key) and not can_assume(user, role)
        dev.DeleteRolePolicy(PolicyName="inline", **name)
        assert not sessions[1].can_encrypt(key)
        stubs.as_operator(regions, "DeleteAccessKey", AccessKeyId=sessions[0].credentials["AccessKeyId"])
        assert list(map(is_rejected, sessions)) == [True, False, False]
        stubs.as_operator(regions, "DisablePrincipal", Arn=user.arn)
        assert list(map(is_rejected, sessions)) == [True, True, False]
        dev.DeleteRole(**name)
        assert is_rejected(sessions[2])


def subset(**pairs):
    return dict(Constraints=dict(EncryptionContextSubset=pairs))


def equals(**pairs):
    return dict(Constraints=dict(EncryptionContextEquals=pairs))


class TestGrants:
    def test_a_grant_covers_one_key_one_grantee_and_its_operations(self, dev, key):
        user = dev.user()
        grant = dev.grant(key, user.arn, "Encrypt")
        token = dict(GrantTokens=[grant["GrantToken"]])
        assert user.can_encrypt(key) and not user.can("DescribeKey", KeyId=key, **token)
        assert not user.can_encrypt(dev.key(), **token) and not dev.user().can_encrypt(key, **token)
        dev.RevokeGrant(KeyId=key, GrantId=grant["GrantId"])
        assert not user.can_encrypt(key, **token)

    @each("constraint", [subset, equals])
    def test_constraints(self, dev, key, shared_user, constraint):
        dev.grant(key, shared_user.arn, "Encrypt", "DescribeKey", **constraint(a="x", b="y"))
        for context, allowed in [(dict(b="y", a="x"), True), (dict(A="x", b="y"), True), (dict(a="X", b="y"), False),
                                 (dict(a="x"), False), ({}, False), (dict(a="x", b="y", c="z"), constraint is subset)]:
            assert shared_user.can_encrypt(key, EncryptionContext=context) == allowed, context
        assert shared_user.can("DescribeKey", KeyId=key)

    def test_grantees(self, dev, partner):
        role = dev.role(trust(DEV))
        callers = [dev.assume(role, "one"), dev.assume(role, "two"), partner.user(), partner]
        for grantee, allowed in [(role, callers[:2]), (callers[0].arn, callers[:1]), (callers[2].arn, [callers[2]]),
                                 (root(OTHER_ACCOUNT), [partner])]:
            key = dev.key()
            dev.grant(key, grantee, "Encrypt")
            assert [caller for caller in callers if caller.can_encrypt(key)] == allowed, grantee

    def test_grants_through_grants(self, dev, key, shared_user):
        child = dev.user()
        parent = dev.grant(key, shared_user.arn, "CreateGrant", "Encrypt", **subset(a="1"))
        dev.grant(key, shared_user.arn, "Decrypt")
        for operations, constraint, allowed in [
                (["Encrypt"], subset(a="1"), True), (["Encrypt", "CreateGrant"], subset(a="1", b="2"), True),
                (["Encrypt"], equals(a="1"), True), (["Encrypt"], {}, False), (["Encrypt"], subset(a="2"), False),
                (["Encrypt", "Decrypt"], subset(a="1"), False)]:
            request = dict(KeyId=key, GranteePrincipal=child.arn, Operations=operations, **constraint)
            assert shared_user.can("CreateGrant", **request) == allowed, request
        dev.RevokeGrant(KeyId=key, GrantId=parent["GrantId"])
        assert child.can_encrypt(key, EncryptionContext=dict(a="1"))

    def test_who_can_retire(self, dev, partner, key, shared_user):
        grantee, denied, named, foreign = shared_user, dev.user(deny("kms:RetireGrant")), dev.user(), partner.user()
        share(dev, key, allow("kms:*", to=[named.arn, partner.arn]))
        for caller, operation, retiring, allowed in [
                (grantee, "Encrypt", DEV, False), (grantee, "RetireGrant", DEV, True),
                (foreign, "Encrypt", foreign.arn, True), (denied, "Encrypt", denied.arn, False),
                (dev.user(allow("kms:RetireGrant")), "Encrypt", DEV, True), (named, "Encrypt", DEV, False),
                (partner, "Encrypt", DEV, False), (partner, "Encrypt", root(OTHER_ACCOUNT), True),
                (foreign, "Encrypt", root(OTHER_ACCOUNT), False)]:
            grant = dev.grant(key, grantee.arn, operation, RetiringPrincipal=retiring)
            assert caller.can("RetireGrant", GrantToken=grant["GrantToken"]) == allowed, (caller.arn, retiring)
            assert bool(dev.ListGrants(KeyId=key, GrantId=grant["GrantId"])["Grants"]) != allowed

    def test_a_key_policy_cannot_deny_retirement(self, dev, key, shared_user):
        grant = dev.grant(key, DEV, "Encrypt", RetiringPrincipal=shared_user.arn)
        share(dev, key, deny("kms:RetireGrant", to="*"))
        assert shared_user.can("RetireGrant", GrantToken=grant["GrantToken"])

    def test_retirable_grants_of_another_account(self, dev, partner, key):
        retiring = dict(RetiringPrincipal=partner.user().arn)
        dev.grant(key, DEV, "Encrypt", **retiring)
        assert [grant["KeyId"] for grant in partner.ListRetirableGrants(**retiring)["Grants"]] == [key]
        dev.denied("ListRetirableGrants", **retiring)


class TestAccounts:
    SHARED = [*samples.READS_MATERIAL, "DescribeKey", "GetKeyRotationStatus",
              "CreateGrant", "ListGrants", "RevokeGrant"]

    @each("operation", [name for name in samples.SUPPORTED if samples.key_member(name) and name != "RetireGrant"])
    def test_operations_across_accounts(self, dev, partner, operation):
        key, request = samples.sample(dev, operation)
        if operation == "UpdateAlias":
            request["AliasName"] = partner.alias(partner.key())
        partner.denied(operation, **request)
        share(dev, key, allow("kms:*", to=OTHER_ACCOUNT))
        assert partner.can(operation, **request) == (operation in self.SHARED)

    def test_only_an_arn_names_a_key_of_another_account(self, dev, partner, key):
        alias = dev.alias(key)
        share(dev, key, allow("kms:*", to=OTHER_ACCOUNT))
        assert partner.describe(ARN_PREFIX + alias)["Arn"] == key and key not in str(partner.ListKeys())
        for name in [alias, key_id(key)]:
            partner.fails("NotFound", "DescribeKey", KeyId=name)
        assert partner.decrypt(dev.encrypt(key), KeyId=key_id(key)) == MESSAGE

    @each("operation", ["Encrypt", "Sign", "Decrypt", "DescribeKey", "DisableKey", "ListAliases", "CreateGrant",
                        "RevokeGrant", "RetireGrant"])
    def test_errors_do_not_reveal_whether_a_key_or_alias_exists(self, dev, partner, key, operation):
        def error(name):
            outcome = partner.outcome(operation, request | dict(KeyId=name))
            return outcome.name, re.sub(f"request id {UUID}", "", outcome.message.replace(name, "NAME"))

        _, request = samples.sample(dev, operation)
        if operation == "RetireGrant":
            # A caller that has the id of a grant already knows of the key.
            request["GrantId"] = "0" * 64
        dev.DisableKey(KeyId=key)
        share(dev, key, deny("kms:*", to=OTHER_ACCOUNT))
        for existing in [key, request["KeyId"]]:
            assert error(existing) == error(f"{ARN_PREFIX}key/{uuid.uuid4()}")
            assert error(ARN_PREFIX + dev.alias(existing)) == error(ARN_PREFIX + alias_name())

    def test_iam_is_separate(self, dev, partner):
        managed, user = dev.managed_policy(ALL_KMS), dev.user()
        access_key = dict(AccessKeyId=user.credentials["AccessKeyId"])
        for action, request in [("GetUser", dict(UserName=user.name)), ("GetPolicy", dict(PolicyArn=managed)),
                                ("DeletePolicy", dict(PolicyArn=managed)), ("DeleteAccessKey", access_key),
                                ("AttachUserPolicy", dict(UserName=partner.name, PolicyArn=managed)),
                                ("GetAccessKeyLastUsed", access_key)]:
            outcome = partner.outcome(action, request)
            assert error_name(outcome) in ["NotFound", "AccessDenied"] and user.arn not in outcome.message, action
        assert ACCOUNT not in str(partner.ListUsers())


class TestServices:
    def test_forwarded_access_has_the_permissions_of_the_caller(self, dev, service, key):
        s3 = dev.service("s3.amazonaws.com")
        user = dev.user(allow("kms:Encrypt", StringEquals={"kms:ViaService": f"s3.{REGION}.amazonaws.com"}))
        forwarded = user.through(s3, "s3")
        assert forwarded.can_encrypt(key) and not forwarded.can("DescribeKey", KeyId=key)
        assert not any(caller.can_encrypt(key) for caller in [user, s3, user.through(service)])
        dev.DeleteUserPolicy(UserName=user.name, PolicyName="inline")
        assert not forwarded.can_encrypt(key)

    def test_forwarded_access_keeps_the_session_policy(self, dev, service, key):
        forwarded = dev.assume(dev.role(trust(DEV), ALL_KMS), Policy=policy(allow("kms:Encrypt"))).through(service)
        assert forwarded.can_encrypt(key) and not forwarded.can("DescribeKey", KeyId=key)

    def test_forwarded_access_cannot_create_other_credentials(self, dev, service):
        forwarded = dev.user(allow("*")).through(service)
        assert not forwarded.can("CreateAccessKey") and not forwarded.can("GetSessionToken")
        assert not can_assume(forwarded, dev.role(trust(root())))

    def test_a_service_needs_a_recent_signature_for_itself(self, dev, service):
        user = dev.user(allow("*"))
        valid = user.signature_for(service.name)
        for request in [user.signature_for("other.example"), user.signature_for(service.name, minutes=-6),
                        user.signature_for(service.name, hours=1), valid | dict(Signature="0" * 64),
                        valid | dict(AccessKeyId=dev.user().credentials["AccessKeyId"])]:
            service.fails("InvalidSignature", "CreateForwardAccessSession", **request)
        user.denied("CreateForwardAccessSession", **valid)
        user.denied("CreateServiceSession", SourceAccount=ACCOUNT)

    def test_a_service_belongs_to_no_account(self, dev, service, key):
        session = service.session("CreateServiceSession", SourceAccount=ACCOUNT)
        share(dev, key, allow("kms:*", to=root()), allow("kms:*", to=dict(Service=dev.service().name)))
        assert not session.can_encrypt(key) and not session.can("CreateKey") and not session.can("ListUsers")


class TestIdentities:
    def test_a_certificate_and_an_access_key_identify_the_same_principal(self, dev, key):
        user = dev.user(Path="/path/")
        both = [user, dev.with_certificate(user.arn)]
        assert both[0].GetCallerIdentity() == both[1].GetCallerIdentity()
        for statement in [allow, deny]:
            dev.set_policy(user.arn, statement("kms:Encrypt"))
            assert [caller.can_encrypt(key) for caller in both] == [statement is allow] * 2

    def test_a_recreated_user_inherits_only_denials(self, dev, key):
        old = dev.user()
        credentials, role = [old, old.session(), dev.with_certificate(old.arn)], dev.role(trust(old.arn))
        statements = [allow("kms:Encrypt", to=old.arn), allow("kms:List*", to="*"), deny("kms:ListGrants", to=old.arn)]
        share(dev, key, *statements)
        token = dev.grant(key, old.arn, "DescribeKey", RetiringPrincipal=old.arn)["GrantToken"]
        dev.DeleteAccessKey(UserName=old.name, AccessKeyId=old.credentials["AccessKeyId"])
        dev.DeleteUser(UserName=old.name)
        new = dev.user(UserName=old.name)
        assert list(map(is_rejected, credentials)) == [True] * 3
        assert not new.can_encrypt(key) and not new.can("DescribeKey", KeyId=key) and not can_assume(new, role)
        assert not new.can("RetireGrant", GrantToken=token)
        assert new.can("ListResourceTags", KeyId=key) and not new.can("ListGrants", KeyId=key)
        share(dev, key, *statements)
        assert new.can_encrypt(key)

    def test_a_recreated_role_inherits_nothing(self, dev, key):
        role = dev.role(trust(DEV))
        old = dev.assume(role)
        share(dev, key, allow("kms:Encrypt", to=[role, old.arn]))
        for grantee in [role, old.arn]:
            dev.grant(key, grantee, "Encrypt")
        dev.DeleteRole(RoleName=name_of(role))
        new = dev.assume(dev.role(trust(DEV), RoleName=name_of(role)))
        assert is_rejected(old) and not new.can_encrypt(key)

    def test_every_action_of_iam_needs_its_own_permission(self, dev):
        user, managed = dev.user(), dev.managed_policy(ALL_KMS)
        values = dict(
            UserName=user.name, GroupName=dev.CreateGroup(GroupName=new_name())["Group"]["GroupName"],
            RoleName=name_of(dev.role(trust(DEV))), PolicyName="inline", PolicyArn=managed, PermissionsBoundary=managed,
            PolicyDocument=policy(ALL_KMS), AssumeRolePolicyDocument=trust(DEV), Tags=iam_tags(a="1"), TagKeys=["a"],
            AccessKeyId=user.credentials["AccessKeyId"], Status="Active", Description="text", VersionId="v1",
            Url="https://issuer.example", OpenIDConnectProviderArn=f"arn:aws:iam::{ACCOUNT}:oidc-provider/a.example",
            ClientID="id", ThumbprintList=[], InstanceProfileName="web")
        for name, action in actions.ACTIONS.items():
            if action.service == "iam":
                message = user.denied(name, **{parameter: values[parameter] for parameter in action.required})
                assert f"not authorized to perform: iam:{name} " in message

    def test_resources_of_iam(self, dev):
        prefix, other = f"arn:aws:iam::{ACCOUNT}:user/", dev.user(Path="/other/")
        user = dev.user(allow("iam:*AccessKey*", prefix + "${aws:username}"),
                        allow("iam:CreateUser", prefix + "team/*"),
                        allow("iam:GetUser"), deny("iam:GetUser", other.arn))
        assert user.can("CreateAccessKey") and not user.can("CreateAccessKey", UserName=other.name)
        user.fails("NotFound", "DeleteAccessKey", AccessKeyId=other.credentials["AccessKeyId"])
        user.denied("GetUser", UserName=other.name.upper())
        for request, allowed in [({}, False), (dict(Path="/team/"), True),
                                 (dict(Path="/team/", Tags=iam_tags(a="1")), False)]:
            assert user.can("CreateUser", UserName=new_name(), **request) == allowed

    def test_everyone_reads_built_in_policies_and_nobody_changes_them(self, dev):
        name = dict(PolicyArn=BUILT_IN + "KeywardKeyUser")
        assert "kms:Decrypt" in str(dev.user().GetPolicyVersion(VersionId="v1", **name))
        dev.denied("CreatePolicyVersion", PolicyDocument=policy(ALL_KMS), **name)
        dev.denied("DeletePolicy", **name)

    def test_identities_and_sessions_replicate(self, dev):
        def wait_for(error):
            for caller in callers:
                wait_until(lambda: error_name(caller.attempt("Encrypt", KeyId=key, Plaintext=MESSAGE)) == error)

        key, user, managed = dev.other.key(), dev.user(), dev.managed_policy(ALL_KMS)
        role, group = dev.role(trust(user.arn)), dict(GroupName=new_name())
        dev.CreateGroup(**group)
        dev.AddUserToGroup(UserName=user.name, **group)
        dev.AttachGroupPolicy(PolicyArn=managed, **group)
        dev.AttachRolePolicy(PolicyArn=managed, RoleName=name_of(role))
        callers = [user.other, user.session().other, user.assume(role).other]
        wait_for(None)
        change = dict(PolicyArn=managed, PolicyDocument=policy(allow("kms:Sign")), SetAsDefault=True)
        assert REGION in dev.other.outcome("CreatePolicyVersion", change).message
        dev.CreatePolicyVersion(**change)
        wait_for("AccessDenied")

    def test_key_policies_and_grants_do_not_replicate(self, dev):
        user = dev.user()
        key = dev.key(MultiRegion=True, Policy=key_policy(allow("kms:Encrypt", to=user.arn)))
        dev.grant(key, user.arn, "Encrypt")
        replica = dev.replicate(key)
        wait_until(lambda: not is_rejected(user.other))
        assert user.can_encrypt(key) and not user.other.can_encrypt(replica)


@pytest.fixture(scope="class")
def writers(dev):
    """For each action that takes a policy: a request, the policy's parameter, a valid statement, the size limit."""
    key, role, user, managed = dev.key(), dev.role(trust(DEV)), dev.user(ALL_KMS), dev.managed_policy(ALL_KMS)
    for_key, for_trust, name = allow("kms:*", to=DEV), allow("sts:AssumeRole", on=None, to=DEV), new_name()

    def state():
        return [dev.GetKeyPolicy(KeyId=key), dev.GetRole(RoleName=name_of(role)),
                dev.GetUserPolicy(UserName=user.name, PolicyName="inline"), dev.ListPolicyVersions(PolicyArn=managed),
                dev.ListRoles(PathPrefix=f"/{name}/"), dev.ListPolicies(PathPrefix=f"/{name}/")]

    before = state()
    yield {
        "PutKeyPolicy": (dict(KeyId=key), "Policy", for_key, 32_768),
        "CreateRole": (dict(RoleName=name, Path=f"/{name}/"), "AssumeRolePolicyDocument", for_trust, 4096),
        "UpdateAssumeRolePolicy": (dict(RoleName=name_of(role)), "PolicyDocument", for_trust, 4096),
        "PutUserPolicy": (dict(UserName=user.name, PolicyName="inline"), "PolicyDocument", ALL_KMS, 2048),
        "CreatePolicy": (dict(PolicyName=name, Path=f"/{name}/"), "PolicyDocument", ALL_KMS, 6144),
        "CreatePolicyVersion": (dict(PolicyArn=managed), "PolicyDocument", ALL_KMS, 6144),
        "AssumeRole": (dict(RoleArn=role, RoleSessionName=name), "Policy", ALL_KMS, 2048),
    }
    assert state() == before, "a rejected policy changed something"


class TestBadInput:
    # Each mistake replaces an element of a valid statement. The arrow marks the expected position.
    @each("mistake", [
        '"Effect": →Allow', '"Effect": →"Permit"', '"Effect": "Deny", →"Effect": "Allow"', '→"Colour": "red"',
        '"Action": →7', '"Condition": →"always"', '"Condition": {→"StringResembles": {"aws:username": "a"}}',
        '"Condition": {"NumericEquals": {"aws:EpochTime": →"many"}}',
        '"Condition": {"DateLessThan": {"aws:CurrentTime": →"tomorrow"}}',
        '"Condition": {"IpAddress": {"aws:SourceIp": →"10.0.0.0/33"}}',
        '"Condition": {"Bool": {"aws:SecureTransport": →"maybe"}}',
        f'"Principal": {{"AWS": ["{DEV}", →"{DEV}-unknown"]}}', '"Principal": {"AWS": →"999999999999"}',
        f'"Principal": {{"AWS": →"{DEV}*"}}', f'"Principal": {{"AWS": →"arn:aws:iam::{ACCOUNT}:group/staff"}}',
        '"Principal": {"Service": →"unknown.example"}'])
    def test_malformed_policies(self, dev, writers, mistake):
        element = mistake.split('"')[1]
        for action, (request, parameter, statement, _) in writers.items():
            rest = json.dumps({name: value for name, value in statement.items() if name != element})
            document = '{"Version": "2012-10-17",\n"Statement": {\n' + f"{mistake.replace('→', '')},\n{rest[1:]}}}"
            error = dev.fails("MalformedPolicyDocument", action, **request, **{parameter: document})
            # In an IAM policy, the element Principal is itself the mistake.
            column = 1 if element == "Principal" and element not in statement else mistake.index("→") + 1
            assert f"(line 3, column {column})" in error.message, action

    @each("document", ["{", "[]", "{}", policy(), "[" * 2000], ids=lambda document: document[:10])
    def test_documents_that_are_no_policy(self, dev, writers, document):
        for action, (request, parameter, *_) in writers.items():
            error = dev.fails("MalformedPolicyDocument", action, **request, **{parameter: document})
            assert "(line 1, column " in error.message

    def test_policies_that_are_too_large(self, dev, writers):
        for action, (request, parameter, statement, limit) in writers.items():
            document = policy(statement | dict(Sid="FILL")).replace(" ", "")
            document = document.replace("FILL", "x" * (limit + 1 - len(document) + len("FILL")))
            error = "Validation" if action == "AssumeRole" else "LimitExceeded"
            assert str(limit) in dev.fails(error, action, **request, **{parameter: document}).message

    def test_circular_trust(self, dev):
        roles = [dev.role(trust(DEV))]
        for _ in range(2):
            roles.append(dev.role(trust(roles[-1])))
        for role in roles:
            dev.UpdateAssumeRolePolicy(RoleName=name_of(roles[0]), PolicyDocument=trust({"AWS": [DEV, role]}))
            assert can_assume(dev.assume(roles[0]), roles[0]) == (role == roles[0])
        assert can_assume(dev, roles[0])

    def test_invalid_grants(self, dev, service, key):
        valid = dict(KeyId=key, GranteePrincipal=DEV, Operations=["DescribeKey"])
        for mistake in [subset(**dict.fromkeys("abcdefghi", "x")), equals(a="x" * 385),
                        dict(Constraints=subset(a="1")["Constraints"] | equals(a="1")["Constraints"]),
                        dict(subset(a="1"), KeyId=dev.key("HMAC_256")), dict(Operations=[]),
                        dict(Operations=["PutKeyPolicy"]), dict(Name="a b")]:
            dev.fails("Validation", "CreateGrant", **valid | mistake)
        for principal in [f"{DEV}-unknown", f"arn:aws:iam::{ACCOUNT}:group/staff", service.name, service.arn]:
            for member in ["GranteePrincipal", "RetiringPrincipal"]:
                dev.fails("InvalidArn", "CreateGrant", **valid | {member: principal})
        assert dev.ListGrants(KeyId=key)["Grants"] == []
        dev.CreateGrant(**valid, **subset(**dict.fromkeys("abcdefgh", "x" * 384)))

    def test_foreign_and_malformed_session_tokens(self, dev, key):
        credentials = dev.session().credentials
        token = credentials["SessionToken"]
        for wrong in [None, "!", token[:-4], token + "AAAA", token[::-1], dev.session().credentials["SessionToken"]]:
            dev.with_credentials(credentials | dict(SessionToken=wrong)).fails(
                "UnrecognizedClient", "DisableKey", KeyId=key)
        assert is_rejected(dev.with_credentials(dev.user().credentials | dict(SessionToken=token)))
        assert dev.with_credentials(credentials).can_encrypt(key)

    def test_expired_session_tokens(self, binary, dev):
        with Regions(binary, names=[REGION]) as regions:
            own = dev_client(regions)
            key, service = own.key(), own.service()
            long = own.session(DurationSeconds=7200)
            short = [own.assume(own.role(trust(DEV), ALL_KMS)), own.session(DurationSeconds=900), long.through(service)]
            assert all(session.can_encrypt(key) for session in short)
            # A Region of the same name that did not issue the session.
            assert is_rejected(dev.with_credentials(long.credentials))
            regions.advance_clock(minutes=61)
            for session in short:
                session.fails("ExpiredToken", "DisableKey", KeyId=key)
            short[0].fails("ExpiredToken", "GetCallerIdentity")
            assert long.can_encrypt(key)


class TestAttacks:
    def test_a_chain_of_sessions_cannot_renew_itself_forever(self, binary):
        with Regions(binary, names=[REGION]) as regions:
            own = dev_client(regions)
            role = own.role(trust(root()), allow("*"))
            session = own.user(allow("sts:*")).assume(role)
            for _ in range(2):
                regions.advance_clock(minutes=50)
                session = session.assume(role)
            regions.advance_clock(minutes=21)
            session.fails("ExpiredToken", "GetCallerIdentity")

    def test_a_chain_of_sessions_ends_with_its_first_session(self, regions, dev):
        role = dev.role(trust(root()), allow("*"))
        first = dev.user(allow("sts:*")).assume(role)
        third = first.assume(role).assume(role)
        regions.keyward("access-key", "delete", first.credentials["AccessKeyId"])
        assert is_rejected(third)

    def test_enabling_a_principal_does_not_revive_its_sessions(self, regions, dev):
        user = dev.user()
        role = dev.role(trust(user.arn))
        for arn in [user.arn, role]:
            session = user.assume(role)
            for command in ["disable", "enable"]:
                regions.keyward("principal", command, arn)
            assert is_rejected(session) and not is_rejected(user.assume(role))

    def test_a_second_spelling_does_not_satisfy_a_condition(self, dev, key):
        user = dev.user(ALL_KMS, deny("kms:TagResource", StringNotEquals={"aws:RequestTag/env": "dev"}),
                        deny("kms:Encrypt", StringNotEquals={"kms:EncryptionContext:env": "dev"}))
        for pairs, is_allowed in [(dict(env="dev"), True), (dict(env="prod", ENV="dev"), False)]:
            assert user.can("TagResource", KeyId=key, Tags=tags(**pairs)) == is_allowed
            assert user.can_encrypt(key, EncryptionContext=pairs) == is_allowed

    def test_editing_a_policy_does_not_allow_the_session_of_a_recreated_role(self, dev, key):
        role = dev.role(trust(DEV))
        share(dev, key, allow("kms:Encrypt", to=dev.assume(role).arn))
        dev.DeleteRole(RoleName=name_of(role))
        dev.role(trust(DEV), RoleName=name_of(role))
        dev.fails("MalformedPolicyDocument", "PutKeyPolicy", KeyId=key, Policy=dev.GetKeyPolicy(KeyId=key)["Policy"])
