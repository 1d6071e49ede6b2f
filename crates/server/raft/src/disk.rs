//! Detection of stale disks: a wiped disk, an old copy, or a restored machine image.
//!
//! Raft relies on disks that keep what they acknowledged. A node whose disk has lost acknowledged
//! writes could vote twice in a term, or let a committed entry vanish. Stale disks are detected as
//! follows (`docs/decisions/0009-detecting-stale-disks.md` has the reasons):
//!
//! * Each node has a **counter** on its disk. While the disk is verified, every write to the log
//!   raises the counter, and the node writes at least once a second. A node sends its counter only
//!   once the counter is synced: in appends, in their responses, and in lease requests. So a leader
//!   that counts an acknowledgement knows the counter of the disk behind it.
//! * Every node remembers the counters of all nodes, since lease grants contain those that the
//!   leader knows. Each node saves them once a second, and once a minute the leader writes them to
//!   the replicated state.
//! * After a start a node's disk is **unverified**: the node accepts no entries and no snapshots,
//!   and does not vote. A leader compares the counter that the disk had at the start with the one
//!   that it remembers, and accepts or rejects the disk. Without a leader, a majority of the voters
//!   decides, including the node itself.
//! * If a leader accepts the disk, the node votes once it has applied what that leader had
//!   committed.
//! * A majority accepts the disk only if none of its nodes has heard from a leader lately. From
//!   then on the node votes only for candidates whose log is at least as long as the longest log of
//!   that majority. The reason: the disk may have lost writes since the node last sent its counter,
//!   and one of these logs contains them. The nodes fetch that log (`node/log_fetch.rs`), because
//!   its own node may be unable to win.
//! * A node with a **rejected** disk saves that it is excluded, and stops. It must join again under
//!   a new id.
//!
//! This does not detect old copies of a majority of the disks, all restored from the same moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use keyward_state::DiskCounter;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::exclusion::Exclusion;
use crate::types::LogId;

/// A node's verdict on the disk of another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskVerdict {
    /// Why the disk is rejected, if it is.
    pub rejection: Option<String>,
    /// Whether the node is rejected because the Region was recovered without it (`recover.rs`), and
    /// not because of its disk.
    pub is_lost: bool,
    /// Whether the Region exists twice, as far as the responding node knows: another node was
    /// recovered as a single member, although the responding node belongs to a running majority.
    pub contested: bool,
    /// Whether the responding node leads a majority, or has heard from a leader lately.
    pub has_leader: bool,
    /// The last entry in the responding node's log.
    #[serde(with = "crate::wire")]
    pub last_log: Option<LogId>,
}

impl DiskVerdict {
    /// Returns whether the responding node belongs to a running majority of the asking node's
    /// Region.
    pub(crate) fn continues_region(&self) -> bool {
        !self.is_lost && (self.contested || self.has_leader)
    }
}

/// The state behind [`DiskVerifier`]'s lock.
#[derive(Debug, Default)]
struct DiskState {
    /// The highest counter that each node has sent.
    known: BTreeMap<NodeId, DiskCounter>,
    /// Whether a leader or a majority has accepted this node's disk since the start.
    verified: bool,
    /// This node votes only once it has applied this index.
    votes_after_index: Option<u64>,
    /// The last entry of the longest log among the nodes that accepted this disk. This node only
    /// helps to elect candidates whose log is at least as long.
    min_last_log: Option<LogId>,
    /// Why this node is excluded, if it is.
    exclusion: Option<Exclusion>,
}

/// Verifies this node's disk and those of other nodes by their counters.
#[derive(Debug)]
pub(crate) struct DiskVerifier {
    me: NodeId,
    /// This node's `boot` number, drawn at random at each start, and the counter that its disk had
    /// then.
    at_start: DiskCounter,
    /// The synced counter of this node's disk.
    synced: Arc<AtomicU64>,
    /// Whether this node's disk is verified. Every message and the log's writer read it, so it
    /// needs no lock.
    verified: Arc<AtomicBool>,
    inner: Mutex<DiskState>,
}

