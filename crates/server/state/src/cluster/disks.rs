//! What the Region knows about the secrets on its nodes' disks (`docs/decisions/0043-peers-root.md`).

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::root_kinds::PEERS;
use keyward_model::{NodeId, RegionVersion};
use keyward_sealed::RootId;
use serde::{Deserialize, Serialize};

use super::rows::Root;
use crate::cluster::ClusterPart;
use crate::codec;
use crate::tables::meta_row;
use crate::tx::Tx;

/// What the disks of the members have held.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disks {
    /// The nodes that have only ever had roots of the kind `peers`.
    #[serde(with = "codec::Requires::<19>")]
    pub fresh: BTreeSet<NodeId>,
    /// The roots of that kind that a replacement of secrets distrusts.
    pub distrusted_roots: BTreeSet<RootId>,
}

meta_row! {
    DisksRow: "disks" in cluster::ClusterPart, since PEER_ROOTS, backup AtOnce;
    fn put_disks(Disks) = |part, row| part.rows.disks = Arc::new(row)
}

impl ClusterPart {
    /// Returns whether a node starts only with the help of another one, or of the recovery key.
    #[must_use]
    pub fn needs_peers(&self, node: NodeId) -> bool {
        let mut roots = self.roots_of(node).peekable();
        roots.peek().is_some() && roots.all(|root| root.id.provider() == PEERS)
    }
}

impl Tx<'_, ClusterPart> {
    fn change_disks(&mut self, change: impl FnOnce(&mut Disks)) {
        let mut disks = Disks::clone(&self.state.disks);
        change(&mut disks);
        if disks != *self.state.disks && self.state.version() >= RegionVersion::PEER_ROOTS {
            self.put_disks(disks);
        }
    }

    /// Gives a node another root.
    pub(crate) fn add_root(&mut self, root: Root) {
        let is_first = self.state.roots_of(root.node).next().is_none();
        self.change_disks(|disks| match root.id.provider() {
            PEERS => disks.fresh.extend(is_first.then_some(root.node)),
            _ => drop(disks.fresh.remove(&root.node)),
        });
        self.put_root(root);
    }

    /// Forgets a root that was removed, and its node if that was its last.
    pub(super) fn forget_disk(&mut self, root: &Root) {
        let has_others = self.state.roots_of(root.node).next().is_some();
        self.change_disks(|disks| {
            disks.distrusted_roots.remove(&root.id);
            disks.fresh.retain(|node| has_others || *node != root.node);
        });
    }

    /// Has each node replace its root of the kind `peers`.
    pub(crate) fn distrust_peer_roots(&mut self) {
        let roots = self.state.roots.keys().filter(|id| id.provider() == PEERS).cloned().collect();
        self.change_disks(|disks| disks.distrusted_roots = roots);
    }
}
