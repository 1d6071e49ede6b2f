//! The wrapping of key material for import.
//!
//! `RSAES_OAEP_*` encrypts the material directly. `RSA_AES_KEY_WRAP_*` encrypts a new AES-256 key
//! with RSA-OAEP, and appends the material wrapped under that key with AES-KWP (RFC 5649).

use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use keyward_env::Entropy;
use keyward_model::{Algorithm, KeySpec, WrappingAlgorithm};

use crate::CryptoError::{self, InvalidCiphertext, Library};
use crate::rng::random_secret;
use crate::stack::scrub_after;
use crate::{Key, PublicKey, Result, SecretBytes, rsa};

const AES_KEY_BYTES: usize = 32;
/// AES-KWP pads its input to a multiple of this size, and adds one more semiblock.
const SEMIBLOCK_BYTES: usize = 8;

/// Returns the OAEP algorithm, and whether AES-KWP follows it.
fn steps(algorithm: WrappingAlgorithm) -> (Algorithm, bool) {
    match algorithm {
        WrappingAlgorithm::RsaOaepSha1 => (Algorithm::RsaOaepSha1, false),
        WrappingAlgorithm::RsaOaepSha256 => (Algorithm::RsaOaepSha256, false),
        WrappingAlgorithm::RsaAesKeyWrapSha1 => (Algorithm::RsaOaepSha1, true),
        WrappingAlgorithm::RsaAesKeyWrapSha256 => (Algorithm::RsaOaepSha256, true),
    }
}

/// Wraps key material under the public key from GetParametersForImport, as a client does.
pub fn wrap_for_import(
    algorithm: WrappingAlgorithm,
    public_key_spki: &[u8],
    material: &[u8],
    entropy: &dyn Entropy,
) -> Result<Vec<u8>> {
    let (spec, public_key) = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096]
        .into_iter()
        .find_map(|spec| Some((spec, PublicKey::parse(spec, public_key_spki).ok()?)))
        .ok_or(CryptoError::InvalidPublicKey)?;
    if material.is_empty() {
        return Err(CryptoError::InvalidKeyMaterial);
    }
    let (oaep, uses_kwp) = steps(algorithm);
    if !uses_kwp {
        return public_key.encrypt(oaep, material);
    }
    let aes_key = random_secret(AES_KEY_BYTES, entropy);
    let mut wrapped = public_key.encrypt(oaep, &aes_key)?;
    let mut buffer = vec![0; material.len() + 2 * SEMIBLOCK_BYTES];
    let result = scrub_after(spec, || {
        AesKek::new(&AES_256, &aes_key)?.wrap_with_padding(material, &mut buffer)
    });
    wrapped.extend_from_slice(result.map_err(|_| Library("wrap with AES-KWP"))?);
    Ok(wrapped)
}

pub(crate) fn unwrap(
    key: &Key,
    algorithm: WrappingAlgorithm,
    wrapped: &[u8],
) -> Result<SecretBytes> {
    let (oaep, uses_kwp) = steps(algorithm);
    if !uses_kwp {
        return key.decrypt(oaep, wrapped);
    }
    let modulus_bytes = rsa::key_size(key.spec())?.len();
    let (encrypted_key, wrapped) =
        wrapped.split_at_checked(modulus_bytes).ok_or(InvalidCiphertext)?;

    // AES-KWP also runs if OAEP fails, so that the time does not reveal which step failed. The
    // dummy key is random, so that an attacker cannot make AES-KWP succeed with it.
    let mut dummy_key = [0; AES_KEY_BYTES];
    aws_lc_rs::rand::fill(&mut dummy_key).map_err(|_| InvalidCiphertext)?;
    let aes_key = key.decrypt(oaep, encrypted_key).ok().filter(|key| key.len() == AES_KEY_BYTES);
    let mut material = SecretBytes::new(vec![0; wrapped.len()]);
    let length = AesKek::new(&AES_256, aes_key.as_ref().map_or(&dummy_key[..], |key| key))
        .and_then(|kek| kek.unwrap_with_padding(wrapped, &mut material))
        .map(|unwrapped| unwrapped.len());
    let (Some(_), Ok(length)) = (aes_key, length) else { return Err(InvalidCiphertext) };
    material.truncate(length);
    Ok(material)
}
