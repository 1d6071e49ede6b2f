//! Moments in which one node must not stop the others ("Who may lead" and "Membership and openraft"
//! in `docs/decisions/0006-serving-leases.md`).

use std::time::Duration;

use super::SceneContext;
use crate::faults::{must_serve, stop_nodes};
use crate::sleep;

/// After this, the leader knows that an isolated node does not respond.
const KNOWN_SILENT_AFTER: Duration = Duration::from_secs(3);
/// How often nodes are stopped. The seed draws the leader for only some of the stops.
const STOP_ROUNDS: usize = 2;

impl SceneContext {
    /// The followers cannot connect to the leader, which still reaches them. They get no leases
    /// from it, so another node must lead.
    pub(super) async fn an_unreachable_leader(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let healthy = self.sim.cluster.others(leader);
        healthy.iter().for_each(|other| self.block_connections(*other, leader));
        let fault = || format!("connections to machine {leader} were blocked");
        must_serve(&self.sim, &healthy, healthy.len(), fault).await;
        Some(())
    }

    /// One follower is isolated, and an operator requests the removal of the other one. The
    /// remaining voters would have no majority, so the Region must reject that, and keep serving.
    pub(super) async fn a_removal_without_a_majority(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (isolated, healthy) = self.others(leader)?;
        self.isolate(isolated);
        sleep(KNOWN_SILENT_AFTER).await;
        drop(self.remove(leader, self.sim.cluster.id(healthy))?);
        let fault = || format!("the removal of machine {healthy} was requested");
        must_serve(&self.sim, &[leader, healthy], 2, fault).await;
        Some(())
    }

    /// Nodes receive a stop signal, and are started again.
    pub(super) async fn planned_stops(&mut self) -> Option<()> {
        self.leader().await?;
        for _ in 0..STOP_ROUNDS {
            stop_nodes(&self.sim, self.rng.fork()).await;
        }
        Some(())
    }
}
