//! The rows on which two histories differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{Region, Timestamp};
use serde::{Deserialize, Serialize};

use crate::ids::HomeId;
use crate::links::LinksPart;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most conflicts that are listed. Further ones replace the oldest, and are still counted.
const CONFLICTS_MAX: usize = 1000;

/// A row on which two histories differ, and what this Region has done about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The other Region.
    #[serde(with = "crate::codec::Requires::<10>")]
    pub region: Region,
    /// An ARN, or the id of a key, an object or an access key, or the fingerprint of an authority.
    pub subject: String,
    /// What has happened.
    pub kind: ConflictKind,
    /// When this Region noticed it.
    pub noticed: Timestamp,
}

/// What has happened to the subject of a [`Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConflictKind {
    /// The subject no longer exists in its home Region, so it no longer counts here.
    Lost,
    /// The home Region has lost a change of the subject, and this Region has reverted it too.
    Reverted,
    /// A lost change may have restricted this principal, so it was disabled in all Regions.
    Disabled,
    /// Two histories of a key's primary Region have different rotation settings for it, or each has
    /// rotated it. One has won, and all material is kept.
    Overwritten,
    /// This Region has started from old disks. Unlike a restore, that had no plan which named the
    /// losses. The subject is the Region.
    OldDisks,
    /// Two Regions or two histories have changed an object, or have given its id or its name to different ones.
    Object(#[serde(with = "crate::codec::Requires::<18>")] ()),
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
            Self::Object(()) => "object",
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

meta_row! {
    ConflictsRow: "conflicts" in links::LinksPart, since HISTORIES, backup AtOnce;
    fn put_conflicts(Conflicts) = |part, row| part.conflicts = Arc::new(row)
}

impl Tx<'_, LinksPart> {
    pub(crate) fn report_conflicts(&mut self, region: &Region, found: Vec<(String, ConflictKind)>) {
        if found.is_empty() {
            return;
        }
        // Several lost changes can disable one principal.
        let found: BTreeSet<_> = found.into_iter().collect();
        let mut conflicts = Conflicts::clone(&self.state.conflicts);
        conflicts.count += found.len() as u64;
        conflicts.listed.extend(found.into_iter().map(|(subject, kind)| Conflict {
            region: region.clone(),
            subject,
            kind,
            noticed: self.now,
        }));
        conflicts.listed.drain(..conflicts.listed.len().saturating_sub(CONFLICTS_MAX));
        self.put_conflicts(conflicts);
    }

    /// Dismisses the first `count` conflicts that the Region ever had.
    pub(crate) fn dismiss_conflicts(&mut self, count: u64) -> Outcome {
        let mut conflicts = Conflicts::clone(&self.state.conflicts);
        conflicts.dismissed = count.clamp(conflicts.dismissed, conflicts.count);
        let open = usize::try_from(conflicts.open()).unwrap_or(usize::MAX);
        conflicts.listed.drain(..conflicts.listed.len().saturating_sub(open));
        self.put_conflicts(conflicts);
        DONE
    }
}
