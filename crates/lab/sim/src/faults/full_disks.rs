//! Disks that are full for a while, or fail to sync. The node on such a disk stops. A supervisor
//! restarts the node until it runs.

use std::sync::Arc;
use std::time::Duration;

use keyward_state::StoreFaults;

use super::{FaultKind, some_node_is_down};
use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// Breaks disks for `duration`, on one machine at a time.
pub async fn break_disks(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    loop {
        sleep(rng.between_ms(1000, 6000)).await;
        if cluster.world.now() >= end {
            return;
        }
        let index = match cluster.leader() {
            Some(leader) if rng.permille(500) => leader,
            _ => rng.pick(&cluster.members()),
        };
        let full = rng.permille(500);
        let lasts = rng.between_ms(50, 5000);
        if some_node_is_down(&sim) || cluster.must_reject(index) || cluster.is_frozen(index) {
            continue;
        }
        let what = if full { "full" } else { "failing its syncs" };
        sim.record_fault(FaultKind::Disks, || format!("the disk of machine {index} is {what}"));
        sim.model.lock().counters.disk_faults += 1;
        let faults = StoreFaults { full, failing_syncs: !full, corrupt: false };
        cluster.break_disk(index, faults);
        sleep(lasts).await;
        cluster.repair_disk(index);
    }
}
