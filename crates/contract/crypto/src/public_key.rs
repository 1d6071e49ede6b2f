//! Public keys.

use keyward_env::Entropy;
use keyward_model::{Algorithm, KeyFamily, KeySpec, KeyUsage, MessageType};

use crate::message::SigningInput;
use crate::operations::{PublicOperations, check_algorithm};
use crate::stack::scrub_after;
use crate::{CryptoError, Result, SecretBytes, ec, ed25519, encoding, ml_dsa, ml_kem, rsa};

/// Checks that `peer_spki` is the DER SubjectPublicKeyInfo of a valid key of this spec.
pub fn check_public_key(spec: KeySpec, peer_spki: &[u8]) -> Result<()> {
    PublicKey::parse(spec, peer_spki).map(drop)
}

/// A parsed and validated public key.
pub struct PublicKey {
    spec: KeySpec,
    spki: Box<[u8]>,
    operations: Box<dyn PublicOperations>,
}

impl PublicKey {
    /// Parses a DER SubjectPublicKeyInfo.
    pub fn parse(spec: KeySpec, spki: &[u8]) -> Result<Self> {
        let key = encoding::decode_spki(spec, spki)?;
        let operations = match spec.family() {
            KeyFamily::Aes | KeyFamily::Hmac => Err(CryptoError::UnsupportedAlgorithm),
            KeyFamily::Rsa => rsa::parse_public(spec, spki),
            KeyFamily::Ecc if spec == KeySpec::Ed25519 => ed25519::parse_public(key),
            KeyFamily::Ecc => ec::parse_public(spec, spki),
            KeyFamily::MlDsa => ml_dsa::parse_public(spec, key),
            KeyFamily::MlKem => ml_kem::parse_public(spec, key),
        }?;
        Ok(Self { spec, spki: spki.into(), operations })
    }

    /// Returns the DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki(&self) -> &[u8] {
        &self.spki
    }

    /// Verifies a signature. The signer may have used another message type.
    pub fn verify(
        &self,
        algorithm: Algorithm,
        message_type: MessageType,
        message: &[u8],
        signature: &[u8],
    ) -> Result<()> {
        check_algorithm(self.spec, KeyUsage::SignVerify, algorithm)?;
        self.operations.verify(&SigningInput::new(algorithm, message_type, message)?, signature)
    }

    /// Encrypts with RSA-OAEP and an empty label.
    pub fn encrypt(&self, algorithm: Algorithm, plaintext: &[u8]) -> Result<Vec<u8>> {
        rsa::check_plaintext(self.spec, algorithm, plaintext)?;
        scrub_after(self.spec, || self.operations.encrypt(algorithm, plaintext))
    }

    /// Returns a new ML-KEM shared secret and its ciphertext.
    pub fn encapsulate(&self, entropy: &dyn Entropy) -> Result<(SecretBytes, Vec<u8>)> {
        scrub_after(self.spec, || self.operations.encapsulate(entropy))
    }
}
