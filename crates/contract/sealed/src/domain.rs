//! Sealed domain keys.

use keyward_model::DomainKeyId;
use serde::{Deserialize, Serialize};

use crate::RootId;

/// A domain key, sealed once for each root that may open it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedDomainKey {
    /// The domain key's id.
    pub id: DomainKeyId,
    /// The sealed copies, at most one for each root.
    pub copies: Vec<RootCopy>,
}

impl SealedDomainKey {
    /// Returns the copy that `root` can open.
    #[must_use]
    pub fn copy_for(&self, root: &RootId) -> Option<&RootCopy> {
        self.copies.iter().find(|copy| copy.root == *root)
    }
}

/// A domain key that one root has sealed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCopy {
    /// The root that opens the copy.
    pub root: RootId,
    /// The wrapped key. Each root provider has a format of its own.
    pub sealed: Vec<u8>,
}
