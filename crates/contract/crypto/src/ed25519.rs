//! Ed25519 and Ed25519ph (RFC 8032).
//!
//! Like AWS KMS, Ed25519ph hashes a `DIGEST` again, and takes only a `PRE_HASH` as it is.

use ed25519_dalek::ed25519::signature::digest::{self, Output};
use ed25519_dalek::{
    Digest, SECRET_KEY_LENGTH, Sha512, Signature, Signer, SigningKey, VerifyingKey,
};
use keyward_env::Entropy;
use keyward_model::{Algorithm, KeySpec, MessageType};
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

/// A finished SHA-512 digest. The library takes one only from a hash function.
#[derive(Default)]
struct PreHash(Output<Sha512>);

impl PreHash {
    fn of(input: &SigningInput<'_>) -> Self {
        match (input.message_type, input.message.try_into()) {
            (MessageType::PreHash, Ok(digest)) => Self(digest),
            _ => Self(Sha512::digest(input.message)),
        }
    }
}

impl digest::HashMarker for PreHash {}

impl digest::OutputSizeUser for PreHash {
    type OutputSize = digest::consts::U64;
}

impl digest::Update for PreHash {
    fn update(&mut self, _: &[u8]) {
        unreachable!("the library only finalizes the hash of a message")
    }
}

impl digest::FixedOutput for PreHash {
    fn finalize_into(self, out: &mut Output<Self>) {
        *out = self.0;
    }
}

impl SecretOperations for SigningKey {
    fn sign(&self, input: &SigningInput<'_>, _entropy: &dyn Entropy) -> Result<Vec<u8>> {
        let signature = if input.algorithm == Algorithm::Ed25519Ph {
            self.sign_prehashed(PreHash::of(input), None)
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
            self.verify_prehashed_strict(PreHash::of(input), None, &signature)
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
