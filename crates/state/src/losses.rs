//! The periods in which a node counted calls that never reached the totals of usage.
//!
//! With each head of its audit chain, a node says since when it has calls that it has not sent. They
//! are lost if its next head is from another run, or if it is removed. So a loss is known even if the
//! node never returns, and a node without calls commits nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{NodeId, Timestamp};
use keyward_usage::{Gap, GapKind, time_text};
use serde::{Deserialize, Serialize};

use crate::apply::Tx;
use crate::audit_chain::AuditCommit;
use crate::state::State;
use crate::store::Table;
use crate::usage::META_USAGE;
use crate::{RegionVersion, codec};

/// The most losses that are kept. Beyond that, the two oldest become one.
const LOSSES_MAX: usize = 200;

/// A node that works sends its calls each minute.
const OVERDUE_MS: i64 = 120_000;

/// A period in which calls are missing, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The node. `None` if this stands for several losses.
    pub node: Option<NodeId>,
    /// Whether the node left the Region. Otherwise it has started again.
    pub was_removed: bool,
    /// The start, in Region time.
    pub since: Timestamp,
    /// The end, inclusive.
    pub until: Timestamp,
}

impl Loss {
    /// Describes the loss for a report.
    #[must_use]
    pub fn gap(&self) -> Gap {
        let node = self.node.map_or("several nodes".to_owned(), |node| format!("node {node}"));
        let (kind, what) = match self.was_removed {
            true => (GapKind::FormerMember, format!("{node} is a former member")),
            false => (GapKind::Crash, format!("{node} crashed or stopped without a majority")),
        };
        let (since, until) = (time_text(self.since), time_text(self.until));
        let message = format!(
            "{what}, so calls from {since} to {until} may be missing. The audit trail has them"
        );
        Gap::new(kind, self.node, message)
            .during(Some(self.since), Some(Timestamp(self.until.0.saturating_add(1))))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Losses {
    /// From when on losses are noted. `None` before the first head of Region version 6.
    noted_since: Option<Timestamp>,
    /// For each member, the wall-clock time of its oldest call that it has not sent.
    unsent: BTreeMap<NodeId, Option<Timestamp>>,
    /// The oldest first.
    past: Vec<Loss>,
}

impl Losses {
    fn add(&mut self, loss: Loss) {
        self.past.push(loss);
        if self.past.len() > LOSSES_MAX {
            let (oldest, next) = (self.past.remove(0), &mut self.past[0]);
            let (since, until) = (oldest.since.min(next.since), oldest.until.max(next.until));
            *next = Loss { node: None, was_removed: false, since, until };
        }
    }
}

impl State {
    /// Returns the periods in which calls may be missing from the totals of usage.
    pub fn losses(&self) -> impl Iterator<Item = Loss> {
        self.usage.progress.losses.past.iter().copied().chain(self.losses_of_removed(self.time))
    }

    /// Returns the time before which no losses were noted. `None` if none are noted yet.
    #[must_use]
    pub fn losses_noted_since(&self) -> Option<Timestamp> {
        let is_new = self.version() >= RegionVersion::SAFE_RETRIES && self.audit_chains.is_empty();
        self.usage.progress.losses.noted_since.or(is_new.then_some(Timestamp(0)))
    }

    /// Returns the members that have calls which they have not sent, and the wall-clock time of the
    /// oldest.
    pub fn unsent_calls(&self) -> impl Iterator<Item = (NodeId, Timestamp)> {
        self.usage
            .progress
            .losses
            .unsent
            .iter()
            .filter_map(|(node, since)| Some((*node, (*since)?)))
    }

    /// Describes the uses of keys after `last` that the Region may not know. A node that starts again
    /// finds its own in its audit trail. `wall_now` is the wall-clock time.
    #[must_use]
    pub fn unknown_key_uses(&self, last: Timestamp, wall_now: Timestamp) -> Vec<String> {
        let lost = self
            .losses()
            .filter(|loss| loss.until > last && (loss.was_removed || loss.node.is_none()));
        let overdue = self
            .unsent_calls()
            .filter(|(_, since)| wall_now.0.saturating_sub(since.0) > OVERDUE_MS);
        let overdue = overdue.map(|(node, since)| {
            format!("node {node} has not reported its calls since {}", time_text(since))
        });
        lost.map(|loss| loss.gap().message).chain(overdue).collect()
    }

    fn in_region_time(&self, wall: Timestamp) -> Timestamp {
        Timestamp(wall.0.saturating_add(self.clock_offset_ms))
    }

    /// A node may have served calls after its last head, so each removal counts as a loss.
    fn losses_of_removed(&self, until: Timestamp) -> impl Iterator<Item = Loss> {
        let members = self.usage.progress.losses.unsent.iter();
        let removed =
            members.filter(|(node, _)| self.was_removed(**node) || self.lost.contains_key(node));
        removed.map(move |(node, unsent)| {
            let last_head = self.audit_chains.get(node).and_then(|chain| chain.heads.last());
            let unsent = unsent.map(|since| self.in_region_time(since));
            let since = unsent.or(last_head.map(|head| head.committed)).unwrap_or(until);
            Loss { node: Some(*node), was_removed: true, since: since.min(until), until }
        })
    }
}

impl Tx<'_> {
    /// Notes what a valid commit says about calls. The state does not have its head yet.
    pub(crate) fn note_losses(&mut self, commit: &AuditCommit) {
        let (state, node) = (&*self.state, commit.node);
        if state.version() < RegionVersion::SAFE_RETRIES {
            return;
        }
        let mut losses = state.usage.progress.losses.clone();
        losses.noted_since = state.losses_noted_since().or(Some(self.now));
        for loss in state.losses_of_removed(self.now) {
            losses.unsent.retain(|node, _| Some(*node) != loss.node);
            losses.add(loss);
        }
        let earlier = losses.unsent.insert(node, commit.unsent_since).flatten();
        let last_head = state.audit_chains.get(&node).and_then(|chain| chain.heads.last());
        if last_head.is_none_or(|head| head.run != commit.run) {
            let unsent = earlier
                .zip(last_head)
                .map(|(since, head)| [state.in_region_time(since), head.committed]);
            let adopted = commit
                .adopted_calls
                .map(|(first, last)| [first, last].map(|at| state.in_region_time(at)));
            let times = || unsent.into_iter().chain(adopted).flatten();
            if let Some((since, until)) = times().min().zip(times().max()) {
                losses.add(Loss { node: Some(node), was_removed: false, since, until });
            }
        }
        if losses != state.usage.progress.losses {
            let progress = &mut self.state.usage.progress;
            Arc::make_mut(progress).losses = losses;
            self.batch.put(Table::Meta, META_USAGE, codec::encode(progress));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_losses_are_merged_and_not_forgotten() {
        let mut losses = Losses::default();
        for at in (0..1000).map(Timestamp) {
            losses.add(Loss { node: Some(1), was_removed: false, since: at, until: at });
        }
        let Loss { node, since, until, .. } = losses.past[0];
        assert_eq!((losses.past.len(), node, since.0), (LOSSES_MAX, None, 0));
        assert_eq!(losses.past[1].since.0, until.0 + 1);
    }
}
