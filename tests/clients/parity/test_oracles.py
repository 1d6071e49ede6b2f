"""Errors must not reveal why a cryptographic check has failed.

These tests compare responses. crates/contract/crypto/tests/algorithms/oracles.rs compares times.
"""
from . import each, reference, samples
from .client import altered
from .importer import Importer
from .specs import CONTEXT, MESSAGE


def assert_identical(errors):
    assert len({error.visible for error in errors}) == 1


def test_symmetric_decryption(kms):
    blob = kms.encrypt(kms.key(), EncryptionContext=CONTEXT)
    cases = [(blob, {}), *((data, CONTEXT) for data in [altered(blob), altered(blob, -20), blob[:-1], b"x"])]
    assert_identical(kms.fails("InvalidCiphertext", "Decrypt", CiphertextBlob=data, EncryptionContext=context)
                     for data, context in cases)


def test_rsa_decryption(kms):
    key = kms.key("RSA_2048")
    public = reference.load_public(kms.public_key(key)).public_numbers()
    # Manger's attack needs to know whether the first byte of the padded message is zero.
    blobs = [pow(first << 2040 | 12345, public.e, public.n).to_bytes(256, "big") for first in [0, 1]]
    blobs += [bytes(256), b"\xff" * 256, b"x", reference.wrap(kms.public_key(key), "RSAES_OAEP_SHA_1", MESSAGE)]
    assert_identical(kms.fails("InvalidCiphertext", "Decrypt", KeyId=key, CiphertextBlob=blob,
                               EncryptionAlgorithm="RSAES_OAEP_SHA_256") for blob in blobs)


@each("algorithm", ["RSAES_OAEP_SHA_256", "RSA_AES_KEY_WRAP_SHA_256"])
def test_unwrapping(kms, algorithm):
    importer = Importer(kms, kms.key(Origin="EXTERNAL"), algorithm)
    wrapped = importer.request(bytes(32))["EncryptedKeyMaterial"]
    other_hash = reference.wrap(importer.parameters["PublicKey"], algorithm.replace("256", "1"), bytes(32))
    assert_identical(importer.fails("InvalidCiphertext", bytes(32), EncryptedKeyMaterial=data)
                     for data in [altered(wrapped, 9), altered(wrapped), wrapped[:-8], other_hash, b"x"])


@each("operation, member, error", [("Verify", "Signature", "KMSInvalidSignature"),
                                   ("VerifyMac", "Mac", "KMSInvalidMac")])
def test_verification(kms, operation, member, error):
    _, request = samples.sample(kms, operation)
    valid = request[member]
    assert_identical(kms.fails(error, operation, **{**request, member: data})
                     for data in [altered(valid, 0), altered(valid), valid[:16], valid + b"\0"])
