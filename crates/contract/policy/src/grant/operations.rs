//! The operations that grants can allow.

use serde::{Deserialize, Serialize};

use crate::text::strip_prefix_ignore_case;

/// The index of a name is its bit in stored grants: only append to this list.
const NAMES: [&str; 19] = [
    "Encrypt",
    "Decrypt",
    "GenerateDataKey",
    "GenerateDataKeyWithoutPlaintext",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
    "ReEncryptFrom",
    "ReEncryptTo",
    "Sign",
    "Verify",
    "GenerateMac",
    "VerifyMac",
    "DeriveSharedSecret",
    "Encapsulate",
    "Decapsulate",
    "GetPublicKey",
    "DescribeKey",
    "CreateGrant",
    "RetireGrant",
];

/// The operations of [`GrantOperations::OF_CLIENTS`].
const OF_CLIENTS: [&str; 8] = [
    "CreateObject",
    "DescribeObject",
    "ListObjects",
    "UpdateObject",
    "DestroyObject",
    "OpenObject",
    "EncryptWithObject",
    "DecryptWithObject",
];

/// A set of grant operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GrantOperations(u32);

impl GrantOperations {
    /// DescribeKey and RetireGrant, to which constraints do not apply.
    pub(crate) const UNCONSTRAINED: Self = Self(1 << 16 | 1 << 18);
    /// What a KMIP client may do with the objects of its key. No stored grant has this bit.
    pub const OF_CLIENTS: Self = Self(1 << 31);

    /// Returns a bit for each operation. An operation keeps its bit in all versions.
    #[must_use]
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Returns the operation with exactly this name, such as `Decrypt`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        NAMES.iter().position(|known| *known == name).map(|bit| Self(1 << bit))
    }

    /// Returns the operation of an action such as `kms:Decrypt`.
    pub(crate) fn of_action(action: &str) -> Option<Self> {
        let name = strip_prefix_ignore_case(action, "kms:")?;
        let is_it = |known: &&str| known.eq_ignore_ascii_case(name);
        let of_grants = NAMES.iter().position(is_it).map(|bit| Self(1 << bit));
        of_grants.or_else(|| OF_CLIENTS.iter().any(is_it).then_some(Self::OF_CLIENTS))
    }

    /// Returns the operations that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether this set has every operation of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the operations, in a fixed order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES
            .into_iter()
            .enumerate()
            .filter_map(move |(bit, name)| self.contains(Self(1 << bit)).then_some(name))
    }
}
