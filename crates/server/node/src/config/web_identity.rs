//! The addresses from which a node may fetch the keys of issuers.

use serde::{Deserialize, Serialize};

use super::allowed_address::{AllowedAddress, bounded};

/// Web identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebIdentitySection {
    /// Where the node may fetch the keys of issuers from. By default, from nowhere.
    #[serde(deserialize_with = "bounded")]
    pub allowed_addresses: Vec<AllowedAddress>,
}

impl WebIdentitySection {
    pub(crate) fn is_default(&self) -> bool {
        self.allowed_addresses.is_empty()
    }
}
