//! The Region's version, and the nodes that must run it.

use std::collections::BTreeSet;

use keyward_model::{ErrorCode, KmsError, NodeId, Reason, RegionVersion};

use super::rows::RegionFacts;
use crate::cluster::ClusterPart;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl ClusterPart {
    /// Returns the Region's version.
    #[must_use]
    pub fn version(&self) -> RegionVersion {
        self.region.as_ref().map_or(RegionVersion::OLDEST, |facts| facts.version)
    }

    /// Returns whether the Region serves no calls until its upgrade is finalized.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.region.as_ref().is_some_and(|facts| facts.version.is_paused())
    }

    /// Fails if the Region is paused.
    pub fn check_not_paused(&self) -> Result<(), KmsError> {
        let Some(facts) = self.region.as_ref().filter(|facts| facts.version.is_paused()) else {
            return Ok(());
        };
        Err(KmsError::unsupported(format!(
            "{} is paused, because it has Region version {}, and this release serves only version \
             {} and later: upgrade all its nodes, then run `keyward cluster upgrade finalize`",
            facts.region,
            facts.version,
            RegionVersion::OLDEST_SERVED
        ))
        .because(Reason::RegionPaused))
    }

    /// Returns a node that has a root in this Region, and is not among `nodes`.
    #[must_use]
    pub fn node_outside(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.roots.values().map(|root| root.node).find(|node| !nodes.contains(node))
    }
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn finalize_upgrade(
        &mut self,
        version: RegionVersion,
        nodes: &BTreeSet<NodeId>,
    ) -> Outcome {
        if self.state.version() >= version {
            return DONE;
        }
        // A node registers its root before it becomes a member. So this finds a node that has
        // joined since the members were asked.
        if let Some(node) = self.state.node_outside(nodes) {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "node {node} joined meanwhile, so the version stays. But the log now needs the \
                     new binary, and no node can go back: upgrade or remove node {node}, and \
                     finalize again"
                ),
            ));
        }
        self.raise_version(version);
        DONE
    }

    /// Gives the Region at least this version.
    pub(crate) fn raise_version(&mut self, version: RegionVersion) {
        if let Some(facts) = self.state.region.clone().filter(|facts| facts.version < version) {
            self.put_region(RegionFacts { version, ..RegionFacts::clone(&facts) });
        }
    }
}
