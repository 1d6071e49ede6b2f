//! Raising the Region's version.

use std::collections::BTreeSet;

use keyward_model::{ErrorCode, KmsError, NodeId};

use super::{DONE, Tx};
use crate::command::Outcome;
use crate::rows::RegionFacts;
use crate::version::RegionVersion;

impl Tx<'_> {
    pub(super) fn finalize_upgrade(
        &mut self,
        version: RegionVersion,
        nodes: &BTreeSet<NodeId>,
    ) -> Outcome {
        let Some(facts) = self.state.region.clone().filter(|facts| facts.version < version) else {
            return DONE;
        };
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
        self.put_region(RegionFacts { version, ..RegionFacts::clone(&facts) });
        DONE
    }
}
