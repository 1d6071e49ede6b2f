"""This version uses the key stores, providers, recovery keys and backup stores that 0.9.0 and later have written."""

import base64
import json
import shutil

import pytest
import stored_key_stores as stores
from botocore.exceptions import ClientError
from stored_calls import error_code
from stored_objects import FILE_ROOT, PLAINTEXT
from stored_objects_0_9 import BACKUPS, WORKLOAD
from stored_regions import Node
from support import OTHER_REGION, REGION, wait_until
from test_stored_data import (
    VERSIONS,
    after_restore,
    assert_same_files,
    assert_same_responses,
    calls_of,
    empty,
    has_key_stores,
    old,
)

__all__ = ["empty", "old"]

pytestmark = pytest.mark.parametrize("commit", list(filter(has_key_stores, VERSIONS)))


def decrypt(node, file):
    return base64.b64decode(node("key", "decrypt", file, "--context", "a=b")["Plaintext"]).decode()


def assert_store_works(old, store):
    """Decrypts the fixture's ciphertext of the store's key, and a new one."""
    node, stored = old.eu, f"files/{store}.ciphertext"
    wait_until(lambda: node.succeeds("key", "data-key", f"alias/{store}"))
    new = old.directory / "new.ciphertext"
    new.write_text(node("key", "encrypt", f"alias/{store}", "files/message", "--context", "a=b")["CiphertextBlob"])
    for file in [old.directory / stored, new]:
        assert base64.b64decode(file.read_text())[0] == 2, "the ciphertext's format"
        assert decrypt(node, file) == PLAINTEXT


def assert_token_works(old):
    assert_store_works(old, "token")
    signed = ["alias/token-signing", "files/message", "--algorithm", "ECDSA_SHA_256"]
    (old.directory / "new.signature").write_text(old.eu("key", "sign", *signed)["Signature"])
    old.eu.text("key", "verify", *signed, "--signature", "new.signature")


def assert_external_store_works(old):
    """Only the endpoint is new, so the node signs with the stored access key."""
    stderr = old.eu.run("key", "decrypt", "files/external.ciphertext", "--context", "a=b").stderr
    assert error_code(stderr) == "KMSInvalidStateException"
    with stores.running_proxy(old) as proxy:
        old.eu.text("key-store", "update", "external", "--xks-endpoint", proxy.endpoint)
        stores.connect(old.eu, "external")
        assert_store_works(old, "external")
        assert proxy.calls("decrypt")


def assert_provider_works(old, region):
    def assume(name):
        token = (old.directory / f"files/{name}.token").read_text()
        request = {"RoleArn": WORKLOAD, "RoleSessionName": "new", "WebIdentityToken": token}
        return old.aws(region, "sts", "active", "assume_role_with_web_identity", **request)["Credentials"]

    (old.directory / "credentials/new").write_text(json.dumps(assume("trusted"), default=str))
    blob = base64.b64decode((old.directory / "files/replica.ciphertext").read_text())
    assert old.aws(region, "kms", "new", "decrypt", CiphertextBlob=blob)["Plaintext"] == PLAINTEXT.encode()
    for name, code in [("stranger", "AccessDenied"), ("forged", "InvalidIdentityToken")]:
        with pytest.raises(ClientError) as rejected:
            assume(name)
        assert rejected.value.response["Error"]["Code"] == code


def test_the_key_stores_decrypt_encrypt_and_sign(old):
    old.eu.open()
    assert_token_works(old)
    assert_external_store_works(old)


def test_the_provider_accepts_only_trusted_tokens_in_both_regions(old):
    old.open()
    old.link()
    for region in old.nodes:
        assert_provider_works(old, region)


@pytest.mark.parametrize(("region", "files"), [(REGION, [".key"]), (OTHER_REGION, [".key.1", ".key.3"])])
def test_the_recovery_key_alone_opens_old_and_new_snapshots(old, region, files):
    node = old.nodes[region]
    node.open()
    node.approved("snapshot", "save", "new.snapshot")
    node.stop()
    node.config.unlink()
    key = [f"--recovery-key=safe/{region}{file}" for file in files]
    for snapshot in [f"{region}.snapshot", "new.snapshot"]:
        verified = node("snapshot", "verify", snapshot, *key)
        assert verified["Restores"] is True
        assert [opener.startswith("recovery key") for opener in verified["OpenedWith"]] == [True]


def test_the_backup_job_continues_the_backup_store(old):
    node = old.eu

    def snapshots():
        return {snapshot["Name"] for snapshot in node("backup", "list", "--from", BACKUPS)["Snapshots"]}

    def records(directory):
        node.text("backup", "fetch", "--from", BACKUPS, "--audit", directory)
        return node.text("audit", "query", "--directory", f"{directory}/node-1", "--limit", 100_000).splitlines()

    old_snapshots, old_records = snapshots(), records("before")
    assert len(old_snapshots) == 2 and old_records
    node.open()
    key = node("key", "create")["KeyId"]
    node.text("backup", "run", "--to", BACKUPS, caller=f"{REGION}/backup")
    node.text("backup", "verify", "--from", BACKUPS)
    assert snapshots() > old_snapshots
    new_records = records("after")
    assert new_records[: len(old_records)] == old_records
    assert any(key in record for record in new_records[len(old_records) :])


def test_the_backup_store_and_the_recovery_key_restore_the_region_on_an_empty_machine(old, commit):
    # Of the lost node's directory, only the files of the callers remain.
    shutil.rmtree(old.eu.directory / "data")
    for name in ["keyward.toml", "node.key", "root.key", "passphrase", "shares.root"]:
        (old.eu.directory / name).unlink()
    node = old.eu = old.nodes[REGION] = Node(old, REGION, "restored", old.port)
    node.directory.mkdir()
    node.config.write_text(
        f'[node]\nregion = "{REGION}"\nlisten = "{node.address}"\ndata = "data"\n'
        '[tls]\ncertificate = "node.pem"\nprivate_key = "node.key"\nauthority = "ca.pem"\n'
        f'[root]\n{FILE_ROOT}\n[hsm]\nallow_unlocked = true\n[aws]\nlisten = "{node.aws_address}"\ntls = false\n'
        + stores.settings(old.directory)
    )
    node.text("backup", "fetch", "--from", BACKUPS, "--snapshot", "newest.snapshot")
    node.text("snapshot", "restore", "newest.snapshot", "--config", node.config, f"--recovery-key=safe/{REGION}.key")
    old.open()
    old.link()

    decrypts = [after_restore(call) for call in calls_of(commit) if call.arguments[:2] == ["key", "decrypt"]]
    assert_same_responses(old, decrypts)
    assert_same_files(old)
    assert_provider_works(old, REGION)
    stores.connect(node, "token")
    assert_token_works(old)
    assert_external_store_works(old)
