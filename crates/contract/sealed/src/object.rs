//! The sealed content of an object.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | format version, 1 |
//! | 1 | 32 | id of the key material that seals it |
//! | 33 | 16 | nonce that the sealing key is derived over |
//! | 49 | 1..=32768 | sealed bytes, as many as the content has |
//! | end - 16 | 16 | GCM tag |
//!
//! The first 49 bytes are the header. The AAD is the header, the id of the KMS key, and the id of the object.

use std::fmt;

use keyward_model::KeyMaterialId;
use serde::{Deserialize, Serialize};

/// The format version, which is the first byte of a sealed object.
pub const OBJECT_VERSION: u8 = 1;
/// The bytes before the sealed content.
pub const OBJECT_HEADER_BYTES: usize = 49;
const NONCE_AT: usize = 33;
const TAG_BYTES: usize = 16;

/// The content of an object, sealed under a material of its KMS key. It is empty once the object is purged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedObject(Box<[u8]>);

impl SealedObject {
    /// Wraps bytes without checking them.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    /// Returns the stored bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the material that the header names.
    #[must_use]
    pub fn material_id(&self) -> Option<KeyMaterialId> {
        self.0.get(1..)?.first_chunk().copied().map(KeyMaterialId::new)
    }

    /// Returns an id that no other sealed content has. Under it, the backup rule counts an object as key material.
    #[must_use]
    pub fn id(&self) -> KeyMaterialId {
        let mut id = [0; 32];
        id[..TAG_BYTES].copy_from_slice(self.0.last_chunk().unwrap_or(&[0; TAG_BYTES]));
        KeyMaterialId::new(id)
    }

    /// Overwrites the content, and keeps its size and its id. Returns whether there was any.
    pub fn erase(&mut self) -> bool {
        let end = self.0.len().saturating_sub(TAG_BYTES);
        let secret = self.0.get_mut(NONCE_AT..end).unwrap_or_default();
        let had_content = secret.iter().any(|byte| *byte != 0);
        secret.fill(0);
        had_content
    }
}

impl fmt::Debug for SealedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedObject({} bytes)", self.0.len())
    }
}
