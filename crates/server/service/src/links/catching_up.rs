//! Whether a key material that this Region lacks may still come from a linked Region.
//!
//! A restored Region serves multi-Region keys once it has caught up with one Region, and another one may have a
//! later material. And any Region misses a rotation that did not wait for it.

use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyId, KeyMaterialId, Region};
use keyward_raft::NodeEnv;
use keyward_state::State;

use super::RegionLinks;
use crate::messages::{AppRequest, AppResponse, LinkReport};

/// How long a call waits for the leader, which alone reads the feeds of other Regions.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a working link can be silent: an idle pull lasts a second.
const SILENCE_MAX: Duration = Duration::from_millis(2500);
/// How often a call that waits for the next pull asks the leader.
const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl LinkReport {
    /// Returns whether the other Region has responded within that time, and all its changes are applied.
    fn is_current_within(&self, time: Duration) -> bool {
        let is_recent = self.last_contact_ms.is_some_and(|ms| Duration::from_millis(ms) <= time);
        is_recent && self.failing.is_none() && self.behind == 0
    }

    /// Returns whether this Region lacks nothing of the other one, as far as it can know.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current_within(SILENCE_MAX)
    }
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Returns whether another Region may have a material that `state` lacks. Only a response of each Region of
    /// the key, after this call has begun, shows that none has.
    pub(crate) async fn may_exist_elsewhere(
        &self,
        state: &State,
        (key, material): (KeyId, KeyMaterialId),
        deadline: Duration,
    ) -> bool {
        let others = Vec::from_iter(regions_of(state, key));
        if others.is_empty() || state.is_rehearsal() || on(Bug::LostTooEarly) {
            return false;
        }
        let began = self.host.boot_now();
        let until = began + SILENCE_MAX.min(self.host.remaining(deadline) / 2);
        loop {
            let asked = self.host.boot_now();
            let Ok(links) = self.link_reports(deadline).await else { return true };
            let all = |holds: &dyn Fn(&LinkReport) -> bool| {
                others
                    .iter()
                    .all(|region| links.iter().any(|it| it.region == **region && holds(it)))
            };
            if all(&|link| link.is_current_within(asked - began)) {
                // The leader has applied all changes, and this node may not have yet.
                let latest = self.host.state_after_change(deadline).await;
                return latest.ok().is_none_or(|state| {
                    state.key(&key).is_some_and(|it| it.material(&material).is_some())
                });
            }
            if !all(&LinkReport::is_current) || asked >= until {
                return true;
            }
            self.host.env().sleep(CONTACT_POLL_INTERVAL).await;
        }
    }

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

    /// Returns whether this Region has yet to catch up with a Region that has the key.
    fn awaits_region_of(&self, state: &State, key: KeyId) -> bool {
        regions_of(state, key).any(|region| !self.links.get(region).caught_up)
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

/// Returns the other Regions that have a key, except those that an operator has declared lost.
fn regions_of(state: &State, key: KeyId) -> impl Iterator<Item = &Region> {
    let here = state.multi_region(&key).and_then(|row| row.replication.as_ref());
    let related = here.into_iter().flat_map(|here| here.related.keys());
    related.filter(|region| state.peer_region(region).is_some_and(|peer| !peer.is_lost))
}