impl DiskVerifier {
    /// Creates a verifier. `synced` is this node's counter, which nothing has raised since the
    /// start. `known` has the counters of all nodes that this node saved. The log shares `synced`
    /// and `verified`.
    pub(crate) fn new(
        me: NodeId,
        boot: u64,
        synced: Arc<AtomicU64>,
        known: BTreeMap<NodeId, DiskCounter>,
        verified: Arc<AtomicBool>,
    ) -> Self {
        let at_start = DiskCounter { boot, counter: synced.load(Ordering::SeqCst) };
        let inner = Mutex::new(DiskState { known, ..DiskState::default() });
        Self { me, at_start, synced, verified, inner }
    }

    /// Returns this node's `boot` number and the counter that its disk had at the start.
    pub(crate) fn counter_at_start(&self) -> DiskCounter {
        self.at_start
    }

    /// Returns this node's `boot` number and its synced counter, as it may send them.
    pub(crate) fn synced_counter(&self) -> DiskCounter {
        DiskCounter { boot: self.at_start.boot, counter: self.synced.load(Ordering::SeqCst) }
    }

    /// Records counters of nodes, from their own messages, from a leader, or from the replicated
    /// state.
    pub(crate) fn record_counters(
        &self,
        counters: impl IntoIterator<Item = (NodeId, DiskCounter)>,
    ) {
        let mut inner = self.inner.lock();
        for (node, disk) in counters {
            let known = inner.known.entry(node).or_default();
            if disk.counter > known.counter {
                *known = disk;
            }
        }
    }

    /// Returns the counters of all nodes, as far as this node knows them.
    pub(crate) fn known_counters(&self) -> BTreeMap<NodeId, DiskCounter> {
        let mut known = self.inner.lock().known.clone();
        known.insert(self.me, self.synced_counter());
        known
    }

    /// Checks whether `node` may take part. `disk` is the counter that its disk had when the node
    /// started. The error says why not.
    ///
    /// The disk is stale if this node knows a higher counter from an *earlier* start of `node`. A
    /// higher counter of the same start only shows that `disk` arrived late.
    pub(crate) fn check(&self, node: NodeId, disk: DiskCounter) -> Result<(), String> {
        let known = self.inner.lock().known.get(&node).copied().unwrap_or_default();
        let found = disk.counter;
        if found >= known.counter || disk.boot == known.boot {
            return Ok(());
        }
        let known = known.counter;
        let problem = if found == 0 { "is empty" } else { "is an older copy" };
        Err(format!(
            "the disk of node {node} {problem}: its counter is {found}, and node {} remembers \
             {known}. The disk has lost acknowledged writes, so the node must not take part \
             again. Remove the node (`keyward cluster remove {node}`), move its data directory \
             aside, and have it join under a new id (`keyward cluster invite`)",
            self.me
        ))
    }

    /// Handles a leader's message that it accepts this disk. From now on this node accepts entries.
    /// It votes once it has applied `committed`, the last index that the leader had committed.
    pub(crate) fn accept_by_leader(&self, committed: u64) {
        let mut inner = self.inner.lock();
        if !inner.verified {
            inner.votes_after_index = Some(committed);
        }
        inner.verified = true;
        self.verified.store(inner.exclusion.is_none(), Ordering::SeqCst);
    }

    /// Accepts this disk because a majority has accepted it. The longest log of that majority ends
    /// at `min_last_log`. The first node of a new Region accepts its own disk with `None`.
    pub(crate) fn accept_by_majority(&self, min_last_log: Option<LogId>) {
        let mut inner = self.inner.lock();
        inner.verified = true;
        inner.votes_after_index = None;
        inner.min_last_log = min_last_log;
        self.verified.store(inner.exclusion.is_none(), Ordering::SeqCst);
    }

    /// Excludes this node. The first reason stays.
    pub(crate) fn exclude(&self, exclusion: Exclusion) {
        let mut inner = self.inner.lock();
        inner.exclusion.get_or_insert(exclusion);
        self.verified.store(false, Ordering::SeqCst);
    }

