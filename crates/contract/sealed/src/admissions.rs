//! Who may receive keys. The replicated state answers, and the HSM asks before each export.

use keyward_model::{KeyId, NodeId, Region};

use crate::{RootId, SealedToken};

/// The recipients that a Region has admitted. By default there are none.
pub trait Admissions {
    /// Returns whether this root is registered for this node.
    fn has_root(&self, _node: NodeId, _root: &RootId) -> bool {
        false
    }

    /// Returns the public part of the recovery key.
    fn recovery_key(&self) -> Option<&[u8]> {
        None
    }

    /// Returns the link with a Region.
    fn link(&self, _region: &Region) -> Option<AdmittedLink<'_>> {
        None
    }

    /// Returns whether a Region has a replica of a key, and may get its material.
    fn has_replica(&self, _region: &Region, _key: KeyId) -> bool {
        false
    }
}

/// The keys of a link with another Region.
pub struct AdmittedLink<'a> {
    /// This Region's private transfer key.
    pub own_key: &'a SealedToken,
    /// The other Region's public transfer key.
    pub public_key: &'a [u8],
    /// Whether the other Region may get secret access keys.
    pub is_wide: bool,
}
