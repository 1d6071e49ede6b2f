//! Joins what two states know of an object. No content is lost, and no revocation or destruction is undone,
//! except by the person who has brought the object back, or for a history that still uses it (`restore/objects.rs`).

use std::sync::Arc;

use keyward_model::Timestamp;

use super::Object;
use super::rows::TWIN_MARK;
use crate::identities::rows::is_disabled;
use crate::keys::KeysPart;
use crate::tx::Tx;

impl Object {
    /// Returns this object with all that `other` knows. `other_wins` decides about the attributes and the dates.
    fn joined(&self, other: &Self, other_wins: bool) -> Self {
        let (winner, loser) = if other_wins { (other, self) } else { (self, other) };
        let earliest = |one: Option<Timestamp>, other| one.into_iter().chain(other).min();
        let mut joined = winner.clone();
        if winner.is_purged() {
            (joined.content, joined.attributes) = (loser.content.clone(), loser.attributes.clone());
        }
        let (dates, lost) = (&mut joined.dates, loser.dates);
        dates.activation = dates.activation.or(lost.activation);
        dates.process_start = dates.process_start.or(lost.process_start);
        dates.protect_stop = dates.protect_stop.or(lost.protect_stop);
        if loser.is_revoked || dates.deactivation.is_none() {
            dates.deactivation = earliest(dates.deactivation, lost.deactivation);
        }
        joined.is_revoked |= loser.is_revoked;
        joined.compromised = earliest(joined.compromised, loser.compromised);
        for (history, other) in &loser.destroy_counts {
            let own = joined.destroy_counts.entry(*history).or_default();
            (own.total, own.lifted) = (own.total.max(other.total), own.lifted.max(other.lifted));
        }
        joined.destroyed = joined.destroyed.max(loser.destroyed);
        joined.changed = joined.changed.max(loser.changed);
        if !self.is_purged() {
            joined.content = self.content.clone();
        }
        Self {
            id: Arc::clone(&self.id),
            feed_index: self.feed_index,
            is_purged_elsewhere: self.is_purged_elsewhere
                && joined.destroy_counts == self.destroy_counts,
            ..joined
        }
    }

    /// Keeps the protect-stop and deactivation dates of `side` that have passed by `date`. No later
    /// change can have moved them.
    fn keep_ends(&mut self, side: &Self, date: Timestamp) {
        for (own, end) in [
            (&mut self.dates.protect_stop, side.dates.protect_stop),
            (&mut self.dates.deactivation, side.dates.deactivation),
        ] {
            *own = own.iter().copied().chain(end.filter(|it| *it <= date)).min();
        }
        self.is_revoked |= side.dates.deactivation.is_some_and(|it| it <= date);
    }

    /// Takes back the destructions that `other` knows, as if a person had brought the object back.
    pub(crate) fn lift_destructions_of(&mut self, other: &Self) {
        for (history, count) in &other.destroy_counts {
            let own = self.destroy_counts.entry(*history).or_default();
            own.total = own.total.max(count.total);
            own.lifted = own.total;
        }
    }

    /// Returns whether both rows come from one command. The log may have lost the content, but not its id.
    fn is_same(&self, other: &Self) -> bool {
        (self.created, self.form) == (other.created, other.form)
            && (self.is_purged() || other.is_purged() || self.content.id() == other.content.id())
    }
}

impl KeysPart {
    /// Returns this state's row for an object of another state, or else the id that it would get here.
    pub(crate) fn row_of(&self, other: &Object) -> Result<&Arc<Object>, Arc<str>> {
        let first = self.object(other.key, other.bound_id());
        let mut id = other.bound_id().to_owned();
        let mut row = first;
        loop {
            if let Some(own) = row.filter(|own| own.is_same(other)) {
                return Ok(own);
            }
            id = format!("{id}{TWIN_MARK}{}", other.created.0);
            row = self.object(other.key, &id);
            if row.is_none() {
                let keeps_id = first.is_none() && other.bound_id() == &*other.id;
                return Err(if keeps_id { Arc::clone(&other.id) } else { id.into() });
            }
        }
    }

    /// Returns the row that an object of another Region leads to, unless it changes nothing. That Region's
    /// clock decides nothing here: the wait for a purge begins `now`.
    pub(super) fn after_receiving(&self, other: &Object, now: Timestamp) -> Option<Object> {
        let own = match self.row_of(other) {
            Ok(own) => own,
            Err(id) => {
                return Some(Object {
                    id,
                    destroyed: now,
                    is_purged_elsewhere: false,
                    ..other.clone()
                });
            }
        };
        // Every Region picks the same winner.
        let [own_rank, other_rank] = [&**own, other]
            .map(|it| (it.revision, it.changed, it.revised_by, it.dates, &it.attributes));
        let mut joined = own.joined(other, other_rank > own_rank);
        if own.is_purged() && joined.is_destroyed() {
            return None;
        }
        joined.destroyed =
            if joined.destroy_counts == own.destroy_counts { own.destroyed } else { now };
        joined.is_purged_elsewhere |= other.is_purged()
            && joined.is_destroyed()
            && other.destroy_counts == joined.destroy_counts;
        (joined != **own).then_some(joined)
    }
}

impl Tx<'_, KeysPart> {
    /// Merges an object of another state of this Region, whose date is `date`. Returns its id here, if it is new.
    pub(crate) fn merge_object(&mut self, other: &Object, date: Timestamp) -> Option<Arc<str>> {
        // A replica may have missed that a date was moved.
        let knows_ends = self.state.writes_objects_of(other.key);
        let own = match self.state.row_of(other) {
            Ok(own) => Arc::clone(own),
            Err(id) => {
                let mut new = Object { id: Arc::clone(&id), ..other.clone() };
                if knows_ends {
                    new.keep_ends(other, date);
                }
                self.store_object(new);
                return (!other.is_purged()).then_some(id);
            }
        };
        let mut joined = own.joined(other, other.revision >= own.revision);
        if knows_ends {
            joined.keep_ends(&own, self.state.date());
            joined.keep_ends(other, date);
        }
        // Otherwise a person has brought it back in one history, after the destruction that the other has completed.
        let stays_purged = is_disabled(&joined.destroy_counts);
        match (own.is_purged(), other.is_purged()) {
            (true, is_purged) if is_purged || stays_purged => {}
            (false, true) if stays_purged => self.purge_object(joined),
            _ if joined != *own => self.store_object(joined),
            _ => {}
        }
        None
    }
}
