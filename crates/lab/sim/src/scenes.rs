//! Scenes. Each one stages the critical moment of one rule, in a Region without other faults.
//!
//! The random faults of `faults/` reach most of these moments once in hundreds of seeds, or never.
//! A scene waits for the state that it needs, and injects the fault. If only some attempts hit the
//! moment, it repeats this a few times. The seed draws clocks, network delays, and how long each
//! step waits. All invariants are checked as in any run.

mod availability;
mod cold_starts;
mod disks;
mod elections;
mod key_stores;
mod leases;
mod members;
mod quotas;
mod retries;
mod second_day;
mod transfers;

use std::sync::Arc;
use std::time::Duration;

use keyward_raft::SnapshotConfig;

use crate::cluster::{CrashKind, operator};
use crate::faults::change_elsewhere;
use crate::plan::{Deletions, Plan, QuotaSettings};
use crate::quota_callers::QuotaCallers;
use crate::reference_model::Change;
use crate::regions::RegionsScene;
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
/// How long calls are observed after a change that they must see.
const AFTERMATH: Duration = Duration::from_secs(1);
/// How long a killed process stays down: too short for others to notice.
const DOWN: Duration = Duration::from_millis(2);
/// How long a leadership transfer may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// For scenes in which a node must catch up from a snapshot.
const FREQUENT_SNAPSHOTS: SnapshotConfig = SnapshotConfig { logs_since_last: 10, logs_to_keep: 0 };
/// After so many changes, such a snapshot covers everything before them.
const CHANGES_UNTIL_SNAPSHOT: usize = 12;

/// A simulation that stages one rare situation.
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
    /// A follower catches up over a slow link.
    SlowLink,
    /// Round trips outlast a heartbeat. Then the disks of both followers hang, and then only pings reach them.
    StalledChanges,
    /// A follower's disk hangs, its audit disk fails, or its roots are gone, for longer than the check may take.
    LastingFault,
    /// All wall clocks are days ahead, beyond the date of a deletion, and are then corrected.
    AllClocksAhead,
    /// The leader crashes when a removal is half done, and the next one as soon as it has completed
    /// the removal.
    HalfRemoved,
    /// A removal that only the log of an isolated leader contains is requested again.
    UncommittedRemoval,
    /// A snapshot replaces a removal that only an isolated leader's log contains. Then that node
    /// leads again.
    ReplacedRemoval,
    /// An invitation ends just before the leader registers the root of its node.
    EndedInvitation,
    /// A node that waited in isolation with an old copy of its disk restarts.
    StaleDisk,
    /// One follower is down, and the disk of the other one stalls.
    SlowDisk,
    /// A node must release a part of a quota, but does not receive the request.
    UnreachableHolder,
    /// A new leader takes a share from a node whose lease has ended.
    LapsedShare,
    /// After heavy load, a caller stays below its quota, but sends its calls in bunches.
    BelowQuota,
    /// Five nodes share a low rate. A caller exceeds it on all of them, and then stays below it.
    BusyNodes,
    /// The leader dies under a quota, and its successor has to be elected twice.
    SecondElection,
    /// The leader dies while calls need tokens of a quota per minute.
    MinuteWithoutLeader,
    /// A quota per minute is used up. Then a leader with a wrong clock, which does not know Region
    /// time yet, is asked for tokens.
    WindowWithoutTime,
    /// Grants reach a follower late, and then the follower is isolated.
    LateGrant,
    /// A call waits for a follower's disk while that follower loses its lease, and the key is
    /// disabled.
    HeldCall,
    /// A restarted follower asks a new leader for a lease, just before that leader applies the last
    /// acknowledged change.
    EarlyRequest,
    /// The leader of five voters reaches only one follower, which keeps asking it for leases.
    MinorityFollower,
    /// Acknowledgements reach a leader after the others have replaced it.
    LateAcknowledgement,
    /// A node is isolated right after it has won an election.
    BriefLeader,
    /// A leader transfers leadership, and does not learn of the election.
    UnansweredTransfer,
    /// The request for a vote in a failed transfer reaches a follower of the next leader.
    LateTransferVote,
    /// A restarted node with a wrong wall clock becomes leader before it knows Region time.
    LeaderWithoutTime,
    /// A leader adds a learner, and only that learner receives the entry.
    UncommittedLearner,
    /// A learner is removed before it has caught up.
    RemovedLearner,
    /// A node is isolated while it has a lease, and is removed at once.
    IsolatedRemoval,
    /// A leader loses power when only its followers have synced a forwarded change.
    UnsyncedLeader,
    /// A key is deleted. Then a node joins, and catches up from a snapshot.
    MissedDeletion,
    /// The followers cannot connect to the leader.
    UnreachableLeader,
    /// The leader receives nothing, but still sends, and a follower restarts.
    DeafLeader,
    /// The leader can open no connection and has the longest log, and a follower restarts.
    MuteLeader,
    /// One follower is isolated, and the removal of the other one is requested.
    RemovalWithoutMajority,
    /// Nodes receive a stop signal.
    PlannedStops,
    /// Nodes receive a stop signal while one wall clock is wrong.
    StopsWithWrongClock,
    /// The leader's wall clock is wrong, and its first choice of a successor accepts no connection.
    SilentSuccessor,
    /// A leader receives a stop signal during a leadership transfer that does not succeed at once.
    StopDuringTransfer,
    /// All machines lose power, and the node with the longest log can open no connection.
    LongestLog,
    /// Like `LongestLog`, and the only other node that had the last change comes back with a stale
    /// disk.
    OnlyCopy,
    /// A change is retried before its fence, on two nodes at once, and after a restart.
    RetriedChanges,
    /// Custom key stores are slow, hang, are gone, lose a key, and respond wrongly.
    FaultyStores,
    /// Nodes crash while they log in to a token, and its PIN changes.
    StoreLogins,
    /// A key in a store is disabled, and a store is disconnected, while a follower hears nothing.
    RevokedStores,
    /// Nodes crash between generating a key in a token and creating it.
    OrphanedKeys,
    /// A scene that involves three Regions.
    Regions(RegionsScene),
}

