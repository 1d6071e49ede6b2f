//! Scenes. Each one stages the critical moment of one rule, in a Region without other faults.
//!
//! The random faults of `faults/` reach most of these moments once in hundreds of seeds, or never.
//! A scene waits for the state that it needs, injects the fault, and repeats this a few times. The
//! seed draws clocks, network delays, and how long each step waits. All invariants are checked as
//! in any run.

mod disks;
mod elections;
mod leases;
mod members;
mod quotas;

use std::sync::Arc;
use std::time::Duration;

use crate::faults::change_elsewhere;
use crate::plan::{Plan, QuotaSettings};
use crate::quota_callers::QuotaCallers;
use crate::rng::{RngStream, SimRng};
use crate::simulation::Simulation;
use crate::sleep;

/// The pause between two checks of whether a state is reached.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long to wait for a state.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the consequences are observed: longer than a lease lasts.
const OBSERVED_FOR: Duration = Duration::from_millis(3000);
/// How long it takes until every node has a lease again, and all logs are equal.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A staged moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    /// A restarted node is asked for its vote while the leader, which it has forgotten, still
    /// serves.
    RestartedVoter,
    /// An election is won by a node that has missed the last leader, and still follows the one
    /// before.
    MissedLeader,
    /// A fence reaches a node before the log of the leader that sent it. Then the node restarts.
    EarlyFence,
    /// A change is forwarded to a leader that has just been isolated.
    LostLeader,
    /// The leader crashes when a removal is half done, and the next one as soon as it has completed
    /// the removal.
    HalfRemoved,
    /// A removal that only the log of an isolated leader contains is requested again.
    UncommittedRemoval,
    /// A node that waited in isolation with an old copy of its disk restarts.
    StaleDisk,
    /// One follower is down, and the disk of the other one stalls.
    SlowDisk,
    /// A node must release a part of a quota, but does not receive the request.
    UnreachableHolder,
    /// Grants reach a follower late, and then the follower is isolated.
    LateGrant,
    /// A restarted follower asks a new leader for a lease, just before that leader applies the last
    /// acknowledged change.
    EarlyRequest,
    /// The leader of five voters reaches only one follower, which keeps asking it for leases.
    MinorityFollower,
}

impl Scene {
    /// All scenes.
    pub const ALL: [Self; 12] = [
        Self::RestartedVoter,
        Self::MissedLeader,
        Self::EarlyFence,
        Self::LostLeader,
        Self::HalfRemoved,
        Self::UncommittedRemoval,
        Self::StaleDisk,
        Self::SlowDisk,
        Self::UnreachableHolder,
        Self::LateGrant,
        Self::EarlyRequest,
        Self::MinorityFollower,
    ];

