//! What consensus contributes to the retirement of nodes (`docs/decisions/0039-retired-nodes.md`).

use keyward_state::NodeKey;

use super::*;

impl<E: NodeEnv> Node<E> {
    /// Accepts only these members, and those that they report, until the state has this node's addition.
    /// Before that, the state is empty, or so old that it has the keys of retired nodes.
    pub fn expect_members(&self, keys: BTreeMap<NodeId, NodeKey>) {
        if !self.state().has_admitted(self.id()) {
            self.add_reported_keys(keys);
            self.expects_members.store(true, Ordering::Release);
        }
    }

    /// Returns whether [`Self::expect_members`] is in force.
    #[must_use]
    pub fn expects_members(&self) -> bool {
        self.expects_members.load(Ordering::Acquire) && !self.state().has_admitted(self.id())
    }

    /// Returns whether this node also checks the public key of a peer, instead of trusting its
    /// certificate alone.
    #[must_use]
    pub fn checks_node_keys(&self) -> bool {
        self.expects_members() || self.state().checks_node_keys(self.id())
    }

    /// Returns what identifies the public key of another node.
    #[must_use]
    pub fn key_of(&self, node: NodeId) -> Option<NodeKey> {
        let reported = || self.reported_keys.lock().get(&node).cloned();
        if self.expects_members() {
            return reported();
        }
        let state = self.state();
        state.node_key(node).or_else(|| reported().filter(|_| !state.was_removed(node)))
    }

    /// Notes the keys that a member has reported. Their nodes may have joined while this one was away.
    pub fn add_reported_keys(&self, keys: BTreeMap<NodeId, NodeKey>) {
        self.reported_keys.lock().extend(keys);
    }

    /// Returns whether a node without a registered key may send a request. These are the ones by which
    /// a removed node learns of its removal, and two copies of a Region notice each other.
    #[must_use]
    pub fn is_open_to_unregistered(&self, body: &[u8]) -> bool {
        matches!(
            codec::decode::<PeerRequest<E>>(body),
            Ok(PeerRequest::Status
                | PeerRequest::CheckDisk { .. }
                | PeerRequest::RejectLostNode { .. })
        )
    }

    /// Ends this node's part in consensus, without a write to its stores.
    pub fn retire(&self) {
        self.disks.exclude(Exclusion::Rejected(format!(
            "node {} has retired, and has erased its data",
            self.id()
        )));
        self.leases.disable();
    }
}
