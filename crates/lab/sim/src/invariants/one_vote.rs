//! **A node votes once in each term.** It never writes a vote that is older than one that it has
//! already written, even after crashes and on stale disks. A vote consists of a term and a
//! candidate. Within a term, openraft lets a node change to a candidate with a higher id, but never
//! back.

use std::collections::BTreeMap;

use keyward_model::NodeId;
use keyward_state::{Store, Table, codec};

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// The key of the vote in the log store (`crates/server/raft/src/log_store.rs`).
const LAST_VOTE: &[u8] = b"vote";

/// The term and the candidate, and whether a majority has given the same vote.
type Vote = ((u64, NodeId), bool);

#[derive(Debug, Default)]
struct Votes {
    highest: Vote,
    last: Option<Vote>,
    /// Whether the disk was known to be stale at the last check.
    was_stale: bool,
}

/// The votes that were seen so far.
#[derive(Debug, Default)]
pub struct OneVote {
    nodes: BTreeMap<NodeId, Votes>,
}

impl OneVote {
    pub(super) fn check(&mut self, cluster: &Cluster, model: &mut ReferenceModel) {
        for index in cluster.machines() {
            let node = cluster.id(index);
            let Ok(row) = cluster.log_store(index).get(Table::LogMeta, LAST_VOTE) else { continue };
            let vote: Option<Vote> = match row.map(|row| codec::decode(&row)).transpose() {
                Ok(vote) => vote,
                Err(error) => {
                    model.add_violation(format!("THE VOTE of node {node} cannot be read: {error}"));
                    continue;
                }
            };
            let votes = self.nodes.entry(node).or_default();
            // After a change of disks, the first vote is the one that the new disk had. Only later
            // votes are checked.
            let swapped = cluster.must_reject(index) != votes.was_stale;
            votes.was_stale = cluster.must_reject(index);
            if vote == votes.last || swapped {
                votes.last = vote;
                continue;
            }
            votes.last = vote;
            let Some(vote) = vote else { continue };
            if vote < votes.highest {
                let before = votes.highest;
                model.add_violation(format!(
                    "A SECOND VOTE: node {node} voted {vote:?} after {before:?}"
                ));
            }
            votes.highest = votes.highest.max(vote);
        }
    }
}