    /// Returns why this node is excluded, if it is.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        self.inner.lock().exclusion.clone()
    }

    /// Returns whether this node accepts entries and snapshots.
    pub(crate) fn is_verified(&self) -> bool {
        self.verified.load(Ordering::SeqCst)
    }

    /// Returns whether this node may vote. `applied` is the last index that it has applied.
    pub(crate) fn may_vote(&self, applied: u64) -> bool {
        self.is_verified()
            && self.inner.lock().votes_after_index.is_none_or(|after| applied >= after)
    }

    /// Returns whether this node may help to elect a candidate whose log ends at `last_log`. The
    /// candidate can be this node itself.
    pub(crate) fn may_elect(&self, last_log: Option<LogId>) -> bool {
        last_log >= self.inner.lock().min_last_log || on(Bug::ShorterLogElected)
    }

    /// Decides on this node's disk by the other voters' verdicts:
    ///
    /// 1. A single rejection excludes this node. If the Region was recovered without this node, the
    ///    node is only suspended. It is not even that while the rest of the Region continues: then
    ///    the Region exists twice, and the recovered node does not decide.
    /// 2. If a voter has heard from a leader, nothing is decided here. The leader will accept or
    ///    reject the disk.
    /// 3. Otherwise the disk is accepted once a majority of each voter set accepts it. This node
    ///    counts as one of them.
    pub(crate) fn decide(
        &self,
        voters: &[BTreeSet<NodeId>],
        verdicts: &BTreeMap<NodeId, DiskVerdict>,
    ) {
        let others = || verdicts.values().filter(|verdict| !verdict.is_lost);
        if let Some(reason) = others().find_map(|verdict| verdict.rejection.clone()) {
            return self.exclude(Exclusion::Rejected(reason));
        }
        let is_given_up = verdicts.values().any(|verdict| verdict.is_lost);
        if is_given_up && !verdicts.values().any(DiskVerdict::continues_region) {
            return self.exclude(Exclusion::Suspended(self.me));
        }
        if others().any(|verdict| verdict.has_leader) {
            return;
        }
        let has_majority = |set: &BTreeSet<NodeId>| {
            let accepts = |node: &&NodeId| {
                **node == self.me || verdicts.get(*node).is_some_and(|verdict| !verdict.is_lost)
            };
            set.iter().filter(accepts).count() > set.len() / 2
        };
        if !voters.is_empty() && voters.iter().all(has_majority) {
            self.accept_by_majority(others().filter_map(|verdict| verdict.last_log).max());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(boot: u64, counter: u64) -> DiskCounter {
        DiskCounter { boot, counter }
    }

    fn disks(me: NodeId, known: BTreeMap<NodeId, DiskCounter>) -> DiskVerifier {
        DiskVerifier::new(me, 1, Arc::new(AtomicU64::new(5)), known, Arc::default())
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId { leader_id: crate::types::LeaderId { term, node_id: 1 }, index }
    }

    fn verdict(has_leader: bool) -> DiskVerdict {
        DiskVerdict {
            rejection: None,
            is_lost: false,
            contested: false,
            has_leader,
            last_log: None,
        }
    }

    #[test]
    fn stale_disk_is_rejected_with_instructions() {
        let disks = disks(1, BTreeMap::from([(2, disk(7, 10))]));
        assert!(disks.check(2, disk(8, 10)).is_ok());
        assert!(disks.check(2, disk(8, 11)).is_ok());
        assert!(disks.check(3, disk(8, 0)).is_ok(), "an unknown node");
        assert!(disks.check(2, disk(8, 9)).unwrap_err().contains("older copy"));
        let why = disks.check(2, disk(8, 0)).unwrap_err();
        assert!(why.contains("empty") && why.contains("cluster invite"), "{why}");
        disks.record_counters([(2, disk(6, 7)), (3, disk(9, 4))]);
        assert!(disks.check(2, disk(8, 9)).is_err(), "known counters never decrease");
        assert!(disks.check(3, disk(8, 3)).is_err());
        assert!(
            disks.check(3, disk(9, 3)).is_ok(),
            "the same start has sent a higher counter since"
        );
    }

    #[test]
    fn node_accepted_by_a_leader_votes_once_it_has_caught_up() {
        let disks = disks(2, BTreeMap::new());
        assert!(!disks.is_verified() && !disks.may_vote(100));
        disks.accept_by_leader(50);
        assert!(disks.is_verified() && !disks.may_vote(49) && disks.may_vote(50));
    }

    #[test]
    fn majority_accepts_a_disk_if_there_is_no_leader() {
        let voters = [BTreeSet::from([1, 2, 3])];
        let decide = |verdicts: BTreeMap<NodeId, DiskVerdict>| {
            let disks = disks(2, BTreeMap::new());
            disks.decide(&voters, &verdicts);
            (disks.may_vote(0), disks.exclusion())
        };
        assert_eq!(decide(BTreeMap::new()), (false, None));
        assert_eq!(decide(BTreeMap::from([(1, verdict(false))])), (true, None));
        assert_eq!(decide(BTreeMap::from([(1, verdict(true))])), (false, None));
        let rejection = DiskVerdict { rejection: Some("no".to_owned()), ..verdict(false) };
        let verdicts = BTreeMap::from([(1, verdict(false)), (3, rejection)]);
        assert_eq!(decide(verdicts), (false, Some(Exclusion::Rejected("no".to_owned()))));
    }

    #[test]
    fn node_recovered_alone_does_not_stop_a_running_majority() {
        let survivor =
            DiskVerdict { rejection: Some("lost".to_owned()), is_lost: true, ..verdict(true) };
        let decide = |other: DiskVerdict| {
            let disks = disks(2, BTreeMap::new());
            disks.decide(
                &[BTreeSet::from([1, 2, 3])],
                &BTreeMap::from([(1, survivor.clone()), (3, other)]),
            );
            (disks.exclusion(), disks.is_verified())
        };
        assert_eq!(
            decide(verdict(false)),
            (Some(Exclusion::Suspended(2)), false),
            "no other node continues the Region, so this one is suspended"
        );
        assert_eq!(decide(verdict(true)), (None, false), "a leader will accept the disk");
        let contested = DiskVerdict { contested: true, ..verdict(false) };
        assert_eq!(
            decide(contested),
            (None, true),
            "the restarting node was the majority's leader"
        );
    }

    #[test]
    fn node_votes_only_for_logs_as_long_as_those_of_the_nodes_that_accepted_it() {
        let disks = disks(2, BTreeMap::new());
        let ends_at = |id: LogId| DiskVerdict { last_log: Some(id), ..verdict(false) };
        let verdicts = BTreeMap::from([(1, ends_at(log_id(3, 9))), (3, ends_at(log_id(2, 12)))]);
        disks.decide(&[BTreeSet::from([1, 2, 3])], &verdicts);
        assert!(disks.may_vote(0));
        assert!(!disks.may_elect(None) && !disks.may_elect(Some(log_id(3, 8))));
        assert!(!disks.may_elect(Some(log_id(2, 12))), "longer, but of an earlier term");
        assert!(disks.may_elect(Some(log_id(3, 9))) && disks.may_elect(Some(log_id(4, 1))));
        // In the next round, the node with the longest log does not respond. Then its log no longer
        // counts. Two failures at the same time are not covered.
        disks.decide(&[BTreeSet::from([1, 2, 3])], &BTreeMap::from([(3, ends_at(log_id(2, 12)))]));
        assert!(disks.may_elect(Some(log_id(2, 12))));
    }

    #[test]
    fn only_synced_counters_are_sent() {
        let synced = Arc::new(AtomicU64::new(5));
        let disks = DiskVerifier::new(2, 8, Arc::clone(&synced), BTreeMap::new(), Arc::default());
        synced.store(7, Ordering::SeqCst);
        assert_eq!((disks.counter_at_start(), disks.synced_counter()), (disk(8, 5), disk(8, 7)));
        assert_eq!(disks.known_counters(), BTreeMap::from([(2, disk(8, 7))]));
    }

    #[test]
    fn exclusion_is_permanent() {
        let disks = disks(2, BTreeMap::new());
        disks.accept_by_leader(0);
        disks.exclude(Exclusion::Rejected("old".to_owned()));
        disks.accept_by_leader(0);
        disks.accept_by_majority(None);
        assert!(!disks.is_verified() && !disks.may_vote(100));
        assert_eq!(disks.exclusion(), Some(Exclusion::Rejected("old".to_owned())));
    }
}
