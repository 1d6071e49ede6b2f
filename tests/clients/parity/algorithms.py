"""Checks a key with every algorithm and message type of its usage against the independent implementations.

`material` is the key material of an imported key. It allows the checks that need the secret.
"""
import os

from . import model, reference, specs
from .client import altered
from .specs import MESSAGE


def check(kms, key, spec, usage, material=None):
    algorithms = specs.ALGORITHMS[spec][usage]
    descriptions = [kms.describe(key)]
    if specs.is_asymmetric(spec):
        public = kms.GetPublicKey(KeyId=key)
        assert public["KeyId"] == key and reference.has_spec(public["PublicKey"], spec)
        assert not material or public["PublicKey"] == reference.public_key(spec, material)
        descriptions.append(public)
    else:
        kms.fails("UnsupportedOperation", "GetPublicKey", KeyId=key)
    for description in descriptions:
        assert (description["KeySpec"], description["KeyUsage"]) == (spec, usage)
        lists = {name: sorted(value) for name, value in description.items() if name.endswith("Algorithms")}
        assert lists == {specs.ALGORITHM_LIST[usage]: sorted(algorithms)}
    assert ("CurrentKeyMaterialId" in descriptions[0]) == (spec == "SYMMETRIC_DEFAULT")
    for algorithm in algorithms:
        CHECKS[usage](kms, key, spec, algorithm, material)


def encryption(kms, key, spec, algorithm, material):
    common = dict(KeyId=key, EncryptionAlgorithm=algorithm)
    is_rsa = specs.is_asymmetric(spec)
    limit = specs.number(spec) // 8 - 2 * reference.hash_of(algorithm).digest_size - 2 if is_rsa else 4096
    kms.fails("Validation", "Encrypt", Plaintext=bytes(limit + 1), **common)
    for plaintext in [b"\0", os.urandom(limit)]:
        encrypted = kms.Encrypt(Plaintext=plaintext, **common)
        blob = encrypted.pop("CiphertextBlob")
        decrypted = kms.Decrypt(CiphertextBlob=blob, **common)
        assert ("KeyMaterialId" in decrypted) != is_rsa
        assert encrypted == common and decrypted.items() >= {"Plaintext": plaintext, **common}.items()
        if is_rsa:
            assert kms.decrypt(reference.wrap(kms.public_key(key), algorithm, plaintext), **common) == plaintext
        if is_rsa and material:
            assert reference.load_private(material).decrypt(blob, reference.oaep(algorithm)) == plaintext


def signatures(kms, key, spec, algorithm, material):
    common = dict(KeyId=key, SigningAlgorithm=algorithm)
    public, message = kms.public_key(key), os.urandom(4096)
    inputs = reference.message_types(public, algorithm, message)
    valid = [reference.sign(material, algorithm, message)] if material else []
    for kind, data in inputs.items():
        signed = kms.Sign(Message=data, MessageType=kind, **common)
        valid.append(signed.pop("Signature"))
        assert signed == common
        reference.verify(public, algorithm, message, valid[-1])
        longest = message if kind == "RAW" else data
        kms.fails("Validation", "Sign", Message=longest + b"x", MessageType=kind, **common)
    for kind, data in inputs.items():
        request = dict(MessageType=kind, **common)
        for signature in valid:
            assert kms.Verify(Message=data, Signature=signature, **request) == {"SignatureValid": True, **common}
        kms.fails("KMSInvalidSignature", "Verify", Message=altered(data, 0), Signature=valid[0], **request)
        kms.fails("KMSInvalidSignature", "Verify", Message=data, Signature=altered(valid[0], 9), **request)
    for kind in model.ENUMS["MessageType"] - inputs.keys():
        kms.fails("Validation", "Sign", Message=bytes(64), MessageType=kind, **common)


def macs(kms, key, spec, algorithm, material):
    common = dict(KeyId=key, MacAlgorithm=algorithm)
    generated = kms.GenerateMac(Message=MESSAGE, **common)
    mac = generated.pop("Mac")
    assert generated == common and len(mac) == specs.number(spec) // 8
    assert not material or mac == reference.mac(material, algorithm, MESSAGE)
    assert kms.VerifyMac(Message=MESSAGE, Mac=mac, **common) == {"MacValid": True, **common}
    kms.fails("KMSInvalidMac", "VerifyMac", Message=altered(MESSAGE), Mac=mac, **common)
    kms.fails("KMSInvalidMac", "VerifyMac", Message=MESSAGE, Mac=altered(mac), **common)


def key_agreement(kms, key, spec, algorithm, material):
    common = dict(KeyId=key, KeyAgreementAlgorithm=algorithm)
    peer = reference.material(spec)
    public = reference.public_key(spec, peer)
    assert kms.DeriveSharedSecret(PublicKey=public, **common) == dict(
        common, SharedSecret=reference.ecdh(peer, kms.public_key(key)), KeyOrigin="EXTERNAL" if material else "AWS_KMS")
    other_curve = reference.public_key("ECC_SECG_P256K1", reference.material("ECC_SECG_P256K1"))
    for invalid in [altered(public), public[:-1], other_curve]:
        kms.fails("Validation", "DeriveSharedSecret", PublicKey=invalid, **common)


def encapsulation(kms, key, spec, algorithm, material):
    common = dict(KeyId=key, EncapsulationAlgorithm=algorithm)
    response = kms.Encapsulate(**common)
    own = response.pop("SharedSecret"), response.pop("SharedSecretCiphertextBlob")
    assert response == common
    for secret, blob in [own, reference.encapsulate(spec, kms.public_key(key))]:
        assert kms.Decapsulate(SharedSecretCiphertextBlob=blob, **common) == {"SharedSecret": secret, **common}
        # Implicit rejection (FIPS 203): a wrong ciphertext of the right length gives another secret.
        rejected = kms.Decapsulate(SharedSecretCiphertextBlob=altered(blob), **common)["SharedSecret"]
        assert len(rejected) == 32 and rejected != secret
        kms.fails("InvalidCiphertext", "Decapsulate", SharedSecretCiphertextBlob=blob[:-1], **common)


CHECKS = {"ENCRYPT_DECRYPT": encryption, "SIGN_VERIFY": signatures, "GENERATE_VERIFY_MAC": macs,
          "KEY_AGREEMENT": key_agreement, "ENCAPSULATE_DECAPSULATE": encapsulation}
