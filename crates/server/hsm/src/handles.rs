//! Handles of open secrets. Each serves one purpose, and does not show its secret.

use std::sync::Arc;

use keyward_key_store::{
    Connector, Proxy, ProxyCredential, ProxyTarget, StoreError, StoreFuture, Token,
};
use keyward_sigv4::SigningKey;
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm};
use zeroize::Zeroizing;

use crate::{HsmError, Secret, SecretVec};

/// The size of a signing key of Signature Version 4.
pub const SIGNING_KEY_BYTES: usize = 32;

/// Signs certificates.
pub struct AuthorityKey(KeyPair);

impl AuthorityKey {
    /// Returns a new private key (PKCS #8), and its public key.
    pub(crate) fn key_pair() -> Result<(Zeroizing<Vec<u8>>, Vec<u8>), HsmError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|_| HsmError::Crypto("generating a key pair"))?;
        Ok((key.serialize_der().into(), key.der_bytes().to_vec()))
    }

    pub(crate) fn parse(private: &SecretVec) -> Result<Self, HsmError> {
        private.expose().try_into().map(Self).map_err(|_| HsmError::TokenFormat("no private key"))
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.0.algorithm()
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, certificate: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.0.sign(certificate)
    }
}

/// Derives signing keys from a secret access key, which is in locked memory.
pub struct AccessKeySecret(pub(crate) Secret);

impl AccessKeySecret {
    /// Returns the key for the day, the Region and the service of a credential scope.
    #[must_use]
    pub fn signing_key(&self, scope: &str) -> SigningKey {
        SigningKey::derive(self.0.expose(), scope)
    }

    pub(crate) fn signing_keys(&self, scopes: &[String]) -> SecretVec {
        let mut keys = SecretVec::zeroed(scopes.len() * SIGNING_KEY_BYTES);
        for (key, scope) in keys.expose_mut().chunks_mut(SIGNING_KEY_BYTES).zip(scopes) {
            key.copy_from_slice(self.signing_key(scope).expose());
        }
        keys
    }
}

/// Logs in to a custom key store. Only the store's driver gets the secret.
pub struct StoreCredential(pub(crate) SecretVec);

impl StoreCredential {
    /// Returns the handle of a secret that is not stored yet.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(SecretVec::new(secret.into()))
    }

    /// Makes one attempt to log in to the token with this PIN.
    pub fn log_in<'a>(&self, token: &'a dyn Token) -> StoreFuture<'a, ()> {
        token.login(self.0.expose().to_vec().into())
    }

    /// Returns a client that signs its requests with this secret.
    pub fn proxy(
        &self,
        connector: &dyn Connector,
        target: &ProxyTarget,
        access_key_id: String,
    ) -> Result<Arc<dyn Proxy>, StoreError> {
        let secret = Zeroizing::new(String::from_utf8_lossy(self.0.expose()).into_owned());
        connector.proxy(target, ProxyCredential { access_key_id, secret })
    }
}
