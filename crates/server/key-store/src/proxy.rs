//! An XKS proxy in front of an external key manager.

use zeroize::Zeroizing;

use crate::{StoreCiphertext, StoreFuture};

/// Where a proxy is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyTarget {
    /// `https://HOST[:PORT]`.
    pub endpoint: String,
    /// `[/PREFIX]/kms/xks/v1`.
    pub path: String,
    /// The Region for which requests are signed.
    pub region: String,
}

/// The access key that signs requests to a proxy.
pub struct ProxyCredential {
    /// The access key id.
    pub access_key_id: String,
    /// The secret access key.
    pub secret: Zeroizing<String>,
}

/// What a proxy learns about the call behind a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestMetadata {
    /// The id of the call to KMS.
    pub request_id: String,
    /// Its operation, or `KmsHealthCheck`.
    pub operation: &'static str,
    /// Its caller. Absent in health checks.
    pub principal_arn: Option<String>,
    /// The KMS key. Present only to encrypt and decrypt.
    pub key_arn: Option<String>,
    /// The service that calls for the principal.
    pub via_service: Option<String>,
}

/// What a proxy says about an external key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalKey {
    /// Whether its spec is `AES_256`.
    pub is_aes_256: bool,
    /// Whether its usage has both `ENCRYPT` and `DECRYPT`.
    pub encrypts_and_decrypts: bool,
    /// Whether its status is `ENABLED`.
    pub is_enabled: bool,
}

/// One node's client of a proxy. `key` is the id of an external key.
pub trait Proxy: Send + Sync + 'static {
    /// Checks that the proxy accepts the credential, and that a key manager behind it works.
    fn health<'a>(&'a self, call: &'a RequestMetadata) -> StoreFuture<'a, ()>;

    /// Describes an external key.
    fn describe<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
    ) -> StoreFuture<'a, ExternalKey>;

    /// Encrypts, and checks the integrity value of the response.
    fn encrypt<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, StoreCiphertext>;

    /// Decrypts.
    fn decrypt<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
        ciphertext: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, Vec<u8>>;
}
