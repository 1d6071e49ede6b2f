//! What Regions exchange over their links: this Region's feed, the merging of their feeds, and the
//! changes that promotions have lost.

mod adoption;
mod checks;
mod closed_keys;
mod diverged_keys;
pub(crate) mod feed;
pub(crate) mod home_rows;
mod linking;
mod merge;
pub(crate) mod reconciliation;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::KeyId;
use rpds::RedBlackTreeMapSync;

use crate::invariants::Found;
use crate::keys::multi_region::Epoch;
use crate::tables::{Declaration, Schema};

pub use self::feed::FeedEntry;
pub use self::home_rows::{Comparison, HomeRow};
pub use self::reconciliation::Reconciliation;

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReplicationPart {
    pub(crate) earlier: crate::secrets::SecretsPart,
    /// Changes that were lost in promotions, by key and by the epoch in which they were made.
    reconciliations: RedBlackTreeMapSync<KeyId, BTreeMap<Epoch, Arc<Reconciliation>>>,
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[reconciliation::ReconciliationsTable::DECLARATION];

pub(crate) fn check(state: &ReplicationPart, found: &mut Found) {
    for key in state.reconciliations.keys() {
        found.unless(
            state.multi_region(key).is_some(),
            "key",
            key,
            "has lost changes, and no row for its replication",
        );
    }
}
