//! The order of the snapshots in a store. Ranks order its histories, and positions the snapshots of each.
//! A job never stores two branches under one history, because the Region begins a new one first.

use std::collections::BTreeMap;
use std::ops::Range;

use keyward_model::lineage::{HistoryId, JournalPosition, Place, Precedence, sort_by_precedence};

use crate::header::Branch;

/// The position of a snapshot or a part in the Region's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The history in which the file was made.
    pub history: HistoryId,
    /// The index of its last entry in the Region's log.
    pub applied: u64,
    /// The position in the journal. Absent before Region version 11.
    pub position: Option<JournalPosition>,
    /// The lineage of the file's state. Absent before Region version 18.
    pub branch: Option<Branch>,
}

impl Standing {
    /// Returns the number of its last change, or zero before Region version 11.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.position.map_or(0, |position| position.number)
    }

    /// Returns the rank of its history.
    #[must_use]
    pub fn rank(&self) -> Option<u64> {
        self.branch.map(|branch| branch.rank)
    }

    /// Returns its place in the order of a restore.
    #[must_use]
    pub fn precedence(&self) -> Option<Precedence> {
        let Branch { rank, stretch } = self.branch?;
        Some(Precedence { rank, number: self.number(), history: self.history, stretch })
    }

    /// Returns the file's place in the history, from which another state can tell whether it
    /// includes the file's changes.
    #[must_use]
    pub fn place(&self) -> Option<Place> {
        let stretch = self.branch.map(|branch| branch.stretch);
        Some(Place { history: self.history, position: self.position?, stretch })
    }
}

/// A snapshot in a [`Catalog`].
#[derive(Clone, Debug)]
pub struct Listed<T> {
    /// The object that represents the snapshot in the store.
    pub object: T,
    /// When it was taken. If the clocks were ahead then, the catalog gives it the time of its successor.
    pub taken_ms: i64,
    /// `None` if its header cannot be read. It then counts as a history of its own.
    pub standing: Option<Standing>,
}

impl<T> Listed<T> {
    /// Returns the number of its last change, or zero if that is unknown.
    pub fn number(&self) -> u64 {
        self.standing.map_or(0, |standing| standing.number())
    }

    /// Returns the rank of its history.
    pub fn rank(&self) -> Option<u64> {
        self.standing?.rank()
    }
}

/// The snapshots of a store, oldest first.
pub struct Catalog<T> {
    snapshots: Vec<Listed<T>>,
    /// The range of each history, oldest first.
    histories: Vec<Range<usize>>,
    by_id: BTreeMap<HistoryId, Range<usize>>,
}

impl<T> Catalog<T> {
    /// Orders snapshots. Those of one state keep their order.
    #[must_use]
    pub fn new(listed: Vec<Listed<T>>) -> Self {
        let (mut by_id, mut groups) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for snapshot in listed {
            match snapshot.standing {
                Some(standing) => by_id.entry(standing.history).or_default().push(snapshot),
                None => groups.push(vec![snapshot]),
            }
        }
        for mut history in by_id.into_values() {
            history.sort_by_key(|it| (it.number(), it.standing.map(|standing| standing.applied)));
            let mut next_ms = i64::MAX;
            for snapshot in history.iter_mut().rev() {
                next_ms = next_ms.min(snapshot.taken_ms);
                snapshot.taken_ms = next_ms;
            }
            groups.push(history);
        }
        sort_by_precedence(&mut groups, |all| {
            all.last()
                .map_or((None, 0), |it| (it.standing.and_then(|it| it.precedence()), it.taken_ms))
        });
        let mut catalog =
            Self { snapshots: Vec::new(), histories: Vec::new(), by_id: BTreeMap::new() };
        for group in groups {
            let range = catalog.snapshots.len()..catalog.snapshots.len() + group.len();
            catalog.by_id.extend(group[0].standing.map(|it| (it.history, range.clone())));
            catalog.histories.push(range);
            catalog.snapshots.extend(group);
        }
        catalog
    }

    /// Returns all snapshots, oldest first.
    #[must_use]
    pub fn snapshots(&self) -> &[Listed<T>] {
        &self.snapshots
    }

    /// Returns the snapshots of one history, oldest first.
    #[must_use]
    pub fn of_history(&self, history: &HistoryId) -> &[Listed<T>] {
        self.by_id.get(history).map_or(&[], |range| &self.snapshots[range.clone()])
    }

