//! The committed heads of the nodes' audit chains (`docs/decisions/0021-audit-chain.md`).

use std::sync::Arc;

use keyward_model::{KmsError, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::outcome::{DONE, Outcome};
use crate::records::RecordsPart;
use crate::tables::{big_endian, table};
use crate::tx::Tx;

/// The last heads of this many runs of a node are never thinned.
const RUNS_KEPT: usize = 32;
/// The most pinned heads of a node. Later pins never displace earlier ones.
const PINS_MAX: usize = 32;
/// The most former members whose heads are kept.
const FORMER_MEMBERS_KEPT: usize = 100;
/// The shortest period for which a head is kept, in milliseconds.
const PERIOD_MIN_MS: i64 = 512;

/// A node's report of the newest audit record on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCommit {
    /// The node.
    pub node: NodeId,
    /// Identifies the run of the node's process.
    pub run: [u8; 8],
    /// The record's sequence number.
    pub sequence: u64,
    /// The record's chain hash.
    pub hash: [u8; 32],
    /// The oldest record on the disk. Counts only in the node's first commit.
    pub oldest: u64,
    /// Retention is about to remove the records before this one.
    pub keep_from: u64,
    /// The sequence numbers of earlier heads that the node's files do not match.
    pub unmatched: Vec<u64>,
    /// The wall-clock time of the oldest call that this run has not added to the totals of usage.
    #[serde(with = "codec::Since::<6>")]
    pub unsent_since: Option<Timestamp>,
    /// The wall-clock times of the first and the last call that an earlier run recorded after its last
    /// head. Counts only in the first commit of a run.
    #[serde(with = "codec::Since::<6>")]
    pub adopted_calls: Option<(Timestamp, Timestamp)>,
    /// The last [`crate::AuthoredChange`] that the records up to this one cover.
    #[serde(with = "codec::Since::<11>")]
    pub recorded_changes: u64,
}

/// A committed head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHead {
    /// The record's sequence number.
    pub sequence: u64,
    /// The record's chain hash.
    pub hash: [u8; 32],
    /// Whether the head is kept as evidence, because the node's files did not match it.
    pub pinned: bool,
    pub(crate) run: [u8; 8],
    /// The Region time of the commit.
    pub committed: Timestamp,
}

/// What a node has committed about its audit trail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditChain {
    /// The oldest record that the node must have.
    pub first: u64,
    /// The heads, in the order of their commits.
    pub heads: Vec<AuditHead>,
    /// The highest [`AuditCommit::recorded_changes`].
    #[serde(with = "codec::Since::<11>")]
    pub recorded_changes: u64,
}

table! {
    /// The committed heads of each node's audit chain.
    AuditChainsTable: AuditChains = 24, "audit_chains" in records::RecordsPart, since OLDEST,
    backup Later, restore Keeps, link Ignores, budget Ignores;
    row (NodeId, Arc<AuditChain>), key NodeId as big_endian;
    key_of |(node, _)| *node;
    index |part, (node, chain)| Arc::make_mut(&mut part.audit_chains).insert(node, chain);
}

impl AuditChain {
    fn add(&mut self, commit: &AuditCommit, now: Timestamp) -> Result<(), KmsError> {
        let AuditCommit { node, run, sequence, hash, .. } = *commit;
        let last = self.heads.iter().rfind(|head| head.run == run);
        if last.is_some_and(|last| {
            sequence < last.sequence || (sequence == last.sequence && hash != last.hash)
        }) {
            return Err(KmsError::validation(format!(
                "node {node} has already committed audit record {sequence}"
            )));
        }
        let oldest = if self.heads.is_empty() { commit.oldest } else { 0 };
        self.first = self.first.max(oldest).max(commit.keep_from.min(sequence));
        let free = PINS_MAX.saturating_sub(self.heads.iter().filter(|head| head.pinned).count());
        let earlier = self.heads.iter_mut().filter(|head| !head.pinned && head.run != run);
        for head in earlier.filter(|head| commit.unmatched.contains(&head.sequence)).take(free) {
            head.pinned = true;
        }
        self.heads.push(AuditHead { sequence, hash, pinned: false, run, committed: now });
        self.thin(now);
        Ok(())
    }

