//! **Roots** (`docs/decisions/0007-roots.md`). A root that is not registered has no copy of a
//! domain key, so a removed root cannot open one. Every voter has a root. And if all keys are open
//! in memory, no call fails for lack of a root until the grace period has passed.

use std::time::Duration;

use keyward_state::State;

use crate::cluster::{Cluster, ROOT_GRACE, Running};
use crate::reference_model::ReferenceModel;

/// The grace period on a clock that is up to 5 % fast.
const GRACE_MIN: Duration = ROOT_GRACE.saturating_sub(Duration::from_millis(450));
/// How long it may take until a node knows that a root works again. The node learns this from a
/// probe, which may have to wait until the previous probe ends.
const KNOWN_AFTER: Duration = Duration::from_secs(6);

pub(super) fn check(cluster: &Cluster, model: &mut ReferenceModel) {
    for index in cluster.machines() {
        let Some(running) = cluster.running(index) else { continue };
        let state = running.kms.node().state();
        if let Some(root) = stray_copy(&state) {
            let node = cluster.id(index);
            model.add_violation(format!(
                "A REMOVED ROOT CAN OPEN a domain key on node {node}: {root}"
            ));
        }
        let voters = running.kms.node().members();
        for member in voters.iter().filter(|member| member.voter) {
            // While a node catches up, its own list of members is older than its state.
            let is_current =
                cluster.id(index) == member.node && running.kms.node().admit_now().is_ok();
            if is_current && state.roots_of(member.node).next().is_none() {
                model.add_violation(format!("THE LAST ROOT WAS REMOVED from node {}", member.node));
            }
        }
    }
}

fn stray_copy(state: &State) -> Option<String> {
    let copies = state.domain_keys.values().flat_map(|key| &key.sealed.copies);
    let stray = copies.into_iter().find(|copy| !state.roots.contains_key(&copy.root));
    stray.map(|copy| copy.root.to_string())
}

fn all_open(running: &Running) -> bool {
    let state = running.kms.node().state();
    state.domain_keys.keys().all(|id| running.kms.hsm().has_domain_key(*id))
}

/// The state of a node's roots when a call started.
#[derive(Clone, Copy, Debug)]
pub struct RootAvailability {
    at: Duration,
    /// Whether every domain key was open. Then no root is needed within the grace period, unless a
    /// new domain key was added since.
    open: bool,
    /// How long no root had responded.
    silent: Duration,
}

impl RootAvailability {
    /// Returns the current state of the roots of a node.
    #[must_use]
    pub fn now(cluster: &Cluster, index: usize, running: &Running) -> Self {
        let (at, open) = (cluster.world.now(), all_open(running));
        Self { at, open, silent: cluster.roots_silent_for(index) }
    }

    /// Returns an error if the node must not reject the call for lack of a root.
    pub fn may_reject(&self, cluster: &Cluster, index: usize) -> Result<(), String> {
        let silent = self.silent.max(cluster.roots_silent_for(index));
        if self.open && cluster.running(index).as_ref().is_some_and(all_open) && silent < GRACE_MIN
        {
            return Err(format!("its keys were open, and a root had responded {silent:?} ago"));
        }
        if cluster.root_devices(index).healthy_since(self.at.saturating_sub(KNOWN_AFTER))
            && silent < GRACE_MIN
        {
            return Err("all its root devices work".to_owned());
        }
        Ok(())
    }
}