impl Scene {
    /// All scenes.
    pub const ALL: [Self; 60] = [
        Self::RestartedVoter,
        Self::MissedLeader,
        Self::EarlyFence,
        Self::LostLeader,
        Self::SlowLink,
        Self::StalledChanges,
        Self::LastingFault,
        Self::AllClocksAhead,
        Self::HalfRemoved,
        Self::UncommittedRemoval,
        Self::ReplacedRemoval,
        Self::EndedInvitation,
        Self::StaleDisk,
        Self::SlowDisk,
        Self::UnreachableHolder,
        Self::LapsedShare,
        Self::BelowQuota,
        Self::BusyNodes,
        Self::SecondElection,
        Self::MinuteWithoutLeader,
        Self::WindowWithoutTime,
        Self::LateGrant,
        Self::HeldCall,
        Self::EarlyRequest,
        Self::MinorityFollower,
        Self::LateAcknowledgement,
        Self::BriefLeader,
        Self::UnansweredTransfer,
        Self::LateTransferVote,
        Self::LeaderWithoutTime,
        Self::UncommittedLearner,
        Self::RemovedLearner,
        Self::IsolatedRemoval,
        Self::UnsyncedLeader,
        Self::MissedDeletion,
        Self::UnreachableLeader,
        Self::DeafLeader,
        Self::MuteLeader,
        Self::RemovalWithoutMajority,
        Self::PlannedStops,
        Self::StopsWithWrongClock,
        Self::SilentSuccessor,
        Self::StopDuringTransfer,
        Self::LongestLog,
        Self::OnlyCopy,
        Self::RetriedChanges,
        Self::FaultyStores,
        Self::StoreLogins,
        Self::RevokedStores,
        Self::OrphanedKeys,
        Self::Regions(RegionsScene::ReturningPrimary),
        Self::Regions(RegionsScene::LateEpoch),
        Self::Regions(RegionsScene::LateEnabling),
        Self::Regions(RegionsScene::DeclinedOffer),
        Self::Regions(RegionsScene::FormerLeader),
        Self::Regions(RegionsScene::RestoredRegion),
        Self::Regions(RegionsScene::AwaitedMaterial),
        Self::Regions(RegionsScene::UnknownReplica),
        Self::Regions(RegionsScene::SecondReplica),
        Self::Regions(RegionsScene::SlowLink),
    ];

