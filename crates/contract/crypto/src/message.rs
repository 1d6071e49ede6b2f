//! The message types that each signing algorithm accepts.

use aws_lc_rs::digest::{self, Digest};
use keyward_model::{Algorithm, MessageType};

use crate::{CryptoError, Result};

/// The length of ML-DSA's message representative (FIPS 204, section 6.2).
const MU_BYTES: usize = 64;

/// Checks that a signing algorithm accepts a message of this type and length.
pub fn check_message(
    algorithm: Algorithm,
    message_type: MessageType,
    message: &[u8],
) -> Result<()> {
    use MessageType::{Digest, ExternalMu, PreHash, Raw};
    let expected = match (algorithm, message_type) {
        (Algorithm::Ed25519 | Algorithm::Ed25519Ph | Algorithm::MlDsa, Raw) => return Ok(()),
        (Algorithm::MlDsa, ExternalMu) => MU_BYTES,
        (Algorithm::Ed25519Ph, Digest | PreHash) => digest::SHA512_OUTPUT_LEN,
        (Algorithm::Ed25519 | Algorithm::Ed25519Ph | Algorithm::MlDsa, _) => {
            return Err(CryptoError::UnsupportedMessageType);
        }
        _ => match (hash_function(algorithm)?, message_type) {
            (_, Raw) => return Ok(()),
            (hash, Digest) => hash.output_len(),
            (_, ExternalMu | PreHash) => return Err(CryptoError::UnsupportedMessageType),
        },
    };
    if message.len() == expected { Ok(()) } else { Err(CryptoError::MessageLength { expected }) }
}

/// Returns the digest that an RSA or ECDSA algorithm signs for a message.
pub fn signing_digest(
    algorithm: Algorithm,
    message_type: MessageType,
    message: &[u8],
) -> Result<Vec<u8>> {
    Ok(SigningInput::new(algorithm, message_type, message)?.digest()?.as_ref().to_vec())
}

/// Returns the hash function of an RSA or ECDSA signing algorithm.
fn hash_function(algorithm: Algorithm) -> Result<&'static digest::Algorithm> {
    use Algorithm as A;
    match algorithm {
        A::RsaPkcs1Sha256 | A::RsaPssSha256 | A::EcdsaSha256 => Ok(&digest::SHA256),
        A::RsaPkcs1Sha384 | A::RsaPssSha384 | A::EcdsaSha384 => Ok(&digest::SHA384),
        A::RsaPkcs1Sha512 | A::RsaPssSha512 | A::EcdsaSha512 => Ok(&digest::SHA512),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

/// The input of a signing algorithm, after [`check_message`] has accepted it.
pub(crate) struct SigningInput<'a> {
    pub algorithm: Algorithm,
    pub message_type: MessageType,
    pub message: &'a [u8],
}

impl<'a> SigningInput<'a> {
    pub fn new(algorithm: Algorithm, message_type: MessageType, message: &'a [u8]) -> Result<Self> {
        check_message(algorithm, message_type, message)?;
        Ok(Self { algorithm, message_type, message })
    }

    /// Returns the digest that RSA or ECDSA signs.
    pub fn digest(&self) -> Result<Digest> {
        let hash = hash_function(self.algorithm)?;
        if self.message_type == MessageType::Raw {
            return Ok(digest::digest(hash, self.message));
        }
        Digest::import_less_safe(self.message, hash)
            .map_err(|_| CryptoError::MessageLength { expected: hash.output_len() })
    }

    /// Returns the message as ML-DSA's mu.
    pub fn mu(&self) -> Result<&'a [u8; MU_BYTES]> {
        self.message.try_into().map_err(|_| CryptoError::MessageLength { expected: MU_BYTES })
    }
}