    /// Keeps the first head of each period. A period is at most a quarter as long as it is old.
    /// The leader sets the time, so a node cannot displace old heads by committing many new ones.
    fn thin(&mut self, now: Timestamp) {
        let runs = self.heads.chunk_by(|one, next| one.run == next.run);
        let old_runs = runs.clone().count().saturating_sub(RUNS_KEPT);
        let mut kept: Vec<AuditHead> = Vec::new();
        for (number, run) in runs.enumerate() {
            for (index, head) in run.iter().enumerate() {
                let bits = (now.0.saturating_sub(head.committed.0) / 4).max(PERIOD_MIN_MS).ilog2();
                let period = |head: &AuditHead| head.committed.0 >> bits;
                let ends_run = number >= old_runs && index + 1 == run.len();
                if head.pinned || ends_run || kept.last().map(period) != Some(period(head)) {
                    kept.push(*head);
                }
            }
        }
        self.heads = kept;
    }
}

impl Tx<'_, RecordsPart> {
    pub(crate) fn commit_audit_head(&mut self, commit: &AuditCommit) -> Outcome {
        let node = commit.node;
        let mut chain = self.state.audit_chains.get(&node).cloned().unwrap_or_default();
        Arc::make_mut(&mut chain).add(commit, self.date())?;
        let recorded = commit.recorded_changes.min(self.state.last_authored());
        Arc::make_mut(&mut chain).recorded_changes = recorded.max(chain.recorded_changes);
        self.note_losses(commit);
        self.batch.put::<AuditChainsTable>(&(node, Arc::clone(&chain)));
        if Arc::make_mut(&mut self.state.audit_chains).insert(node, chain).is_none() {
            let nodes = self.state.audit_chains.keys().rev().copied();
            let former = nodes.filter(|node| self.state.was_removed(*node));
            for node in former.skip(FORMER_MEMBERS_KEPT).collect::<Vec<_>>() {
                self.batch.delete::<AuditChainsTable>(&node);
                Arc::make_mut(&mut self.state.audit_chains).remove(&node);
            }
        }
        self.remove_recorded_authors();
        DONE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(run: u64, sequence: u64) -> AuditCommit {
        AuditCommit { run: run.to_be_bytes(), sequence, oldest: 1, ..AuditCommit::default() }
    }

    #[test]
    fn old_heads_are_thinned_in_proportion_to_their_age() {
        let mut chain = AuditChain::default();
        for second in 1..=20_000 {
            chain.add(&commit(1, second), Timestamp(second as i64 * 1000)).unwrap();
        }
        assert!(chain.heads.len() < 70, "{}", chain.heads.len());
        for pair in chain.heads.windows(2) {
            assert!(pair[1].sequence - pair[0].sequence <= (20_000 - pair[0].sequence) / 4 + 2);
        }
    }

    #[test]
    fn a_node_cannot_replace_or_displace_its_heads() {
        let (mut chain, now) = (AuditChain::default(), Timestamp(0));
        let has_head = |chain: &AuditChain| chain.heads.iter().any(|head| head.sequence == 9);
        chain.add(&commit(1, 5), now).unwrap();
        chain.add(&commit(1, 9), now).unwrap();
        chain.add(&commit(1, 8), now).unwrap_err();
        chain.add(&AuditCommit { hash: [1; 32], ..commit(1, 9) }, now).unwrap_err();
        (10..500).for_each(|sequence| chain.add(&commit(2, sequence), now).unwrap());
        assert!(has_head(&chain), "the last head of a run stays");
        chain.add(&AuditCommit { unmatched: vec![9], oldest: 7, ..commit(3, 8) }, now).unwrap();
        (4..500).for_each(|run| chain.add(&commit(run, 10), now).unwrap());
        assert!(has_head(&chain) && chain.heads.len() <= RUNS_KEPT + 2, "{chain:?}");
        assert_eq!(chain.first, 1, "only retention may remove records");
    }
}
