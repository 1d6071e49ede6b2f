//! Nodes that receive SIGTERM while everything works. The others must hardly notice.

use std::sync::Arc;
use std::time::Duration;

use keyward_raft::CLOCK_OFFSET_MAX_MS;
use keyward_state::Timers;

use super::FaultKind;
use crate::cluster::CrashKind;
use crate::final_checks::{must_heal, serves_now};
use crate::reference_model::{Change, ChangeOutcome};
use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// How soon the node must have stopped.
const STOPS_WITHIN: Duration = Duration::from_secs(8);
/// How long the simulated server waits for calls in flight.
const DRAIN_TIME: Duration = Duration::from_millis(20);
/// How long a change may take after the node has stopped. After a crash it would take longer,
/// because it would wait for an election, or until a lease has expired.
const CHANGED_WITHIN: Duration = Duration::from_millis(600);
/// How long a node neither votes nor becomes leader after its start (lease rule 6). The next node
/// is stopped only after this time. Otherwise, the Region might have to wait for a leader.
const SILENT_AFTER_START: Duration = Duration::from_millis(Timers::DEFAULT.election_ms_max);
/// How soon after the last fault every node must make changes. It probes its roots every second.
const WORKS_WITHIN: Duration = Duration::from_secs(10);
/// How long a stopped node stays down: long enough for the next leader to judge the clocks.
const DOWN_FOR: Duration = Duration::from_millis(500);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until nothing is left of earlier faults, because their effects would be blamed on a stop.
/// A node may not have probed its repaired root yet. And a node whose clock is wrong may just have
/// been elected, and is about to transfer leadership. Its clock stays wrong.
pub async fn prepare_stops(sim: &Arc<Simulation>) {
    let cluster = &sim.cluster;
    must_heal(sim).await;
    sleep(SILENT_AFTER_START).await;
    let end = cluster.world.now() + WORKS_WITHIN;
    for index in cluster.members() {
        while !(creates_key(sim, index).await && leader_has_right_clock(sim)) {
            if cluster.world.now() > end {
                let nodes = cluster.describe();
                return sim.model.lock().add_violation(format!(
                    "NO RECOVERY within {WORKS_WITHIN:?}: machine {index} creates no key, or the \
                     leader's clock is wrong; {nodes}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn leader_has_right_clock(sim: &Simulation) -> bool {
    let clocks = &sim.cluster.wall_clocks;
    let is_right = |index| (clocks.now_ms(index) - clocks.true_ms()).abs() <= CLOCK_OFFSET_MAX_MS;
    sim.cluster.leader().is_some_and(is_right)
}

async fn creates_key(sim: &Arc<Simulation>, index: usize) -> bool {
    let Some(running) = sim.cluster.running(index) else { return false };
    sim.try_change((index, running), &Change::Create, CHANGED_WITHIN).await == ChangeOutcome::Done
}

/// Stops a node and starts it again, once or twice.
pub async fn stop_nodes(sim: &Arc<Simulation>, mut rng: SimRng) {
    let cluster = &sim.cluster;
    for _ in 0..=rng.below(2) {
        let members = cluster.members();
        let index = match cluster.leader() {
            Some(leader) if rng.permille(500) => leader,
            _ => rng.pick(&members),
        };
        stop_node(sim, index, &mut rng, async {}).await;
    }
}

/// Stops the node of machine `index`, and starts it again. `after_drain` runs in the node, once its
/// calls in flight have ended.
pub(crate) async fn stop_node(
    sim: &Arc<Simulation>,
    index: usize,
    rng: &mut SimRng,
    after_drain: impl Future<Output = ()> + Send + 'static,
) {
    let cluster = &sim.cluster;
    let others = cluster.others(index);
    let Some(running) = cluster.running(index).filter(|_| others.len() > 1) else { return };
    sim.record_fault(FaultKind::Stops, || format!("machine {index} receives a stop signal"));
    sim.model.lock().counters.planned_stops += 1;
    let kms = running.kms;
    // Without a leader, a change may wait for an election that the stop did not cause.
    let had_leader = cluster.leader().is_some();
    let served = had_leader && kms.node().still_serving();
    let (checked_sim, node) = (Arc::clone(sim), Arc::clone(kms.node()));
    let drained = async move {
        sleep(DRAIN_TIME).await;
        if served && !node.still_serving() {
            checked_sim.model.lock().add_violation(format!(
                "A PLANNED STOP FAILS CALLS: machine {index} has calls in flight and no lease"
            ));
        }
        after_drain.await;
    };
    let stop = async move { kms.stop(drained).await };
    let mut stopping = cluster.world.spawn_in(running.process, stop);
    let end = cluster.world.now() + STOPS_WITHIN;
    while crate::timeout(POLL_INTERVAL, &mut stopping).await.is_none() {
        if cluster.world.now() > end {
            let nodes = cluster.describe();
            let what = format!("A NODE DOES NOT STOP within {STOPS_WITHIN:?}: {nodes}");
            return sim.model.lock().add_violation(what);
        }
        must_keep_serving(sim, index, &others).await;
    }
    cluster.kill(index, CrashKind::Kill);
    let end = cluster.world.now() + DOWN_FOR;
    while cluster.world.now() < end {
        let through = rng.pick(&others);
        if let Some(running) = cluster.running(through) {
            let began = cluster.world.now();
            let outcome = sim.try_change((through, running), &Change::Create, CHANGED_WITHIN).await;
            if outcome != ChangeOutcome::Done && had_leader {
                let took = cluster.world.now() - began;
                let what = format!(
                    "a change through machine {through} was not acknowledged: {outcome:?} after {took:?}"
                );
                report(sim, index, &what);
            }
        }
        must_keep_serving(sim, index, &others).await;
        sleep(DOWN_FOR / 4).await;
    }
    cluster.boot(index);
    must_heal(sim).await;
    sleep(SILENT_AFTER_START).await;
}

/// Checks that all other nodes serve.
async fn must_keep_serving(sim: &Arc<Simulation>, stopped: usize, others: &[usize]) {
    for other in others.iter().copied() {
        if !serves_now(sim, other).await {
            report(sim, stopped, &format!("machine {other} does not serve"));
        }
    }
}

fn report(sim: &Simulation, stopped: usize, what: &str) {
    let nodes = sim.cluster.describe();
    sim.model.lock().add_violation(format!(
        "A PLANNED STOP DISRUPTS SERVICE: machine {stopped} received a stop signal, and {what}; {nodes}"
    ));
}
