//! A node's TLS key as it is stored. Whoever speaks as a node can fetch the domain keys, so this key
//! needs the same root that they need.
//!
//! It cannot be sealed under a domain key, because a joining node needs it to fetch those.

use serde::{Deserialize, Serialize};

use crate::{RootId, SealedToken};

/// What a root binds the wrapping key of a copy to, and that key binds the token to.
pub(crate) const LABEL: &str = "keyward node key";

/// A node's TLS key, sealed for one root. A random key seals it, and the root wraps that key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKeyCopy {
    /// The root that opens this copy.
    pub root: RootId,
    pub(crate) wrapping_key: Vec<u8>,
    pub(crate) token: SealedToken,
}
