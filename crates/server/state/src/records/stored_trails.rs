//! How far the trail of each node is in a backup store (`docs/decisions/0045-stored-trails.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::outcome::{DONE, Outcome};
use crate::records::RecordsPart;
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most nodes whose stored trails the Region knows. Those with the lowest ids make room.
pub const STORED_TRAILS_MAX: usize = 1000;

/// The end of a node's trail in a store, as a job has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTrail {
    /// The node.
    #[serde(with = "codec::Requires::<19>")]
    pub node: NodeId,
    /// The sequence number of the last stored record.
    pub sequence: u64,
    /// The time in that record.
    pub time: Timestamp,
}

meta_row! {
    StoredTrailsRow: "stored_trails" in records::RecordsPart, since STORED_TRAILS, backup Later;
    fn put_stored_trails(BTreeMap<NodeId, StoredTrail>) = |part, row| part.stored_trails = Arc::new(row)
}

impl RecordsPart {
    /// Returns how far each trail is stored.
    #[must_use]
    pub fn stored_trails(&self) -> &BTreeMap<NodeId, StoredTrail> {
        &self.stored_trails
    }

    /// Returns whether a report goes beyond what the Region knows. No job can have records that a member has not
    /// committed.
    #[must_use]
    pub fn extends_stored_trail(&self, report: &StoredTrail) -> bool {
        let chain = self.audit_chains.get(&report.node).filter(|_| !self.has_left(report.node));
        let known = self.stored_trails.get(&report.node).map_or(0, |it| it.sequence);
        report.sequence > known
            && chain.is_none_or(|it| it.heads.iter().any(|head| head.sequence >= report.sequence))
    }

    /// Returns the Region time at which a node committed its oldest record that is in no store.
    #[must_use]
    pub fn unstored_since(&self, node: NodeId) -> Option<Timestamp> {
        let stored = self.stored_trails.get(&node).map_or(0, |it| it.sequence);
        let heads = &self.audit_chains.get(&node)?.heads;
        heads.iter().find(|head| head.sequence > stored).map(|head| head.committed)
    }
}

impl Tx<'_, RecordsPart> {
    /// Forgets how far the members' trails are stored, because that store may be gone. Its job says it again.
    pub(crate) fn doubt_stored_trails(&mut self) {
        let mut all = self.state.stored_trails().clone();
        all.retain(|node, _| self.state.has_left(*node));
        if all.len() < self.state.stored_trails.len() {
            self.put_stored_trails(all);
        }
    }

    pub(crate) fn note_stored_trails(&mut self, reports: &[StoredTrail]) -> Outcome {
        let mut all = self.state.stored_trails().clone();
        let news = reports.iter().filter(|it| self.state.extends_stored_trail(it));
        all.extend(news.map(|it| (it.node, *it)));
        while all.len() > STORED_TRAILS_MAX {
            all.pop_first();
        }
        self.put_stored_trails(all);
        DONE
    }
}
