//! A PKCS#11 token that holds keys.

use keyward_model::{Algorithm, KeyId, KeySpec};

use crate::{SecretBytes, StoreCiphertext, StoreFuture};

/// Where a token is, as an operator has registered it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenTarget {
    /// The path of the module.
    pub module: String,
    /// The token's label.
    pub label: String,
    /// The serial number, which only breaks ties between tokens with this label.
    pub serial: Option<String>,
}

/// A key that Keyward has generated in a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenKey {
    /// The KMS key, whose 16 bytes are the objects' `CKA_ID`.
    pub id: KeyId,
    /// The key's ARN, which is the objects' `CKA_LABEL`.
    pub arn: String,
}

/// One node's connection to a token. Dropping it logs out, without waiting.
pub trait Token: Send + Sync + 'static {
    /// Tries the PIN exactly once. No other method ever logs in: after the token has ended the
    /// login, they fail with [`crate::Fault::LoggedOut`].
    fn login(&self, pin: SecretBytes) -> StoreFuture<'_, ()>;

    /// Checks that the token is present, and that the login holds.
    fn health(&self) -> StoreFuture<'_, ()>;

    /// Generates a key that cannot be extracted. Returns the DER SubjectPublicKeyInfo of a key pair.
    fn generate<'a>(&'a self, key: &'a TokenKey, spec: KeySpec)
    -> StoreFuture<'a, Option<Vec<u8>>>;

    /// Destroys the objects of a key. Succeeds if there are none.
    fn destroy(&self, key: KeyId) -> StoreFuture<'_, ()>;

    /// Returns all keys whose label is the ARN of a KMS key, of whatever Region.
    fn keys(&self) -> StoreFuture<'_, Vec<TokenKey>>;

    /// Encrypts with an AES key.
    fn encrypt(
        &self,
        key: KeyId,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, StoreCiphertext>;

    /// Decrypts with an AES key.
    fn decrypt(
        &self,
        key: KeyId,
        ciphertext: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, Vec<u8>>;

    /// Signs a digest with an RSA or ECDSA key. ECDSA signatures are DER.
    fn sign(&self, key: KeyId, algorithm: Algorithm, digest: Vec<u8>) -> StoreFuture<'_, Vec<u8>>;

    /// Returns random bytes from the token's generator.
    fn random(&self, bytes: usize) -> StoreFuture<'_, SecretBytes>;
}
