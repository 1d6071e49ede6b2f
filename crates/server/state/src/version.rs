//! The Region's version, and the nodes that must run it.

use std::collections::BTreeSet;

use keyward_model::NodeId;
pub use keyward_model::RegionVersion;

use crate::state::State;

impl State {
    /// Returns the Region's version.
    #[must_use]
    pub fn version(&self) -> RegionVersion {
        self.region.as_ref().map_or(RegionVersion::OLDEST, |facts| facts.version)
    }

    /// Returns a node that has a root in this Region, and is not among `nodes`.
    #[must_use]
    pub fn node_outside(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.roots.values().map(|root| root.node).find(|node| !nodes.contains(node))
    }
}
