//! Membership changes. The Region grows from three members to all its machines, and shrinks again,
//! during other faults. The list of members decides which nodes may hold a lease (rules 1 and 5 in
//! `docs/decisions/0006-serving-leases.md`). So faults also strike the leader at the worst moment
//! of a change.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_model::NodeId;
use keyward_raft::Member;

use super::FaultKind;
use super::operator::Operator;
use crate::cluster::{CrashKind, operator};
use crate::network::NetworkConditions;
use crate::reference_model::Change;
use crate::rng::SimRng;
use crate::runtime::HARNESS;
use crate::simulation::Simulation;
use crate::sleep;

/// The pause between two checks of how far a change has come.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long fair conditions last before a change, so that leases are fresh and logs are equal.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// How long to wait for a step of a change.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the consequences are observed before the network conditions change: longer than a lease
/// lasts.
const OBSERVED_FOR: Duration = Duration::from_millis(3000);
/// How long a transfer of leadership may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a minority stays isolated, in milliseconds. In this time, all leases of earlier terms
/// expire.
const SPLIT_MS: (u64, u64) = (3500, 7000);

/// A step of a membership change, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// The node's root is registered. Adding the node comes next.
    Adding,
    /// The leader's log says that the node votes.
    Promoting,
    /// The node's removal is in the leader's log.
    Removing,
    /// The node's removal is in the leader's log, after the operator has requested it twice.
    Removed,
}

/// A fault of the leader during a membership change.
#[derive(Clone, Copy, Debug)]
enum LeaderFault {
    /// Only the node that is being changed receives the leader's messages. A little later, the
    /// leader receives messages from that node only.
    OutgoingFirst,
    /// The leader receives messages only from the node that is being changed. A little later, only
    /// that node receives the leader's messages.
    IncomingFirst,
    /// The leader crashes.
    Crash,
    /// The leader transfers its leadership.
    Transfer,
}

const LEADER_FAULTS: &[LeaderFault] = &[
    LeaderFault::OutgoingFirst,
    LeaderFault::OutgoingFirst,
    LeaderFault::IncomingFirst,
    LeaderFault::Crash,
    LeaderFault::Transfer,
];

/// Adds all machines to the Region, then removes `leaving` members, as far as `duration` allows.
/// Returns when no change is half done.
pub async fn change_members(
    sim: Arc<Simulation>,
    mut rng: SimRng,
    mut leaving: u32,
    duration: Duration,
    conditions: NetworkConditions,
) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    loop {
        sleep(rng.between_ms(100, 1500)).await;
        if cluster.world.now() >= end {
            return;
        }
        match cluster.next_spare() {
            Some(machine) => grow(&sim, &mut rng, machine, conditions).await,
            None if leaving > 0 && rng.permille(800) => {
                leaving -= 1;
                shrink(&sim, &mut rng, conditions).await;
            }
            None => split(&sim, &mut rng).await,
        }
    }
}

/// Invites a machine. Its node joins and becomes a voter.
async fn grow(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    machine: usize,
    conditions: NetworkConditions,
) {
    let cluster = &sim.cluster;
    if !cluster.begin_maintenance(machine) {
        return;
    }
    let mut operator = Operator::of(sim, machine);
    while let Some(invitation) = operator.invite_machine().await {
        let step =
            rng.pick(&[MembershipStep::Adding, MembershipStep::Adding, MembershipStep::Promoting]);
        disrupt(sim, rng, (step, machine), conditions).await;
        if operator.become_voter(invitation).await {
            sim.model.lock().counters.added += 1;
            break;
        }
    }
    cluster.end_maintenance(machine);
}

/// Removes a healthy member permanently. The node keeps running, and must not serve calls.
async fn shrink(sim: &Arc<Simulation>, rng: &mut SimRng, conditions: NetworkConditions) {
    let cluster = &sim.cluster;
    let machine = rng.pick(&cluster.members());
    if !cluster.begin_maintenance(machine) {
        return;
    }
    let step = rng.pick(&[MembershipStep::Removing, MembershipStep::Removed]);
    disrupt(sim, rng, (step, machine), conditions).await;
    Operator::of(sim, machine).remove(cluster.id(machine)).await;
    cluster.mark_removed(machine);
    sim.model.lock().counters.removed += 1;
    cluster.end_maintenance(machine);
}

/// Isolates the leader and a minority from the majority.
async fn split(sim: &Simulation, rng: &mut SimRng) {
    let cluster = &sim.cluster;
    let Some(leader) = cluster.leader() else { return };
    let mut others = cluster.others(leader);
    let offset = rng.index(others.len());
    others.rotate_left(offset);
    let companion_count = (others.len() / 2).saturating_sub(1);
    let (near, far) = others.split_at(companion_count);
    let lasts = rng.between_ms(SPLIT_MS.0, SPLIT_MS.1);
    sim.record_fault(FaultKind::Members, || {
        format!("machines {leader} and {near:?} are isolated from the others")
    });
    sim.model.lock().counters.partitions += 1;
    for here in near.iter().chain([&leader]) {
        for there in far {
            super::cut(sim, *here, *there);
            super::cut(sim, *there, *here);
        }
    }
    sleep(lasts).await;
    cluster.network.heal();
}

// --- Faults during a change.

