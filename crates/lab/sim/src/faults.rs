//! Fault injection: what fails, and when. The seed decides everything.

mod audit;
mod clocks;
mod deletion_dates;
mod disks;
mod full_disks;
mod leadership_transfers;
mod links;
mod members;
mod operator;
mod planned_stops;
mod roots;
mod schedule;
mod streams;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_audit::testing::DiskFaults;

use crate::cluster::{CrashKind, operator};
use crate::network::NetworkConditions;
use crate::rng::{RngStream, SimRng};
use crate::simulation::Simulation;
use crate::sleep;

pub use audit::break_audit_disks;
pub(crate) use clocks::OFFSETS_MS;
pub use clocks::break_clocks;
pub(crate) use deletion_dates::advance_clock;
pub use deletion_dates::reach_dates;
pub(crate) use disks::must_be_rejected;
pub use disks::replace_disks;
pub use full_disks::break_disks;
pub use leadership_transfers::disrupt_transfers;
pub use links::break_links;
pub(crate) use links::{must_serve, must_serve_after_cold_start};
pub use members::change_members;
pub(crate) use members::{MembershipStep, change_elsewhere};
pub(crate) use operator::{Operator, replace};
pub(crate) use planned_stops::stop_node;
pub use planned_stops::{prepare_stops, stop_nodes};
pub use roots::break_roots;
pub use schedule::{ExcludedFaults, Fault, FaultKind, FaultSchedule};
pub use streams::end_streams;

/// Injects numbered faults for `duration`, one by one. Each has its own random numbers, so leaving
/// one out does not change the others.
pub async fn inject_numbered_faults(sim: Arc<Simulation>, seed: u64, duration: Duration) {
    let world = Arc::clone(&sim.cluster.world);
    let end = world.now() + duration;
    for number in 0.. {
        let mut rng = SimRng::new(seed, RngStream::Fault(number));
        sleep(rng.between_ms(300, 3000)).await;
        if world.now() >= end {
            return;
        }
        if sim.schedule.excludes(FaultKind::Numbered(number)) {
            continue;
        }
        let leader = sim.cluster.leader();
        let index = match leader {
            Some(leader) if rng.permille(600) => leader,
            _ => rng.pick(&sim.cluster.members()),
        };
        let draw = rng.below(100);
        sim.record_fault(FaultKind::Numbered(number), || {
            let what = match draw {
                0..=9 => {
                    "a follower is cut off from the leader, and another one restarts repeatedly"
                        .to_owned()
                }
                10..=29 => format!("links to and from machine {index} are cut"),
                30..=49 => format!("machine {index} is frozen"),
                50..=74 => format!("machine {index} is killed, or loses power"),
                75..=80 => "leadership is transferred".to_owned(),
                _ => "all links are restored".to_owned(),
            };
            match leader {
                Some(leader) => format!("{what}, while machine {leader} leads"),
                None => format!("{what}, while no machine leads"),
            }
        });
        match draw {
            0..=9 => isolate_follower_and_restart_another(&sim, &mut rng, leader),
            10..=29 => partition(&sim, &mut rng, index),
            30..=49 => pause(&sim, &mut rng, index),
            50..=74 => kill(&sim, &mut rng, index),
            75..=80 => transfer_leadership(&sim, &mut rng),
            _ => sim.cluster.network.heal(),
        }
    }
}

/// Ends all faults: restores links, network, clocks and disks, and starts or thaws every node.
pub fn heal(sim: &Simulation) {
    sim.healed.store(true, Ordering::Relaxed);
    let cluster = &sim.cluster;
    cluster.network.heal();
    cluster.network.set_conditions(NetworkConditions::FAIR);
    cluster.world.stop_delays();
    cluster.set_crash_rate(0);
    for index in cluster.machines() {
        if !cluster.wall_clocks.was_powered_off() {
            cluster.wall_clocks.set_offset(index, 0);
        }
        cluster.root_devices(index).repair();
        cluster.audit_disk(index).set_faults(DiskFaults::default(), cluster.world.now());
        cluster.repair_disk(index);
        match cluster.process(index) {
            Some(_) => cluster.freeze(index, false, Duration::ZERO),
            None => cluster.boot(index),
        }
    }
}

/// Cuts the link from one machine to another. Does nothing once the faults have ended.
fn cut(sim: &Simulation, from: usize, to: usize) {
    if sim.healed.load(Ordering::Relaxed) {
        return;
    }
    sim.cluster.network.cut(sim.cluster.id(from), sim.cluster.id(to));
}

/// Returns true if a member is down, or its disk is broken. A node that the Region must reject may
/// be down.
fn some_node_is_down(sim: &Simulation) -> bool {
    let cluster = &sim.cluster;
    cluster.members().into_iter().any(|index| {
        (cluster.process(index).is_none() && !cluster.must_reject(index))
            || cluster.disk_is_broken(index)
    })
}

