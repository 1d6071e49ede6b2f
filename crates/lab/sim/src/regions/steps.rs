//! Operations that involve two Regions. A leader may crash at every step. So there is one run for
//! each message that is delivered during an operation, in which a leader crashes after this
//! message.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_model::{KeyId, KeyMaterialId};

use super::callers::MultiRegionChange;
use super::{HERE, Regions, RegionsPlan, THERE, THIRD, faults, final_checks};
use crate::cluster::CrashKind;
use crate::faults::FaultSchedule;
use crate::invariants::regions_agree;
use crate::runtime::{HARNESS, Limits, World};
use crate::sleep;

/// The pause between two checks of whether a step is reached.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long the node of a crashed leader stays down.
const DOWN: Duration = Duration::from_millis(400);
/// The maximum time to wait for anything.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long an isolated Region has to make a change that the others do not receive.
const ISOLATED_FOR: Duration = Duration::from_millis(700);

/// An operation that involves two Regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrossRegionOperation {
    /// A key is replicated.
    Replicate,
    /// The primary moves.
    Move,
    /// All Regions receive new material, which encrypts afterwards.
    Rotate,
    /// A Region is lost: it is isolated, and has made a change that the others did not receive. A
    /// replica is promoted.
    Promote,
}

impl CrossRegionOperation {
    /// All operations.
    pub const ALL: [Self; 4] = [Self::Replicate, Self::Move, Self::Rotate, Self::Promote];
}

/// The crash of a leader during an operation.
#[derive(Clone, Copy, Debug)]
pub struct LeaderCrash {
    /// Whether the leader of the primary's Region crashes, or that of the other Region.
    pub in_primary: bool,
    /// The number of delivered messages after which the leader crashes.
    pub after: u64,
}

/// The result of an operation.
#[derive(Debug)]
pub struct OperationResult {
    /// Violated invariants.
    pub violations: Vec<String>,
    /// The number of messages from the start of the operation until all Regions agreed. In a run
    /// with a crash, only until the operation ended.
    pub messages: u64,
    /// Whether the operation was acknowledged.
    pub acknowledged: bool,
}

/// Runs one operation in a world without random faults.
#[must_use]
pub fn run(
    seed: u64,
    operation: CrossRegionOperation,
    leader_crash: Option<LeaderCrash>,
) -> OperationResult {
    let plan = RegionsPlan::quiet(seed);
    let world = World::new(seed, 0);
    let regions = Regions::new(seed, &plan, &world, FaultSchedule::default());
    let ended =
        regions.run_within(Limits::default(), regions.run_operation(operation, leader_crash));
    let (messages, acknowledged) = ended.flatten().unwrap_or((0, false));
    let mut model = regions.model.lock();
    OperationResult { violations: std::mem::take(&mut model.violations), messages, acknowledged }
}

impl Regions {
    fn delivered(&self) -> u64 {
        let within: u64 = self.clusters.iter().map(|cluster| cluster.network.delivered()).sum();
        within + self.inter_region.network.delivered()
    }

    fn current(&self, number: usize, key: KeyId) -> Option<KeyMaterialId> {
        let state = self.leaders_state(number)?;
        state.key(&key).map(|key| key.current_material().id)
    }

    /// Creates a key with the replicas that the operation needs.
    async fn prepare(self: &Arc<Self>, operation: CrossRegionOperation) -> Option<KeyId> {
        self.change(HERE, &MultiRegionChange::Create).await;
        let key = self.model.lock().keys.last().copied()?;
        let replicas: &[usize] =
            if operation == CrossRegionOperation::Replicate { &[THIRD] } else { &[THERE, THIRD] };
        for to in replicas {
            self.change(HERE, &MultiRegionChange::Replicate(key, *to)).await;
        }
        let end = self.world.now() + TIMEOUT;
        let there = |number: &usize| self.current(*number, key).is_some();
        while !(replicas.iter().all(there) && regions_agree::differences(self).is_empty()) {
            if self.world.now() > end {
                self.add_violation("THE KEY COULD NOT BE PREPARED".to_owned());
                return None;
            }
            sleep(POLL_INTERVAL * 10).await;
        }
        if operation == CrossRegionOperation::Promote {
            for other in [THERE, THIRD] {
                self.inter_region.cut(HERE, other);
                self.inter_region.cut(other, HERE);
            }
            self.change(HERE, &MultiRegionChange::SetRotation(key, Some(180))).await;
            sleep(ISOLATED_FOR).await;
        }
        Some(key)
    }

