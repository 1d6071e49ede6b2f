//! The histories of a Region (`docs/decisions/0036-histories.md`): how the current one began.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{KeyId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterPart;
use crate::tables::meta_row;

/// Why a Region has begun a new history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryCause {
    /// An operator restored a snapshot.
    Restore,
    /// An operator restored a snapshot to test it. Such a Region stays a rehearsal.
    Rehearsal,
    /// An operator continued with one node after the loss of the majority.
    Recovery,
    /// A linked Region had changes that this Region's disks lack.
    OldDisks,
}

meta_row! {
    HistoryRow: "history" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_history_id(HistoryId) = |part, row| part.rows.history = Some(row)
}

impl HistoryCause {
    /// Returns the name that commands show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Rehearsal => "rehearsal",
            Self::Recovery => "recovery",
            Self::OldDisks => "old-disks",
        }
    }
}

/// How the current history began.
///
/// A restore writes this row at every Region version. Earlier binaries never read it, so no result
/// of `apply` depends on it before version 10.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStart {
    /// Why it began.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub cause: HistoryCause,
    /// When it began, in Region time.
    pub began: Timestamp,
    /// The dates of the deletions and expiries that were pending then. A lost change may have
    /// cancelled each of them.
    pub pending: BTreeSet<(Timestamp, KeyId)>,
    /// The history and the Region time of the backup that was restored.
    pub parent: Option<(HistoryId, Timestamp)>,
}

meta_row! {
    HistoryStartRow: "history_start" in cluster::ClusterPart, since HISTORIES, backup AtOnce;
    fn put_history_start(HistoryStart) = |part, row| part.rows.history_start = Some(Arc::new(row))
}

impl ClusterPart {
    /// Returns whether the Region is a copy that was restored only to test a backup.
    #[must_use]
    pub fn is_rehearsal(&self) -> bool {
        self.history_start.as_ref().is_some_and(|start| start.cause == HistoryCause::Rehearsal)
    }
}
