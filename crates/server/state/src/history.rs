//! The histories of a Region (`docs/decisions/0036-histories.md`): how the current one began, and
//! what lets a Region notice that it has returned to older state.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::{KeyId, KeyMaterialId, Region, Timestamp};
use serde::{Deserialize, Serialize};

use crate::access::HomeId;
use crate::multi_region::{Cursor, HistoryId};
use crate::state::State;
use crate::version::RegionVersion;

/// The longest waiting period of a deletion.
const WAIT_DAYS_MAX: u8 = 30;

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

/// A pending deletion of a key, or expiry of imported material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destruction {
    /// When it is due.
    pub date: Timestamp,
    /// The key.
    pub key: KeyId,
    /// The material that expires. `None` if the whole key is deleted.
    pub material: Option<KeyMaterialId>,
}

/// The part of a feed that begins with the first change of one node since its start. Old disks can
/// only return with a start, so a feed index together with its run names one change for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRun {
    /// A random number, never zero.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub id: u64,
    /// The index of the last change before this run.
    pub after: u64,
}

/// A row on which two histories differ, and what this Region has done about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The other Region.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub region: Region,
    /// An ARN, or the id of a key or an access key, or the fingerprint of an authority.
    pub subject: String,
    /// What has happened.
    pub kind: ConflictKind,
    /// When this Region noticed it.
    pub noticed: Timestamp,
}

/// What has happened to the subject of a [`Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConflictKind {
    /// Its home Region no longer has it, so it no longer counts here.
    Lost,
    /// Its home Region has lost a change of it, and this Region has gone back too.
    Reverted,
    /// A lost change may have restricted this principal, so it was disabled in all Regions.
    Disabled,
    /// Two histories of a key's primary Region have different rotation settings for it, or each has
    /// rotated it. One has won, and all material is kept.
    Overwritten,
    /// This Region has started from old disks. Unlike a restore, that had no plan which named the
    /// losses. The subject is the Region.
    OldDisks,
}

impl Conflicts {
    /// Returns the number of conflicts that are not dismissed.
    #[must_use]
    pub const fn open(&self) -> u64 {
        self.count.saturating_sub(self.dismissed)
    }
}

impl ConflictKind {
    /// Returns the name that commands show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Reverted => "reverted",
            Self::Disabled => "disabled",
            Self::Overwritten => "overwritten",
            Self::OldDisks => "old-disks",
        }
    }
}

/// The conflicts that no operator has dismissed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflicts {
    /// The number of all conflicts so far.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub count: u64,
    /// How many of them are dismissed.
    pub dismissed: u64,
    /// The latest ones that are not dismissed, oldest first.
    pub listed: Vec<Conflict>,
    /// The history of each linked Region with which its rows here were last compared.
    pub compared: BTreeMap<HomeId, HistoryId>,
}

impl State {
    /// Returns whether the Region is a copy that was restored only to test a backup.
    #[must_use]
    pub fn is_rehearsal(&self) -> bool {
        self.history_start.as_ref().is_some_and(|start| start.cause == HistoryCause::Rehearsal)
    }

    /// Returns the deletions and then the expiries that are due at `now`, each earliest first.
    pub fn destructions_due(&self, now: Timestamp) -> impl Iterator<Item = Destruction> {
        let deletions = self.deletions_due.keys().take_while(move |(date, _)| *date <= now);
        let deletions = deletions.map(|&(date, key)| Destruction { date, key, material: None });
        let expiries = self.expiries().take_while(move |(date, ..)| *date <= now);
        deletions.chain(expiries.map(|(date, key, id)| Destruction {
            date,
            key,
            material: Some(id),
        }))
    }

    /// Returns the date of a destruction, postponed by the time of its wait that nobody has witnessed.
    #[must_use]
    pub fn end_of_wait(&self, due: &Destruction) -> Timestamp {
        let Some(key) = self.key(&due.key) else { return due.date };
        let days = if key.deletion_days == 0 { WAIT_DAYS_MAX } else { key.deletion_days };
        let began = match &due.material {
            // That stamp stays ahead after Region time has returned from a jump.
            Some(id) => key
                .imports
                .get(id)
                .and_then(|import| import.imported)
                .filter(|at| *at <= self.date()),
            None => Some(Timestamp(due.date.0 - i64::from(days) * Timestamp::DAY_MS)),
        };
        self.clock.end_of_wait(began.unwrap_or(key.created), due.date)
    }

    /// Returns the id of the feed's current run, or zero if there is none.
    #[must_use]
    pub fn feed_run(&self) -> u64 {
        self.feed_runs.last().map_or(0, |run| run.id)
    }

    /// Returns whether another Region's position shows a change that another history made after this
    /// one began. This Region's disks are then from before a restore or a recovery.
    #[must_use]
    pub fn was_succeeded_by(&self, cursor: &Cursor) -> bool {
        let first =
            self.region.as_ref().filter(|_| self.history.is_none()).map(|it| it.initialized);
        let began = first.or(self.history_start.as_ref().map(|start| start.began));
        self.version() >= RegionVersion::HISTORIES
            && ![HistoryId::default(), self.history_id()].contains(&cursor.history)
            && began.is_some_and(|began| first.is_some() || cursor.made > began)
    }

    /// Returns whether another Region's position in this Region's feed proves that this Region has
    /// lost changes without knowing it.
    #[must_use]
    pub fn has_lost_changes_before(&self, cursor: &Cursor) -> bool {
        let mut from_its_run = self.feed_runs.iter().skip_while(|run| run.id != cursor.run);
        let is_unknown = cursor.run != 0 && from_its_run.next().is_none();
        let end =
            from_its_run.find(|_| cursor.run != 0).map_or(self.feed_head(), |next| next.after);
        cursor.history == self.history_id() && (is_unknown || cursor.index > end)
    }
}
