//! **Healthy means that callers are served.** If a member has failed all its calls for ten seconds,
//! `cluster status --check` fails on every node. After the last fault, it passes again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_commands::{Health, Verdict, judge};
use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_raft::NotServing;
use keyward_server_grpc::status_response;
use parking_lot::Mutex;

use crate::cluster::operator;
use crate::simulation::Simulation;
use crate::sleep;

/// How long the check may disagree with the callers.
pub const GRACE: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(1);
const RECOVERS_WITHIN: Duration = Duration::from_secs(60);

/// For each node, when the first and the last call of its current run of failures ended.
#[derive(Default)]
pub struct Outages(Mutex<BTreeMap<NodeId, (Duration, Duration)>>);

impl Outages {
    /// Notes the end of a call that needs key material.
    pub fn record(&self, node: NodeId, error: Option<&KmsError>, now: Duration) {
        match error.map(|error| error.code) {
            Some(ErrorCode::DependencyTimeoutException | ErrorCode::KeyUnavailableException) => {
                self.0.lock().entry(node).or_insert((now, now)).1 = now;
            }
            _ => drop(self.0.lock().remove(&node)),
        }
    }
}

/// Returns the verdict of the check through a machine, and the members that it is about.
pub async fn check(sim: &Simulation, index: usize) -> Option<(Verdict, Vec<NodeId>)> {
    let running = sim.cluster.running(index)?;
    let status = sim.cluster.world.spawn_in(running.process, async move {
        let kms = &running.kms;
        kms.operate("ClusterStatus", &operator(), INTERVAL, |call| kms.cluster.cluster_status(call))
            .await
    });
    let status = status_response(crate::timeout(INTERVAL, status).await?.ok()?.ok()?);
    Some((judge(&status, 0), status.nodes.iter().map(|node| node.node_id).collect()))
}

/// Runs the check whenever an outage lasts, through each machine in turn.
pub async fn watch(sim: Arc<Simulation>) {
    let (outages, world) = (&sim.invariants.outages.0, &sim.cluster.world);
    for index in sim.cluster.machines().cycle() {
        let mut lasting = outages.lock().clone();
        lasting
            .retain(|_, (first, last)| *first + GRACE <= *last && world.now() < *last + INTERVAL);
        let checked = if lasting.is_empty() { None } else { check(&sim, index).await };
        let ended = world.now();
        sleep(INTERVAL).await;
        let Some((Verdict { health: Health::Healthy, .. }, members)) = checked else {
            continue;
        };
        for (node, (first, _)) in lasting.into_iter().filter(|(node, _)| members.contains(node)) {
            if outages
                .lock()
                .get(&node)
                .is_some_and(|now| now.0 == first && now.1 > ended + INTERVAL / 2)
            {
                let what = format!(
                    "node {node} has failed all calls since {first:?}; {}",
                    sim.cluster.describe()
                );
                sim.model
                    .lock()
                    .add_violation(format!("THE CHECK SAYS HEALTHY at {ended:?}: {what}"));
            }
        }
    }
}

/// Watches a node until it serves. A lease must not hide that it lacks Region time.
pub async fn must_report_missing_time(sim: Arc<Simulation>, index: usize) {
    while let Some(running) = sim.cluster.running(index)
        && let Err(rejection) = running.kms.node().admit_now()
    {
        if rejection == NotServing::NoTime && running.kms.cluster.own_faults().outage.is_none() {
            let node = sim.cluster.id(index);
            let what = format!("THE CHECK SAYS HEALTHY: node {node} does not know Region time");
            return sim.model.lock().add_violation(what);
        }
        sleep(INTERVAL / 50).await;
    }
}

/// Waits until the check passes. No fault may be left.
pub async fn must_recover(sim: &Arc<Simulation>) {
    // After a power cut, healing leaves the clocks that stood still.
    sim.cluster.machines().for_each(|machine| sim.cluster.wall_clocks.set_offset(machine, 0));
    let end = sim.cluster.world.now() + RECOVERS_WITHIN;
    loop {
        match check(sim, sim.cluster.members()[0]).await {
            Some((Verdict { health: Health::Healthy, .. }, _)) => return,
            last if sim.cluster.world.now() > end => {
                return sim
                    .model
                    .lock()
                    .add_violation(format!("THE CHECK DOES NOT RECOVER: {last:?}"));
            }
            _ => sleep(INTERVAL).await,
        }
    }
}
