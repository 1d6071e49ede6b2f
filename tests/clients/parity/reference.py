"""Independent implementations of the algorithms. All keys are DER.

They use `cryptography`. It has neither Ed25519ph (PyCryptodome has) nor ML-KEM-512 (kyber-py has).
"""
import functools
import hashlib
import os

from Crypto.Hash import SHA512
from Crypto.PublicKey import ECC
from Crypto.Signature import eddsa
from Crypto.Util.asn1 import DerBitString, DerObjectId, DerOctetString, DerSequence
from cryptography.hazmat.primitives import hashes, hmac, keywrap, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, padding, rsa
from kyber_py.ml_kem import ML_KEM_512

from .specs import is_asymmetric, number

CURVES = {"ECC_NIST_P256": ec.SECP256R1(), "ECC_NIST_P384": ec.SECP384R1(), "ECC_NIST_P521": ec.SECP521R1(),
          "ECC_SECG_P256K1": ec.SECP256K1()}
ML_KEM_IDS = {f"ML_KEM_{level}": DerSequence([DerObjectId(f"2.16.840.1.101.3.4.4.{arc}")]).encode()
              for arc, level in enumerate([512, 768, 1024], start=1)}
ML_KEM_SEED_BYTES = 64
load_public = serialization.load_der_public_key


def load_private(der):
    # The validation takes up to a second. The tests use each RSA key instead.
    return serialization.load_der_private_key(der, None, unsafe_skip_rsa_key_validation=True)


def pkcs8(key):
    return key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8,
                             serialization.NoEncryption())


def ml_kem_pkcs8(spec, seed):
    choice = DerOctetString(seed, implicit=0).encode()
    return DerSequence([0, ML_KEM_IDS[spec], DerOctetString(choice)]).encode()


@functools.cache
def material(spec):
    """Returns key material for import. Every call with one key spec returns the same material."""
    return new_material(spec)


def new_material(spec):
    if not is_asymmetric(spec):
        return os.urandom(32 if spec == "SYMMETRIC_DEFAULT" else number(spec) // 8)
    if spec in ML_KEM_IDS:
        return ml_kem_pkcs8(spec, os.urandom(ML_KEM_SEED_BYTES))
    if spec in CURVES:
        return pkcs8(ec.generate_private_key(CURVES[spec]))
    if spec.startswith("RSA"):
        return pkcs8(rsa.generate_private_key(65537, number(spec)))
    if spec.startswith("ML_DSA"):
        return pkcs8(getattr(mldsa, f"MLDSA{number(spec)}PrivateKey").generate())
    return pkcs8(ed25519.Ed25519PrivateKey.generate())


def public_key(spec, private):
    if spec in ML_KEM_IDS:
        assert private == ml_kem_pkcs8(spec, private[-ML_KEM_SEED_BYTES:]), "the key is not in seed form"
    if spec == "ML_KEM_512":
        public, _ = ML_KEM_512.key_derive(private[-ML_KEM_SEED_BYTES:])
        return DerSequence([ML_KEM_IDS[spec], DerBitString(public)]).encode()
    return load_private(private).public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def has_spec(public, spec):
    """Returns whether a public key has the algorithm identifier and the size of a key spec."""
    known = public_key(spec, material(spec))
    return len(public) == len(known) and DerSequence().decode(public)[0] == DerSequence().decode(known)[0]


def hash_of(algorithm):
    return getattr(hashes, f"SHA{number(algorithm)}")()


def oaep(algorithm):
    return padding.OAEP(padding.MGF1(hash_of(algorithm)), hash_of(algorithm), None)


def wrap(public, algorithm, plaintext):
    """Encrypts with an encryption algorithm or a wrapping algorithm of RSA."""
    if algorithm.startswith("RSAES"):
        return load_public(public).encrypt(plaintext, oaep(algorithm))
    key = os.urandom(32)
    return load_public(public).encrypt(key, oaep(algorithm)) + keywrap.aes_key_wrap_with_padding(key, plaintext)


def mac(key, algorithm, message):
    state = hmac.HMAC(key, hash_of(algorithm))
    state.update(message)
    return state.finalize()


def encapsulate(spec, public):
    """Returns a shared secret and its ciphertext."""
    if spec == "ML_KEM_512":
        return ML_KEM_512.encaps(DerBitString().decode(DerSequence().decode(public)[1]).value)
    return load_public(public).encapsulate()


def ecdh(private, public):
    return load_private(private).exchange(ec.ECDH(), load_public(public))


def message_types(public, algorithm, message):
    """Returns the value of `Message` for each message type that the algorithm accepts."""
    if algorithm == "ML_DSA_SHAKE_256":
        key_hash = hashlib.shake_256(load_public(public).public_bytes_raw()).digest(64)
        return {"RAW": message, "EXTERNAL_MU": hashlib.shake_256(key_hash + b"\0\0" + message).digest(64)}
    if algorithm == "ED25519_SHA_512":
        return {"RAW": message}
    digest = {"DIGEST": hashlib.new(hash_of(algorithm).name, message).digest()}
    if algorithm == "ED25519_PH_SHA_512":
        # All three sign the digest as their message.
        return {**digest, "RAW": digest["DIGEST"], "PRE_HASH": ed25519_prehash(message).digest()}
    return {"RAW": message, **digest}


def signature_parameters(algorithm):
    digest = hash_of(algorithm)
    if algorithm.startswith("RSASSA_PSS"):
        return [padding.PSS(padding.MGF1(digest), digest.digest_size), digest]
    if algorithm.startswith("RSASSA"):
        return [padding.PKCS1v15(), digest]
    return [ec.ECDSA(digest)] if algorithm.startswith("ECDSA") else []


def ed25519_prehash(message):
    # AWS KMS applies the prehash to the caller's digest, so the message is hashed twice.
    return SHA512.new(hashlib.sha512(message).digest())


def sign(private, algorithm, message):
    if algorithm == "ED25519_PH_SHA_512":
        return eddsa.new(ECC.import_key(private), "rfc8032").sign(ed25519_prehash(message))
    return load_private(private).sign(message, *signature_parameters(algorithm))


def verify(public, algorithm, message, signature):
    """Raises an exception if the signature is invalid."""
    if algorithm == "ED25519_PH_SHA_512":
        eddsa.new(ECC.import_key(public), "rfc8032").verify(ed25519_prehash(message), signature)
    else:
        load_public(public).verify(signature, message, *signature_parameters(algorithm))