    async fn run_operation(
        self: &Arc<Self>,
        operation: CrossRegionOperation,
        leader_crash: Option<LeaderCrash>,
    ) -> Option<(u64, bool)> {
        if let Err(why) = self.set_up().await {
            self.add_violation(format!("THE REGIONS COULD NOT BE SET UP: {why}"));
            return None;
        }
        let key = self.prepare(operation).await?;
        let before = self.current(HERE, key);
        self.encrypt_once(HERE, key).await;
        drop(self.world.spawn_in(HARNESS, super::watch(Arc::clone(self))));
        let began = self.delivered();
        if let Some(leader_crash) = leader_crash {
            drop(self.world.spawn_in(HARNESS, kill_after(Arc::clone(self), began, leader_crash)));
        }
        let acknowledged = match operation {
            CrossRegionOperation::Replicate => {
                self.change(HERE, &MultiRegionChange::Replicate(key, THERE)).await
            }
            CrossRegionOperation::Move => {
                self.change(HERE, &MultiRegionChange::MovePrimary(key, THERE)).await
            }
            CrossRegionOperation::Rotate => {
                self.change(HERE, &MultiRegionChange::Rotate(key)).await
            }
            CrossRegionOperation::Promote => faults::promote_once(self, THERE, HERE).await,
        };
        // The other Regions now receive the change that was made in isolation, and overrule it.
        self.inter_region.network.heal();
        let during_operation = self.delivered() - began;
        let until_crash = leader_crash.map_or(0, |leader_crash| leader_crash.after);
        while self.delivered() - began < until_crash {
            sleep(POLL_INTERVAL).await;
        }
        sleep(DOWN * 2).await;
        final_checks::must_agree(self).await;
        let messages =
            if leader_crash.is_some() { during_operation } else { self.delivered() - began };
        if acknowledged {
            self.must_take_effect(operation, key, before).await;
        }
        self.healed.store(true, Ordering::Relaxed);
        self.encrypt_once(THIRD, key).await;
        final_checks::all_decrypt(self).await;
        let failures = self.clusters.iter().flat_map(|cluster| cluster.failures());
        failures.for_each(|failure| self.add_violation(format!("A NODE FAILED: {failure}")));
        Some((messages, acknowledged))
    }

    /// Checks that an acknowledged operation takes effect.
    async fn must_take_effect(
        &self,
        operation: CrossRegionOperation,
        key: KeyId,
        before: Option<KeyMaterialId>,
    ) {
        let is_done = || match operation {
            CrossRegionOperation::Replicate => self.current(THERE, key).is_some(),
            CrossRegionOperation::Move | CrossRegionOperation::Promote => {
                self.primary_of(&key) == Some(THERE)
            }
            CrossRegionOperation::Rotate => {
                (0..self.clusters.len()).all(|n| self.current(n, key) != before)
            }
        };
        let end = self.world.now() + TIMEOUT;
        while !is_done() {
            if self.world.now() > end {
                return self
                    .add_violation(format!("{operation:?} WAS ACKNOWLEDGED, but has no effect"));
            }
            sleep(POLL_INTERVAL * 10).await;
        }
    }
}

/// Crashes the leader of a Region after a number of delivered messages, and restarts its node.
async fn kill_after(regions: Arc<Regions>, began: u64, leader_crash: LeaderCrash) {
    while regions.delivered() - began < leader_crash.after {
        sleep(POLL_INTERVAL).await;
    }
    let cluster = &regions.clusters[if leader_crash.in_primary { HERE } else { THERE }];
    let Some(leader) = cluster.leader() else { return };
    regions.check();
    let crash =
        if leader_crash.after.is_multiple_of(2) { CrashKind::Kill } else { CrashKind::PowerCut };
    cluster.kill(leader, crash);
    sleep(DOWN).await;
    cluster.boot(leader);
}
