//! Links with other Regions: what each grants, the order of the feed, and conflicts between histories.

mod apply;
pub(crate) mod bounds;
pub(crate) mod conflicts;
pub(crate) mod feed;
mod queries;
pub(crate) mod rows;
pub(crate) mod trust;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::Region;
use rpds::RedBlackTreeMapSync;

pub use self::conflicts::{Conflict, ConflictKind, Conflicts};
use self::feed::FeedRef;
pub use self::feed::FeedRun;
pub use self::rows::{ChangeToken, Cursor, PeerRegion, RegionKey};
pub use self::trust::{LinkTrust, TrustedKeys};
use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::store::{Store, Table};

/// Key of the row with the runs of the feed.
const META_FEED_RUNS: &[u8] = b"feed_runs";
/// Key of the row with the conflicts between histories.
const META_CONFLICTS: &[u8] = b"conflicts";
/// Key of the row with the Region's key pair for material from other Regions.
const META_REGION_KEY: &[u8] = b"region_key";

/// The part's rows and indexes, and the parts before it.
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

pub(crate) fn load(state: &mut LinksPart, store: &dyn Store) -> io::Result<()> {
    state.feed_runs = load_meta(store, META_FEED_RUNS)?.unwrap_or_default();
    state.conflicts = load_meta(store, META_CONFLICTS)?.unwrap_or_default();
    state.region_key = load_meta(store, META_REGION_KEY)?;
    load_table(store, Table::PeerRegions, |peer: Arc<PeerRegion>| {
        Arc::make_mut(&mut state.peer_regions).insert(peer.region.clone(), peer);
    })
}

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