    /// Returns the last snapshot of each history, newest first.
    pub fn ends(&self) -> impl Iterator<Item = &Listed<T>> {
        self.histories.iter().rev().map(|range| &self.snapshots[range.end - 1])
    }

    /// Returns the index of the last snapshot before a change.
    #[must_use]
    pub fn index_before(&self, history: &HistoryId, number: u64) -> Option<usize> {
        let earlier = self.of_history(history).partition_point(|it| it.number() < number);
        Some(self.by_id.get(history)?.start + earlier.checked_sub(1)?)
    }

    /// Notes when a change was stored, so that no snapshot before it has a later time.
    pub fn note_change(&mut self, history: &HistoryId, number: u64, taken_ms: i64) {
        let Some((last, all)) = self.index_before(history, number).zip(self.by_id.get(history))
        else {
            return;
        };
        let earlier = self.snapshots[all.start..=last].iter_mut().rev();
        earlier.take_while(|it| it.taken_ms > taken_ms).for_each(|it| it.taken_ms = taken_ms);
    }

    /// Returns the last snapshot from that time or earlier.
    #[must_use]
    pub fn at(&self, ms: i64) -> Option<&Listed<T>> {
        self.snapshots.iter().filter(|it| it.taken_ms <= ms).max_by_key(|it| it.taken_ms)
    }

    /// Returns whether the newest snapshot was chosen by timestamps alone, because a history has no
    /// rank.
    #[must_use]
    pub fn is_guessed(&self) -> bool {
        self.ends().take(2).any(|end| end.rank().is_none()) && self.histories.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot whose name is its history and the number of its last change.
    fn listed(name: (u8, u64), rank: Option<u64>, taken_ms: i64) -> Listed<(u8, u64)> {
        let standing = Standing {
            history: [name.0; 16],
            applied: 0,
            position: Some(JournalPosition { number: name.1, mark: 0 }),
            branch: rank.map(|rank| Branch { rank, stretch: 0 }),
        };
        Listed { object: name, taken_ms, standing: Some(standing) }
    }

    fn names(catalog: &Catalog<(u8, u64)>) -> Vec<(u8, u64)> {
        catalog.snapshots().iter().map(|it| it.object).collect()
    }

    #[test]
    fn no_times_change_the_order_of_ranked_snapshots() {
        let order = [((9, 1), 1), ((9, 5), 1), ((2, 2), 2), ((2, 3), 2), ((5, 1), 7)];
        for times in 0..5_i64.pow(5) {
            let all = (0..)
                .zip(order)
                .map(|(at, (name, rank))| listed(name, Some(rank), times / 5_i64.pow(at) % 5));
            let catalog = Catalog::new(all.collect::<Vec<_>>().into_iter().rev().collect());
            assert_eq!(names(&catalog), order.map(|(name, _)| name));
            assert!(!catalog.is_guessed());
        }
    }

    #[test]
    fn no_times_change_the_order_of_histories_with_the_same_rank() {
        for [first_ms, second_ms] in [[10, 20], [20, 10]] {
            let all = [listed((1, 9), Some(2), first_ms), listed((2, 4), Some(2), second_ms)];
            assert_eq!(names(&Catalog::new(all.into())), [(2, 4), (1, 9)]);
        }
    }

    #[test]
    fn an_upgrade_that_was_taken_back_is_placed_by_its_time_and_that_is_a_guess() {
        let all = [listed((1, 1), None, 10), listed((1, 9), Some(1), 20), listed((2, 2), None, 30)];
        let catalog = Catalog::new(all.into());
        assert_eq!(names(&catalog), [(1, 1), (1, 9), (2, 2)]);
        assert!(catalog.is_guessed());
    }

    #[test]
    fn a_snapshot_from_the_future_has_the_time_of_what_follows_it() {
        let times = [(1, 10), (2, 9000), (3, 30), (4, 9000)];
        let mut catalog = Catalog::new(times.map(|(it, ms)| listed((1, it), Some(1), ms)).into());
        catalog.note_change(&[1; 16], 5, 50);
        let chosen = [9, 29, 30, 50].map(|ms| catalog.at(ms).map(|it| it.number()));
        assert_eq!(chosen, [None, Some(1), Some(3), Some(4)]);
    }
}
