//! Recovery of a Region that has lost its majority: one surviving node continues as the only
//! member. The Region loses all acknowledged changes that this node had not received. So only an
//! operator can decide this. The node is stopped meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use crate::types::NodeEnv;
use keyward_model::{NodeId, Timestamp};
use keyward_state::{Batch, State, Store, Table, apply, codec};
use openraft::entry::RaftEntry;
use openraft::impls::{BasicNode, EntryPayload};
use serde::{Deserialize, Serialize};

use crate::exclusion::end_suspension;
use crate::log_store::{LAST_VOTE, RECOVERY, log_key};
use crate::messages::{NodeStatus, PeerRequest, PeerResponse, Transport};
use crate::state_machine;
use crate::types::{LeaderId, LogEntry, LogId, Membership, Vote};
use crate::wire;

/// A summary of the log and state of a stopped node.
#[derive(Clone, Debug)]
pub struct StoresSummary {
    /// All nodes of the last membership: address, and whether it is a voter.
    pub members: BTreeMap<NodeId, (String, bool)>,
    /// The voters. During joint consensus these are two sets, and the Region needs a majority of
    /// each.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Index and term of the last log entry.
    pub last: (u64, u64),
    /// Index of the last applied entry.
    pub applied: u64,
    /// The Region time after the last log entry.
    pub time: Timestamp,
    /// The number of keys after the last log entry.
    pub keys: usize,
    /// The term of the saved vote.
    vote: u64,
}

impl StoresSummary {
    /// Returns whether `nodes` contains a majority of each voter set, so that the Region needs no
    /// recovery.
    #[must_use]
    pub fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.voters.iter().all(|set| set.intersection(nodes).count() > set.len() / 2)
    }
}

/// A recovery, as the recovered node keeps it on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// The id of the Region's new history, which begins with the recovery.
    pub(crate) history: [u8; 16],
    /// The nodes without which the Region continues, and their addresses.
    pub(crate) lost: BTreeMap<NodeId, String>,
}

impl Recovery {
    /// Returns whether the replicated state contains the recovery. It may have begun a further
    /// history since, which this one must not replace.
    pub(crate) fn is_in(&self, state: &State) -> bool {
        let are_lost = self.lost.keys().all(|node| state.lost.contains_key(node));
        state.history == Some(self.history) || (are_lost && !self.lost.is_empty())
    }
}

/// Returns the state of a stopped node after the last entry of its log. The stored state alone can
/// lack acknowledged changes after a power cut. Changes neither store.
pub fn state_after_log<E: NodeEnv>(log: &dyn Store, state: &dyn Store) -> io::Result<State> {
    let (mut state, _) = state_machine::load(state)?;
    apply_log::<E>(log, &mut state)?;
    Ok(state)
}

fn apply_log<E: NodeEnv>(log: &dyn Store, state: &mut State) -> io::Result<()> {
    log.scan(Table::Log, &mut |_, bytes| {
        let entry: LogEntry<E> = wire::decode(bytes).map_err(io::Error::other)?;
        if entry.log_id.index == state.applied + 1 {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                drop(apply(state, &mut Batch::default(), &proposal.0));
            }
            state.applied = entry.log_id.index;
        }
        Ok(())
    })
}

/// Summarizes the two stores of a stopped node.
pub fn summarize_stores<E: NodeEnv>(
    log: &dyn Store,
    state: &dyn Store,
) -> io::Result<StoresSummary> {
    let (mut loaded, (applied, stored)) = state_machine::load(state)?;
    apply_log::<E>(log, &mut loaded)?;
    let mut membership: Membership = stored.membership().clone();
    let mut last: Option<LogId> = applied;
    log.scan(Table::Log, &mut |_, bytes| {
        let entry: LogEntry<E> = wire::decode(bytes).map_err(io::Error::other)?;
        if last.is_none_or(|last| entry.log_id.index > last.index) {
            last = Some(entry.log_id);
        }
        if let Some(newer) = entry.get_membership() {
            membership = newer;
        }
        Ok(())
    })?;
    let vote: Option<Vote> = match log.get(Table::LogMeta, LAST_VOTE)? {
        Some(bytes) => Some(wire::decode(&bytes).map_err(io::Error::other)?),
        None => None,
    };
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    Ok(StoresSummary {
        members: membership
            .nodes()
            .map(|(node, basic)| (*node, (basic.addr.clone(), voters.contains(node))))
            .collect(),
        voters: membership.get_joint_config().clone(),
        last: last.map_or((0, 0), |id| (id.index, id.leader_id.term)),
        applied: applied.map_or(0, |id| id.index),
        time: loaded.time,
        keys: loaded.key_count(),
        vote: vote.map_or(0, |vote| vote.leader_id().term),
    })
}

/// Makes `me` the only member, in one write. All entries in the node's log take effect, even those
/// that may not have been committed. A suspension of the node ends.
pub fn force_single_member<E: NodeEnv>(
    log: &dyn Store,
    summary: &StoresSummary,
    me: NodeId,
    history: [u8; 16],
) -> io::Result<()> {
    let (address, _) = summary
        .members
        .get(&me)
        .ok_or_else(|| io::Error::other(format!("node {me} is not a member of its Region")))?;
    let leader = LeaderId { term: summary.vote.max(summary.last.1) + 1, node_id: me };
    let index = summary.last.0 + 1;
    let nodes = BTreeMap::from([(me, BasicNode::new(address.clone()))]);
    let membership =
        Membership::new(vec![BTreeSet::from([me])], nodes).map_err(io::Error::other)?;
    let entry: LogEntry<E> =
        RaftEntry::new_membership(LogId { leader_id: leader, index }, membership);
    let lost = summary
        .members
        .iter()
        .filter(|(node, _)| **node != me)
        .map(|(node, (address, _))| (*node, address.clone()))
        .collect();
    let mut batch = Batch::default();
    end_suspension(log, &mut batch)?;
    batch.put(Table::Log, log_key(index), wire::encode(&entry));
    batch.put(Table::LogMeta, LAST_VOTE, wire::encode(&Vote::new(leader.term, me)));
    batch.put(Table::LogMeta, RECOVERY, codec::encode(&Recovery { history, lost }));
    log.write(batch, true)
}

/// Requests the status of a node, for a caller that runs no node itself.
pub async fn fetch_status<E: NodeEnv>(
    transport: &dyn Transport,
    node: NodeId,
    address: &str,
    timeout: Duration,
) -> Option<NodeStatus> {
    let body = codec::encode(&PeerRequest::<E>::Status);
    let response = transport.call(node, &BasicNode::new(address), body, timeout).await.ok()?;
    match codec::decode::<PeerResponse<E>>(&response).ok()? {
        PeerResponse::Status(status) => Some(*status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_consensus_needs_a_majority_of_both_voter_sets() {
        let summary = |voters: &[&[NodeId]]| StoresSummary {
            members: BTreeMap::new(),
            voters: voters.iter().map(|set| set.iter().copied().collect()).collect(),
            last: (0, 0),
            applied: 0,
            time: Timestamp(0),
            keys: 0,
            vote: 0,
        };
        let two = BTreeSet::from([1, 2]);
        assert!(summary(&[&[1, 2, 3]]).is_majority(&two));
        // Node 2 was being removed while node 3 was down. Nodes 1 and 2 have to wait for node 3.
        assert!(!summary(&[&[1, 2, 3], &[1, 3]]).is_majority(&two));
        assert!(summary(&[&[1, 2, 3], &[1, 3]]).is_majority(&BTreeSet::from([1, 3])));
    }
}
