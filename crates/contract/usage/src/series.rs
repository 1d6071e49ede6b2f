//! The stored facts from which reports are computed. All types are serialized by position.

use std::ops::AddAssign;

use keyward_api::Operation;
use keyward_model::{AccountId, ErrorCode, KeyId, PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::prices::RequestKind;

/// A key and the account that owns it.
pub type OwnedKey = (KeyId, AccountId);

/// The properties of calls that are counted together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Series {
    /// The account that pays for the calls.
    pub account: AccountId,
    /// `None` if the calls concern no existing key.
    pub key: Option<OwnedKey>,
    /// The operation.
    pub operation: Operation,
    /// The kind that decides the price.
    pub kind: RequestKind,
    /// The cache that could avoid such calls.
    pub cache: Option<Cache>,
    /// The user, role or service. `None` after [`Self::without_details`].
    pub principal: Option<PrincipalArn>,
}

impl Series {
    /// Returns the series that takes these calls once their account has too many series.
    #[must_use]
    pub fn without_details(&self) -> Self {
        Self { key: None, cache: None, principal: None, ..*self }
    }
}

/// A way to make fewer calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cache {
    /// S3 Bucket Keys.
    BucketKeys,
    /// A cache of data keys in the application.
    DataKeys,
}

/// Numbers of calls, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Calls without an error.
    pub succeeded: u64,
    /// Calls with `AccessDeniedException`.
    pub denied: u64,
    /// Calls with `ThrottlingException`.
    pub throttled: u64,
    /// Calls with any other error.
    pub failed: u64,
}

impl Counts {
    /// Returns the counts of one call.
    #[must_use]
    pub fn one(error: Option<ErrorCode>) -> Self {
        match error {
            None => Self { succeeded: 1, ..Self::default() },
            Some(ErrorCode::AccessDeniedException) => Self { denied: 1, ..Self::default() },
            Some(ErrorCode::ThrottlingException) => Self { throttled: 1, ..Self::default() },
            Some(_) => Self { failed: 1, ..Self::default() },
        }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.succeeded = self.succeeded.saturating_add(other.succeeded);
        self.denied = self.denied.saturating_add(other.denied);
        self.throttled = self.throttled.saturating_add(other.throttled);
        self.failed = self.failed.saturating_add(other.failed);
    }
}

/// The time for which AWS would charge for a customer managed key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLifetime {
    /// The key.
    pub key: OwnedKey,
    /// When this Region created the key or the replica.
    pub created: Timestamp,
    /// The times of the key's rotations, the oldest first.
    pub rotations: Vec<Timestamp>,
    /// When the key's deletion was scheduled.
    pub ended: Option<Timestamp>,
}
