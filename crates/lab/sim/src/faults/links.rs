//! Links of one node that break permanently, in one or both directions, while everything else
//! works. The healthy majority must keep serving.

use std::sync::Arc;
use std::time::Duration;

use super::{FaultKind, heal};
use crate::cluster::{CrashKind, operator};
use crate::final_checks::{must_heal, serves_now};
use crate::reference_model::{Change, ChangeOutcome};
use crate::rng::SimRng;
use crate::runtime::HARNESS;
use crate::simulation::Simulation;
use crate::sleep;

/// How soon the healthy majority must serve.
const SERVES_WITHIN: Duration = Duration::from_secs(5);
/// How long the majority must keep serving after that: longer than any earlier lease can last.
const OBSERVED_FOR: Duration = Duration::from_secs(3);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a change may take after the majority has been observed for `OBSERVED_FOR`.
const CHANGED_WITHIN: Duration = Duration::from_secs(2);
/// After this, the others know that the node is unreachable.
const KNOWN_UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// After this, the supervisor has restarted a node whose disk had failed.
const RESTARTED_WITHIN: Duration = Duration::from_secs(3);
/// How long an operator waits for a removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(8);

/// Which messages between the faulty node and the others are lost.
#[derive(Clone, Copy, Debug)]
enum BrokenLinks {
    /// All messages.
    Both,
    /// Everything that the node sends, requests and responses.
    Outgoing,
    /// Everything that is sent to the node, requests and responses.
    Incoming,
    /// Connections to the node, as with a firewall or a new address. The node can still connect to
    /// the others, and receives their responses.
    Inbound,
    /// Connections from the node. The others can still connect to the node, and receive its
    /// responses.
    Outbound,
    /// All messages between the node and one other node.
    OneLink,
}

const BROKEN_LINKS: &[BrokenLinks] = &[
    BrokenLinks::Both,
    BrokenLinks::Outgoing,
    BrokenLinks::Incoming,
    BrokenLinks::Inbound,
    BrokenLinks::Inbound,
    BrokenLinks::Outbound,
    BrokenLinks::OneLink,
];

/// When the links break.
#[derive(Clone, Copy, Debug)]
enum Timing {
    /// While the Region serves.
    Serving,
    /// While all machines restart after a power cut.
    ColdStart,
    /// Before an operator requests the removal of a healthy voter. The node has been unreachable
    /// for a while by then.
    Removal,
}

/// Breaks the links of one node, checks the others, heals, and may repeat this with a second node.
pub async fn break_links(sim: &Arc<Simulation>, mut rng: SimRng) {
    let cluster = &sim.cluster;
    // A node whose disk has failed can serve until it is restarted, which would be a second fault.
    if cluster.members().into_iter().any(|index| cluster.disk_is_broken(index)) {
        sleep(RESTARTED_WITHIN).await;
        must_heal(sim).await;
    }
    for _ in 0..=rng.below(2) {
        let members = cluster.members();
        if members.len() < 3 {
            return;
        }
        let faulty = match cluster.leader() {
            Some(leader) if rng.permille(500) => leader,
            _ => rng.pick(&members),
        };
        let fault = rng.pick(BROKEN_LINKS);
        let mut timing =
            rng.pick(&[Timing::Serving, Timing::ColdStart, Timing::ColdStart, Timing::Removal]);
        if matches!(
            (fault, timing),
            (BrokenLinks::Outbound | BrokenLinks::OneLink, Timing::Removal)
        ) {
            // With these faults, the faulty node still responds to the leader. So the removal of
            // another voter may succeed, and would prove nothing.
            timing = Timing::Serving;
        }
        let describe = || format!("links of machine {faulty} broke ({fault:?}, {timing:?})");
        sim.record_fault(FaultKind::Links, describe);
        sim.model.lock().counters.link_faults += 1;
        let healthy = cluster.others(faulty);
        match timing {
            Timing::Serving => cut(sim, fault, faulty, &healthy),
            Timing::ColdStart => restart_all(sim, &mut rng, fault, faulty, &healthy),
            Timing::Removal => {
                cut(sim, fault, faulty, &healthy);
                sleep(KNOWN_UNREACHABLE_AFTER).await;
                request_removal(sim, &mut rng, &healthy);
            }
        }
        match fault {
            // One of the two nodes at the ends of the link need not serve.
            BrokenLinks::OneLink => must_serve(sim, &members, members.len() - 1, describe).await,
            BrokenLinks::Outbound if matches!(timing, Timing::ColdStart) => {
                must_serve_after_cold_start(sim, faulty, describe).await;
            }
            _ => must_serve(sim, &healthy, healthy.len(), describe).await,
        }
        heal(sim);
        must_heal(sim).await;
    }
}

