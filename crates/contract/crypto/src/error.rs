//! The errors of this crate.

/// The reason why an operation failed. No variant reveals which check a secret value failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// The algorithm or the operation does not fit the key.
    #[error("the key spec does not support this algorithm or operation")]
    UnsupportedAlgorithm,
    /// The message type does not fit the signing algorithm.
    #[error("the signing algorithm does not support this message type")]
    UnsupportedMessageType,
    /// A digest or an ML-DSA mu has the wrong length.
    #[error("invalid message length: this message type requires {expected} bytes")]
    MessageLength {
        /// The required length in bytes.
        expected: usize,
    },
    /// The plaintext does not fit into one RSA block.
    #[error("plaintext too long: the key and algorithm allow at most {bytes_max} bytes")]
    PlaintextTooLong {
        /// The maximum length in bytes.
        bytes_max: usize,
    },
    /// The ciphertext is malformed, modified, or for another key or algorithm.
    #[error("invalid ciphertext")]
    InvalidCiphertext,
    /// The signature is malformed or does not match.
    #[error("invalid signature")]
    InvalidSignature,
    /// The MAC is truncated or does not match.
    #[error("invalid MAC")]
    InvalidMac,
    /// The public key is malformed or has another key spec.
    #[error("invalid public key: use a DER SubjectPublicKeyInfo that matches the key spec")]
    InvalidPublicKey,
    /// The key material is malformed, inconsistent, or has another key spec.
    #[error("invalid key material for the key spec")]
    InvalidKeyMaterial,
    /// A library failed on valid input. The text names the step.
    #[error("the cryptographic library failed to {0}")]
    Library(&'static str),
}
