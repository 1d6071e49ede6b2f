//! The operations of asymmetric and HMAC keys.

use keyward_crypto::{CryptoError, Key, SecretBytes};
use keyward_env::Entropy;
use keyward_model::{Algorithm, MessageType};

/// An operation, with its input.
pub enum KeyOperation {
    /// Encrypts this plaintext.
    Encrypt(SecretBytes),
    /// Decrypts this ciphertext.
    Decrypt(Vec<u8>),
    /// Signs this message.
    Sign(MessageType, SecretBytes),
    /// Verifies this message with this signature.
    Verify(MessageType, SecretBytes, Vec<u8>),
    /// Computes the MAC of this message.
    Mac(SecretBytes),
    /// Verifies this message with this MAC.
    VerifyMac(SecretBytes, Vec<u8>),
    /// Agrees on a secret with this public key.
    DeriveSharedSecret(Vec<u8>),
    /// Makes a shared secret and its ciphertext.
    Encapsulate,
    /// Returns the shared secret of this ciphertext.
    Decapsulate(Vec<u8>),
    /// Only checks that an operation and its inverse agree.
    Test,
}

/// The result of a [`KeyOperation`]. What it does not make is empty.
#[derive(Default)]
pub struct KeyOutput {
    /// A ciphertext, a signature or a MAC.
    pub public: Vec<u8>,
    /// A plaintext or a shared secret.
    pub secret: SecretBytes,
}

impl KeyOperation {
    pub(crate) fn run(
        &self,
        key: &Key,
        algorithm: Algorithm,
        entropy: &dyn Entropy,
    ) -> Result<KeyOutput, CryptoError> {
        let mut out = KeyOutput::default();
        match self {
            Self::Encrypt(plaintext) => out.public = key.encrypt(algorithm, plaintext)?,
            Self::Decrypt(ciphertext) => out.secret = key.decrypt(algorithm, ciphertext)?,
            Self::Sign(kind, message) => {
                out.public = key.sign(algorithm, *kind, message, entropy)?
            }
            Self::Verify(kind, message, signature) => {
                key.verify(algorithm, *kind, message, signature)?
            }
            Self::Mac(message) => out.public = key.mac(algorithm, message)?,
            Self::VerifyMac(message, mac) => key.verify_mac(algorithm, message, mac)?,
            Self::DeriveSharedSecret(peer) => out.secret = key.derive_shared_secret(peer)?,
            Self::Encapsulate => (out.secret, out.public) = key.encapsulate(entropy)?,
            Self::Decapsulate(ciphertext) => out.secret = key.decapsulate(ciphertext)?,
            Self::Test => {}
        }
        Ok(out)
    }
}
