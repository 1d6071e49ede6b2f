//! Round trips and errors of all operations, for all key specs.

use keyward_crypto::CryptoError::*;
use keyward_crypto::{Key, check_message, generate, wrap_for_import};
use keyward_env::OsEntropy;
use keyward_model::MessageType::{Digest, ExternalMu, Raw};
use keyward_model::{Algorithm, KeyFamily, KeySpec, KeyUsage, WrappingAlgorithm};

use crate::common::{digest, key, raw_public_key, specs};

const MESSAGE: &[u8] = &[7; 64];

/// Returns copies of `bytes` that are modified, truncated, extended or empty.
fn corrupted(bytes: &[u8]) -> [Vec<u8>; 5] {
    let last = bytes.len() - 1;
    let flipped = |at: usize| [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat();
    [flipped(0), flipped(last), bytes[..last].to_vec(), [bytes, &[0]].concat(), Vec::new()]
}

#[test]
fn keys_support_exactly_the_algorithms_of_their_spec() {
    fn assert_send_sync(_: &(impl Send + Sync)) {}
    for key in specs().map(key) {
        assert_send_sync(&key);
        assert_eq!(key.public_key().is_some(), key.spec().is_asymmetric());
        let check = |usage, algorithm, error| {
            let supported = key.spec().algorithms(usage).contains(&algorithm);
            assert_eq!(
                error != Some(UnsupportedAlgorithm),
                supported,
                "{} {algorithm}",
                key.spec()
            );
        };
        for &each in Algorithm::ALL {
            check(KeyUsage::SignVerify, each, key.sign(each, Digest, &[], &OsEntropy).err());
            check(KeyUsage::SignVerify, each, key.verify(each, Raw, &[], &[]).err());
            check(KeyUsage::EncryptDecrypt, each, key.encrypt(each, &[]).err());
            check(KeyUsage::EncryptDecrypt, each, key.decrypt(each, &[]).err());
            check(KeyUsage::GenerateVerifyMac, each, key.mac(each, &[]).err());
            check(KeyUsage::GenerateVerifyMac, each, key.verify_mac(each, &[], &[]).err());
        }
        check(KeyUsage::KeyAgreement, Algorithm::Ecdh, key.derive_shared_secret(&[]).err());
        check(
            KeyUsage::EncapsulateDecapsulate,
            Algorithm::MlKem,
            key.encapsulate(&OsEntropy).err(),
        );
        check(KeyUsage::EncapsulateDecapsulate, Algorithm::MlKem, key.decapsulate(&[]).err());
    }
}

/// The Wycheproof test `ml_dsa_sign` shows that RAW and EXTERNAL_MU give the same signatures.
#[test]
fn signatures_verify_as_raw_and_as_digest() {
    for key in specs().map(key) {
        for &algorithm in key.spec().algorithms(KeyUsage::SignVerify) {
            let kind = if algorithm == Algorithm::Ed25519Ph { Digest } else { Raw };
            let mut inputs = vec![(kind, MESSAGE.to_vec())];
            inputs.extend(digest(algorithm, MESSAGE).map(|digest| (Digest, digest)));
            for (kind, message) in &inputs {
                let signature = key.sign(algorithm, *kind, message, &OsEntropy).unwrap();
                for (kind, message) in &inputs {
                    key.verify(algorithm, *kind, message, &signature).unwrap();
                }
                let other = vec![0; message.len()];
                assert_eq!(key.verify(algorithm, *kind, &other, &signature), Err(InvalidSignature));
                for wrong in corrupted(&signature) {
                    assert_eq!(
                        key.verify(algorithm, *kind, message, &wrong),
                        Err(InvalidSignature)
                    );
                }
            }
        }
    }
}

#[test]
fn ml_dsa_signatures_are_hedged() {
    let key = key(KeySpec::MlDsa44);
    for kind in [Raw, ExternalMu] {
        let sign = || key.sign(Algorithm::MlDsa, kind, MESSAGE, &OsEntropy).unwrap();
        assert_ne!(sign(), sign());
    }
}

#[test]
fn message_types_and_lengths_are_checked() {
    let (length, wrong_type) =
        (|expected| Err(MessageLength { expected }), Err(UnsupportedMessageType));
    for (algorithm, expected) in [
        (Algorithm::RsaPssSha256, [Ok(()), length(32), wrong_type]),
        (Algorithm::EcdsaSha384, [Ok(()), length(48), wrong_type]),
        (Algorithm::Ed25519, [Ok(()), wrong_type, wrong_type]),
        (Algorithm::Ed25519Ph, [Ok(()), length(64), wrong_type]),
        (Algorithm::MlDsa, [Ok(()), wrong_type, length(64)]),
        (Algorithm::HmacSha256, [Err(UnsupportedAlgorithm); 3]),
    ] {
        let results =
            [Raw, Digest, ExternalMu].map(|kind| check_message(algorithm, kind, &[0; 33]));
        assert_eq!(results, expected, "{algorithm}");
    }
}

#[test]
fn rsa_encrypts_up_to_the_limits_of_aws() {
    for (spec, limits) in [
        (KeySpec::Rsa2048, [214, 190]),
        (KeySpec::Rsa3072, [342, 318]),
        (KeySpec::Rsa4096, [470, 446]),
    ] {
        let key = key(spec);
        for (&algorithm, bytes_max) in spec.algorithms(KeyUsage::EncryptDecrypt).iter().zip(limits)
        {
            let plaintext = vec![7; bytes_max + 1];
            assert_eq!(key.encrypt(algorithm, &plaintext), Err(PlaintextTooLong { bytes_max }));
            let ciphertext = key.encrypt(algorithm, &plaintext[1..]).unwrap();
            assert_eq!(*key.decrypt(algorithm, &ciphertext).unwrap(), plaintext[1..]);
        }
    }
}

#[test]
fn imports_unwrap_or_fail_with_one_error() {
    for key in specs().filter(|spec| spec.family() == KeyFamily::Rsa).map(key) {
        for &algorithm in WrappingAlgorithm::ALL {
            let wrapped =
                wrap_for_import(algorithm, key.public_key().unwrap(), MESSAGE, &OsEntropy).unwrap();
            for &other in WrappingAlgorithm::ALL {
                let expected = (other == algorithm).then(|| MESSAGE.to_vec().into());
                assert_eq!(key.unwrap_import(other, &wrapped), expected.ok_or(InvalidCiphertext));
            }
            for wrong in corrupted(&wrapped) {
                assert_eq!(key.unwrap_import(algorithm, &wrong), Err(InvalidCiphertext));
            }
        }
    }
}

#[test]
fn only_the_full_mac_verifies() {
    for key in specs().filter(|spec| spec.family() == KeyFamily::Hmac).map(key) {
        let algorithm = key.spec().algorithms(KeyUsage::GenerateVerifyMac)[0];
        let mac = key.mac(algorithm, MESSAGE).unwrap();
        key.verify_mac(algorithm, MESSAGE, &mac).unwrap();
        for wrong in corrupted(&mac) {
            assert_eq!(key.verify_mac(algorithm, MESSAGE, &wrong), Err(InvalidMac));
        }
    }
}

#[test]
fn ecdh_agrees_and_accepts_only_spki() {
    for spec in [KeySpec::P256, KeySpec::P384, KeySpec::P521] {
        let (own, peer) =
            (key(spec), Key::parse(spec, &generate(spec, &OsEntropy).unwrap()).unwrap());
        let secret = own.derive_shared_secret(peer.public_key().unwrap()).unwrap();
        assert_eq!(peer.derive_shared_secret(own.public_key().unwrap()), Ok(secret));
        assert_eq!(own.derive_shared_secret(raw_public_key(&peer)), Err(InvalidPublicKey));
        for wrong in corrupted(peer.public_key().unwrap()) {
            assert_eq!(own.derive_shared_secret(&wrong), Err(InvalidPublicKey));
        }
    }
}

#[test]
fn ml_kem_decapsulates_with_implicit_rejection() {
    for key in specs().filter(|spec| spec.family() == KeyFamily::MlKem).map(key) {
        let (secret, mut ciphertext) = key.encapsulate(&OsEntropy).unwrap();
        assert_eq!(key.decapsulate(&ciphertext).unwrap(), secret);
        assert_eq!(key.decapsulate(&ciphertext[1..]), Err(InvalidCiphertext));
        ciphertext[0] ^= 1;
        assert_ne!(key.decapsulate(&ciphertext).unwrap(), secret);
    }
}
