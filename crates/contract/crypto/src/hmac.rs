//! HMAC (RFC 2104) with SHA-2.

use aws_lc_rs::hmac;
use keyward_env::Entropy;
use keyward_model::KeySpec;

use crate::operations::SecretOperations;
use crate::rng::random_secret;
use crate::{CryptoError, Result, SecretBytes};

fn algorithm(spec: KeySpec) -> Result<hmac::Algorithm> {
    match spec {
        KeySpec::Hmac224 => Ok(hmac::HMAC_SHA224),
        KeySpec::Hmac256 => Ok(hmac::HMAC_SHA256),
        KeySpec::Hmac384 => Ok(hmac::HMAC_SHA384),
        KeySpec::Hmac512 => Ok(hmac::HMAC_SHA512),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

pub(crate) fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<SecretBytes> {
    Ok(random_secret(algorithm(spec)?.digest_algorithm().output_len(), entropy))
}

/// Accepts the same lengths as AWS: from the hash function's output size to its block size.
pub(crate) fn parse(spec: KeySpec, material: &[u8]) -> Result<Box<dyn SecretOperations>> {
    let algorithm = algorithm(spec)?;
    let hash = algorithm.digest_algorithm();
    if !(hash.output_len()..=hash.block_len()).contains(&material.len()) {
        return Err(CryptoError::InvalidKeyMaterial);
    }
    Ok(Box::new(hmac::Key::new(algorithm, material)))
}

impl SecretOperations for hmac::Key {
    fn mac(&self, message: &[u8]) -> Result<Vec<u8>> {
        Ok(hmac::sign(self, message).as_ref().to_vec())
    }
}
