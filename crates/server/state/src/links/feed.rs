//! The order of the feed, and what lets a Region notice that it has returned to older state.

use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{KeyId, PrincipalArn, RegionVersion};
use serde::{Deserialize, Serialize};

use super::LinksPart;
use super::rows::Cursor;
use crate::ids::Fingerprint;
use crate::outcome::{DONE, Outcome};
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most runs that are kept. A Region whose link was down for more starts of nodes than this
/// takes its own disks for old ones, which is safe.
const FEED_RUNS_MAX: usize = 256;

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

meta_row! {
    FeedRunsRow: "feed_runs" in links::LinksPart, since HISTORIES, backup AtOnce;
    fn put_feed_runs(Vec<FeedRun>) = |part, row| part.feed_runs = Arc::new(row)
}

/// Refers to a row that is in the feed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FeedRef {
    Key(KeyId),
    Principal(PrincipalArn),
    Foreign(PrincipalArn, [u8; 16]),
    Authority(Fingerprint, [u8; 16]),
    AccessKey(String),
    Entity(String),
}

impl LinksPart {
    pub(crate) fn add_to_feed(&mut self, index: u64, row: FeedRef) {
        self.feed.insert_mut(index, row);
    }

    pub(crate) fn remove_from_feed(&mut self, index: u64) {
        self.feed.remove_mut(&index);
    }
}

impl LinksPart {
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

    /// Returns the feed index of the last change.
    #[must_use]
    pub fn feed_head(&self) -> u64 {
        self.feed.last().map_or(0, |(index, _)| *index)
    }
}

impl Tx<'_, LinksPart> {
    pub(crate) fn begin_feed_run(&mut self, id: u64) -> Outcome {
        let known = &self.state.feed_runs;
        if known.iter().all(|run| run.id != id) {
            let kept = known.iter().skip((known.len() + 1).saturating_sub(FEED_RUNS_MAX));
            let run = FeedRun { id, after: self.state.feed_head() };
            self.put_feed_runs(kept.copied().chain([run]).collect());
        }
        DONE
    }
}