    /// Returns the name of the scene, as `keyward-sim --scene` takes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RestartedVoter => "restarted-voter",
            Self::MissedLeader => "missed-leader",
            Self::EarlyFence => "early-fence",
            Self::LostLeader => "lost-leader",
            Self::SlowLink => "slow-link",
            Self::StalledChanges => "stalled-changes",
            Self::LastingFault => "lasting-fault",
            Self::AllClocksAhead => "all-clocks-ahead",
            Self::HalfRemoved => "half-removed",
            Self::UncommittedRemoval => "uncommitted-removal",
            Self::ReplacedRemoval => "replaced-removal",
            Self::EndedInvitation => "ended-invitation",
            Self::StaleDisk => "stale-disk",
            Self::SlowDisk => "slow-disk",
            Self::UnreachableHolder => "unreachable-holder",
            Self::LapsedShare => "lapsed-share",
            Self::BelowQuota => "below-quota",
            Self::BusyNodes => "busy-nodes",
            Self::SecondElection => "second-election",
            Self::MinuteWithoutLeader => "minute-without-leader",
            Self::WindowWithoutTime => "window-without-time",
            Self::LateGrant => "late-grant",
            Self::HeldCall => "held-call",
            Self::EarlyRequest => "early-request",
            Self::MinorityFollower => "minority-follower",
            Self::LateAcknowledgement => "late-acknowledgement",
            Self::BriefLeader => "brief-leader",
            Self::UnansweredTransfer => "unanswered-transfer",
            Self::LateTransferVote => "late-transfer-vote",
            Self::LeaderWithoutTime => "leader-without-time",
            Self::UncommittedLearner => "uncommitted-learner",
            Self::RemovedLearner => "removed-learner",
            Self::IsolatedRemoval => "isolated-removal",
            Self::UnsyncedLeader => "unsynced-leader",
            Self::MissedDeletion => "missed-deletion",
            Self::UnreachableLeader => "unreachable-leader",
            Self::DeafLeader => "deaf-leader",
            Self::MuteLeader => "mute-leader",
            Self::RemovalWithoutMajority => "removal-without-majority",
            Self::PlannedStops => "planned-stops",
            Self::StopsWithWrongClock => "stops-with-wrong-clock",
            Self::SilentSuccessor => "silent-successor",
            Self::StopDuringTransfer => "stop-during-transfer",
            Self::LongestLog => "longest-log",
            Self::OnlyCopy => "only-copy",
            Self::RetriedChanges => "retried-changes",
            Self::FaultyStores => "faulty-stores",
            Self::StoreLogins => "store-logins",
            Self::RevokedStores => "revoked-stores",
            Self::OrphanedKeys => "orphaned-keys",
            Self::Regions(RegionsScene::ReturningPrimary) => "returning-primary",
            Self::Regions(RegionsScene::LateEpoch) => "late-epoch",
            Self::Regions(RegionsScene::LateEnabling) => "late-enabling",
            Self::Regions(RegionsScene::DeclinedOffer) => "declined-offer",
            Self::Regions(RegionsScene::FormerLeader) => "former-leader",
            Self::Regions(RegionsScene::RestoredRegion) => "restored-region",
            Self::Regions(RegionsScene::AwaitedMaterial) => "awaited-material",
            Self::Regions(RegionsScene::UnknownReplica) => "unknown-replica",
            Self::Regions(RegionsScene::SecondReplica) => "second-replica",
            Self::Regions(RegionsScene::SlowLink) => "slow-link-between-regions",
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
            Self::EarlyFence
            | Self::MinorityFollower
            | Self::LateTransferVote
            | Self::WindowWithoutTime
            | Self::BusyNodes => 5,
            Self::HalfRemoved
            | Self::UncommittedRemoval
            | Self::UncommittedLearner
            | Self::RemovedLearner
            | Self::EndedInvitation
            | Self::MissedDeletion => 4,
            _ => 3,
        };
        let plan = Plan::calm(seed, machines);
        match self {
            Self::UnreachableHolder | Self::WindowWithoutTime | Self::MinuteWithoutLeader => {
                Plan { quota_settings: Some(QuotaSettings::for_scene()), ..plan }
            }
            Self::BelowQuota | Self::SecondElection | Self::LapsedShare => {
                Plan { quota_settings: Some(QuotaSettings::with_whole_bursts()), ..plan }
            }
            Self::BusyNodes => {
                Plan { quota_settings: Some(QuotaSettings::with_low_rate(seed)), ..plan }
            }
            Self::MissedDeletion => {
                Plan { deletions: Deletions::ClockAdvanced, snapshots: FREQUENT_SNAPSHOTS, ..plan }
            }
            Self::ReplacedRemoval => Plan { snapshots: FREQUENT_SNAPSHOTS, ..plan },
            Self::StoreLogins | Self::OrphanedKeys | Self::EndedInvitation => {
                Plan { deletions: Deletions::ClockAdvanced, ..plan }
            }
            Self::SlowLink => Plan { snapshots: SnapshotConfig::default(), ..plan },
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
            (Self::SlowLink, _) => context.a_slow_link().await,
            (Self::StalledChanges, _) => context.stalled_changes().await,
            (Self::LastingFault, _) => context.a_lasting_fault(seed).await,
            (Self::AllClocksAhead, _) => context.all_clocks_ahead().await,
            (Self::HalfRemoved, _) => context.a_removal_half_done().await,
            (Self::UncommittedRemoval, _) => context.an_uncommitted_removal().await,
            (Self::ReplacedRemoval, _) => context.a_replaced_removal().await,
            (Self::EndedInvitation, _) => context.an_ended_invitation().await,
            (Self::StaleDisk, _) => context.a_stale_disk_that_waits().await,
            (Self::LateGrant, _) => context.a_late_grant().await,
            (Self::HeldCall, _) => context.a_held_call().await,
            (Self::EarlyRequest, _) => context.an_early_request().await,
            (Self::MinorityFollower, _) => context.a_follower_with_the_old_leader().await,
            (Self::SlowDisk, _) => context.a_slow_disk().await,
            (Self::LateAcknowledgement, _) => context.a_late_acknowledgement().await,
            (Self::BriefLeader, _) => context.a_brief_leader().await,
            (Self::UnansweredTransfer, _) => context.an_unanswered_transfer().await,
            (Self::LateTransferVote, _) => context.a_late_transfer_vote().await,
            (Self::LeaderWithoutTime, _) => context.a_leader_without_time().await,
            (Self::UncommittedLearner, _) => context.an_uncommitted_learner().await,
            (Self::RemovedLearner, _) => context.a_removed_learner().await,
            (Self::IsolatedRemoval, _) => context.an_isolated_removal().await,
            (Self::UnsyncedLeader, _) => context.an_unsynced_leader().await,
            (Self::MissedDeletion, _) => context.a_missed_deletion().await,
            (Self::UnreachableLeader, _) => context.an_unreachable_leader().await,
            (Self::DeafLeader, _) => context.a_deaf_leader().await,
            (Self::MuteLeader, _) => context.a_mute_leader().await,
            (Self::RemovalWithoutMajority, _) => context.a_removal_without_a_majority().await,
            (Self::PlannedStops, _) => context.planned_stops().await,
            (Self::StopsWithWrongClock, _) => context.stops_with_a_wrong_clock().await,
            (Self::SilentSuccessor, _) => context.a_silent_successor().await,
            (Self::StopDuringTransfer, _) => context.a_stop_during_a_transfer().await,
            (Self::LongestLog, _) => context.a_longest_log().await,
            (Self::RetriedChanges, _) => context.retried_changes().await,
            (
                Self::FaultyStores | Self::StoreLogins | Self::RevokedStores | Self::OrphanedKeys,
                _,
            ) => context.with_key_stores(self).await,
            (Self::OnlyCopy, _) => context.an_only_copy().await,
            (Self::UnreachableHolder, Some(quota_callers)) => {
                context.an_unreachable_holder(quota_callers).await
            }
            (Self::LapsedShare, Some(quota_callers)) => context.a_lapsed_share(quota_callers).await,
            (Self::BelowQuota, Some(quota_callers)) => {
                quota_callers.must_not_be_throttled(&mut context.rng).await;
                Some(())
            }
            (Self::BusyNodes, Some(quota_callers)) => context.busy_nodes(quota_callers).await,
            (Self::SecondElection, Some(quota_callers)) => {
                context.a_second_election(quota_callers).await
            }
            (Self::MinuteWithoutLeader, Some(quota_callers)) => {
                context.a_minute_without_leader(quota_callers).await
            }
            (Self::WindowWithoutTime, Some(quota_callers)) => {
                context.a_window_without_time(quota_callers).await
            }
            (
                Self::UnreachableHolder
                | Self::WindowWithoutTime
                | Self::LapsedShare
                | Self::BelowQuota
                | Self::BusyNodes
                | Self::SecondElection
                | Self::MinuteWithoutLeader,
                None,
            )
            | (Self::Regions(_), _) => None,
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

    /// Waits until the node of `machine` leads, even if a former leader still believes that it
    /// does.
    async fn until_leads(&self, machine: usize) -> Option<()> {
        self.until(|sim| sim.cluster.running(machine)?.kms.node().leads().then_some(())).await
    }

    fn last_log(&self, machine: usize) -> Option<u64> {
        Some(self.sim.cluster.running(machine)?.kms.node().status().last_log)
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

    fn block_connections(&self, from: usize, to: usize) {
        let cluster = &self.sim.cluster;
        cluster.network.block_connections(cluster.id(from), cluster.id(to));
    }

    /// Kills the process of a machine, and starts it again at once.
    async fn restart(&self, machine: usize) {
        self.sim.cluster.kill(machine, CrashKind::Kill);
        sleep(DOWN).await;
        self.sim.cluster.boot(machine);
    }

    fn transfer_leadership(&self, from: usize, to: usize) {
        let cluster = &self.sim.cluster;
        let Some(running) = cluster.running(from) else { return };
        let (kms, to) = (running.kms, cluster.id(to));
        drop(cluster.world.spawn_in(running.process, async move {
            // The result does not matter, because the scene checks who leads.
            let _ = kms
                .operate("TransferLeadership", &operator(), TRANSFER_TIMEOUT, |call| {
                    kms.cluster.transfer_leadership(call, Some(to))
                })
                .await;
        }));
    }

    /// Makes a change through a machine. Returns whether it was acknowledged.
    async fn change_through(&self, machine: usize, change: &Change) -> Option<bool> {
        let node = (machine, self.sim.cluster.running(machine)?);
        Some(self.sim.change_through(node, change, STEP_TIMEOUT).await)
    }

    async fn create_key_through(&self, machine: usize) -> Option<bool> {
        self.change_through(machine, &Change::Create).await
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
