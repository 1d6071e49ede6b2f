//! Tests that the two directions of a key agree.

use keyward_env::Entropy;
use keyward_model::{Algorithm, KeyUsage, MessageType};

use crate::{CryptoError, Key, Result};

/// The test message. It has the length of the digests that Ed25519ph signs.
pub(crate) const MESSAGE: &[u8] = &[b'k'; 64];

/// No result of a round trip leaves this file, so none needs randomness.
struct Constant;

impl Entropy for Constant {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(1);
    }
}

pub(crate) fn message_type(algorithm: Algorithm) -> MessageType {
    if algorithm == Algorithm::Ed25519Ph { MessageType::Digest } else { MessageType::Raw }
}

impl Key {
    pub(crate) fn usage_of(&self, algorithm: Algorithm) -> Result<KeyUsage> {
        let usage =
            KeyUsage::ALL.iter().find(|it| self.spec().algorithms(**it).contains(&algorithm));
        usage.copied().ok_or(CryptoError::UnsupportedAlgorithm)
    }

    /// Runs an operation and its inverse, and returns whether they agree.
    pub fn round_trip(&self, algorithm: Algorithm) -> Result<bool> {
        Ok(match self.usage_of(algorithm)? {
            KeyUsage::EncryptDecrypt => {
                self.decrypt(algorithm, &self.encrypt(algorithm, MESSAGE)?)?.as_slice() == MESSAGE
            }
            KeyUsage::SignVerify => {
                let signature =
                    self.sign(algorithm, message_type(algorithm), MESSAGE, &Constant)?;
                self.verify(algorithm, message_type(algorithm), MESSAGE, &signature).is_ok()
            }
            KeyUsage::GenerateVerifyMac => {
                self.verify_mac(algorithm, MESSAGE, &self.mac(algorithm, MESSAGE)?).is_ok()
            }
            KeyUsage::KeyAgreement => {
                let peer = Self::parse(self.spec(), &crate::generate(self.spec(), &Constant)?)?;
                self.derive_shared_secret(peer.public()?.spki())?
                    == peer.derive_shared_secret(self.public()?.spki())?
            }
            KeyUsage::EncapsulateDecapsulate => {
                let (secret, ciphertext) = self.encapsulate(&Constant)?;
                self.decapsulate(&ciphertext)? == secret
            }
        })
    }
}
