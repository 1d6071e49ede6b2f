//! Quotas, and their use per minute or per day.

mod apply;
mod queries;

use std::sync::Arc;

use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};
use rpds::RedBlackTreeMapSync;

use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotasPart {
    pub(crate) earlier: crate::keys::KeysPart,
    /// Increases with every change of a quota.
    revision: u64,
    by_name: RedBlackTreeMapSync<QuotaName, Arc<Quota>>,
    quota_use: RedBlackTreeMapSync<BucketId, WindowUse>,
}

impl QuotasPart {
    /// Returns a number that increases with every change of a quota.
    #[must_use]
    #[inline]
    pub fn quotas_revision(&self) -> u64 {
        self.revision
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    apply::QuotasRow::DECLARATION,
    apply::QuotasTable::DECLARATION,
    apply::QuotaUseTable::DECLARATION,
];

pub(crate) fn check(state: &QuotasPart, found: &mut Found) {
    for quota in state.quotas() {
        let is_counted = quota.revision <= state.revision;
        found.unless(is_counted, "quota", &quota.name, "has a later revision than the Region");
    }
}
