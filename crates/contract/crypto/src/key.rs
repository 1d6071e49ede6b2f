//! Private keys and HMAC keys.

use keyward_env::Entropy;
use keyward_model::{Algorithm, KeyFamily, KeySpec, KeyUsage, MessageType, WrappingAlgorithm};
use subtle::ConstantTimeEq;

use crate::message::SigningInput;
use crate::operations::{SecretOperations, check_algorithm};
use crate::stack::{scrub_after, scrub_after_setup};
use crate::{CryptoError, PublicKey, Result, SecretBytes};
use crate::{ec, ed25519, encoding, hmac, import, ml_dsa, ml_kem, rsa};

/// A parsed private key or HMAC key. Its secrets are on the heap, and are wiped on drop.
pub struct Key {
    spec: KeySpec,
    secret: Box<dyn SecretOperations>,
    public: Option<PublicKey>,
}

impl Key {
    /// Parses key material from [`generate`](crate::generate) or
    /// [`canonicalize`](crate::canonicalize).
    pub fn parse(spec: KeySpec, material: &[u8]) -> Result<Self> {
        let parse_pair = match spec.family() {
            KeyFamily::Aes => return Err(CryptoError::UnsupportedAlgorithm),
            KeyFamily::Hmac => {
                let secret = scrub_after_setup(spec, || hmac::parse(spec, material))?;
                return Ok(Self { spec, secret, public: None });
            }
            KeyFamily::Rsa => rsa::parse_private,
            KeyFamily::Ecc if spec == KeySpec::Ed25519 => {
                |_, material: &_| ed25519::parse_private(material)
            }
            KeyFamily::Ecc => ec::parse_private,
            KeyFamily::MlDsa => ml_dsa::parse_private,
            KeyFamily::MlKem => ml_kem::parse_private,
        };
        // PKCS#8 v2 also contains the public key.
        let included = encoding::decode_pkcs8(spec, material)?.public_key;
        let (secret, public) = scrub_after_setup(spec, || parse_pair(spec, material))?;
        if included.is_some_and(|included| included.as_bytes() != Some(&public)) {
            return Err(CryptoError::InvalidKeyMaterial);
        }
        let public = PublicKey::parse(spec, &encoding::encode_spki(spec, &public)?)
            .map_err(|_| CryptoError::InvalidKeyMaterial)?;
        Ok(Self { spec, secret, public: Some(public) })
    }

    /// Replaces the secret with that of another key, and keeps the public key. Tests use this to
    /// imitate corrupted memory, because the libraries' memory is opaque.
    #[doc(hidden)]
    pub fn replace_secret(&mut self, other: Self) {
        self.secret = other.secret;
    }

    /// Returns the key spec.
    #[must_use]
    pub fn spec(&self) -> KeySpec {
        self.spec
    }

    /// Returns the DER SubjectPublicKeyInfo, or `None` for an HMAC key.
    #[must_use]
    pub fn public_key(&self) -> Option<&[u8]> {
        self.public.as_ref().map(PublicKey::spki)
    }

    pub(crate) fn public(&self) -> Result<&PublicKey> {
        self.public.as_ref().ok_or(CryptoError::UnsupportedAlgorithm)
    }

    /// Signs a message. ECDSA signatures are DER. ML-DSA signatures are hedged with `entropy`.
    pub fn sign(
        &self,
        algorithm: Algorithm,
        message_type: MessageType,
        message: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>> {
        check_algorithm(self.spec, KeyUsage::SignVerify, algorithm)?;
        let input = SigningInput::new(algorithm, message_type, message)?;
        scrub_after(self.spec, || self.secret.sign(&input, entropy))
    }

    /// Verifies a signature with [`PublicKey::verify`].
    pub fn verify(
        &self,
        algorithm: Algorithm,
        message_type: MessageType,
        message: &[u8],
        signature: &[u8],
    ) -> Result<()> {
        self.public()?.verify(algorithm, message_type, message, signature)
    }

    /// Encrypts with [`PublicKey::encrypt`].
    pub fn encrypt(&self, algorithm: Algorithm, plaintext: &[u8]) -> Result<Vec<u8>> {
        // Nothing can check the library's form of the key, and damage to it would lose the plaintext.
        PublicKey::parse(self.spec, self.public()?.spki())?.encrypt(algorithm, plaintext)
    }

    /// Decrypts with RSA-OAEP and an empty label.
    pub fn decrypt(&self, algorithm: Algorithm, ciphertext: &[u8]) -> Result<SecretBytes> {
        check_algorithm(self.spec, KeyUsage::EncryptDecrypt, algorithm)?;
        scrub_after(self.spec, || self.secret.decrypt(algorithm, ciphertext))
    }

    /// Returns the full HMAC tag of a message.
    pub fn mac(&self, algorithm: Algorithm, message: &[u8]) -> Result<Vec<u8>> {
        check_algorithm(self.spec, KeyUsage::GenerateVerifyMac, algorithm)?;
        scrub_after(self.spec, || self.secret.mac(message))
    }

    /// Verifies an HMAC tag in constant time. A truncated tag is invalid.
    pub fn verify_mac(&self, algorithm: Algorithm, message: &[u8], mac: &[u8]) -> Result<()> {
        let expected = SecretBytes::new(self.mac(algorithm, message)?);
        bool::from(expected.ct_eq(mac)).ok_or(CryptoError::InvalidMac)
    }

    /// Returns the raw ECDH secret (the x coordinate). The peer's key must name the same curve.
    pub fn derive_shared_secret(&self, peer_spki: &[u8]) -> Result<SecretBytes> {
        check_algorithm(self.spec, KeyUsage::KeyAgreement, Algorithm::Ecdh)?;
        scrub_after(self.spec, || self.secret.derive_shared_secret(peer_spki))
    }

    /// Returns a new ML-KEM shared secret and its ciphertext.
    pub fn encapsulate(&self, entropy: &dyn Entropy) -> Result<(SecretBytes, Vec<u8>)> {
        self.public()?.encapsulate(entropy)
    }

    /// Returns the shared secret of an ML-KEM ciphertext. A wrong ciphertext of the right length
    /// gives a pseudo-random secret and no error (implicit rejection, FIPS 203).
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<SecretBytes> {
        scrub_after(self.spec, || self.secret.decapsulate(ciphertext))
    }

    /// Reverses [`wrap_for_import`](crate::wrap_for_import) with this RSA key. Every defect of
    /// `wrapped` gives [`CryptoError::InvalidCiphertext`].
    pub fn unwrap_import(
        &self,
        algorithm: WrappingAlgorithm,
        wrapped: &[u8],
    ) -> Result<SecretBytes> {
        scrub_after(self.spec, || import::unwrap(self, algorithm, wrapped))
    }
}
