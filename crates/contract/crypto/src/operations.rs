//! The interface of the key families. Each family overrides the operations that it supports.

use keyward_env::Entropy;
use keyward_model::{Algorithm, KeySpec, KeyUsage};

use crate::CryptoError::UnsupportedAlgorithm;
use crate::message::SigningInput;
use crate::{Result, SecretBytes};

/// Checks that keys of this spec support `algorithm` for `usage`.
pub(crate) fn check_algorithm(spec: KeySpec, usage: KeyUsage, algorithm: Algorithm) -> Result<()> {
    spec.algorithms(usage).contains(&algorithm).ok_or(UnsupportedAlgorithm)
}

/// The operations of a private key or an HMAC key. Callers run [`check_algorithm`] first.
pub(crate) trait SecretOperations: Send + Sync {
    fn sign(&self, _input: &SigningInput<'_>, _entropy: &dyn Entropy) -> Result<Vec<u8>> {
        Err(UnsupportedAlgorithm)
    }

    fn decrypt(&self, _algorithm: Algorithm, _ciphertext: &[u8]) -> Result<SecretBytes> {
        Err(UnsupportedAlgorithm)
    }

    fn mac(&self, _message: &[u8]) -> Result<Vec<u8>> {
        Err(UnsupportedAlgorithm)
    }

    fn derive_shared_secret(&self, _peer_spki: &[u8]) -> Result<SecretBytes> {
        Err(UnsupportedAlgorithm)
    }

    fn decapsulate(&self, _ciphertext: &[u8]) -> Result<SecretBytes> {
        Err(UnsupportedAlgorithm)
    }
}

/// The operations of a public key. Callers run [`check_algorithm`] first.
pub(crate) trait PublicOperations: Send + Sync {
    fn verify(&self, _input: &SigningInput<'_>, _signature: &[u8]) -> Result<()> {
        Err(UnsupportedAlgorithm)
    }

    fn encrypt(&self, _algorithm: Algorithm, _plaintext: &[u8]) -> Result<Vec<u8>> {
        Err(UnsupportedAlgorithm)
    }

    fn encapsulate(&self, _entropy: &dyn Entropy) -> Result<(SecretBytes, Vec<u8>)> {
        Err(UnsupportedAlgorithm)
    }
}

/// A parsed private key, and the `subjectPublicKey` field of its SubjectPublicKeyInfo.
pub(crate) type ParsedPair = (Box<dyn SecretOperations>, Vec<u8>);
