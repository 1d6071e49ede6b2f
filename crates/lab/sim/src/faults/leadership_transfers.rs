//! Leadership transfers that fail at the worst moment. A new leader usually does not wait for the
//! lease of the last leader, but one that was elected by a transfer must (rule 6 in
//! `docs/decisions/0006-serving-leases.md`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::cut;
use crate::cluster::{CrashKind, operator};
use crate::network::NetworkConditions;
use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// How long a transfer may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two checks of who leads.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long fair conditions last before a transfer, so that all leases are fresh.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// How long the consequences are observed before the network conditions change.
const OBSERVED_FOR: Duration = Duration::from_millis(1500);
/// How long to wait for a new leader.
const ELECTED_WITHIN: Duration = Duration::from_millis(2500);

/// The machines in a transfer.
struct Transfer {
    from: usize,
    to: usize,
    rest: Vec<usize>,
}

/// Disrupts leadership transfers for `duration`. Before each transfer, the network is set to fair
/// conditions. Otherwise, leases would be half expired when the transfer begins.
pub async fn disrupt_transfers(
    sim: Arc<Simulation>,
    mut rng: SimRng,
    duration: Duration,
    conditions: NetworkConditions,
) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    loop {
        sleep(rng.between_ms(800, 2500)).await;
        if cluster.world.now() >= end {
            return;
        }
        let is_healthy = |index| cluster.running(index).is_some() && !cluster.is_frozen(index);
        let healthy = cluster.members().into_iter().all(is_healthy);
        let Some(from) = cluster.leader().filter(|_| healthy) else { continue };
        let to = rng.pick(&cluster.others(from));
        let rest = cluster.others(from).into_iter().filter(|index| *index != to).collect();
        let transfer = Transfer { from, to, rest };
        sim.model.lock().counters.leadership_transfers += 1;
        cluster.network.heal();
        cluster.network.set_conditions(NetworkConditions::FAIR);
        sleep(SETTLE_TIME).await;
        match rng.below(4) {
            0 => new_leader_is_cut_off(&sim, &transfer).await,
            1 => old_leader_is_cut_off(&sim, &transfer).await,
            2 => election_fails(&sim, &mut rng, &transfer).await,
            _ => new_leader_dies(&sim, &mut rng, &transfer).await,
        }
        sleep(OBSERVED_FOR).await;
        if !sim.healed.load(Ordering::Relaxed) {
            cluster.network.set_conditions(conditions);
        }
    }
}

fn start_transfer(sim: &Simulation, transfer: &Transfer) {
    let cluster = &sim.cluster;
    let Some(running) = cluster.running(transfer.from) else { return };
    let (kms, to) = (running.kms, cluster.id(transfer.to));
    drop(cluster.world.spawn_in(running.process, async move {
        // The call may fail, like any operator's call during faults.
        let _ = kms
            .operate("TransferLeadership", &operator(), TIMEOUT, |call| {
                kms.cluster.transfer_leadership(call, Some(to))
            })
            .await;
    }));
}

fn isolate(sim: &Simulation, index: usize) {
    for other in sim.cluster.members().into_iter().filter(|other| *other != index) {
        cut(sim, index, other);
        cut(sim, other, index);
    }
}

/// Waits until one of these machines leads, and returns it. Returns `None` if none leads within
/// [`ELECTED_WITHIN`], or if the faults have ended.
async fn wait_for_leader(sim: &Simulation, indices: &[usize]) -> Option<usize> {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + ELECTED_WITHIN;
    while cluster.world.now() < end && !sim.healed.load(Ordering::Relaxed) {
        let leads = |index: &usize| {
            cluster.running(*index).is_some_and(|running| running.kms.node().leads())
        };
        if let Some(leader) = indices.iter().copied().find(leads) {
            return Some(leader);
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Isolates the new leader as soon as it leads. By then it may have granted leases, and the next
/// leader must not assume that they have expired.
async fn new_leader_is_cut_off(sim: &Simulation, transfer: &Transfer) {
    start_transfer(sim, transfer);
    if wait_for_leader(sim, &[transfer.to]).await.is_some() {
        isolate(sim, transfer.to);
    }
}

/// Isolates the old leader. It can still send the request for the transfer, but receives nothing.
async fn old_leader_is_cut_off(sim: &Simulation, transfer: &Transfer) {
    for third in transfer.rest.iter().copied() {
        cut(sim, transfer.from, third);
        cut(sim, third, transfer.from);
    }
    cut(sim, transfer.to, transfer.from);
    start_transfer(sim, transfer);
    if wait_for_leader(sim, &[transfer.to]).await.is_some() {
        isolate(sim, transfer.from);
    }
}

/// Lets the election fail: another node votes for the chosen one, but the response is lost. That
/// voter may then start an election itself. No leader asked it to, and the old leader has given up
/// its lease for the transfer.
async fn election_fails(sim: &Simulation, rng: &mut SimRng, transfer: &Transfer) {
    for third in transfer.rest.iter().copied() {
        cut(sim, transfer.from, third);
        cut(sim, third, transfer.from);
        cut(sim, third, transfer.to);
    }
    cut(sim, transfer.to, transfer.from);
    start_transfer(sim, transfer);
    sleep(rng.between_ms(40, 250)).await;
    if !sim.healed.load(Ordering::Relaxed) {
        sim.cluster.network.heal();
        isolate(sim, transfer.from);
    }
}

/// Crashes the new leader right after it has granted its first leases, and restarts it. As soon as
/// another node leads, a third one is isolated.
async fn new_leader_dies(sim: &Arc<Simulation>, rng: &mut SimRng, transfer: &Transfer) {
    start_transfer(sim, transfer);
    if wait_for_leader(sim, &[transfer.to]).await.is_none() {
        return;
    }
    sleep(rng.between_ms(5, 60)).await;
    if sim.healed.load(Ordering::Relaxed) || super::some_node_is_down(sim) {
        return;
    }
    sim.model.lock().counters.kills += 1;
    sim.cluster.kill(transfer.to, CrashKind::Kill);
    super::start_after(sim, transfer.to, rng.between_ms(5, 300));
    let others = [&[transfer.from], transfer.rest.as_slice()].concat();
    if let Some(leader) = wait_for_leader(sim, &others).await
        && !sim.healed.load(Ordering::Relaxed)
        && let Some(third) = others.into_iter().find(|index| *index != leader)
    {
        isolate(sim, third);
    }
}
