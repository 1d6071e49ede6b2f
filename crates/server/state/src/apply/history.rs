//! Beginning a history, and the rows that [`crate::history`] describes.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{Region, Timestamp};

use super::{DONE, Tx};
use crate::codec;
use crate::command::Outcome;
use crate::history::{Conflict, ConflictKind, Conflicts, FeedRun, HistoryCause, HistoryStart};
use crate::state::{META_CONFLICTS, META_FEED_RUNS, META_HISTORY_START};
use crate::store::Table;
use crate::version::RegionVersion;

/// The most runs that are kept. A Region whose link was down for more starts of nodes than this
/// takes its own disks for old ones, which is safe.
const FEED_RUNS_MAX: usize = 256;
/// The most conflicts that are listed. Further ones replace the oldest, and are still counted.
const CONFLICTS_MAX: usize = 1000;

impl Tx<'_> {
    /// Records that the current history began at `began`, with the state as it is now.
    pub(super) fn record_history_start(&mut self, cause: HistoryCause, began: Timestamp) {
        let cause = if self.state.is_rehearsal() { HistoryCause::Rehearsal } else { cause };
        let pending = self.state.destructions_due(Timestamp(i64::MAX));
        let pending = pending.map(|one| (one.date, one.key)).collect();
        self.put_history_start(HistoryStart { cause, began, pending, parent: None });
    }

    /// Does what a command that has changed the id of the history must do besides.
    pub(super) fn note_new_history(&mut self, cause: HistoryCause) {
        // A new history may lack uses of keys. So no key counts as unused before its beginning.
        if self.state.version() >= RegionVersion::SAFE_RETRIES {
            self.put_key_uses_since(self.now);
        }
        if self.state.version() >= RegionVersion::HISTORIES {
            self.record_history_start(cause, self.now);
            if let (HistoryCause::OldDisks, Ok(own)) = (cause, self.own_region()) {
                self.report_conflicts(&own, vec![(own.to_string(), ConflictKind::OldDisks)]);
            }
        }
    }

    pub(super) fn begin_feed_run(&mut self, id: u64) -> Outcome {
        let known = &self.state.feed_runs;
        if known.iter().all(|run| run.id != id) {
            let kept = known.iter().skip((known.len() + 1).saturating_sub(FEED_RUNS_MAX));
            let run = FeedRun { id, after: self.state.feed_head() };
            self.put_feed_runs(kept.copied().chain([run]).collect());
        }
        DONE
    }

    pub(super) fn report_conflicts(&mut self, region: &Region, found: Vec<(String, ConflictKind)>) {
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
    pub(super) fn dismiss_conflicts(&mut self, count: u64) -> Outcome {
        let mut conflicts = Conflicts::clone(&self.state.conflicts);
        conflicts.dismissed = count.clamp(conflicts.dismissed, conflicts.count);
        let open = usize::try_from(conflicts.open()).unwrap_or(usize::MAX);
        conflicts.listed.drain(..conflicts.listed.len().saturating_sub(open));
        self.put_conflicts(conflicts);
        DONE
    }

    pub(crate) fn put_history_start(&mut self, start: HistoryStart) {
        self.batch.put(Table::Meta, META_HISTORY_START, codec::encode(&start));
        self.state.history_start = Some(Arc::new(start));
    }

    pub(crate) fn put_feed_runs(&mut self, runs: Vec<FeedRun>) {
        self.batch.put(Table::Meta, META_FEED_RUNS, codec::encode(&runs));
        self.state.feed_runs = Arc::new(runs);
    }

    pub(crate) fn put_conflicts(&mut self, conflicts: Conflicts) {
        self.batch.put(Table::Meta, META_CONFLICTS, codec::encode(&conflicts));
        self.state.conflicts = Arc::new(conflicts);
    }
}
