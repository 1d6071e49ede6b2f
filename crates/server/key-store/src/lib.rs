//! What a node needs of a custom key store. `hsm` implements [`Token`], `xks` implements
//! [`Proxy`], and the simulator imitates both.
//!
//! **Invariants:** no future blocks the thread that polls it. The caller limits the time of a call
//! by dropping its future, and the work that remains after that is bounded. No error contains a
//! credential or a plaintext.
//!
//! # Files
//! * `token.rs`: a PKCS#11 token, for stores of the type `AWS_CLOUDHSM`.
//! * `proxy.rs`: an XKS proxy, for stores of the type `EXTERNAL_KEY_STORE`.
//! * `error.rs`: why a store fails.

mod error;
mod proxy;
mod token;

use std::sync::Arc;
use std::time::Duration;

use keyward_env::BoxFuture;
use zeroize::Zeroizing;

pub use error::{Fault, StoreError};
pub use proxy::{ExternalKey, Proxy, ProxyCredential, ProxyTarget, RequestMetadata};
pub use token::{Token, TokenKey, TokenTarget};

/// How long AWS KMS waits for a proxy.
pub const PROXY_TIMEOUT_DEFAULT: Duration = Duration::from_millis(250);

/// The future of a call to a store.
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Bytes that are wiped on drop.
pub type SecretBytes = Zeroizing<Vec<u8>>;

/// Reaches the stores from one node, as far as its settings allow.
pub trait Connector: Send + Sync + 'static {
    /// Loads the module and finds the token. This tries no PIN.
    fn token<'a>(&'a self, target: &'a TokenTarget) -> StoreFuture<'a, Arc<dyn Token>>;

    /// Returns a client of a proxy. This sends nothing.
    ///
    /// # Errors
    /// [`Fault::Configuration`] if the target is malformed.
    fn proxy(
        &self,
        target: &ProxyTarget,
        credential: ProxyCredential,
    ) -> Result<Arc<dyn Proxy>, StoreError>;

    /// Returns how long a call may wait for a proxy. This changes when the settings are reloaded.
    fn proxy_timeout(&self) -> Duration {
        PROXY_TIMEOUT_DEFAULT
    }
}

/// What a store has encrypted with AES-256-GCM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCiphertext {
    /// The initialization vector: 12 or 16 bytes.
    pub iv: Vec<u8>,
    /// What a proxy needs to decrypt: at most 20 bytes. Empty for a token.
    pub metadata: Vec<u8>,
    /// As many bytes as the plaintext has.
    pub ciphertext: Vec<u8>,
    /// The authentication tag.
    pub tag: [u8; 16],
}
