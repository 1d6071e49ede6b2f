//! States from before Region version 18 have no lineage. This module guesses their order from their stamps,
//! from the parent of their history, and from the runs of their feed. A wrong guess loses no key material.

use keyward_model::Timestamp;
use keyward_model::lineage::HistoryId;

use crate::links::rows::Cursor;
use crate::state::State;

/// Returns the histories that a state is known to have followed, each with the stamp that it has reached.
fn ends(state: &State) -> impl Iterator<Item = (HistoryId, Timestamp)> {
    let parent = state.history_start.as_ref().and_then(|start| start.parent);
    parent.into_iter().chain([(state.history_id(), state.time)])
}

/// Guesses whether `later` has all changes of `earlier`.
pub(super) fn continues(later: &State, earlier: &State) -> bool {
    let (history, index, run) = (earlier.history_id(), earlier.feed_head(), earlier.feed_run());
    // A Region that has started from old disks keeps its history until it notices.
    ends(later).any(|(id, time)| id == history && time >= earlier.time)
        && !later.has_lost_changes_before(&Cursor { history, index, run, made: earlier.time })
}

/// Guesses whether both states contain a change made at `made`: whether they share a history that
/// both have followed up to that time.
pub(super) fn share(state: &State, other: &State, made: Timestamp) -> bool {
    let since = |it| ends(it).filter(move |(_, until)| made <= *until).map(|(history, _)| history);
    since(state).any(|history| since(other).any(|it| it == history))
}

/// Guesses whether a state has known a row that was created at that time. A restored Region has missed
/// what happened between its backup and its restore.
pub(super) fn has_seen(state: &State, created: Timestamp) -> bool {
    let missed = state.history_start.as_ref().and_then(|it| Some((it.parent?.1, it.began)));
    created <= state.time && !missed.is_some_and(|(from, to)| from < created && created < to)
}
