//! ML-KEM (FIPS 203).

use keyward_env::Entropy;
use keyward_model::KeySpec;
use ml_kem::{
    Decapsulate, DecapsulationKey512, DecapsulationKey768, DecapsulationKey1024, Encapsulate,
    EncapsulationKey512, EncapsulationKey768, EncapsulationKey1024, KeyExport, KeyInit, TryKeyInit,
};

use crate::encoding::{SeedKey, encode_seed};
use crate::operations::{ParsedPair, PublicOperations, SecretOperations};
use crate::rng::{EntropyAdapter, random_secret};
use crate::{CryptoError, Result, SecretBytes};

const SEED_BYTES: usize = 64;

pub(crate) fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<SecretBytes> {
    encode_seed(spec, &random_secret(SEED_BYTES, entropy))
}

/// Checks that an ML-KEM ciphertext has the length for its key spec (FIPS 203, table 3).
pub fn check_kem_ciphertext(spec: KeySpec, ciphertext: &[u8]) -> Result<()> {
    match (spec, ciphertext.len()) {
        (KeySpec::MlKem512, 768) | (KeySpec::MlKem768, 1088) | (KeySpec::MlKem1024, 1568) => Ok(()),
        _ => Err(CryptoError::InvalidCiphertext),
    }
}

struct KemPrivateKey<K>(K);

pub(crate) fn parse_private(spec: KeySpec, material: &[u8]) -> Result<ParsedPair> {
    let key = SeedKey::decode(spec, material)?;
    match spec {
        KeySpec::MlKem512 => expand::<DecapsulationKey512>(&key),
        KeySpec::MlKem768 => expand::<DecapsulationKey768>(&key),
        KeySpec::MlKem1024 => expand::<DecapsulationKey1024>(&key),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

#[expect(deprecated, reason = "the expanded key is only compared")]
fn expand<K>(key: &SeedKey<'_>) -> Result<ParsedPair>
where
    K: Decapsulate + KeyInit + ml_kem::ExpandedKeyEncoding + Send + Sync + 'static,
{
    let private = K::new_from_slice(key.seed).map_err(|_| CryptoError::InvalidKeyMaterial)?;
    key.check_expanded(|| private.to_expanded_bytes())?;
    let public = private.encapsulation_key().to_bytes().to_vec();
    Ok((Box::new(KemPrivateKey(private)), public))
}

impl<K: Decapsulate + Send + Sync> SecretOperations for KemPrivateKey<K> {
    fn decapsulate(&self, ciphertext: &[u8]) -> Result<SecretBytes> {
        let ciphertext = ciphertext.try_into().map_err(|_| CryptoError::InvalidCiphertext)?;
        Ok(self.0.decapsulate(ciphertext).to_vec().into())
    }
}

struct KemPublicKey<K>(K);

pub(crate) fn parse_public(spec: KeySpec, key: &[u8]) -> Result<Box<dyn PublicOperations>> {
    match spec {
        KeySpec::MlKem512 => decode_public::<EncapsulationKey512>(key),
        KeySpec::MlKem768 => decode_public::<EncapsulationKey768>(key),
        KeySpec::MlKem1024 => decode_public::<EncapsulationKey1024>(key),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

fn decode_public<K>(key: &[u8]) -> Result<Box<dyn PublicOperations>>
where
    K: Encapsulate + TryKeyInit + Send + Sync + 'static,
{
    Ok(Box::new(KemPublicKey(K::new_from_slice(key).map_err(|_| CryptoError::InvalidPublicKey)?)))
}

impl<K: Encapsulate + Send + Sync> PublicOperations for KemPublicKey<K> {
    fn encapsulate(&self, entropy: &dyn Entropy) -> Result<(SecretBytes, Vec<u8>)> {
        let (ciphertext, secret) = self.0.encapsulate_with_rng(&mut EntropyAdapter(entropy));
        Ok((secret.to_vec().into(), ciphertext.to_vec()))
    }
}
