"""Key material waits for its backup (docs/operate/backups.md)."""

import base64
import contextlib
import os
import re
import shutil

import pytest
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding
from follow_support import decrypts, protected
from history_support import Site
from support import OTHER_REGION, REGION, wait_until
from test_access_commands import FAILED, IAM


def finding(site):
    return next(one for one in site("diagnose", status=None)["Findings"] if one["Check"] == "backup-rule")


def waits():
    return pytest.raises(ClientError, match="DependencyTimeoutException.*must be in a backup")


def enabled_keys(kms):
    keys = [key["KeyId"] for key in kms.list_keys(Limit=1000)["Keys"]]
    return {key for key in keys if kms.describe_key(KeyId=key)["KeyMetadata"]["Enabled"]}


def import_into(kms, key, material):
    wrap = {"WrappingAlgorithm": "RSAES_OAEP_SHA_256", "WrappingKeySpec": "RSA_2048"}
    given = kms.get_parameters_for_import(KeyId=key, **wrap)
    oaep = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
    kms.import_key_material(
        KeyId=key,
        ImportToken=given["ImportToken"],
        EncryptedKeyMaterial=serialization.load_der_public_key(given["PublicKey"]).encrypt(material, oaep),
        ExpirationModel="KEY_MATERIAL_DOES_NOT_EXPIRE",
    )


