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

/// A set of grant operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GrantOperations(u32);

impl GrantOperations {
    /// DescribeKey and RetireGrant, to which constraints do not apply.
    pub(crate) const UNCONSTRAINED: Self = Self(1 << 16 | 1 << 18);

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
        NAMES.iter().position(|known| known.eq_ignore_ascii_case(name)).map(|bit| Self(1 << bit))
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
