"""AWS managed keys (docs/reference/keys.md)."""
import itertools
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from parity import samples
from parity.access import OTHER_ACCOUNT, Caller, root
from parity.client import alias_name, is_near, key_id
from parity.specs import MESSAGE
from parity.table import Evidence
from support import REGION, Regions, wait_until

ALIAS = "alias/aws/s3"
ACCOUNTS = map(str, itertools.count(int(OTHER_ACCOUNT)))


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("aws", regions, Evidence("managed_keys", "aws", shown=set()))


@pytest.fixture(scope="module")
def s3(dev, regions):
    """Unrestricted, so that only the key policy protects the key."""
    service = dev.service("s3.amazonaws.com")
    regions.keyward("service", "restrict", service.name, "--unrestricted")
    return service


@pytest.fixture
def account():
    return next(ACCOUNTS)


@pytest.fixture
def admin(regions, dev, account):
    """The administrator of a new account. Its IAM policy allows everything."""
    regions.keyward("user", "create", "admin", "--account", account)
    regions.keyward("policy", "attach", "AdministratorAccess", "user/admin", "--account", account)
    return dev.client_of(f"arn:aws:iam::{account}:user/admin")


@pytest.fixture
def via_s3(admin, s3):
    """The client with which S3 calls for a user without any policy."""
    return admin.user().through(s3, "s3")


def use(client, alias=ALIAS):
    return client.GenerateDataKey(KeyId=alias, NumberOfBytes=32)["KeyId"]


def keys(client):
    return [entry["KeyArn"] for entry in client.ListKeys()["Keys"]]


def test_concurrent_first_uses_create_one_key(admin, via_s3, account):
    via_s3.denied("ListKeys")
    assert keys(admin) == []
    with ThreadPoolExecutor(8) as pool:
        [key] = set(pool.map(use, [via_s3] * 8))
    assert keys(admin) == [key]
    [alias] = admin.ListAliases()["Aliases"]
    assert (alias["AliasName"], alias["TargetKeyId"]) == (ALIAS, key_id(key))
    metadata = admin.describe(ALIAS)
    assert (metadata["KeyManager"], metadata["AWSAccountId"], metadata["KeyState"]) == ("AWS", account, "Enabled")


def test_the_key_policy_is_that_of_aws(admin, via_s3, account):
    policy = json.loads(admin.GetKeyPolicy(KeyId=use(via_s3))["Policy"])
    assert policy["Id"] == "auto-s3-2"
    through, direct = policy["Statement"]
    assert through["Principal"] == {"AWS": "*"}
    assert through["Action"] == ["kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*",
                                 "kms:DescribeKey"]
    assert through["Condition"] == dict(
        StringEquals={"kms:CallerAccount": account, "kms:ViaService": f"s3.{REGION}.amazonaws.com"})
    assert direct["Principal"] == {"AWS": root(account)}
    assert direct["Action"] == ["kms:Describe*", "kms:Get*", "kms:List*"]


def test_only_its_account_can_use_it_and_only_through_its_service(dev, admin, s3, via_s3):
    key, blob, stranger = use(via_s3), via_s3.encrypt(ALIAS), dev.user().through(s3, "s3")
    assert use(stranger) != key and via_s3.decrypt(blob) == MESSAGE
    for client in [admin, s3, stranger, admin.through(dev.service())]:
        assert not client.can_encrypt(key)
        client.denied("Decrypt", CiphertextBlob=blob)


def test_nobody_can_administer_it(admin, s3, via_s3):
    key = use(via_s3)
    operations = """CancelKeyDeletion CreateGrant DeleteImportedKeyMaterial DisableKey DisableKeyRotation EnableKey
        EnableKeyRotation PutKeyPolicy ReplicateKey RotateKeyOnDemand ScheduleKeyDeletion TagResource UntagResource
        UpdateKeyDescription UpdatePrimaryRegion""".split()
    for client, operation in itertools.product([admin, admin.through(s3, "s3")], operations):
        client.denied(operation, **samples.request_for(admin, operation, key))


def test_its_alias_is_fixed_and_it_gets_no_other(admin, via_s3):
    key, own = use(via_s3), admin.key()
    admin.denied("CreateAlias", AliasName=alias_name(), TargetKeyId=key)
    admin.denied("UpdateAlias", AliasName=admin.alias(own), TargetKeyId=key)
    admin.denied("UpdateAlias", AliasName=ALIAS, TargetKeyId=own)
    admin.denied("DeleteAlias", AliasName=ALIAS)
    admin.fails("InvalidAliasName", "CreateAlias", AliasName="alias/aws/ebs", TargetKeyId=own)
    assert use(via_s3) == key


def test_a_service_creates_only_its_own_key_in_the_account_of_its_caller(dev, admin, via_s3, account):
    backup, alias = dev.service("backup.example"), "alias/aws/backup_example"
    via_backup = admin.user().through(backup)
    for client, name in [(via_backup, ALIAS), (via_s3, alias), (admin, alias)]:
        client.fails("NotFound", "Encrypt", KeyId=name, Plaintext=MESSAGE)
    assert not dev.user().through(backup).can_encrypt(f"arn:aws:kms:{REGION}:{account}:{alias}")
    assert keys(admin) == []
    key = use(via_backup, alias)
    assert keys(admin) == [key] and admin.describe(key)["KeyManager"] == "AWS"
    assert not via_s3.can_encrypt(key) and not admin.can_encrypt(key)


def test_a_service_cannot_pose_as_s3(dev, admin):
    with pytest.raises(Exception, match="kms:ViaService of another service"):
        admin.through(dev.service(f"s3.{REGION}.amazonaws.com"))


def test_it_rotates_every_year(regions, admin, s3, via_s3):
    key, blob = use(via_s3), via_s3.encrypt(ALIAS)
    status, material = admin.GetKeyRotationStatus(KeyId=key), admin.current_material(key)
    assert (status["KeyRotationEnabled"], status["RotationPeriodInDays"]) == (True, 365)
    assert is_near(status["NextRotationDate"], regions.time_in(days=365))
    # Signatures have the real time, so this test is the last one.
    proof = admin.signature_for("s3")
    regions.advance_clock(days=366)
    wait_until(lambda: admin.current_material(key) != material)
    assert [entry["RotationType"] for entry in admin.ListKeyRotations(KeyId=key)["Rotations"]] == ["AUTOMATIC"]
    assert s3.session("CreateForwardAccessSession", **proof).decrypt(blob) == MESSAGE
