"""Key states, and AWS's table of the operations that each state allows."""
import pytest

from . import each, reference, samples, shows
from .client import is_near
from .importer import external_key

OK, DISABLED, INVALID, UNSUPPORTED = None, "Disabled", "KMSInvalidState", "UnsupportedOperation"
READS = ["DescribeKey", "GetKeyPolicy", "ListKeyPolicies", "ListAliases", "ListResourceTags", "ListKeyRotations",
         "GetKeyLastUsage", "GetKeyRotationStatus", "ListGrants"]
LABELS = ["CreateAlias", "UpdateAlias", "TagResource", "UntagResource", "UpdateKeyDescription"]
STATES = ["Disabled", "PendingDeletion", "PendingImport"]
TABLE = [
    ([*READS, "DeleteAlias", "DeleteImportedKeyMaterial", "PutKeyPolicy", "RetireGrant", "RevokeGrant"], [OK, OK, OK]),
    ([*samples.CRYPTOGRAPHIC, "CreateGrant"], [DISABLED, INVALID, INVALID]),
    (["GetPublicKey"], [OK, INVALID, OK]),
    (["RotateKeyOnDemand", "ReplicateKey", "UpdatePrimaryRegion"], [DISABLED, INVALID, INVALID]),
    ([*LABELS, "GetParametersForImport", "ImportKeyMaterial", "ScheduleKeyDeletion"], [OK, INVALID, OK]),
    (["EnableKey", "DisableKey"], [OK, INVALID, INVALID]),
    (["EnableKeyRotation", "DisableKeyRotation"], [DISABLED, INVALID, UNSUPPORTED]),
    (["CancelKeyDeletion"], [INVALID, OK, INVALID]),
]
ENTER = {"Disabled": "DisableKey", "PendingDeletion": "ScheduleKeyDeletion",
         "PendingImport": "DeleteImportedKeyMaterial"}


@pytest.fixture(scope="module")
def importers():
    """Keys of origin EXTERNAL by key type. The tests reuse them, because new import parameters are slow."""
    return {}


def enabled_imported_key(kms, importers, spec, usage):
    importer = importers.get((spec, usage))
    if not importer or kms.state(importer.key) != "PendingImport":
        _, importer = external_key(kms, spec, usage, MultiRegion=True)
        importers[spec, usage] = importer
    kms.ImportKeyMaterial(**importer.request(reference.material(spec)))
    return importer.key


@each("operation, errors", [pytest.param(name, errors, id=name) for names, errors in TABLE for name in names])
def test_table(kms, importers, operation, errors):
    for state, error in zip(STATES, errors):
        if state == "PendingImport" or operation in samples.IMPORT:
            key = enabled_imported_key(kms, importers, *samples.key_type(operation))
            request = samples.request_for(kms, operation, key)
        else:
            key, request = samples.sample(kms, operation)
        kms.call(ENTER[state], KeyId=key)
        assert kms.describe(key)["KeyState"] == state
        if error:
            assert kms.fails(error, operation, **request).message.startswith(key)
        else:
            kms.call(operation, **request)


def test_a_public_key_outlasts_imported_material(kms):
    key, importer = external_key(kms, "ECC_NIST_P256", "SIGN_VERIFY")
    assert "is pending import" in kms.fails(INVALID, "GetPublicKey", KeyId=key).message
    importer.imports(reference.material("ECC_NIST_P256"))
    expected = kms.GetPublicKey(KeyId=key)
    for operation in ["DisableKey", "DeleteImportedKeyMaterial"]:
        kms.call(operation, KeyId=key)
        assert kms.GetPublicKey(KeyId=key) == expected
    # Rejected material does not replace it.
    importer.fails("IncorrectKeyMaterial", reference.new_material("ECC_NIST_P256"))
    assert kms.GetPublicKey(KeyId=key) == expected


@shows("EnableKey", "DisableKey", "ScheduleKeyDeletion", "CancelKeyDeletion", "KeyState.Enabled", "KeyState.Disabled",
       "KeyState.PendingDeletion")
def test_transitions(kms):
    key = kms.key()
    for operation, state in [("EnableKey", "Enabled"), ("DisableKey", "Disabled"), ("EnableKey", "Enabled"),
                             ("ScheduleKeyDeletion", "PendingDeletion"), ("CancelKeyDeletion", "Disabled")]:
        kms.call(operation, KeyId=key)
        metadata = kms.describe(key)
        assert (metadata["KeyState"], metadata["Enabled"]) == (state, state == "Enabled")
        assert ("DeletionDate" in metadata) == (state == "PendingDeletion")


@shows("ScheduleKeyDeletion", "PendingWindowInDays")
def test_waiting_period(kms, regions):
    for days, members in [(30, {}), (7, dict(PendingWindowInDays=7))]:
        key = kms.key()
        response = kms.ScheduleKeyDeletion(KeyId=key, **members)
        assert is_near(response.pop("DeletionDate"), regions.time_in(days=days))
        assert response == dict(KeyId=key, KeyState="PendingDeletion", PendingWindowInDays=days)
    for days in [6, 31]:
        kms.fails("Validation", "ScheduleKeyDeletion", KeyId=kms.key(), PendingWindowInDays=days)


def test_re_encrypt_needs_both_keys_enabled(kms):
    for disabled in range(2):
        keys = [kms.key(), kms.key()]
        blob = kms.encrypt(keys[0])
        kms.DisableKey(KeyId=keys[disabled])
        kms.fails("Disabled", "ReEncrypt", CiphertextBlob=blob, DestinationKeyId=keys[1])