def test_without_a_job_existing_keys_work_and_new_material_waits(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key, once, material = site.new_key(), site.kms(attempts=1), os.urandom(32)
        assert finding(site)["Result"] == "warning" and "1 key material is in no backup" in finding(site)["Detail"]
        assert "the rule stays off" in site.fails("backup rule enable")
        with site.job.following():
            site.enable_rule()
            wait_until(lambda: finding(site)["Result"] == "ok")
            old, new = (site.kms().create_key(Origin="EXTERNAL")["KeyMetadata"]["KeyId"] for _ in range(2))
            import_into(site.kms(), old, material)
            site.until_stored()
        first, before = site.material(key), enabled_keys(once)
        for _ in range(2):
            with waits():
                once.create_key()
        assert enabled_keys(once) == before
        assert "once a backup job" in site.run(f"key rotate {key}").stdout
        assert site.material(key) == first and decrypts(site, site.encrypt(key))
        for imported in [old, new]:
            import_into(site.kms(), imported, material)
        assert decrypts(site, site.encrypt(old))
        with waits():
            once.generate_data_key(KeyId=new, NumberOfBytes=32)
        assert "no backup job has stored it" in site.fails("cluster rotate-domain-key --timeout=10", status=None)
        site(f"key disable {old}")
        assert site("backup status", status=FAILED)["UnstoredMaterials"] >= 2
        assert finding(site)["Result"] == "problem"

        site.run("backup rule lift --keys-may-be-lost --reason", "the store is down")
        assert site.records("SetBackupRule", "the store is down")
        assert decrypts(site, site.encrypt(new)) and decrypts(site, site.encrypt(site.new_key()))
        wait_until(lambda: site.material(key) != first)
        site(f"principal create {IAM}:user/second --kind operator --out second")
        site("approval require --allow-gaps Destruction")
        assert site.asks("backup rule lift --keys-may-be-lost --reason again")


def test_a_key_that_missed_its_backup_is_disabled_until_the_retry_of_its_call(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        site.enable_rule()
        kms, store, seen = site.kms(), site.job.store, []

        def repair(response, **_):
            if response[0].status_code != 200 and (tmp_path / "away").exists():
                seen.append((response[1]["Error"]["Message"], enabled_keys(site.kms())))
                wait_until(is_back)

        def is_back():
            """A run that has begun meanwhile leaves a bare directory, which a mount would hide."""
            shutil.rmtree(store, ignore_errors=True)
            with contextlib.suppress(OSError):
                return (tmp_path / "away").rename(store)

        def fails_after_creating():
            """The store must fail just after a confirmation. Otherwise the Region creates no key at first."""
            created.add(kms.create_key()["KeyMetadata"]["KeyId"])
            store.rename(tmp_path / "away")
            key = kms.create_key()["KeyMetadata"]
            message, enabled_meanwhile = seen.pop()
            assert enabled_meanwhile == created and key["Enabled"]
            created.add(key["KeyId"])
            assert {one["KeyId"] for one in kms.list_keys()["Keys"]} == enabled_keys(kms) == created
            return f"Key {key['KeyId']} was created and is disabled" in message

        created = set()
        kms.meta.events.register_first("needs-retry.kms.CreateKey", repair)
        wait_until(fails_after_creating)

        def disable(response, **_):
            for key in re.findall(r"Key (\S+) was created and is disabled", str(response[1].get("Error"))):
                site(f"key disable {key}")
                disabled.add(key)

        def is_disabled_before_the_retry():
            kms.create_key()
            store.rename(tmp_path / "away")
            return kms.create_key()["KeyMetadata"]["KeyId"] in disabled

        disabled = set()
        kms.meta.events.register_first("needs-retry.kms.CreateKey", disable)
        wait_until(is_disabled_before_the_retry)
        assert not disabled & enabled_keys(kms)


def test_a_replica_without_a_backup_holds_up_the_rotation_and_still_opens(binary, tmp_path):
    with protected(binary, tmp_path, names=(REGION, OTHER_REGION)) as site:
        primary, once = Site(site.regions, OTHER_REGION), site.kms(attempts=1)
        with site.job.following():
            site.enable_rule()
            key = primary.multi_region_key(site)
        first, late = primary.material(key), primary.multi_region_key()
        signer = primary("key create --multi-region --spec ECC_NIST_P256 --usage SIGN_VERIFY")["KeyId"]
        primary(f"key rotate {key}")
        for new in [late, signer]:
            primary(f"key replicate {new} {REGION}")
        wait_until(lambda: enabled_keys(once) == {key, late, signer})
        assert decrypts(site, primary(f"key encrypt {late}", stdin="secret")["CiphertextBlob"])
        message = {"KeyId": signer, "Message": b"text", "SigningAlgorithm": "ECDSA_SHA_256"}
        with pytest.raises(ClientError, match="KMSInvalidSignatureException"):
            once.verify(**message, Signature=b"wrong")
        with waits():
            once.sign(**message)
        with waits():
            once.get_public_key(KeyId=signer)
        with waits():
            once.encrypt(KeyId=late, Plaintext=b"secret")
        of_late = base64.b64decode(primary(f"key encrypt {late}", stdin="secret")["CiphertextBlob"])
        assert once.re_encrypt(CiphertextBlob=of_late, DestinationKeyId=key)["KeyId"].endswith(key)
        assert primary.material(key) == first and decrypts(primary, site.encrypt(key))
        with site.job.following():
            wait_until(lambda: site.material(key) != first)
            assert once.sign(**message)["Signature"]


def test_secrets_are_replaced_without_a_job_and_new_keys_wait_for_the_new_recovery_key(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        with site.job.following():
            site.enable_rule()
            key = site.new_key()
        authority = site("cluster ca")
        site.run("secrets replace --yes", status=None)
        wait_until(lambda: site("cluster ca") != authority)
        site(f"cluster ca --out {tmp_path}/new-ca.pem")
        site.env["KEYWARD_CA"] = f"{tmp_path}/new-ca.pem"
        blobs = [site.encrypt(key)]
        with site.job.following():
            with pytest.raises(ClientError, match="has no recovery key"):
                site.kms(attempts=1).create_key()
            site.recovery_key = site.new_recovery_key()
            site.until_stored()
            blobs.append(site.encrypt(site.new_key()))
    with site.restored() as (report, app):
        assert report["BackupRule"] and all(decrypts(app, blob) for blob in blobs)
        assert app(f"key encrypt {key}")["CiphertextBlob"]
