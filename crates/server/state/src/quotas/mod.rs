//! Quotas, and their use per minute or per day.

mod apply;
mod queries;

use std::io;
use std::sync::Arc;

use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};
use rpds::RedBlackTreeMapSync;

use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::store::{Store, Table};

/// Key of the row with the revision of the quotas.
const META_QUOTAS: &[u8] = b"quotas";

/// The part's rows and indexes, and the parts before it.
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

pub(crate) fn load(state: &mut QuotasPart, store: &dyn Store) -> io::Result<()> {
    state.revision = load_meta(store, META_QUOTAS)?.unwrap_or_default();
    load_table(store, Table::Quotas, |quota: Arc<Quota>| {
        state.by_name.insert_mut(quota.name.clone(), quota);
    })?;
    load_table(store, Table::QuotaUse, |(bucket, used)| {
        state.quota_use.insert_mut(bucket, used);
    })
}

pub(crate) fn check(state: &QuotasPart, found: &mut Found) {
    for quota in state.quotas() {
        let is_counted = quota.revision <= state.revision;
        found.unless(is_counted, "quota", &quota.name, "has a later revision than the Region");
    }
}
