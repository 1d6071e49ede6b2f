//! ML-DSA (FIPS 204): the pure, hedged variant with an empty context.

use keyward_env::Entropy;
use keyward_model::{KeySpec, MessageType};
use ml_dsa::{
    ExpandedSigningKey, MlDsa44, MlDsa65, MlDsa87, MlDsaParams, Signature, SigningKey, VerifyingKey,
};

use crate::CryptoError::{self, InvalidKeyMaterial, InvalidPublicKey, InvalidSignature};
use crate::encoding::{SeedKey, encode_seed};
use crate::message::SigningInput;
use crate::operations::{ParsedPair, PublicOperations, SecretOperations};
use crate::rng::{EntropyAdapter, random_secret};
use crate::{Result, SecretBytes};

const SEED_BYTES: usize = 32;
const CONTEXT: &[u8] = &[];

pub(crate) fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<SecretBytes> {
    encode_seed(spec, &random_secret(SEED_BYTES, entropy))
}

pub(crate) fn parse_private(spec: KeySpec, material: &[u8]) -> Result<ParsedPair> {
    let key = SeedKey::decode(spec, material)?;
    match spec {
        KeySpec::MlDsa44 => expand::<MlDsa44>(&key),
        KeySpec::MlDsa65 => expand::<MlDsa65>(&key),
        KeySpec::MlDsa87 => expand::<MlDsa87>(&key),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

fn expand<P: MlDsaParams + 'static>(key: &SeedKey<'_>) -> Result<ParsedPair> {
    let pair = SigningKey::<P>::from_seed(key.seed.try_into().map_err(|_| InvalidKeyMaterial)?);
    #[expect(deprecated, reason = "the expanded key is only compared")]
    key.check_expanded(|| pair.expanded_key().to_expanded())?;
    Ok((private_half(&pair), pair.as_ref().encode().to_vec()))
}

/// Copies the private key, so that the cache does not hold the large public key twice. The copy
/// needs 100 KiB of stack, which inlining would add to the stack that key expansion needs.
#[inline(never)]
fn private_half<P: MlDsaParams>(pair: &SigningKey<P>) -> Box<ExpandedSigningKey<P>> {
    Box::new(pair.expanded_key().clone())
}

impl<P: MlDsaParams> SecretOperations for ExpandedSigningKey<P> {
    fn sign(&self, input: &SigningInput<'_>, entropy: &dyn Entropy) -> Result<Vec<u8>> {
        let rng = &mut EntropyAdapter(entropy);
        let signature = if input.message_type == MessageType::ExternalMu {
            self.sign_mu_randomized(input.mu()?.into(), rng)
        } else {
            self.sign_randomized(input.message, CONTEXT, rng)
        };
        Ok(signature.map_err(|_| CryptoError::Library("sign with ML-DSA"))?.encode().to_vec())
    }
}

pub(crate) fn parse_public(spec: KeySpec, key: &[u8]) -> Result<Box<dyn PublicOperations>> {
    match spec {
        KeySpec::MlDsa44 => decode_public::<MlDsa44>(key),
        KeySpec::MlDsa65 => decode_public::<MlDsa65>(key),
        KeySpec::MlDsa87 => decode_public::<MlDsa87>(key),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

fn decode_public<P: MlDsaParams + 'static>(key: &[u8]) -> Result<Box<dyn PublicOperations>> {
    Ok(Box::new(VerifyingKey::<P>::decode(key.try_into().map_err(|_| InvalidPublicKey)?)))
}

impl<P: MlDsaParams> PublicOperations for VerifyingKey<P> {
    fn verify(&self, input: &SigningInput<'_>, signature: &[u8]) -> Result<()> {
        let signature = Signature::try_from(signature).map_err(|_| InvalidSignature)?;
        let is_valid = if input.message_type == MessageType::ExternalMu {
            self.verify_mu(input.mu()?.into(), &signature)
        } else {
            self.verify_with_context(input.message, CONTEXT, &signature)
        };
        is_valid.ok_or(InvalidSignature)
    }
}
