"""Restarts and faults. Each test has its own Regions, with the options in the parameter `regions`."""
import concurrent.futures

import pytest

from support import OTHER_REGION, REGION, Regions, wait_until

from . import algorithms, each, reference, samples, shows, specs
from .client import error_name
from .importer import Importer, external_key, imported_key
from .specs import MESSAGE


@pytest.fixture
def regions(binary, request):
    names, *options = request.param
    with Regions(binary, *options, names=names) as regions:
        yield regions


def with_regions(names, *options):
    return each("regions", [(names, *options)], indirect=True)


def assert_all_fail(clients, error, requests):
    """Sends all requests at once, because each may wait for a timeout."""
    with concurrent.futures.ThreadPoolExecutor(len(clients) * len(requests)) as pool:
        calls = [pool.submit(kms.fails, error, operation, **request)
                 for kms in clients.values() for operation, request in requests.items()]
    failures = [str(call.exception()) for call in calls if call.exception()]
    assert not failures, "\n".join(failures)


@with_regions([REGION])
def test_restart(clients, regions):
    kms = clients["aws"]
    names = ["SYMMETRIC_DEFAULT", "HMAC_384", "RSA_2048", "ECC_NIST_P521", "ML_DSA_65", "ML_KEM_768"]
    imported = {spec: imported_key(kms, spec, reference.material(spec)) for spec in names}
    generated = {spec: kms.key(spec) for spec in names if specs.is_asymmetric(spec)}
    public_keys = [kms.public_key(key) for key in generated.values()]
    deleted, importer = external_key(kms)
    importer.imports(bytes(32))
    blob = kms.encrypt(deleted)
    kms.DeleteImportedKeyMaterial(KeyId=deleted)
    regions.restart()
    for spec, key in imported.items():
        algorithms.check(kms, key, spec, kms.describe(key)["KeyUsage"], reference.material(spec))
    assert [kms.public_key(key) for key in generated.values()] == public_keys
    kms.fails("KMSInvalidState", "Decrypt", CiphertextBlob=blob)
    importer.fails("IncorrectKeyMaterial", b"x" * 32)
    importer.imports(bytes(32))
    assert kms.decrypt(blob) == MESSAGE


@shows("KeyState.Updating")
@with_regions([REGION, OTHER_REGION])
def test_updating(clients, regions):
    kms = clients["aws"]
    key, importer = external_key(kms, MultiRegion=True)
    importer.imports(bytes(32))
    Importer(kms.other, kms.replicate(key, "PendingImport")).imports(bytes(32))
    # The key stays in state Updating while the other Region is down.
    regions.fault("down", OTHER_REGION)
    wait_until(lambda: not regions.is_listening(OTHER_REGION))
    kms.UpdatePrimaryRegion(KeyId=key, PrimaryRegion=OTHER_REGION)
    for kms in clients.values():
        assert kms.describe(key)["KeyState"] == "Updating"
        kms.ImportKeyMaterial(**importer.request(bytes(32)))
        for operation in ["Decrypt", "GenerateDataKeyPair", "TagResource", "DeleteAlias", "GetKeyPolicy",
                          "PutKeyPolicy", "CreateGrant", "ListGrants", "RetireGrant", "RevokeGrant"]:
            kms.call(operation, **samples.request_for(kms, operation, key))
        for operation in ["EnableKey", "ScheduleKeyDeletion", "RotateKeyOnDemand", "ReplicateKey",
                          "GetParametersForImport", "DeleteImportedKeyMaterial"]:
            kms.fails("KMSInvalidState", operation, **samples.request_for(kms, operation, key))


@with_regions([REGION], "--root-grace", "2")
def test_root_key_unavailable(clients, regions):
    kms = clients["aws"]
    requests = {name: samples.sample(kms, name)[1] for name in samples.declaring("KeyUnavailable")}
    regions.fault("root-unavailable", REGION)
    wait_until(lambda: error_name(kms.attempt("Encrypt", **requests["Encrypt"])) == "KeyUnavailable")
    assert_all_fail(clients, "KeyUnavailable", requests)


@with_regions([REGION])
def test_damaged_disk(clients, regions):
    requests = {name: samples.sample(clients["aws"], name)[1] for name in samples.READS_MATERIAL}
    kms = clients["grpc"]
    deleted = kms.key()
    kms.ScheduleKeyDeletion(KeyId=deleted, PendingWindowInDays=7)
    # A restart empties the HSM's cache. A purge rewrites the files, so the database has not cached them.
    regions.restart()
    regions.advance_clock(days=8)
    wait_until(lambda: any(node["Purged"] for node in kms.call("GetKeyDeletionStatus", KeyId=deleted)["Nodes"]))
    # Each file names its table. Damage to another one would stop the node at its next write, which reads old rows.
    files = [file for file in regions.data.glob("**/state/db-*/*.sst") if b"nametokens" in file.read_bytes()]
    assert files
    for file in files:
        with file.open("r+b") as damaged:
            damaged.write(bytes(file.stat().st_size))
    assert_all_fail(clients, "KMSInternal", requests)


@with_regions([REGION], "--nodes", "3")
def test_no_quorum(clients, regions):
    kms = clients["aws"]
    requests = {name: samples.sample(kms, name)[1] for name in samples.declaring("DependencyTimeout")}
    for node in [2, 3]:
        regions.fault("down", f"{REGION}/{node}")
        wait_until(lambda: not regions.is_listening(REGION, node))
    wait_until(lambda: error_name(kms.attempt("Encrypt", **requests["Encrypt"])) == "DependencyTimeout")
    assert_all_fail(clients, "DependencyTimeout", requests)
