//! Faults that last longer than the random ones. The check must name each, and it must end with its cause.

use std::time::Duration;

use keyward_audit::testing::DiskFaults;
use keyward_model::Timestamp;

use super::SceneContext;
use crate::invariants::health::{GRACE, check, must_recover};
use crate::reference_model::Change;
use crate::roots::DeviceMode;
use crate::sleep;

/// Region time follows the clocks within this time.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(18);

impl SceneContext {
    pub(super) async fn a_lasting_fault(&mut self, seed: u64) -> Option<()> {
        let leader = self.leader().await?;
        let (faulty, other) = self.others(leader)?;
        let (cluster, lasts) = (&self.sim.cluster, GRACE + Duration::from_secs(5));
        let causes: &[&str] = match seed % 3 {
            0 => {
                let faults = DiskFaults { failing_syncs: true, ..DiskFaults::default() };
                cluster.audit_disk(faulty).set_faults(faults, cluster.world.now());
                &["cannot write the audit trail"]
            }
            1 => {
                for (_, device) in cluster.recorded_roots(faulty) {
                    cluster.root_devices(faulty).set(&device, DeviceMode::Unreachable);
                }
                &["root"]
            }
            _ => {
                cluster.stall_disk(faulty, lasts + Duration::from_secs(3));
                self.create_key_through(leader).await?;
                &["has not applied the latest changes", "audit trail does not respond"]
            }
        };
        sleep(lasts).await;
        let (verdict, _) = check(&self.sim, other).await?;
        let node = format!("node {}", cluster.id(faulty));
        for cause in causes {
            if !verdict.reasons.iter().any(|it| it.contains(cause) && it.contains(&node)) {
                self.sim.model.lock().add_violation(format!(
                    "THE CHECK NAMES NO CAUSE: {node}, {cause}: {verdict:?}"
                ));
            }
        }
        Some(())
    }

    /// Injects three faults in which the leader keeps its lease, so that they affect only changes.
    pub(super) async fn stalled_changes(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let followers = <[usize; 2]>::from(self.others(leader)?);
        let cluster = &self.sim.cluster;
        let timers = cluster.running(leader)?.kms.node().state().region.as_ref()?.timers;
        for follower in followers {
            let delay = Duration::from_millis(timers.heartbeat_ms * 5 / 4);
            cluster.network.delay_responses(cluster.id(follower), cluster.id(leader), delay);
        }
        sleep(Duration::from_secs(3)).await;
        if self.create_key_through(leader).await != Some(true) {
            self.sim.model.lock().add_violation("NO PROGRESS ON A DISTANT LINK".to_owned());
        }
        cluster.network.heal();
        for follower in followers {
            cluster.stall_disk(follower, GRACE * 3 / 2);
        }
        self.must_report_stall(leader).await?;
        must_recover(&self.sim).await;
        // Once no entry is on its way, the leader refuses changes before it appends them.
        sleep(Duration::from_secs(3)).await;
        for follower in followers {
            cluster.network.block_appends(cluster.id(leader), cluster.id(follower));
        }
        sleep(Duration::from_secs(2)).await;
        self.create_key_through(leader).await;
        self.must_report_stall(leader).await
    }

    async fn must_report_stall(&self, leader: usize) -> Option<()> {
        sleep(GRACE).await;
        let (verdict, _) = check(&self.sim, leader).await?;
        if !verdict.reasons.iter().any(|it| it.contains("no majority stores its changes")) {
            self.sim.model.lock().add_violation(format!("THE CHECK NAMES NO CAUSE: {verdict:?}"));
        }
        Some(())
    }

    pub(super) async fn all_clocks_ahead(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        self.change_through(leader, &Change::ScheduleDeletion(0)).await?.then_some(())?;
        let cluster = &self.sim.cluster;
        for offset_ms in [20 * Timestamp::DAY_MS, 0] {
            let restarts = self.rng.permille(500);
            for machine in cluster.members() {
                cluster.wall_clocks.set_offset(machine, offset_ms);
                if restarts {
                    self.restart(machine).await;
                }
            }
            sleep(FOLLOWS_WITHIN).await;
            let follows = |machine| {
                let time = cluster.running(machine).map(|it| it.kms.node().wall_now().0);
                time.is_some_and(|ms| {
                    (ms - offset_ms - cluster.wall_clocks.true_ms()).abs() < 10_000
                })
            };
            self.until(|_| cluster.members().into_iter().all(follows).then_some(())).await?;
        }
        must_recover(&self.sim).await;
        if cluster.running(leader)?.kms.node().state().deleted_after(0).next().is_some() {
            self.sim
                .model
                .lock()
                .add_violation("DELETED EARLY: while all clocks were ahead".to_owned());
        }
        Some(())
    }
}
