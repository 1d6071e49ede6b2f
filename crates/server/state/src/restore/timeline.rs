//! The order of the backup and its sources, which their lineages decide. Two states of which neither has
//! followed from the other are *siblings*: each may have changes that the other lacks.

use keyward_model::Timestamp;

use super::guesses;
use crate::keys::rows::Key;
use crate::state::State;

/// The backup and the states of its sources, oldest first.
pub(super) struct Timeline<'a> {
    pub backup: &'a State,
    pub states: Vec<&'a State>,
    news: Vec<&'a State>,
}

/// A key, as one state of a [`Timeline`] has it.
#[derive(Clone, Copy)]
pub(super) struct KeyVersion<'a> {
    /// The index of the state in the timeline.
    pub at: usize,
    pub state: &'a State,
    pub key: &'a Key,
}

/// Sorts states so that none comes before one that it has followed from, or has merged.
pub(super) fn sort(states: &mut [&State]) {
    keyward_model::lineage::sort_by_precedence(states, |it| {
        (it.precedence(), (it.time, it.journal().changes.total))
    });
}

/// Returns whether `later` has all changes of `earlier`.
pub(super) fn continues(later: &State, earlier: &State) -> bool {
    match earlier.place().filter(|place| place.stretch.is_some()) {
        Some(place) => later.has_passed(&place),
        None => guesses::continues(later, earlier),
    }
}

/// Returns whether `state` certainly has a change that `other` has from that time.
pub(super) fn has_change(state: &State, other: &State, made: Timestamp) -> bool {
    let shared = state.shared_until(other, false);
    continues(state, other)
        || shared.map_or_else(|| guesses::share(state, other, made), |until| made <= until)
}

impl State {
    /// Returns whether this state can have known a row that `other` has from that time.
    pub(super) fn has_seen(&self, other: &Self, created: Timestamp) -> bool {
        match self.shared_until(other, false) {
            Some(until) => created <= until || continues(self, other),
            None => guesses::has_seen(self, created),
        }
    }

    /// Like `has_seen`, for a grant or an alias, which a restore also takes from its sources.
    pub(super) fn may_have_had(&self, other: &Self, created: Timestamp) -> bool {
        self.shared_until(other, true).map_or(created < self.time, |until| created <= until)
    }
}

impl<'a> Timeline<'a> {
    pub fn new(backup: &'a State, sources: &'a [State]) -> Self {
        let mut states: Vec<&State> = std::iter::once(backup).chain(sources).collect();
        sort(&mut states);
        let is_news = |state: &&State| {
            !std::ptr::eq(*state, backup) && (!continues(backup, state) || continues(state, backup))
        };
        Self { backup, news: states.iter().copied().filter(is_news).collect(), states }
    }

    /// Returns the sources that may have changes which the backup lacks, oldest first.
    pub fn news(&self) -> impl Iterator<Item = &'a State> + '_ {
        self.news.iter().copied()
    }

    /// Returns the backup and the sources that may have changes which it lacks, oldest first.
    pub fn backup_and_news(&self) -> impl Iterator<Item = &'a State> + '_ {
        let counts =
            |state: &&State| self.news().chain([self.backup]).any(|it| std::ptr::eq(it, *state));
        self.states.iter().copied().filter(counts)
    }

    pub fn newest(&self) -> &'a State {
        self.states.last().copied().unwrap_or(self.backup)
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
    /// All versions, oldest first.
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