    /// Returns the name of the scene, as `keyward-sim --scene` takes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RestartedVoter => "restarted-voter",
            Self::MissedLeader => "missed-leader",
            Self::EarlyFence => "early-fence",
            Self::LostLeader => "lost-leader",
            Self::HalfRemoved => "half-removed",
            Self::UncommittedRemoval => "uncommitted-removal",
            Self::StaleDisk => "stale-disk",
            Self::SlowDisk => "slow-disk",
            Self::UnreachableHolder => "unreachable-holder",
            Self::LateGrant => "late-grant",
            Self::EarlyRequest => "early-request",
            Self::MinorityFollower => "minority-follower",
        }
    }

    /// Returns the scene with this name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scene| scene.name() == name)
    }

    /// Returns the plan of a Region without random faults, with the machines and quotas that the
    /// scene needs.
    pub(crate) fn plan(self, seed: u64) -> Plan {
        let machines = match self {
            Self::EarlyFence | Self::MinorityFollower => 5,
            Self::HalfRemoved | Self::UncommittedRemoval => 4,
            _ => 3,
        };
        let plan = Plan::calm(seed, machines);
        match self {
            Self::UnreachableHolder => {
                Plan { quota_settings: Some(QuotaSettings::for_scene()), ..plan }
            }
            _ => plan,
        }
    }

    /// Plays the scene to its end. Then restores all links and starts every node.
    pub(crate) async fn play(
        self,
        sim: &Arc<Simulation>,
        quota_callers: Option<&Arc<QuotaCallers>>,
        seed: u64,
    ) {
        let mut context =
            SceneContext { sim: Arc::clone(sim), rng: SimRng::new(seed, RngStream::Scene) };
        let reached = match (self, quota_callers) {
            (Self::RestartedVoter, _) => context.a_restarted_voter().await,
            (Self::MissedLeader, _) => context.a_missed_leader().await,
            (Self::EarlyFence, _) => context.a_fence_before_the_vote().await,
            (Self::LostLeader, _) => context.a_lost_leader().await,
            (Self::HalfRemoved, _) => context.a_removal_half_done().await,
            (Self::UncommittedRemoval, _) => context.an_uncommitted_removal().await,
            (Self::StaleDisk, _) => context.a_stale_disk_that_waits().await,
            (Self::LateGrant, _) => context.a_late_grant().await,
            (Self::EarlyRequest, _) => context.an_early_request().await,
            (Self::MinorityFollower, _) => context.a_follower_with_the_old_leader().await,
            (Self::SlowDisk, _) => context.a_slow_disk().await,
            (Self::UnreachableHolder, Some(quota_callers)) => {
                context.an_unreachable_holder(quota_callers).await
            }
            (Self::UnreachableHolder, None) => None,
        };
        if reached.is_none() {
            let nodes = sim.cluster.describe();
            sim.model.lock().add_violation(format!("THE SCENE DID NOT REACH ITS MOMENT: {nodes}"));
        }
    }
}

/// The Region of a scene. Its steps return `None` if a state was not reached.
struct SceneContext {
    sim: Arc<Simulation>,
    rng: SimRng,
}

impl SceneContext {
    /// Waits until `condition` returns a value.
    async fn until<T>(&self, condition: impl Fn(&Simulation) -> Option<T>) -> Option<T> {
        let world = &self.sim.cluster.world;
        let end = world.now() + STEP_TIMEOUT;
        while world.now() < end {
            if let Some(seen) = condition(&self.sim) {
                return Some(seen);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns the machine of the leader, after the Region has settled.
    async fn leader(&self) -> Option<usize> {
        sleep(SETTLE_TIME).await;
        self.until(|sim| sim.cluster.leader()).await
    }

    /// Returns the two followers of three machines, in an order that the seed draws.
    fn others(&mut self, leader: usize) -> Option<(usize, usize)> {
        let others = self.sim.cluster.others(leader);
        let reversed = self.rng.permille(500);
        match others[..] {
            [first, second] => Some(if reversed { (second, first) } else { (first, second) }),
            _ => None,
        }
    }

    fn cut(&self, from: usize, to: usize) {
        let cluster = &self.sim.cluster;
        cluster.network.cut(cluster.id(from), cluster.id(to));
    }

    fn cut_both(&self, one: usize, other: usize) {
        self.cut(one, other);
        self.cut(other, one);
    }

    fn isolate(&self, machine: usize) {
        for other in self.sim.cluster.machines().filter(|other| *other != machine) {
            self.cut_both(machine, other);
        }
    }

    /// Creates a key through the next leader as soon as there is one, and observes the
    /// consequences. No node may serve calls from a state without this key.
    async fn watch(&self, deposed: usize) {
        let world = &self.sim.cluster.world;
        let until = world.now() + OBSERVED_FOR;
        change_elsewhere(&self.sim, deposed, until).await;
        sleep(until.saturating_sub(world.now())).await;
    }

    /// Restores all links, and starts all machines that are down.
    fn heal(&self) {
        let cluster = &self.sim.cluster;
        cluster.network.heal();
        for machine in cluster.machines().filter(|machine| cluster.process(*machine).is_none()) {
            cluster.boot(machine);
        }
    }
}
