//! Records who has made the changes whose calls went to another node, or to a run of this one that may
//! have ended before their records (`docs/decisions/0038-authors-of-changes.md`).

use std::collections::VecDeque;

use keyward_audit::{Record, Value};
use keyward_raft::NodeEnv;
use keyward_state::AuthoredChange;
use keyward_trail::Trail;

use super::Trails;

/// How far this node's trail covers the [`AuthoredChange`]s.
#[derive(Default)]
pub(super) struct RecordedAuthors {
    /// The last change that this run has dealt with.
    seen: u64,
    /// The numbers and ids of the seen changes whose own calls have yet to record them.
    in_flight: VecDeque<(u64, [u8; 16])>,
    /// The sequence number of a record, and the last change that the trail covers up to it.
    marks: VecDeque<(u64, u64)>,
}

impl RecordedAuthors {
    /// Returns the last change that the records up to `sequence` cover.
    pub(super) fn covered_by(&mut self, sequence: u64) -> u64 {
        while self.marks.get(1).is_some_and(|(record, _)| *record <= sequence) {
            self.marks.pop_front();
        }
        self.marks
            .front()
            .filter(|(record, _)| *record <= sequence)
            .map_or(0, |(_, change)| *change)
    }
}

impl<E: NodeEnv> Trails<E> {
    pub(super) fn record_authors(&self) {
        let (audit, node) = (&self.host.audit, &self.host.node);
        let (Some(trail), mut recorded) = (&audit.trail, self.authors.lock()) else { return };
        // Until its first lease, a node may replay changes that it has recorded long ago.
        if recorded.seen == 0 && node.admit_now().is_err() {
            return;
        }
        let state = node.state();
        for change in state.authored_after(recorded.seen.max(self.committed_changes())) {
            if change.author.node == node.id() && change.author.id[..8] == audit.boot {
                recorded.in_flight.push_back((change.number, change.author.id));
            } else if !self.append_author(trail, change) {
                break;
            }
            recorded.seen = change.number;
        }
        recorded.in_flight.retain(|(_, id)| audit.unrecorded.lock().contains(id));
        let covered = recorded.in_flight.front().map_or(recorded.seen, |(number, _)| number - 1);
        if covered > recorded.marks.back().map_or(0, |(_, change)| *change) && !trail.has_deferred()
        {
            recorded.marks.push_back((trail.next_sequence() - 1, covered));
        }
    }

    /// Returns whether the trail has taken the record.
    fn append_author(&self, trail: &Trail, change: &AuthoredChange) -> bool {
        let int = |number| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
        let new_key = change.new_key.map(|key| key.to_string());
        let details = [
            ("changeNumber", int(change.number)),
            ("changeDate", Value::Date(change.made)),
            ("calledNodeId", int(change.author.node)),
            ("call", Value::Excerpt(&change.author.call)),
            ("createdKeyId", new_key.as_deref().into()),
        ];
        let name = if change.is_announced { "AnnounceChange" } else { "ApplyChange" };
        trail
            .append(&Record::service_event(
                name,
                self.host.node.record_time(),
                &self.host.audit.region,
                &details,
            ))
            .is_ok()
    }
}
