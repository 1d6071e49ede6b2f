//! Ed25519 and Ed25519ph (RFC 8032).
//!
//! For Ed25519ph the caller sends a SHA-512 digest. Like AWS KMS, Keyward treats that digest as the
//! message of RFC 8032 and hashes it again.

use ed25519_dalek::{
    Digest, SECRET_KEY_LENGTH, Sha512, Signature, Signer, SigningKey, VerifyingKey,
};
use keyward_env::Entropy;
use keyward_model::{Algorithm, KeySpec};
use pkcs8::der::{Tag, Tagged};

use crate::CryptoError::{InvalidKeyMaterial, InvalidPublicKey, InvalidSignature, Library};
use crate::message::SigningInput;
use crate::operations::{ParsedPair, PublicOperations, SecretOperations};
use crate::rng::random_secret;
use crate::{Result, SecretBytes, encoding};

/// Returns the PKCS#8 document of RFC 8410, section 7.
fn encode(seed: &[u8]) -> Result<SecretBytes> {
    encoding::encode_pkcs8(KeySpec::Ed25519, &encoding::der_value(Tag::OctetString, seed)?)
}

fn decode(material: &[u8]) -> Result<&[u8; SECRET_KEY_LENGTH]> {
    let key = encoding::decode_private_key(KeySpec::Ed25519, material)?;
    match (key.tag(), key.value().try_into()) {
        (Tag::OctetString, Ok(seed)) => Ok(seed),
        _ => Err(InvalidKeyMaterial),
    }
}

pub(crate) fn generate(entropy: &dyn Entropy) -> Result<SecretBytes> {
    encode(&random_secret(SECRET_KEY_LENGTH, entropy))
}

pub(crate) fn canonicalize(material: &[u8]) -> Result<SecretBytes> {
    encode(decode(material)?)
}

pub(crate) fn parse_private(material: &[u8]) -> Result<ParsedPair> {
    let key = Box::new(SigningKey::from_bytes(decode(material)?));
    let public = key.verifying_key().as_bytes().to_vec();
    Ok((key, public))
}

impl SecretOperations for SigningKey {
    fn sign(&self, input: &SigningInput<'_>, _entropy: &dyn Entropy) -> Result<Vec<u8>> {
        let signature = if input.algorithm == Algorithm::Ed25519Ph {
            self.sign_prehashed(Sha512::new_with_prefix(input.message), None)
        } else {
            self.try_sign(input.message)
        };
        Ok(signature.map_err(|_| Library("sign with Ed25519"))?.to_vec())
    }
}

pub(crate) fn parse_public(key: &[u8]) -> Result<Box<dyn PublicOperations>> {
    Ok(Box::new(VerifyingKey::try_from(key).map_err(|_| InvalidPublicKey)?))
}

impl PublicOperations for VerifyingKey {
    fn verify(&self, input: &SigningInput<'_>, signature: &[u8]) -> Result<()> {
        let signature = Signature::from_slice(signature).map_err(|_| InvalidSignature)?;
        let result = if input.algorithm == Algorithm::Ed25519Ph {
            self.verify_prehashed_strict(Sha512::new_with_prefix(input.message), None, &signature)
        } else {
            self.verify_strict(input.message, &signature)
        };
        result.map_err(|_| InvalidSignature)
    }
}

#[cfg(test)]
mod tests {
    use keyward_env::OsEntropy;
    use keyward_model::MessageType;

    use super::*;

    /// RFC 8032, section 7.3. The public API rejects this message, which is not 64 bytes long.
    #[test]
    fn ed25519ph_matches_rfc_8032() {
        let seed = "833fe62409237b9d62ec77587520911e9a759cec1d19755b7da901b96dca3d42";
        let expected = "98a70222f0b8121aa9d30f813d683f809e462b469c7ff87639499bb94e6dae41\
                        31f85042463c2a355a2003d062adf5aaa10b8c61e636062aaad11c2a26083406";
        let (key, public) = parse_private(&encode(&hex::decode(seed).unwrap()).unwrap()).unwrap();
        let input = SigningInput {
            algorithm: Algorithm::Ed25519Ph,
            message_type: MessageType::Digest,
            message: b"abc",
        };
        let signature = key.sign(&input, &OsEntropy).unwrap();
        assert_eq!(hex::encode(&signature), expected);
        parse_public(&public).unwrap().verify(&input, &signature).unwrap();
    }
}
