"""Grants. `test_authorization.py` tests the decisions."""
import re

from support import ACCOUNT, REGION

from . import each, samples, shows
from .access import DEV, root
from .client import is_near, key_id


@shows("CreateGrant", "ListGrants", "ListRetirableGrants", "GranteePrincipal", "RetiringPrincipal", "Constraints",
       "Name", "GrantId")
def test_create_and_list(kms, regions):
    key, user = kms.key(), kms.user()
    terms = dict(KeyId=key, GranteePrincipal=user.arn, RetiringPrincipal=user.arn, Operations=["Encrypt"], Name="a/b",
                 Constraints=dict(EncryptionContextSubset={"a": "1"}))
    kms.fails("DryRunOperation", "CreateGrant", DryRun=True, **terms)
    assert kms.ListGrants(KeyId=key) == dict(Grants=[], Truncated=False)
    first, second = kms.CreateGrant(**terms), kms.CreateGrant(**terms)
    assert re.fullmatch("[0-9a-f]{64}", first["GrantId"])
    assert first["GrantId"] == second["GrantId"] and first["GrantToken"] != second["GrantToken"]
    assert user.can_encrypt(key, EncryptionContext={"a": "1"}) and not user.can_encrypt(key)

    # Only a grant with the same name and the same terms is reused.
    for members in [{}, {}, dict(Name="a/b")]:
        kms.grant(key_id(key), DEV, "Encrypt", **members)
    assert sorted(grant["Name"] for grant in kms.ListGrants(KeyId=key)["Grants"]) == ["", "", "a/b", "a/b"]
    for page in [kms.ListGrants(KeyId=key, GrantId=first["GrantId"]),
                 kms.ListGrants(KeyId=key, GranteePrincipal=user.arn),
                 kms.ListRetirableGrants(RetiringPrincipal=user.arn)]:
        [grant] = page["Grants"]
        assert is_near(grant.pop("CreationDate"), regions.time_in())
        assert grant == dict(terms, GrantId=first["GrantId"], IssuingAccount=root())


@shows("CreateGrant", "ListGrants", "ListRetirableGrants", "GranteeServicePrincipal", "RetiringServicePrincipal")
def test_services(kms):
    key, service, other = kms.key(), kms.service(), kms.service()
    terms = dict(KeyId=key, GranteeServicePrincipal=other.name, RetiringServicePrincipal=service.name, Name="a",
                 Operations=["Encrypt"], Constraints=dict(SourceArn=f"arn:aws:backup:{REGION}:{ACCOUNT}:vault/a"))
    for missing in ["GranteeServicePrincipal", "RetiringServicePrincipal", "Constraints"]:
        kms.fails("Validation", "CreateGrant", **{name: value for name, value in terms.items() if name != missing})
    for mistake in [dict(GranteePrincipal=DEV), dict(RetiringPrincipal=DEV), dict(GranteeServicePrincipal=DEV),
                    dict(Constraints=dict(SourceArn="arn:aws:s3:::some-bucket"))]:
        kms.fails("Validation", "CreateGrant", **terms | mistake)
    for member in ["GranteeServicePrincipal", "RetiringServicePrincipal"]:
        kms.fails("InvalidArn", "CreateGrant", **terms | {member: "unknown.example"})

    grant_id = kms.CreateGrant(**terms)["GrantId"]
    kms.grant(key, DEV, "Encrypt")
    for page in [kms.ListGrants(KeyId=key, GranteeServicePrincipal=other.name),
                 service.ListRetirableGrants(RetiringServicePrincipal=service.name)]:
        [grant] = page["Grants"]
        del grant["CreationDate"]
        # In gRPC, an absent GranteePrincipal is empty.
        assert not grant.pop("GranteePrincipal", None)
        assert grant == dict(terms, GrantId=grant_id, IssuingAccount=root())
    for caller in [kms, other]:
        caller.denied("ListRetirableGrants", RetiringServicePrincipal=service.name)
    other.denied("RetireGrant", KeyId=key, GrantId=grant_id)
    service.RetireGrant(KeyId=key, GrantId=grant_id)
    assert service.ListRetirableGrants(RetiringServicePrincipal=service.name)["Grants"] == []


@shows(*samples.having("GrantTokens"), "GrantTokens")
def test_every_operation(kms):
    user = kms.user()
    needs = dict(ReEncrypt=["ReEncryptFrom", "ReEncryptTo"], CreateGrant=["CreateGrant", "DescribeKey"])
    for operation in samples.having("GrantTokens"):
        key, request = samples.sample(kms, operation)
        user.denied(operation, **request)
        token = kms.grant(key, user.arn, "RetireGrant", *needs.get(operation, [operation]))["GrantToken"]
        user.call(operation, GrantTokens=[token], **request)
        user.fails("InvalidGrantToken", operation, GrantTokens=[token, "invalid"], **request)
        user.fails("Validation", operation, GrantTokens=[token] * 11, **request)
        user.RetireGrant(GrantToken=token)
        user.denied(operation, **request)


@shows("RetireGrant", "RevokeGrant", "GrantToken", "KeyId", "GrantId")
def test_retire_and_revoke(kms):
    key, user = kms.key(), kms.user()
    for operation, members in [("RetireGrant", ["GrantToken"]), ("RetireGrant", ["KeyId", "GrantId"]),
                               ("RevokeGrant", ["KeyId", "GrantId"])]:
        grant = kms.grant(key, user.arn, "Encrypt", RetiringPrincipal=DEV) | dict(KeyId=key)
        request = {member: grant[member] for member in members}
        kms.fails("DryRunOperation", operation, DryRun=True, **request)
        assert user.can_encrypt(key)
        kms.call(operation, **request)
        assert not user.can_encrypt(key) and kms.ListGrants(KeyId=key)["Grants"] == []
        kms.fails("NotFound", operation, **request)


def test_invalid_names(kms):
    key = kms.key()
    for operation in samples.declaring("InvalidGrantId"):
        kms.fails("InvalidGrantId", operation, KeyId=key, GrantId="invalid")
    kms.fails("InvalidGrantToken", "RetireGrant", GrantToken="invalid")
    for request in [{}, dict(KeyId=key), dict(GrantId="0" * 64)]:
        kms.fails("Validation", "RetireGrant", **request)
    kms.fails("Validation", "CreateGrant", KeyId=key, Operations=["Encrypt"])
    kms.fails("Validation", "ListRetirableGrants")
    kms.fails("InvalidArn", "ListRetirableGrants", RetiringPrincipal="invalid")
    assert kms.ListRetirableGrants(RetiringPrincipal=f"{DEV}-unknown")["Grants"] == []


@each("spec, usage, operation", [
    ("SYMMETRIC_DEFAULT", None, "Sign"), ("SYMMETRIC_DEFAULT", None, "GetPublicKey"), ("HMAC_256", None, "Encrypt"),
    ("RSA_2048", "ENCRYPT_DECRYPT", "GenerateDataKey"), ("ECC_NIST_P256", "SIGN_VERIFY", "DeriveSharedSecret")])
def test_operations_must_fit_the_key(kms, spec, usage, operation):
    kms.fails("Validation", "CreateGrant", KeyId=kms.key(spec, usage), GranteePrincipal=DEV, Operations=[operation])