/// Injects a fault of the leader during most membership changes. The network is first set to fair
/// conditions, so that the fault strikes at the intended step.
async fn disrupt(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    (step, machine): (MembershipStep, usize),
    conditions: NetworkConditions,
) {
    let (disrupted, fault) = (rng.permille(800), rng.pick(LEADER_FAULTS));
    let mut rng = rng.fork();
    if !disrupted || sim.healed.load(Ordering::Relaxed) {
        return;
    }
    let cluster = &sim.cluster;
    sim.record_fault(FaultKind::Members, || format!("{step:?} of machine {machine}: {fault:?}"));
    cluster.network.heal();
    cluster.network.set_conditions(NetworkConditions::FAIR);
    sleep(SETTLE_TIME).await;
    let this = Arc::clone(sim);
    drop(cluster.world.spawn_in(HARNESS, async move {
        if step == MembershipStep::Removed {
            remove_again(&this, &mut rng, machine).await;
        }
        if let Some(leader) = leader_at(&this, step, machine).await {
            this.model.lock().counters.disrupted_changes += 1;
            inject(&this, &mut rng, fault, (leader, machine)).await;
            let until = this.cluster.world.now() + OBSERVED_FOR;
            change_elsewhere(&this, leader, until).await;
            sleep(until.saturating_sub(this.cluster.world.now())).await;
        }
        if !this.healed.load(Ordering::Relaxed) {
            this.cluster.network.set_conditions(conditions);
        }
    }));
}

impl MembershipStep {
    /// Returns true if the leader on machine `leader` has reached this step for `node`.
    pub(crate) fn is_reached(self, sim: &Simulation, leader: usize, node: NodeId) -> bool {
        let Some(running) = sim.cluster.running(leader) else { return false };
        let leader_node = running.kms.node();
        let votes = |member: &Member| member.node == node && member.voter;
        match self {
            Self::Adding => leader_node.state().roots_of(node).next().is_some(),
            Self::Promoting => leader_node.members().iter().any(votes),
            Self::Removing | Self::Removed => !leader_node.has_member(node),
        }
    }
}

/// Waits until the leader reaches this step for the node of `machine`. Returns the leader's
/// machine, which must be another one. Returns `None` on a timeout, or if the faults have ended.
async fn leader_at(sim: &Simulation, step: MembershipStep, machine: usize) -> Option<usize> {
    let cluster = &sim.cluster;
    let (end, node) = (cluster.world.now() + STEP_TIMEOUT, cluster.id(machine));
    while cluster.world.now() < end && !sim.healed.load(Ordering::Relaxed) {
        let leader = cluster.leader().filter(|leader| step.is_reached(sim, *leader, node));
        if leader.is_some_and(|leader| leader != machine) {
            return leader;
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Requests the same removal again while it is in progress, and gives up before the first request
/// completes.
async fn remove_again(sim: &Simulation, rng: &mut SimRng, machine: usize) {
    let Some(leader) = leader_at(sim, MembershipStep::Removing, machine).await else { return };
    let Some(running) = sim.cluster.running(leader) else { return };
    let (kms, node) = (running.kms, sim.cluster.id(machine));
    let timeout = rng.between_ms(50, 300);
    drop(sim.cluster.world.spawn_in(running.process, async move {
        // The call may fail, like any operator's call during faults.
        let _ = kms
            .operate("RemoveNode", &operator(), timeout, |call| {
                kms.cluster.remove_node(call, node, keyward_service::OldCertificates::MustStay)
            })
            .await;
    }));
}

/// Creates a key as soon as another node than the one on machine `leader` leads. After that, no
/// node may serve calls from a state without this key.
pub(crate) async fn change_elsewhere(sim: &Arc<Simulation>, leader: usize, until: Duration) {
    let cluster = &sim.cluster;
    while cluster.world.now() < until {
        for machine in cluster.others(leader) {
            if let Some(running) = cluster.running(machine)
                && running.kms.node().leads()
                && sim.change_through((machine, running), &Change::Create, OBSERVED_FOR).await
            {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Injects a fault of the leader while the node of `machine` is being changed.
async fn inject(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    fault: LeaderFault,
    (leader, machine): (usize, usize),
) {
    let cluster = &sim.cluster;
    let mut rest = cluster.others(leader);
    rest.retain(|other| *other != machine);
    let cut_outgoing = || rest.iter().for_each(|other| super::cut(sim, leader, *other));
    let cut_incoming = || rest.iter().for_each(|other| super::cut(sim, *other, leader));
    let delay = rng.between_ms(20, 300);
    match fault {
        LeaderFault::OutgoingFirst => {
            cut_outgoing();
            sleep(delay).await;
            cut_incoming();
        }
        LeaderFault::IncomingFirst => {
            cut_incoming();
            sleep(delay).await;
            cut_outgoing();
        }
        LeaderFault::Crash => {
            sleep(delay / 10).await;
            if sim.healed.load(Ordering::Relaxed) || super::some_node_is_down(sim) {
                return;
            }
            sim.model.lock().counters.kills += 1;
            cluster.kill(leader, CrashKind::Kill);
            super::start_after(sim, leader, rng.between_ms(5, 1500));
        }
        LeaderFault::Transfer => {
            sleep(delay / 10).await;
            let Some(running) = cluster.running(leader) else { return };
            sim.model.lock().counters.leadership_transfers += 1;
            let kms = running.kms;
            drop(cluster.world.spawn_in(running.process, async move {
                let _ = kms
                    .operate("TransferLeadership", &operator(), TIMEOUT, |call| {
                        kms.cluster.transfer_leadership(call, None)
                    })
                    .await;
            }));
        }
    }
}
