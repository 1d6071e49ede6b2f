//! What the sessions of a service may do.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Limits the sessions of a service, whatever policies allow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceScope {
    /// The names of KMS operations. Empty for those that use keys.
    pub operations: BTreeSet<String>,
    /// A name that the encryption context of each use of a key must have.
    pub context_name: Option<String>,
}