/// Checks that the others serve after a start of all nodes, while `faulty` can open no connection.
pub(crate) async fn must_serve_after_cold_start(
    sim: &Arc<Simulation>,
    faulty: usize,
    fault: impl Fn() -> String,
) {
    let healthy = sim.cluster.others(faulty);
    sleep(SERVES_WITHIN).await;
    must_serve_now(sim, &healthy, healthy.len(), fault).await;
}

fn cut(sim: &Simulation, fault: BrokenLinks, faulty: usize, healthy: &[usize]) {
    let cluster = &sim.cluster;
    let faulty = cluster.id(faulty);
    let others = if let BrokenLinks::OneLink = fault { &healthy[..1] } else { healthy };
    for other in others.iter().map(|index| cluster.id(*index)) {
        match fault {
            BrokenLinks::Both | BrokenLinks::OneLink => {
                cluster.network.cut(faulty, other);
                cluster.network.cut(other, faulty);
            }
            BrokenLinks::Outgoing => cluster.network.cut(faulty, other),
            BrokenLinks::Incoming => cluster.network.cut(other, faulty),
            BrokenLinks::Inbound => cluster.network.block_connections(other, faulty),
            BrokenLinks::Outbound => cluster.network.block_connections(faulty, other),
        }
    }
}

/// Cuts the power of all machines. Half of the time, the faulty node starts first.
fn restart_all(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    fault: BrokenLinks,
    faulty: usize,
    healthy: &[usize],
) {
    for index in sim.cluster.machines() {
        sim.cluster.kill(index, CrashKind::PowerCut);
    }
    cut(sim, fault, faulty, healthy);
    let head_start = rng.pick(&[Duration::ZERO, Duration::from_millis(900)]);
    for index in sim.cluster.machines() {
        let wait = if index == faulty { Duration::ZERO } else { head_start };
        super::start_after(sim, index, wait + rng.between_ms(1, 100));
    }
}

/// Requests the removal of a healthy voter, if the remaining healthy nodes would not be a majority.
/// The Region must reject the removal, and keep serving.
fn request_removal(sim: &Arc<Simulation>, rng: &mut SimRng, healthy: &[usize]) {
    let cluster = &sim.cluster;
    let voters = healthy.len() + 1;
    if (healthy.len() - 1) * 2 > voters - 1 {
        return;
    }
    let (removed, through) = (cluster.id(rng.pick(healthy)), rng.pick(healthy));
    let Some(running) = cluster.running(through) else { return };
    let (kms, this) = (running.kms, Arc::clone(sim));
    drop(cluster.world.spawn_in(HARNESS, async move {
        if kms
            .operate("RemoveNode", &operator(), REMOVAL_TIMEOUT, |call| {
                kms.cluster.remove_node(call, removed, keyward_service::OldCertificates::MustStay)
            })
            .await
            .is_ok()
        {
            let what = format!("NODE {removed} WAS REMOVED without a majority of healthy voters");
            this.model.lock().add_violation(what);
        }
    }));
}

/// Checks that the nodes of at least `at_least` of these machines serve, and that a change through
/// each of them is acknowledged. `fault` describes the fault, for the text of a violation.
pub(crate) async fn must_serve(
    sim: &Arc<Simulation>,
    machines: &[usize],
    at_least: usize,
    fault: impl Fn() -> String,
) {
    sleep(SERVES_WITHIN).await;
    must_serve_now(sim, machines, at_least, fault).await;
}

async fn must_serve_now(
    sim: &Arc<Simulation>,
    machines: &[usize],
    at_least: usize,
    fault: impl Fn() -> String,
) {
    let world = &sim.cluster.world;
    let end = world.now() + OBSERVED_FOR;
    let fails = |what: String| {
        let nodes = sim.cluster.describe();
        sim.model.lock().add_violation(format!(
            "A HEALTHY MAJORITY DOES NOT SERVE {SERVES_WITHIN:?} after {}: {what}; {nodes}",
            fault()
        ));
    };
    let mut serving = Vec::new();
    while world.now() < end {
        serving.clear();
        for index in machines.iter().copied() {
            if serves_now(sim, index).await {
                serving.push(index);
            }
        }
        if serving.len() < at_least {
            return fails(format!("of machines {machines:?} only {serving:?} serve"));
        }
        sleep(POLL_INTERVAL).await;
    }
    for index in serving {
        let Some(running) = sim.cluster.running(index) else { continue };
        let outcome = sim.try_change((index, running), &Change::Create, CHANGED_WITHIN).await;
        if outcome != ChangeOutcome::Done {
            return fails(format!("a change through machine {index} is not acknowledged"));
        }
    }
}
