//! The periods in which a node counted calls that never reached the totals of usage.
//!
//! With each head of its audit chain, a node says since when it has calls that it has not sent. They
//! are lost if its next head is from another run, or if it is removed. So a loss is known even if the
//! node never returns, and a node without calls commits nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{NodeId, RegionVersion, Timestamp};
use keyward_usage::{Gap, GapKind, time_text};
use serde::{Deserialize, Serialize};

use super::audit_chain::AuditCommit;
use crate::records::RecordsPart;
use crate::records::usage::UsageRow;
use crate::tx::Tx;

/// The most losses that are kept. Beyond that, the two oldest become one.
const LOSSES_MAX: usize = 200;
/// The age at which a node's unsent calls are overdue. A healthy node sends them every minute.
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
    /// The end by the wall clock, as in audit records. `until` does not tell it, because the clock of a
    /// development Region can be advanced at any time.
    pub wall_until: Timestamp,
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
            "{what}, so calls from {since} to {until} may be missing. A search of the audit trail shows which were recorded"
        );
        Gap::new(kind, self.node, message)
            .during(Some(self.since), Some(Timestamp(self.until.0.saturating_add(1))))
    }
}

/// What the last head of a member says about its calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Unsent {
    /// The wall-clock time of its oldest call that it has not sent.
    since: Option<Timestamp>,
    /// The Region's clock offset was at least this at each call that it has not sent.
    least_offset_ms: i64,
    /// The Region's clock offset at that head.
    head_offset_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Losses {
    /// The time since which losses are recorded. `None` before the first head of Region version 6.
    noted_since: Option<Timestamp>,
    /// An entry for each member that has an audit chain.
    unsent: BTreeMap<NodeId, Unsent>,
    /// The past losses, oldest first.
    past: Vec<Loss>,
}

impl Losses {
    fn add(&mut self, loss: Loss) {
        self.past.push(loss);
        if self.past.len() > LOSSES_MAX {
            let (oldest, next) = (self.past.remove(0), &mut self.past[0]);
            let (since, until) = (oldest.since.min(next.since), oldest.until.max(next.until));
            let wall_until = oldest.wall_until.max(next.wall_until);
            *next = Loss { node: None, was_removed: false, since, until, wall_until };
        }
    }
}

fn shifted(time: Timestamp, ms: i64) -> Timestamp {
    Timestamp(time.0.saturating_add(ms))
}

