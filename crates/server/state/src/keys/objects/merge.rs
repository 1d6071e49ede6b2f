//! Joins what two states know of an object. No content is lost, and no revocation or destruction is undone,
//! except by the person who has brought the object back.

use std::sync::Arc;

use keyward_model::Timestamp;

use super::Object;
use super::rows::TWIN_MARK;
use crate::identities::rows::is_disabled;
use crate::keys::KeysPart;
use crate::tx::Tx;

impl Object {
    /// Returns this object, revoked if its deactivation has passed at this date. No later change can have moved that.
    fn as_of(&self, date: Timestamp) -> Self {
        let has_ended = self.dates.deactivation.is_some_and(|it| it <= date);
        Self { is_revoked: self.is_revoked || has_ended, ..self.clone() }
    }

    /// Returns this object with the changes of `later`.
    fn joined(&self, later: &Self) -> Self {
        let mut joined = if later.revision >= self.revision { later.clone() } else { self.clone() };
        for side in [self, later] {
            let (own, other) = (&mut joined.dates, side.dates);
            joined.is_revoked |= side.is_revoked;
            joined.compromised = joined.compromised.or(side.compromised);
            own.activation = own.activation.or(other.activation);
            own.process_start = own.process_start.or(other.process_start);
            own.protect_stop = own.protect_stop.into_iter().chain(other.protect_stop).min();
            let binding =
                other.deactivation.filter(|_| side.is_revoked || own.deactivation.is_none());
            own.deactivation = own.deactivation.into_iter().chain(binding).min();
            for (history, other) in &side.destroy_counts {
                let own = joined.destroy_counts.entry(*history).or_default();
                (own.total, own.lifted) =
                    (own.total.max(other.total), own.lifted.max(other.lifted));
            }
            joined.destroyed = joined.destroyed.max(side.destroyed);
            joined.changed = joined.changed.max(side.changed);
        }
        joined
    }

    /// Returns whether both rows come from one command.
    fn is_same(&self, other: &Self) -> bool {
        match self.is_purged() || other.is_purged() {
            true => (self.created, self.form) == (other.created, other.form),
            false => self.content == other.content,
        }
    }
}

impl Tx<'_, KeysPart> {
    /// Merges an object of another state, whose date is `date`. Returns its id here, if it is new.
    pub(crate) fn merge_object(&mut self, other: &Object, date: Timestamp) -> Option<Arc<str>> {
        let mut other = other.as_of(date);
        if self.state.object(other.key, &other.id).is_some_and(|own| !own.is_same(&other)) {
            other.id = format!("{}{TWIN_MARK}{}", other.id, other.created.0).into();
            return self.merge_object(&other, date);
        }
        let Some(own) = self.state.object(other.key, &other.id).cloned() else {
            let id = (!other.is_purged()).then(|| other.id.clone());
            self.put_object(other);
            return id;
        };
        let joined = own.as_of(self.state.date()).joined(&other);
        match (own.is_purged(), other.is_purged()) {
            // A person has brought it back in one history, after the destruction that the other has completed.
            (true, false) | (false, true) if !is_disabled(&joined.destroy_counts) => {
                let kept = if own.is_purged() { &other } else { &*own };
                self.put_object(Object {
                    content: kept.content.clone(),
                    attributes: kept.attributes.clone(),
                    ..joined
                });
            }
            (true, _) => {}
            (false, true) => self.purge_object(joined),
            (false, false) if joined != *own => self.put_object(joined),
            (false, false) => {}
        }
        None
    }
}
