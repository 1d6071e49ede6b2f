//! **Every committed audit head matches its node's trail** (`docs/decisions/0021-audit-chain.md`).
//! A committed record would survive a power cut at any moment. Nobody tampers with simulated disks,
//! so no crash or disk fault may cause an alarm or a finding.

use std::collections::BTreeMap;

use keyward_audit::{ChainHash, ChainHead, CommittedHeads};
use keyward_model::NodeId;

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// The heads that each node was seen to commit, including those that the state has thinned since.
#[derive(Debug, Default)]
pub struct AuditHeads(BTreeMap<NodeId, Vec<ChainHead>>);

impl AuditHeads {
    pub fn check(&mut self, cluster: &Cluster, model: &mut ReferenceModel) {
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let (node, state) = (running.kms.node().id(), running.kms.node().state());
            let last = state.audit_chains().get(&node).and_then(|chain| chain.heads.last());
            let Some(last) = last else { continue };
            let head = ChainHead { sequence: last.sequence, hash: ChainHash(last.hash) };
            let seen = self.0.entry(node).or_default();
            if seen.last() == Some(&head) {
                continue;
            }
            seen.push(head);
            if !cluster.audit_disk(index).is_durable(head.hash) {
                model.add_violation(format!(
                    "A COMMITTED AUDIT HEAD IS NOT ON DISK: record {} of node {node}",
                    head.sequence
                ));
            }
            if running.kms.trails.is_chain_broken() {
                model.add_violation(format!("A FALSE ALARM about the audit chain of node {node}"));
            }
        }
    }

    /// Verifies the trails of the running nodes.
    pub fn check_final(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        for index in cluster.machines().filter(|index| cluster.running(*index).is_some()) {
            let node = cluster.id(index);
            let heads = self.0.get(&node).cloned().unwrap_or_default();
            if let Some(why) = cluster.audit_disk(index).verify(&CommittedHeads { first: 1, heads })
            {
                model.add_violation(format!("A BROKEN AUDIT CHAIN on node {node}: {why}"));
            }
        }
    }
}
