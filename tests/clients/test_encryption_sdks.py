"""The AWS Encryption SDKs for Python and JavaScript, with their own KMS keyrings."""
import pathlib
import sys

import aws_encryption_sdk
import pytest
from aws_cryptographic_material_providers.mpl import AwsCryptographicMaterialProviders, models
from aws_cryptographic_material_providers.mpl.config import MaterialProvidersConfig
from aws_encryption_sdk.exceptions import AWSEncryptionSDKClientError

from support import JAVASCRIPT, OTHER_REGION, ROOT, run

SDK = aws_encryption_sdk.EncryptionSDKClient()
PROVIDERS = AwsCryptographicMaterialProviders(MaterialProvidersConfig())


def keyring(kind, key):
    if kind == "multi-region":
        return PROVIDERS.create_aws_kms_mrk_multi_keyring(models.CreateAwsKmsMrkMultiKeyringInput(generator=key))
    return PROVIDERS.create_aws_kms_multi_keyring(models.CreateAwsKmsMultiKeyringInput(generator=key))


def python(kind, key, source, target):
    """Decrypts a file, and encrypts its content again with the same suite."""
    keys = keyring(kind, key)
    content, header = SDK.decrypt(source=source.read_bytes(), keyring=keys)
    assert header.encryption_context["tenant"] == "a"
    message, _ = SDK.encrypt(source=content, keyring=keys, algorithm=header.algorithm,
                             encryption_context={"tenant": "a"})
    target.write_bytes(message)


def javascript(*arguments):
    run("node", JAVASCRIPT / "esdk.js", "exchange", *arguments)


@pytest.fixture
def exchange(regions, dev_env, plain_file, tmp_path):
    """A function that passes a file from `keyward file encrypt` through an SDK to `keyward file decrypt`."""
    def exchange(key, sdk, *flags):
        first, second, decrypted = (tmp_path / name for name in ["from-keyward", "from-sdk", "decrypted"])
        regions.keyward("file", "encrypt", "--key-id", key, plain_file, "-o", first, "--context", "tenant=a", *flags)
        sdk(first, second)
        regions.keyward("file", "decrypt", second, "-o", decrypted, "--context", "tenant=a")
        assert decrypted.read_bytes() == plain_file.read_bytes()

    return exchange


@pytest.mark.parametrize("sdk", [python, javascript])
@pytest.mark.parametrize("flags", [["--unsigned"], []], ids=["unsigned", "signed"])
def test_files(exchange, key, sdk, flags):
    exchange(key, lambda *files: sdk("single-region", key, *files), *flags)


@pytest.mark.parametrize("sdk", [python, javascript])
def test_files_in_another_region(exchange, related_keys, sdk):
    primary, replica = related_keys
    exchange(primary, lambda *files: sdk("multi-region", replica, *files))


@pytest.mark.parametrize("suite, flags", [("0x0478", ["--unsigned"]), ("0x0578", [])])
def test_files_over_grpc(exchange, dev_env, key, tmp_path, suite, flags):
    def cross(source, target):
        content = tmp_path / "content"
        for operation, files in [("decrypt", [source, content]), ("encrypt", [content, target])]:
            run(sys.executable, ROOT / "tests/esdk/cross.py", operation, "--in", files[0], "--out", files[1],
                "--suite", suite, "--context", "tenant=a", "--key-id", key, "--proto-dir", ROOT / "proto",
                "--endpoint", dev_env["KEYWARD_ENDPOINTS"], "--ca", dev_env["KEYWARD_CA"],
                "--cert", dev_env["KEYWARD_CERT"], "--key", dev_env["KEYWARD_KEY"])

    exchange(key, cross, *flags)


def test_discovery_in_another_region(boto_kms, related_keys):
    primary, replica = related_keys
    message, _ = SDK.encrypt(source=b"hello", keyring=keyring("multi-region", primary))
    boto_kms.disable_key(KeyId=primary)
    discovery = PROVIDERS.create_aws_kms_mrk_discovery_multi_keyring(
        models.CreateAwsKmsMrkDiscoveryMultiKeyringInput(regions=[OTHER_REGION]))
    assert SDK.decrypt(source=message, keyring=discovery)[0] == b"hello"
    with pytest.raises(AWSEncryptionSDKClientError):
        SDK.decrypt(source=message, keyring=keyring("single-region", replica))


def test_python_caches_data_keys(key):
    # In Python, the cache works only with master key providers, not with keyrings.
    manager = aws_encryption_sdk.CachingCryptoMaterialsManager(
        master_key_provider=aws_encryption_sdk.StrictAwsKmsMasterKeyProvider(key_ids=[key]),
        cache=aws_encryption_sdk.LocalCryptoMaterialsCache(10), max_age=600.0, max_messages_encrypted=3)
    data_keys = set()
    for _ in range(6):
        message, header = SDK.encrypt(source=b"hello", materials_manager=manager)
        data_keys |= header.encrypted_data_keys
        assert SDK.decrypt(source=message, materials_manager=manager)[0] == b"hello"
    assert len(data_keys) == 2


def test_javascript_caches_data_keys(key):
    run("node", JAVASCRIPT / "esdk.js", "cache", "single-region", key)


def test_messages_cross_between_python_and_rust_without_a_region(binary):
    example = pathlib.Path(binary).with_name("examples") / "esdk_local"
    run(sys.executable, ROOT / "tests/esdk/local.py", "--rust", example)
