//! Links with other Regions: what each grants, the order of the feed, and conflicts between histories.

mod apply;
pub(crate) mod bounds;
pub(crate) mod conflicts;
pub(crate) mod feed;
mod queries;
pub(crate) mod rows;
pub(crate) mod trust;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::Region;
use rpds::RedBlackTreeMapSync;

use self::feed::FeedRef;
use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::conflicts::{Conflict, ConflictKind, Conflicts};
pub use self::feed::FeedRun;
pub use self::rows::{ChangeToken, Cursor, PeerRegion, RegionKey};
pub use self::trust::{LinkTrust, TrustedKeys};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinksPart {
    pub(crate) earlier: crate::budgets::BudgetsPart,
    /// The latest runs of the feed, oldest first.
    feed_runs: Arc<Vec<FeedRun>>,
    /// The conflicts between histories.
    conflicts: Arc<Conflicts>,
    /// The key pair that other Regions seal material to. `None` until it is needed.
    region_key: Option<Arc<RegionKey>>,
    peer_regions: Arc<BTreeMap<Region, Arc<PeerRegion>>>,
    /// The feed: the rows that other Regions pull, by the index of their last change. Each row is
    /// in the feed once.
    feed: RedBlackTreeMapSync<u64, FeedRef>,
}

impl LinksPart {
    pub(crate) fn feed(&self) -> &RedBlackTreeMapSync<u64, FeedRef> {
        &self.feed
    }

    /// Returns the latest runs of the feed, oldest first.
    #[must_use]
    #[inline]
    pub fn feed_runs(&self) -> &Arc<Vec<FeedRun>> {
        &self.feed_runs
    }

    /// Returns the conflicts between histories.
    #[must_use]
    #[inline]
    pub fn conflicts(&self) -> &Arc<Conflicts> {
        &self.conflicts
    }

    /// Returns the key pair that other Regions seal material to. `None` until it is needed.
    #[must_use]
    #[inline]
    pub fn region_key(&self) -> &Option<Arc<RegionKey>> {
        &self.region_key
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    feed::FeedRunsRow::DECLARATION,
    conflicts::ConflictsRow::DECLARATION,
    rows::RegionKeyRow::DECLARATION,
    rows::PeerRegionsTable::DECLARATION,
];

pub(crate) fn check(state: &LinksPart, found: &mut Found) {
    if let Some(key) = &state.region_key {
        found.unless(
            state.can_open(&key.private_key),
            "the Region's",
            "transfer key",
            "lacks its domain key",
        );
    }
}
