//! The messages with which a node uses a custom key store through another one. Serialized by position.

use std::time::Duration;

use keyward_model::{Algorithm, KeyId};
use serde::{Deserialize, Serialize};

/// Work with a key in a store, and what a proxy learns about the call behind it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoreRequest {
    pub(crate) key: KeyId,
    pub(crate) work: StoreWork,
    pub(crate) timeout: Duration,
    pub(crate) request_id: String,
    pub(crate) operation: String,
    pub(crate) principal_arn: Option<String>,
    pub(crate) key_arn: Option<String>,
    pub(crate) via_service: Option<String>,
}

/// What a store does with a key. The body is already encrypted with the key's sealed material.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoreWork {
    Encrypt { body: Vec<u8>, aad: Vec<u8> },
    Decrypt { sealed: Ciphertext, aad: Vec<u8> },
    Sign { algorithm: Algorithm, digest: Vec<u8> },
}

/// The result of [`StoreWork`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoreResponse {
    Encrypted(Ciphertext),
    /// A body or a signature.
    Bytes(Vec<u8>),
}

/// A [`keyward_key_store::StoreCiphertext`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ciphertext {
    pub(crate) iv: Vec<u8>,
    pub(crate) metadata: Vec<u8>,
    pub(crate) ciphertext: Vec<u8>,
    pub(crate) tag: [u8; 16],
}

/// Why the node that a store call was relayed to returns no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Unreachable,
    Busy,
    AccessDenied,
    KeyNotFound,
    KeyUnusable,
    Unsupported,
    InvalidCiphertext,
    InvalidResponse,
}
