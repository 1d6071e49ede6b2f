//! Disks of audit trails that are full, tear writes, fail to sync or disappear, on one machine at a
//! time.

use std::sync::Arc;
use std::time::Duration;

use keyward_audit::testing::DiskFaults;

use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

/// Breaks audit disks for `duration`, those of leaders more often.
pub async fn break_audit_disks(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    loop {
        sleep(rng.between_ms(1000, 5000)).await;
        if cluster.world.now() >= end {
            return;
        }
        let index = match cluster.leader() {
            Some(leader) if rng.permille(600) => leader,
            _ => rng.pick(&cluster.members()),
        };
        let faults = match rng.below(4) {
            0 => DiskFaults { space_bytes: Some(0), ..DiskFaults::default() },
            1 => DiskFaults { torn_writes: Some(rng.index(3000)), ..DiskFaults::default() },
            2 => DiskFaults { failing_syncs: true, ..DiskFaults::default() },
            _ => DiskFaults { unavailable: true, ..DiskFaults::default() },
        };
        sim.model.lock().counters.audit_faults += 1;
        cluster.audit_disk(index).set_faults(faults, cluster.world.now());
        sleep(rng.between_ms(100, 4000)).await;
        cluster.audit_disk(index).set_faults(DiskFaults::default(), cluster.world.now());
    }
}