impl RecordsPart {
    /// Returns the periods in which calls may be missing from the totals of usage.
    pub fn losses(&self) -> impl Iterator<Item = Loss> {
        self.usage.progress.losses.past.iter().copied().chain(self.losses_of_removed(self.date()))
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
            .filter_map(|(node, unsent)| Some((*node, unsent.since?)))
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

    /// Returns a wall-clock time by which a node had been removed. `None` if none is known.
    #[must_use]
    pub fn removed_by(&self, node: NodeId) -> Option<Timestamp> {
        if !self.was_removed(node) {
            return None;
        }
        if let Some(loss) = self.losses().find(|loss| loss.was_removed && loss.node == Some(node)) {
            return Some(loss.wall_until);
        }
        // The node left before losses were recorded, or its loss was merged with others. Region
        // time is never behind the wall clock.
        let noted = self.usage.progress.losses.noted_since?;
        let merged = self.losses().filter(|loss| loss.node.is_none());
        // A node of another history may have served until this one began.
        let began = self.history_start.iter().filter(|_| self.lost.contains_key(&node));
        let began = began.map(|start| shifted(start.began, -self.clock_offset_ms));
        let latest = merged.map(|loss| loss.wall_until).chain(began).fold(noted, Timestamp::max);
        Some(latest.min(shifted(self.date(), -self.clock_offset_ms)))
    }

    /// Returns the wall-clock time of a node's last head. It can be too late, but not too early.
    #[must_use]
    pub fn last_head_time(&self, node: NodeId) -> Option<Timestamp> {
        let unsent = self.usage.progress.losses.unsent.get(&node).copied().unwrap_or_default();
        let head = self.audit_chains.get(&node)?.heads.last()?;
        Some(shifted(head.committed, -unsent.head_offset_ms))
    }

    pub(super) fn has_left(&self, node: NodeId) -> bool {
        self.was_removed(node) || self.lost.contains_key(&node)
    }

    /// A node may have served calls after its last head, so each removal counts as a loss.
    fn losses_of_removed(&self, until: Timestamp) -> impl Iterator<Item = Loss> {
        let members = self.usage.progress.losses.unsent.iter();
        let removed = members.filter(|(node, _)| self.has_left(**node));
        removed.map(move |(node, unsent)| {
            let last_head = self.audit_chains.get(node).and_then(|chain| chain.heads.last());
            let unsent = unsent.since.map(|since| shifted(since, unsent.least_offset_ms));
            let since = unsent.or(last_head.map(|head| head.committed)).unwrap_or(until);
            let (since, wall_until) = (since.min(until), shifted(until, -self.clock_offset_ms));
            Loss { node: Some(*node), was_removed: true, since, until, wall_until }
        })
    }
}

impl Tx<'_, RecordsPart> {
    /// Notes what a valid commit says about calls. The state does not have its head yet.
    pub(super) fn note_losses(&mut self, commit: &AuditCommit) {
        let (state, node) = (&*self.state, commit.node);
        if state.version() < RegionVersion::SAFE_RETRIES {
            return;
        }
        let mut losses = state.usage.progress.losses.clone();
        losses.noted_since = state.losses_noted_since().or(Some(self.date()));
        for loss in state.losses_of_removed(self.date()) {
            losses.unsent.retain(|node, _| Some(*node) != loss.node);
            losses.add(loss);
        }
        // The removal of a member must be noted even if it commits no further head.
        for member in state.audit_chains.keys().filter(|member| !state.has_left(**member)) {
            losses.unsent.entry(*member).or_default();
        }
        let (earlier, offset_ms) =
            (losses.unsent.get(&node).copied().unwrap_or_default(), state.clock_offset_ms);
        let last_head = state.audit_chains.get(&node).and_then(|chain| chain.heads.last());
        if last_head.is_none_or(|head| head.run != commit.run) {
            let unsent = earlier.since.zip(state.last_head_time(node));
            let times =
                || unsent.into_iter().chain(commit.adopted_calls).flat_map(<[Timestamp; 2]>::from);
            if let Some((first, wall_until)) = times().min().zip(times().max()) {
                // The clock may have been advanced meanwhile, so each end takes the wider offset.
                let last_offset_ms =
                    commit.adopted_calls.map_or(earlier.head_offset_ms, |_| offset_ms);
                let since = shifted(first, earlier.least_offset_ms);
                let until = shifted(wall_until, last_offset_ms);
                losses.add(Loss { node: Some(node), was_removed: false, since, until, wall_until });
            }
        }
        let least_offset_ms = commit.unsent_since.map_or(offset_ms, |_| earlier.least_offset_ms);
        let unsent =
            Unsent { since: commit.unsent_since, least_offset_ms, head_offset_ms: offset_ms };
        losses.unsent.insert(node, unsent);
        if losses != state.usage.progress.losses {
            let progress = &mut self.state.usage.progress;
            Arc::make_mut(progress).losses = losses;
            self.batch.put::<UsageRow>(progress);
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
            losses.add(Loss {
                node: Some(1),
                was_removed: false,
                since: at,
                until: at,
                wall_until: at,
            });
        }
        let Loss { node, since, until, .. } = losses.past[0];
        assert_eq!((losses.past.len(), node, since.0), (LOSSES_MAX, None, 0));
        assert_eq!(losses.past[1].since.0, until.0 + 1);
    }
}
