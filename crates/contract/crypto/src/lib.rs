//! The algorithms of asymmetric and HMAC keys: every key spec except `SYMMETRIC_DEFAULT`.
//!
//! | key specs | library | canonical key material |
//! |---|---|---|
//! | HMAC | `aws-lc-rs` | raw bytes |
//! | RSA | `aws-lc-rs` | PKCS#8 with `p > q` and the smallest private exponent |
//! | NIST curves, secp256k1 | `aws-lc-rs` | PKCS#8 with a named curve and an uncompressed point |
//! | Ed25519 | `ed25519-dalek` | PKCS#8 v1 |
//! | ML-DSA, ML-KEM | `ml-dsa`, `ml-kem` | PKCS#8 with only the seed |
//!
//! This crate checks that an algorithm fits the key spec. The caller checks the key usage.
//!
//! AWS-LC accepts no random generator from its caller. It uses its own generator for RSA keys, OAEP
//! seeds, PSS salts and ECDSA nonces. All other random outputs depend only on the [`Entropy`].
//!
//! # Files
//! * `key.rs` and `public_key.rs`: the operations of a key.
//! * `operations.rs`: the interface of a family of key specs. Each family has one file, such as
//!   `rsa.rs` or `ml_kem.rs`.
//! * `aes.rs`: GCM and CBC with the key in an object, as KMIP's clients ask for them.
//! * `import.rs`: the wrapping of key material for import.
//! * `round_trip.rs` tests a key, and `known_answers.rs` the algorithms.
//! * `stack.rs`: overwrites the secrets that the libraries leave on the stack.

#![forbid(unsafe_code)]

mod aes;
mod ec;
mod ed25519;
mod encoding;
mod error;
mod hmac;
mod import;
mod key;
mod known_answers;
mod message;
mod ml_dsa;
mod ml_kem;
mod operations;
mod public_key;
mod rng;
mod round_trip;
mod rsa;
mod rsa_canonical;
mod stack;

use keyward_env::Entropy;
use keyward_model::{KeyFamily, KeySpec};
use zeroize::Zeroizing;

pub use aes::{AesMode, AesParameters, aes_decrypt, aes_encrypt};
pub use error::CryptoError;
pub use import::wrap_for_import;
pub use key::Key;
pub use known_answers::test_algorithms;
pub use message::{check_message, signing_digest};
pub use ml_kem::check_kem_ciphertext;
pub use public_key::{PublicKey, check_public_key};
pub use rsa::check_plaintext;

/// Bytes that are wiped on drop.
pub type SecretBytes = Zeroizing<Vec<u8>>;

type Result<T, E = CryptoError> = std::result::Result<T, E>;

/// Generates canonical key material. An RSA key can take seconds.
pub fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<SecretBytes> {
    stack::scrub_after_setup(spec, || match spec.family() {
        KeyFamily::Aes => Err(CryptoError::UnsupportedAlgorithm),
        KeyFamily::Hmac => hmac::generate(spec, entropy),
        KeyFamily::Rsa => rsa::generate(spec),
        KeyFamily::Ecc if spec == KeySpec::Ed25519 => ed25519::generate(entropy),
        KeyFamily::Ecc => ec::generate(spec, entropy),
        KeyFamily::MlDsa => ml_dsa::generate(spec, entropy),
        KeyFamily::MlKem => ml_kem::generate(spec, entropy),
    })
}

/// Validates imported key material and returns the canonical form. All encodings of a private key
/// have the same canonical form.
pub fn canonicalize(spec: KeySpec, imported: &[u8]) -> Result<SecretBytes> {
    Key::parse(spec, imported)?;
    stack::scrub_after_setup(spec, || match spec.family() {
        KeyFamily::Aes => Err(CryptoError::UnsupportedAlgorithm),
        KeyFamily::Hmac => Ok(imported.to_vec().into()),
        KeyFamily::Rsa => rsa_canonical::canonicalize(spec, imported),
        KeyFamily::Ecc if spec == KeySpec::Ed25519 => ed25519::canonicalize(imported),
        KeyFamily::Ecc => ec::canonicalize(spec, imported),
        KeyFamily::MlDsa | KeyFamily::MlKem => {
            encoding::encode_seed(spec, encoding::SeedKey::decode(spec, imported)?.seed)
        }
    })
}

/// Wraps a private key of PKCS#1 or SEC 1 into PKCS#8. Only [`canonicalize`] checks it.
pub fn to_pkcs8(spec: KeySpec, der: &[u8]) -> Result<SecretBytes> {
    let key = pkcs8::der::AnyRef::try_from(der).map_err(|_| CryptoError::InvalidKeyMaterial)?;
    encoding::encode_pkcs8(spec, &key)
}

/// Returns the key inside a PKCS#8 private key. For RSA, that is PKCS#1.
pub fn from_pkcs8(der: &[u8]) -> Result<SecretBytes> {
    let info =
        pkcs8::PrivateKeyInfoRef::try_from(der).map_err(|_| CryptoError::InvalidKeyMaterial)?;
    Ok(info.private_key.as_bytes().to_vec().into())
}

/// Returns the key inside a SubjectPublicKeyInfo. For RSA, that is PKCS#1.
pub fn from_public_key_info(der: &[u8]) -> Result<Vec<u8>> {
    let info =
        pkcs8::SubjectPublicKeyInfoRef::try_from(der).map_err(|_| CryptoError::InvalidPublicKey)?;
    Ok(info.subject_public_key.raw_bytes().to_vec())
}

/// Wraps a public key into a SubjectPublicKeyInfo. For RSA, the key is PKCS#1.
pub fn to_public_key_info(spec: KeySpec, key: &[u8]) -> Result<Vec<u8>> {
    encoding::encode_spki(spec, key)
}