/// Cuts one follower off from the leader, then restarts another one repeatedly.
fn isolate_follower_and_restart_another(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    leader: Option<usize>,
) {
    let Some(leader) = leader else { return };
    let isolated = rng.pick(&sim.cluster.others(leader));
    let rest = |index: &usize| *index != leader && *index != isolated;
    let Some(restarted) = sim.cluster.members().into_iter().find(rest) else { return };
    sim.model.lock().counters.partitions += 1;
    let network = &sim.cluster.network;
    network.heal();
    network.cut(sim.cluster.id(leader), sim.cluster.id(isolated));
    network.cut(sim.cluster.id(isolated), sim.cluster.id(leader));
    for from_ms in (600..3000).step_by(400) {
        let at = rng.between_ms(from_ms, from_ms + 400);
        let (down, cut) = (rng.between_ms(5, 60), rng.permille(600));
        let this = Arc::clone(sim);
        sim.cluster.world.after(at, move || {
            if this.healed.load(Ordering::Relaxed) || some_node_is_down(&this) {
                return;
            }
            this.model.lock().counters.kills += 1;
            this.cluster.kill(restarted, CrashKind::Kill);
            start_after(&this, restarted, down);
            if cut && let Some(leader) = this.cluster.leader() {
                this.cluster.network.cut(this.cluster.id(leader), this.cluster.id(restarted));
                this.cluster.network.cut(this.cluster.id(restarted), this.cluster.id(leader));
            }
        });
    }
}

/// Cuts most of the links to and from one node.
fn partition(sim: &Simulation, rng: &mut SimRng, index: usize) {
    sim.model.lock().counters.partitions += 1;
    let alone = rng.permille(300);
    for other in sim.cluster.members().into_iter().filter(|other| *other != index) {
        if alone || rng.permille(800) {
            sim.cluster.network.cut(sim.cluster.id(index), sim.cluster.id(other));
        }
        if alone || rng.permille(800) {
            sim.cluster.network.cut(sim.cluster.id(other), sim.cluster.id(index));
        }
    }
}

/// Freezes a process for a while, or suspends its whole machine, which stops the monotonic clock as
/// well.
fn pause(sim: &Arc<Simulation>, rng: &mut SimRng, index: usize) {
    let Some(process) = sim.cluster.process(index) else { return };
    if sim.cluster.is_frozen(index) {
        return;
    }
    let lasts = rng.between_ms(100, 6000);
    let suspended = if rng.permille(300) { lasts } else { Duration::ZERO };
    {
        let counters = &mut sim.model.lock().counters;
        counters.pauses += 1;
        match sim.cluster.leader() {
            _ if suspended.is_zero() => {}
            Some(leader) if leader == index => counters.suspended_leaders += 1,
            _ => counters.suspended_followers += 1,
        }
    }
    sim.cluster.freeze(index, true, Duration::ZERO);
    let this = Arc::clone(sim);
    sim.cluster.world.after(lasts, move || {
        if this.cluster.process(index) == Some(process) {
            this.cluster.freeze(index, false, suspended);
        }
    });
}

fn kill(sim: &Arc<Simulation>, rng: &mut SimRng, index: usize) {
    if some_node_is_down(sim) {
        return;
    }
    let crash = if rng.permille(500) { CrashKind::Kill } else { CrashKind::PowerCut };
    let down = if rng.permille(600) { rng.between_ms(5, 400) } else { rng.between_ms(400, 5000) };
    {
        let mut model = sim.model.lock();
        match crash {
            CrashKind::Kill => model.counters.kills += 1,
            CrashKind::PowerCut => model.counters.power_cuts += 1,
        }
    }
    sim.cluster.kill(index, crash);
    start_after(sim, index, down);
}

fn start_after(sim: &Arc<Simulation>, index: usize, down: Duration) {
    let this = Arc::clone(sim);
    sim.cluster.world.after(down, move || {
        if this.cluster.process(index).is_none() {
            this.cluster.boot(index);
        }
    });
}

/// Transfers leadership, as an operator does through any node.
fn transfer_leadership(sim: &Arc<Simulation>, rng: &mut SimRng) {
    let index = rng.pick(&sim.cluster.members());
    let Some(running) = sim.cluster.running(index) else { return };
    sim.model.lock().counters.leadership_transfers += 1;
    let kms = running.kms;
    drop(sim.cluster.world.spawn_in(running.process, async move {
        // The call may fail, like any operator's call during faults.
        let _ = kms
            .operate("TransferLeadership", &operator(), Duration::from_secs(3), |call| {
                kms.cluster.transfer_leadership(call, None)
            })
            .await;
    }));
}
