//! The public keys with which nodes have registered (`docs/decisions/0039-retired-nodes.md`).

use std::collections::BTreeMap;

use keyward_model::NodeId;
use serde::{Deserialize, Serialize};

use super::rows::NodeCertificate;
use crate::cluster::ClusterPart;
use crate::ids::Fingerprint;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// What identifies the public key of a node. A node keeps that key when it renews its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeKey {
    /// The serial number of this certificate is bound to the key.
    Certified(NodeCertificate),
    /// The node has used its invitation with the key of this fingerprint.
    Invited(Fingerprint),
}

impl ClusterPart {
    /// Returns what identifies the public key of a node.
    #[must_use]
    pub fn node_key(&self, node: NodeId) -> Option<NodeKey> {
        self.node_certificates.get(&node).cloned().map(NodeKey::Certified).or_else(|| {
            self.invitations
                .values()
                .find(|one| one.node == node)?
                .used_by_key
                .map(NodeKey::Invited)
        })
    }

    /// Returns whether a node is a part of the Region, or was one.
    #[must_use]
    pub fn has_admitted(&self, node: NodeId) -> bool {
        self.roots_of(node).next().is_some() || self.was_removed(node)
    }

    /// Returns whether the node `own` accepts only registered keys from others. While it replays the
    /// time before it joined, it knows none of today's members.
    #[must_use]
    pub fn checks_node_keys(&self, own: NodeId) -> bool {
        self.region.as_ref().is_some_and(|facts| facts.has_retired)
            && self.roots_of(own).next().is_some()
    }
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn record_node_certificate(
        &mut self,
        node: NodeId,
        certificate: &NodeCertificate,
    ) -> Outcome {
        // The node may have been removed before this command was applied.
        if self.state.roots_of(node).next().is_some() {
            let mut certificates = BTreeMap::clone(&self.state.node_certificates);
            certificates.insert(node, certificate.clone());
            self.put_node_certificates(certificates);
        }
        DONE
    }

    pub(super) fn remove_node_certificate(&mut self, node: NodeId) {
        if self.state.node_certificates.contains_key(&node) {
            let mut certificates = BTreeMap::clone(&self.state.node_certificates);
            certificates.remove(&node);
            self.put_node_certificates(certificates);
        }
    }
}
