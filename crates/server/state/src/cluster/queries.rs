//! Queries of the Region, its nodes and their roots.

use keyward_model::lineage::HistoryId;
use keyward_model::{DomainKeyId, ErrorCode, KmsError, NodeId, Region};
use keyward_sealed::{RootId, SealedToken};

use super::rows::Root;
use crate::cluster::ClusterPart;
use crate::ids::HomeId;

impl ClusterPart {
    /// Returns the id of this Region.
    #[must_use]
    pub fn region_id(&self) -> HomeId {
        self.region.as_ref().map_or([0; 16], |facts| facts.region_id)
    }

    pub(crate) fn can_open(&self, token: &SealedToken) -> bool {
        token.domain_key_id().is_some_and(|id| self.domain_keys.contains_key(&id))
    }

    /// Returns the id of the Region's current history.
    #[must_use]
    pub fn history_id(&self) -> HistoryId {
        let initialized = self.region.as_ref().map(|facts| facts.region_id);
        self.history.or(initialized).unwrap_or_default()
    }

    /// Returns the registered roots of the node.
    pub fn roots_of(&self, node: NodeId) -> impl Iterator<Item = &Root> {
        self.roots.values().filter(move |root| root.node == node)
    }

    /// Whether the node was removed, or was invited and never admitted. A member always has a
    /// registered root.
    #[must_use]
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.counters.contains_key(&node) && self.roots_of(node).next().is_none()
    }

    /// Returns a node that has no copy of the domain key for any of its roots.
    #[must_use]
    pub fn node_without(&self, key: &keyward_sealed::SealedDomainKey) -> Option<NodeId> {
        let has_copy = |node| {
            self.roots_of(node).any(|root| key.copies.iter().any(|copy| copy.root == root.id))
        };
        self.roots.values().map(|root| root.node).find(|node| !has_copy(*node))
    }

    /// Returns the domain keys that have no copy for `root`.
    #[must_use]
    pub fn domain_keys_without(&self, root: &RootId) -> Vec<DomainKeyId> {
        self.domain_keys
            .values()
            .filter(|key| key.sealed.copies.iter().all(|copy| copy.root != *root))
            .map(|key| key.sealed.id)
            .collect()
    }

    /// Returns a node id that no node of the Region can have had. It exceeds all ids in this state
    /// by at least `distance`, because nodes may have joined after the state was saved.
    #[must_use]
    pub fn unused_node_id(&self, distance: u64) -> NodeId {
        let invited = self.invitations.values().map(|invitation| invitation.node);
        let rooted = self.roots.values().map(|root| root.node);
        let known = self.counters.keys().chain(self.lost.keys()).copied();
        known.chain(invited).chain(rooted).max().unwrap_or(0) + distance.max(1)
    }

    pub(crate) fn own_region(&self) -> Result<Region, KmsError> {
        let facts = self.region.as_ref();
        facts.map(|facts| facts.region.clone()).ok_or_else(|| {
            KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "this Region has not been initialized",
            )
        })
    }
}
