//! The order of the backup and its sources. Time orders the states of one history. States of
//! different histories are *siblings*: each may have changes that the other lacks.

use keyward_model::Timestamp;

use crate::keys::rows::Key;
use crate::links::rows::Cursor;
use crate::state::State;

/// The backup and the states of its sources, oldest first.
pub(super) struct Timeline<'a> {
    pub backup: &'a State,
    pub states: Vec<&'a State>,
}

/// A key, as one state of a [`Timeline`] has it.
#[derive(Clone, Copy)]
pub(super) struct KeyVersion<'a> {
    /// The state's place in the timeline.
    pub at: usize,
    pub state: &'a State,
    pub key: &'a Key,
}

/// Returns whether `later` has all changes of `earlier`.
pub(super) fn continues(later: &State, earlier: &State) -> bool {
    let parent = later.history_start.as_ref().and_then(|start| start.parent);
    let mut ends = parent.into_iter().chain([(later.history_id(), later.time)]);
    let (history, index, run) = (earlier.history_id(), earlier.feed_head(), earlier.feed_run());
    // A Region that has started from old disks keeps its history until it notices.
    ends.any(|(id, time)| id == history && time >= earlier.time)
        && !later.has_lost_changes_before(&Cursor { history, index, run, made: earlier.time })
}

/// Returns whether `state` certainly has a change that `other` has from that time.
pub(super) fn has_change(state: &State, other: &State, made: Timestamp) -> bool {
    let ends = |it: &State| {
        let parent = it.history_start.as_ref().and_then(|start| start.parent);
        let ends = parent.into_iter().chain([(it.history_id(), it.time)]);
        ends.filter(move |(_, until)| made <= *until).map(|(history, _)| history)
    };
    continues(state, other) || ends(state).any(|history| ends(other).any(|it| it == history))
}

impl State {
    /// Returns whether this state can have known a row that was created at that time. A restored
    /// Region has missed what happened between its backup and its restore.
    pub(super) fn has_seen(&self, created: Timestamp) -> bool {
        let missed = self.history_start.as_ref().and_then(|it| Some((it.parent?.1, it.began)));
        created <= self.time && !missed.is_some_and(|(from, to)| from < created && created < to)
    }
}

impl<'a> Timeline<'a> {
    pub fn new(backup: &'a State, sources: &'a [State]) -> Self {
        let mut states: Vec<&State> = std::iter::once(backup).chain(sources).collect();
        states.sort_by_key(|state| state.time);
        Self { backup, states }
    }

    /// Returns the sources that may have changes which the backup lacks, oldest first.
    pub fn news(&self) -> impl Iterator<Item = &'a State> + '_ {
        let is_news = |state: &&State| {
            !std::ptr::eq(*state, self.backup)
                && (state.time >= self.backup.time || !continues(self.backup, state))
        };
        self.states.iter().copied().filter(is_news)
    }
}

impl KeyVersion<'_> {
    /// Returns whether this version has replaced `other`.
    pub fn supersedes(&self, other: &Self) -> bool {
        // No change removes material that has encrypted. A later key without it is from old disks.
        let current = other.key.materials.get(other.key.current as usize);
        self.at > other.at
            && current.is_none_or(|current| self.key.material(&current.id).is_some())
            && continues(self.state, other.state)
    }
}

/// All versions of one key.
pub(super) struct KeyVersions<'a> {
    /// Oldest first.
    pub all: Vec<KeyVersion<'a>>,
    /// The last version of each sibling, oldest first.
    pub heads: Vec<KeyVersion<'a>>,
    pub newest: KeyVersion<'a>,
}

impl<'a> KeyVersions<'a> {
    pub fn new(all: Vec<KeyVersion<'a>>) -> Option<Self> {
        let is_head = |one: &KeyVersion<'a>| !all.iter().any(|other| other.supersedes(one));
        let mut heads: Vec<_> = all.iter().copied().filter(is_head).collect();
        // A key that has returned from another Region without its policy gives way to one with it.
        if heads.iter().any(|head| !head.key.is_closed()) {
            heads.retain(|head| !head.key.is_closed());
        }
        Some(Self { newest: *heads.last()?, heads, all })
    }

    /// Returns the newest value of a property, and whether siblings disagree about it. A value that
    /// one history is known to have replaced gives way, even if a newer sibling still has it.
    pub fn settle<T: PartialEq + ?Sized>(&self, of: impl Fn(&'a Key) -> &'a T) -> (&'a T, bool) {
        let is_replaced = |value: &T| {
            let mut with_it = self.all.iter().filter(|old| of(old.key) == value);
            with_it.any(|old| self.heads.iter().any(|it| it.supersedes(old) && of(it.key) != value))
        };
        let values = self.heads.iter().rev().map(|head| of(head.key));
        let mut standing = values.filter(|value| !is_replaced(value));
        match standing.next() {
            Some(newest) => (newest, standing.any(|other| other != newest)),
            None => (of(self.newest.key), true),
        }
    }
}
