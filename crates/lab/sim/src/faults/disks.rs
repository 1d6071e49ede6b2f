//! Stale, foreign and corrupt disks, and replaced nodes. A machine comes back with an empty disk,
//! an old copy of its own disk, or the disk of another machine. The Region must reject its node,
//! and the machine joins again as a new node. This happens to one machine at a time, which is a
//! minority.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::FaultKind;
use super::operator::{RETRY_INTERVAL, replace};
use crate::cluster::Rejection;
use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// How soon the Region must reject the node, once the node can reach the others.
const REJECTED_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum MachineFault {
    Wiped,
    OldCopy,
    ForeignDisk,
    /// The disk is fine. The node is removed, and a new one joins on its machine.
    Replaced,
    /// A block of the log store or the state store is unreadable.
    Corrupt,
}

/// Replaces disks for `duration`, on one machine after the other. Returns when every machine has a
/// node that votes.
pub async fn replace_disks(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    cluster.members().into_iter().for_each(|index| cluster.copy_disks(index));
    while cluster.world.now() < end {
        sleep(rng.between_ms(1000, 4000)).await;
        cluster.members().into_iter().for_each(|index| cluster.copy_disks(index));
        let index = match cluster.leader() {
            Some(leader) if rng.permille(500) => leader,
            _ => rng.pick(&cluster.members()),
        };
        let fault = rng.pick(&[
            MachineFault::Wiped,
            MachineFault::OldCopy,
            MachineFault::OldCopy,
            MachineFault::ForeignDisk,
            MachineFault::Replaced,
            MachineFault::Corrupt,
        ]);
        let in_log = rng.permille(500);
        if cluster.running(index).is_none()
            || cluster.is_frozen(index)
            || cluster.disk_is_broken(index)
            || !cluster.begin_maintenance(index)
        {
            continue;
        }
        sim.record_fault(FaultKind::StaleDisks, || format!("machine {index}: {fault:?}"));
        inject(&sim, &mut rng, index, (fault, in_log)).await;
        cluster.end_maintenance(index);
    }
}

/// Injects one fault, and waits until a healthy node votes on the machine. `in_log` says whether a
/// corrupt block is in the log store or in the state store.
async fn inject(
    sim: &Arc<Simulation>,
    rng: &mut SimRng,
    index: usize,
    (fault, in_log): (MachineFault, bool),
) {
    let cluster = &sim.cluster;
    match fault {
        MachineFault::Corrupt => {
            cluster.corrupt_disk(index, in_log);
            sim.model.lock().counters.corrupt_disks += 1;
        }
        MachineFault::Wiped if cluster.would_notice_wiping(index) => {
            cluster.swap_disks(index, None, true);
            sim.model.lock().counters.wiped_disks += 1;
        }
        MachineFault::OldCopy => {
            let Some(copy) = cluster.stale_copy(index, rng.index(8)) else { return };
            cluster.swap_disks(index, Some(&copy), true);
            sim.model.lock().counters.old_copies += 1;
        }
        MachineFault::ForeignDisk => return foreign_disk(sim, rng, index).await,
        MachineFault::Replaced => {
            sim.model.lock().counters.replaced += 1;
            return replace(sim, index).await;
        }
        MachineFault::Wiped => return,
    }
    sleep(rng.between_ms(5, 2000)).await;
    if cluster.process(index).is_none() {
        cluster.boot(index);
    }
    must_be_rejected(sim, index, matches!(fault, MachineFault::Corrupt)).await;
    replace(sim, index).await;
}

/// Waits until the node is rejected, and checks the reason. The time limit starts after the last
/// fault. Returns false after a violation.
pub(crate) async fn must_be_rejected(sim: &Arc<Simulation>, index: usize, corrupt: bool) -> bool {
    let cluster = &sim.cluster;
    let mut deadline = None;
    loop {
        match cluster.rejection(index) {
            Some(Rejection::StaleDisk(_)) if !corrupt => return true,
            Some(Rejection::Storage(_)) if corrupt => return true,
            Some(other) => {
                let id = cluster.id(index);
                let what = format!("A WRONG REASON to reject the disk of node {id}: {other:?}");
                sim.model.lock().add_violation(what);
                return false;
            }
            None => {}
        }
        if sim.healed.load(Ordering::Relaxed) {
            let deadline = *deadline.get_or_insert(cluster.world.now() + REJECTED_WITHIN);
            if cluster.world.now() > deadline {
                let nodes = cluster.describe();
                let what = format!("A STALE DISK IS ACCEPTED: node {}: {nodes}", cluster.id(index));
                sim.model.lock().add_violation(what);
                return false;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Inserts the disk of another machine by mistake, and then the right one again.
async fn foreign_disk(sim: &Arc<Simulation>, rng: &mut SimRng, index: usize) {
    let cluster = &sim.cluster;
    let foreign = cluster.copy_of(rng.pick(&cluster.others(index)));
    // The disk of a machine that has yet to join is empty, and not foreign.
    if !foreign.is_claimed() {
        return;
    }
    cluster.kill(index, crate::cluster::CrashKind::PowerCut);
    let own = cluster.copy_of(index);
    cluster.swap_disks(index, Some(&foreign), true);
    sim.model.lock().counters.foreign_disks += 1;
    cluster.boot(index);
    // The process opens a root before it opens its data directory, and restarts while no root is
    // available. So the rejection may take a while.
    while cluster.rejection(index).is_none() && cluster.running(index).is_none() {
        sleep(RETRY_INTERVAL).await;
    }
    let rejection = cluster.rejection(index);
    if rejection != Some(Rejection::ForeignDisk) {
        let what = format!("A FOREIGN DISK IS ACCEPTED: node {}: {rejection:?}", cluster.id(index));
        sim.model.lock().add_violation(what);
    }
    cluster.swap_disks(index, Some(&own), false);
    cluster.boot(index);
}
