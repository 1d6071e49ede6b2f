//! The public keys with which nodes have registered (`docs/decisions/0039-retired-nodes.md`).

use keyward_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::rows::{Fingerprint, NodeCertificate};
use crate::state::State;

/// What identifies the public key of a node. A node keeps that key when it renews its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeKey {
    /// The serial number of this certificate is bound to the key.
    Certified(NodeCertificate),
    /// The node has used its invitation with the key of this fingerprint.
    Invited(Fingerprint),
}

impl State {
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
