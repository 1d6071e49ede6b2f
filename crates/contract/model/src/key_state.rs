//! The states of KMS keys.

use serde::{Deserialize, Serialize};

use crate::schema::LaterVariant;

/// The state of a KMS key (AWS KMS developer guide, "Key states of AWS KMS keys").
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum KeyState {
    /// The key can be used.
    Enabled,
    /// An administrator disabled the key.
    Disabled,
    /// The key waits for its deletion date.
    PendingDeletion,
    /// A replica that its Region has not created yet.
    Creating,
    /// The key is becoming the primary, or a replica. Cryptographic operations still work.
    Updating,
    /// A primary key that is deleted once its last replica is deleted.
    PendingReplicaDeletion,
    /// Key material that an administrator must import is missing.
    PendingImport,
    /// The key's custom key store is not connected. This state is derived, and never stored.
    #[serde(with = "LaterVariant::<9>")]
    Unavailable,
}

impl KeyState {
    /// All states.
    pub const ALL: [Self; 8] = [
        Self::Enabled,
        Self::Disabled,
        Self::PendingDeletion,
        Self::Creating,
        Self::Updating,
        Self::PendingReplicaDeletion,
        Self::PendingImport,
        Self::Unavailable,
    ];

    /// Returns the name as AWS writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Enabled => "Enabled",
            Self::Disabled => "Disabled",
            Self::PendingDeletion => "PendingDeletion",
            Self::Creating => "Creating",
            Self::Updating => "Updating",
            Self::PendingReplicaDeletion => "PendingReplicaDeletion",
            Self::PendingImport => "PendingImport",
            Self::Unavailable => "Unavailable",
        }
    }

    /// Returns the state with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}
