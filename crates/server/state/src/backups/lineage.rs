//! The lineage of a state: all that it has followed from, and all that it has merged
//! (`docs/decisions/0036-histories.md`). It orders states without a clock.
//!
//! A *stretch* has the changes that one leader has made in one term and one history. Old disks repeat the
//! numbers of changes, but they need a start, and so begin another stretch. So a state has a change if it has
//! its stretch, up to its number.

use std::io;
use std::sync::Arc;

use keyward_model::lineage::{HistoryId, Place, Precedence};
use keyward_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::backups::BackupsPart;
use crate::codec;
use crate::store::StoreSnapshot;
use crate::tables::{Schema, meta_row};
use crate::tx::Tx;

/// The maximum length of each list of stretches. The last stretch of a history is dropped last.
const STRETCHES_MAX: usize = 1024;

/// How many ends of audit trails a lineage keeps.
const TRAIL_ENDS_MAX: usize = 256;

/// The part of a stretch that a state contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stretch {
    history: HistoryId,
    id: u64,
    /// The number of the last change.
    last: u64,
    /// The stamp of that change.
    until: Timestamp,
}

impl Stretch {
    fn has(&self, place: &Place) -> bool {
        (self.history, Some(self.id)) == (place.history, place.stretch)
            && place.position.number <= self.last
    }
}

/// A position in an audit trail. No restore needs to read this record again, or an earlier one of
/// its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrailEnd {
    /// The node that has written it.
    pub node: NodeId,
    /// The sequence number of the record.
    pub sequence: u64,
    /// The chain hash of the record.
    pub hash: [u8; 32],
}

/// The ancestry of a state: the changes that it descends from or has merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLineage {
    /// Above the rank of every other history that this one has learned of.
    #[serde(with = "codec::Requires::<18>")]
    pub rank: u64,
    /// The stretch of the last change.
    pub stretch: u64,
    history: HistoryId,
    /// The [`crate::Envelope::writer`] of that stretch.
    writer: u64,
    /// The stretches before it, oldest first.
    past: Vec<Stretch>,
    /// The stretches whose keys and revocations restores have merged.
    merged: Vec<Stretch>,
    /// How far restores have read the trails of lost nodes, and acted on them.
    trail_ends: Vec<TrailEnd>,
}

pub(crate) fn read_lineage(rows: &dyn StoreSnapshot) -> io::Result<Option<StateLineage>> {
    LineageRow::read(rows, &())
}

meta_row! {
    LineageRow: "lineage" in backups::BackupsPart, since STORE_RECORDS, backup AtOnce;
    fn put_lineage(StateLineage) = |part, row| part.lineage = Some(Arc::new(row))
}

fn thin(stretches: &mut Vec<Stretch>) {
    while stretches.len() > STRETCHES_MAX {
        let inner = stretches.windows(2).position(|pair| pair[0].history == pair[1].history);
        stretches.remove(inner.unwrap_or(0));
    }
}

impl BackupsPart {
    /// Returns the rank of the state's history. `None` before Region version 18.
    #[must_use]
    pub fn rank(&self) -> Option<u64> {
        self.lineage.as_ref().map(|lineage| lineage.rank)
    }

    /// Returns the state's place in the order of a restore. `None` before Region version 18.
    #[must_use]
    pub fn precedence(&self) -> Option<Precedence> {
        let StateLineage { rank, history, stretch, .. } = *self.lineage.as_deref()?;
        Some(Precedence { rank, number: self.journal().changes.total, history, stretch })
    }

    /// Returns where the state stands. `None` before Region version 11.
    #[must_use]
    pub fn place(&self) -> Option<Place> {
        let (position, lineage) = (self.journal().head(), self.lineage.as_deref());
        let history = lineage.map_or(self.history_id(), |it| it.history);
        let stretch = lineage.map(|it| it.stretch);
        (position.number > 0).then_some(Place { history, position, stretch })
    }

    /// Returns whether this state is the one at a place, or has followed from it.
    #[must_use]
    pub fn has_passed(&self, place: &Place) -> bool {
        self.journal().head() == place.position || self.line().any(|it| it.has(place))
    }

    /// Returns whether this state has the keys and revocations of the one at a place.
    #[must_use]
    pub fn includes(&self, place: &Place) -> bool {
        self.has_passed(place)
            || self.merged_stretches().any(|it| it.has(place))
            || self.journal().restored.contains(&place.position)
    }

    /// Returns whether this state is certain to lack the change at a place. It is not if it has no lineage,
    /// or if that has grown too long to have all stretches.
    #[must_use]
    pub fn lacks(&self, place: &Place) -> bool {
        let may_have_dropped = |all: &[Stretch]| {
            all.len() >= STRETCHES_MAX
                && all
                    .iter()
                    .any(|it| it.history == place.history && it.last >= place.position.number)
        };
        let lineage = self.lineage.as_deref();
        !self.includes(place)
            && lineage
                .is_some_and(|it| !may_have_dropped(&it.past) && !may_have_dropped(&it.merged))
    }

