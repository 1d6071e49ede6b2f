//! What a Region that was restored may still get back from linked Regions.
//!
//! It serves multi-Region keys once it has caught up with one Region. Another one may have the
//! later material of a key, so a missing material is not yet a lost one.

use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyId, KeyMaterialId, Region};
use keyward_raft::NodeEnv;
use keyward_state::State;

use super::RegionLinks;
use crate::messages::{AppRequest, AppResponse};

/// How long a call waits for the leader, which alone reads the feeds of other Regions.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

impl<E: NodeEnv> RegionLinks<E> {
    /// Returns whether a material that `state` lacks has arrived since, or may still arrive.
    pub(crate) async fn may_get_back(
        &self,
        state: &State,
        (key, material): (KeyId, KeyMaterialId),
        deadline: Duration,
    ) -> bool {
        let is_restored = state.history.is_some() && !state.is_rehearsal();
        if !is_restored || on(Bug::LostTooEarly) {
            return false;
        }
        if self.awaits_region_of(state, key) {
            self.ask_leader_for_progress(deadline).await;
        }
        // A Region counts as read only once its changes are in effect on every node. So the state
        // must be taken after that check.
        self.awaits_region_of(state, key)
            || self.host.node.state().key(&key).is_some_and(|it| it.material(&material).is_some())
    }

    /// Returns whether this Region has yet to catch up with a Region that has the key. It does not
    /// wait for one that an operator has declared lost.
    fn awaits_region_of(&self, state: &State, key: KeyId) -> bool {
        let Some(here) = state.multi_region(&key).and_then(|row| row.replication.as_ref()) else {
            return false;
        };
        let mut peers = here.related.keys().filter_map(|region| state.peer_region(region));
        peers.any(|peer| !peer.is_lost && !self.links.get(&peer.region).caught_up)
    }

    async fn ask_leader_for_progress(&self, deadline: Duration) {
        let node = &self.host.node;
        let leader = node.leader_id().filter(|leader| *leader != node.id());
        let Some(leader) = node.members().into_iter().find(|it| Some(it.node) == leader) else {
            return;
        };
        let (request, timeout) =
            (AppRequest::CaughtUp(()), ASK_TIMEOUT.min(self.host.remaining(deadline)));
        let response = self.host.call_peer(leader.node, &leader.address, &request, timeout).await;
        if let Ok(AppResponse::CaughtUp(regions)) = response {
            for region in &regions {
                self.links.update(region, |link| link.caught_up = true);
            }
        }
    }

    /// Returns the Regions that this one has caught up with, as far as this node knows.
    pub(crate) fn caught_up_with(&self) -> Vec<Region> {
        let state = self.host.node.state();
        let regions = state.peer_regions().map(|peer| &peer.region);
        regions.filter(|region| self.links.get(region).caught_up).cloned().collect()
    }
}