    /// Returns the records of a node up to which its trail can show no change that this state lacks. A
    /// node commits a head after the changes that it covers.
    pub fn trail_ends(&self, node: NodeId) -> impl Iterator<Item = TrailEnd> + '_ {
        let heads = self.audit_chains().get(&node).into_iter().flat_map(|chain| &chain.heads);
        let heads = heads.map(move |it| TrailEnd { node, sequence: it.sequence, hash: it.hash });
        heads.chain(self.read_trail_ends().filter(move |it| it.node == node))
    }

    pub(crate) fn read_trail_ends(&self) -> impl Iterator<Item = TrailEnd> + '_ {
        self.lineage.iter().flat_map(|lineage| lineage.trail_ends.iter().copied())
    }

    /// Returns whether both states have followed from the one at a place, and from no later one.
    #[must_use]
    pub fn parts_at(&self, other: &Self, place: &Place) -> bool {
        let theirs: Vec<Stretch> = other.line().collect();
        let shared = self.line().filter_map(|own| {
            let same = theirs.iter().find(|it| (it.history, it.id) == (own.history, own.id))?;
            Some((own.history, Some(own.id), own.last.min(same.last)))
        });
        shared.last() == Some((place.history, place.stretch, place.position.number))
    }

    /// Returns the stamp up to which this state and `other` have had the same rows, if their lineages say
    /// so. With `or_merged`, that includes what either has merged.
    pub(crate) fn shared_until(&self, other: &Self, or_merged: bool) -> Option<Timestamp> {
        let [own, theirs] = [self, other].map(|state| -> Vec<Stretch> {
            state.line().chain(state.merged_stretches().filter(|_| or_merged)).collect()
        });
        let shared = own.iter().flat_map(|own| {
            let same = theirs.iter().filter(|it| (it.history, it.id) == (own.history, own.id));
            same.map(|it| it.until.min(own.until))
        });
        shared.max()
    }

    /// Returns the stretches that lead to this state, oldest first.
    fn line(&self) -> impl Iterator<Item = Stretch> + '_ {
        let (last, until) = (self.journal().changes.total, self.journal().stamp);
        self.lineage.iter().flat_map(move |lineage| {
            let own = Stretch { history: lineage.history, id: lineage.stretch, last, until };
            lineage.past.iter().copied().chain([own])
        })
    }

    fn merged_stretches(&self) -> impl Iterator<Item = Stretch> + '_ {
        self.lineage.iter().flat_map(|lineage| lineage.merged.iter().copied())
    }
}

impl Tx<'_, BackupsPart> {
    /// Begins a stretch if the next change, which gets `mark`, has another writer or history than the last
    /// one.
    pub(crate) fn note_stretch(&mut self, mark: u64, writer: u64) {
        let (history, known) = (self.state.history_id(), self.state.lineage.as_deref());
        if known.is_some_and(|it| (it.history, it.writer) == (history, writer)) {
            return;
        }
        let mut lineage = known.cloned().unwrap_or_default();
        lineage.past = self.state.line().collect();
        thin(&mut lineage.past);
        let is_new_history = known.is_none_or(|it| it.history != history);
        let rank = lineage.rank.saturating_add(is_new_history.into());
        self.put_lineage(StateLineage { rank, stretch: mark ^ writer, history, writer, ..lineage });
    }

    /// Raises the rank to at least `rank`.
    pub(crate) fn raise_rank(&mut self, rank: u64) {
        if let Some(lineage) = self.state.lineage.as_deref().filter(|it| it.rank < rank) {
            self.put_lineage(StateLineage { rank, ..lineage.clone() });
        }
    }

    /// Notes that the Region has the keys and revocations of a state, and of those before it.
    pub(crate) fn note_merged(&mut self, source: &BackupsPart) {
        self.note_restored([source.journal().head()].into_iter());
        let Some(mut lineage) = self.state.lineage.as_deref().cloned() else { return };
        let own: Vec<Stretch> = self.state.line().collect();
        for new in source.line() {
            let is_same = |it: &Stretch| (it.history, it.id) == (new.history, new.id);
            if !own.iter().chain(&lineage.merged).any(|it| is_same(it) && it.last >= new.last) {
                lineage.merged.retain(|it| !is_same(it));
                lineage.merged.push(new);
            }
        }
        thin(&mut lineage.merged);
        self.put_lineage(lineage);
    }

    /// Notes how far a restore has read trails, so that no later one disables the same keys again.
    pub(crate) fn note_trail_ends(&mut self, ends: impl Iterator<Item = TrailEnd>) {
        let Some(mut lineage) = self.state.lineage.as_deref().cloned() else { return };
        for end in ends {
            lineage.trail_ends.retain(|it| *it != end);
            lineage.trail_ends.push(end);
        }
        lineage.trail_ends.drain(..lineage.trail_ends.len().saturating_sub(TRAIL_ENDS_MAX));
        self.put_lineage(lineage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_lineage_keeps_where_it_has_left_each_history() {
        let stretch =
            |id| Stretch { history: [(id / 100) as u8; 16], id, last: id, until: Timestamp(0) };
        let mut all: Vec<_> = (0..3000).map(stretch).collect();
        thin(&mut all);
        assert_eq!(all.len(), STRETCHES_MAX);
        assert!((0..30).all(|history| all.contains(&stretch(100 * history + 99))));
    }
}
