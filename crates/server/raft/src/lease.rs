//! Serving leases. A lease permits a node to serve calls from memory until the lease ends. The
//! node also has a *fence*: the log index that its state must have applied before calls may use it.
//!
//! `docs/decisions/0006-serving-leases.md` defines the terms, numbers the rules ("rule 1" and so
//! on) and proves them safe. [`LeaseManager`] makes all decisions, under one lock. Calls read
//! [`LeaseCell`], which has atomics and no lock.
//!
//! Every `now` is a point on this node's `CLOCK_BOOTTIME`. Nothing here reads a clock.

mod cell;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::NodeId;
use keyward_state::Timers;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::messages::{Grant, LeaseRequest};
use crate::types::{LeaderId, Membership};

pub use cell::LeaseCell;
use cell::nanos;

/// The largest clock drift that leases tolerate, in percent. Real clocks drift by less than 0.1 %.
pub const CLOCK_DRIFT_MAX_PERCENT: u32 = 5;

/// How long the leader watches a follower's clock before it judges the clock's rate.
const CLOCK_WINDOW: Duration = Duration::from_secs(60);

/// Returns how long the holder of a lease of `duration` may use it. The result allows for the drift
/// of both clocks.
fn holder_duration(duration: Duration) -> Duration {
    duration * (100 - CLOCK_DRIFT_MAX_PERCENT) / (100 + CLOCK_DRIFT_MAX_PERCENT)
}

/// Returns how long a new leader must wait after its election until all leases of earlier leaders,
/// which last at most `duration`, have ended. For its own grants, `holder_duration` already has the
/// margin.
fn grantor_duration(duration: Duration) -> Duration {
    duration * (100 + CLOCK_DRIFT_MAX_PERCENT) / (100 - CLOCK_DRIFT_MAX_PERCENT)
}

/// Returns whether the log contains the removal of `node`, committed or not. `effective` is the
/// last membership in the log.
///
/// Such a node must not get a lease. Its removal can be committed at any time, even after the call
/// that proposed it has failed. A later leader then knows nothing of the node, and acknowledges
/// changes without waiting for its lease.
fn removal_is_logged(effective: &Membership, node: NodeId) -> bool {
    let sets = effective.get_joint_config();
    let is_new_voter = sets.last().is_some_and(|set| set.contains(&node));
    effective.get_node(&node).is_none()
        || (!is_new_voter && sets.iter().any(|set| set.contains(&node)))
}

/// The leader's clock and a follower's clock, read at about the same time.
#[derive(Clone, Copy, Debug)]
struct ClockComparison {
    leader_clock: Duration,
    holder_clock: Duration,
    /// The follower's clock in its latest request.
    latest_holder_clock: Duration,
    /// Whether the follower's clock drifted too much in the last window.
    is_wrong: bool,
}

/// What a leader tracks during one term.
#[derive(Debug)]
struct LeaderState {
    id: LeaderId,
    elected_at: Duration,
    /// Index of the first entry that this process wrote as leader of this term (rule 4).
    first_index: u64,
    /// Whether the first entry is applied, and so committed. Before that, the leader neither serves
    /// nor grants leases (rule 4).
    first_applied: bool,
    /// The node whose lease of an earlier term changes need not wait for: the last leader, which
    /// wrote the last entry before `first_index`. Its lease had ended before this election was won
    /// (rule 6). `None` if this node was elected in a leadership transfer, because the voters then
    /// do not wait until that lease has ended.
    exempt: Option<NodeId>,
    /// The last leader, also after a leadership transfer.
    former: Option<NodeId>,
    /// Whether the leader has begun to transfer leadership. If so, it has no self-lease for the
    /// rest of the term.
    transferring: bool,
    /// For each node: when the leader sent the latest append or ping that the node acknowledged in
    /// this term.
    acked_sends: BTreeMap<NodeId, Duration>,
    /// When each node last requested a lease in this term, granted or not.
    lease_requests: BTreeMap<NodeId, Duration>,
    /// When the latest lease that each node got in this term ends, on the leader's clock.
    lease_ends: BTreeMap<NodeId, Duration>,
    /// The highest fence index that each node has acknowledged.
    acked_fences: BTreeMap<NodeId, u64>,
    /// Indexes of the changes that wait for a fence, and when each fence was requested.
    pending_fences: BTreeMap<u64, Duration>,
    /// The `boot` number of each node that got a lease in this term. A node draws this random
    /// number when its process starts.
    holder_boots: BTreeMap<NodeId, u64>,
    /// Nodes that are shutting down and have released their lease, with their `boot` number.
    stopping: BTreeMap<NodeId, u64>,
    /// Nodes that a change did not wait for, because their lease had ended, with the index of that
    /// change. Such a node gets no lease until it has acknowledged a fence at that index or above.
    skipped_fences: BTreeMap<NodeId, u64>,
    /// Nodes that are being removed, and the number of calls that are removing each. Such a node
    /// gets no lease, unless all these calls fail.
    removals: BTreeMap<NodeId, usize>,
    clocks: BTreeMap<NodeId, ClockComparison>,
}

/// The state behind [`LeaseManager`]'s lock.
#[derive(Debug, Default)]
struct LeaseState {
    /// This node rejects grants of leaders before this one. Winning an election sets it to the
    /// node's own leader id, and [`LeaseManager::disable`] to the highest possible one.
    min_leader: Option<LeaderId>,
    /// The lease that this node got as a follower: the leader that granted it, and its end.
    follower_lease: Option<(LeaderId, Duration)>,
    /// Set while this node leads.
    leading: Option<LeaderState>,
    /// The last term that this node led, and the other nodes that could hold a lease when it ended.
    led: Option<(LeaderId, BTreeSet<NodeId>)>,
    /// The membership in force: the last one in the log, committed or not.
    effective: Membership,
    /// The last membership that is applied, and so committed.
    committed: Membership,
    /// The leader that asked this node to take over leadership.
    transfer_requested_by: Option<LeaderId>,
    /// The highest vote that this node may have cast since it started.
    highest_vote: Option<LeaderId>,
    /// When this node last acknowledged a leader's ping. From then on, it votes for nobody for the
    /// longest election timeout (rule 2).
    last_ping_ack: Option<Duration>,
    /// When this node last received an append.
    last_append: Option<Duration>,
}

impl LeaseState {
    fn has_recent_ping(&self, now: Duration, leader_lease: Duration) -> bool {
        self.last_ping_ack.is_some_and(|at| now < at + leader_lease) && !on(Bug::PingForgotten)
    }
}

/// Grants, accepts and ends leases. All decisions about leases are made here.
#[derive(Debug)]
pub struct LeaseManager {
    me: NodeId,
    /// A random number, drawn at each process start.
    boot: u64,
    timers: Timers,
    cell: LeaseCell,
    changed: Notify,
    inner: Mutex<LeaseState>,
}

/// A fence that a node has not acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingFence {
    /// The node that has to acknowledge it.
    pub node: NodeId,
    /// The leader that sends it.
    pub leader: LeaderId,
    /// The index below which the node must not serve.
    pub index: u64,
}

/// Whether a change may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStatus {
    /// Every node has acknowledged the fence or can hold no lease.
    Complete,
    /// Some node may still serve the state before the change.
    Pending,
    /// This node no longer leads the term in which the change was committed, so it cannot complete
    /// the fence.
    LeadershipLost,
}

impl LeaseManager {
    /// Creates a manager without a lease. `boot` is a random number, drawn at each process start.
    #[must_use]
    pub fn new(me: NodeId, boot: u64, timers: Timers, now: Duration) -> Self {
        let (cell, changed, inner) = Default::default();
        let leases = Self { me, boot, timers, cell, changed, inner };
        leases.expect_lease_soon(now);
        leases
    }

    /// Returns the part that calls read without a lock.
    #[must_use]
    pub fn cell(&self) -> &LeaseCell {
        &self.cell
    }

    /// Returns the notification for waiting calls: a lease has begun, or a newer state is visible.
    #[must_use]
    pub fn changed(&self) -> &Notify {
        &self.changed
    }

    /// Returns the longest election timeout, which decision 0006 calls the leader lease. A voter
    /// that has heard from a leader votes for nobody else for that long.
    fn leader_lease(&self) -> Duration {
        Duration::from_millis(self.timers.election_ms_max)
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.timers.lease_ttl_ms)
    }

    fn renewal(&self) -> Duration {
        Duration::from_millis(self.timers.renewal_ms)
    }

    /// Makes calls without a lease wait for one, for up to one ttl, instead of failing.
    fn expect_lease_soon(&self, now: Duration) {
        self.cell.set_wait_until(now + self.ttl());
    }

    // --- Events of the log, before any other node can know of them.

    /// Handles a won election: this node is about to write its first entry as leader, at
    /// `first_index`. `last_author` wrote the entry before that one. This ends the node's follower
    /// lease, before another node can see the new entry (rule 6).
    pub fn on_elected(
        &self,
        leader: LeaderId,
        first_index: u64,
        last_author: Option<NodeId>,
        now: Duration,
    ) {
        let mut inner = self.inner.lock();
        if inner.leading.as_ref().is_some_and(|leading| leading.id == leader) {
            return;
        }
        let by_transfer = inner.transfer_requested_by.take().is_some();
        let followed = inner.follower_lease.map(|(leader, _)| leader.node_id);
        inner.min_leader = inner.min_leader.max(Some(leader));
        // First let calls wait: a call that sees no lease must also see that waiting is worthwhile.
        self.expect_lease_soon(now);
        if !on(Bug::KeepLeaseAsLeader) {
            inner.follower_lease = None;
            self.cell.end_now();
        }
        let last_leader = if on(Bug::NoWaitForFollowedLeader) { followed } else { last_author };
        let exempts_nobody =
            by_transfer && !on(Bug::NoWaitAfterTransfer) && !on(Bug::TransferLikeElection);
        if inner.leading.is_some() {
            inner.led = None;
        }
        inner.leading = Some(LeaderState {
            id: leader,
            elected_at: now,
            first_index,
            first_applied: on(Bug::GrantBeforeOwnEntry),
            exempt: if exempts_nobody { None } else { last_leader },
            former: last_author,
            transferring: false,
            acked_sends: BTreeMap::new(),
            lease_requests: BTreeMap::new(),
            lease_ends: BTreeMap::new(),
            acked_fences: BTreeMap::new(),
            pending_fences: BTreeMap::new(),
            holder_boots: BTreeMap::new(),
            stopping: BTreeMap::new(),
            skipped_fences: BTreeMap::new(),
            removals: BTreeMap::new(),
            clocks: BTreeMap::new(),
        });
    }

    /// Handles a vote that is about to be saved. If this node leads, a vote for another node or
    /// term ends its leadership.
    pub fn on_vote(&self, vote: LeaderId, now: Duration) {
        let mut inner = self.inner.lock();
        inner.highest_vote = inner.highest_vote.max(Some(vote));
        if vote.node_id != self.me && inner.transfer_requested_by.is_some_and(|by| vote > by) {
            inner.transfer_requested_by = None;
        }
        if let Some(leading) = inner.leading.take_if(|leading| leading.id != vote) {
            inner.led = Some((leading.id, self.holders(&inner, &leading, now)));
            self.expect_lease_soon(now);
            self.cell.end_now();
        }
    }

    /// Returns the voters of the last membership in the log: two sets during joint consensus.
    #[must_use]
    pub fn voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.inner.lock().effective.get_joint_config().clone()
    }

    /// Returns two values: whether the last membership in the log contains `node`, and whether the
    /// last committed one does.
    #[must_use]
    pub fn membership_of(&self, node: NodeId) -> (bool, bool) {
        let inner = self.inner.lock();
        let contains_node = |membership: &Membership| membership.get_node(&node).is_some();
        (contains_node(&inner.effective), contains_node(&inner.committed))
    }

    /// Ends this node's lease. From now on the node accepts no grant, because it is excluded or
    /// shutting down.
    pub fn disable(&self) {
        let mut inner = self.inner.lock();
        (inner.leading, inner.led) = (None, None);
        inner.min_leader = Some(LeaderId { term: u64::MAX, node_id: NodeId::MAX });
        self.cell.end_now();
    }

    /// Handles a new last membership in the log.
    pub fn on_membership(&self, effective: Membership) {
        self.inner.lock().effective = effective;
    }

    // --- Events of the state machine, after calls can see the new state.

    /// Handles newly applied entries: calls can see everything up to `index`. `committed` is the
    /// last applied membership.
    pub fn on_applied(&self, index: u64, committed: &Membership, now: Duration) {
        let mut inner = self.inner.lock();
        if index < self.cell.applied() {
            crate::report_broken("the state that calls see never goes back");
        }
        self.cell.set_applied(index);
        if inner.committed != *committed {
            inner.committed = committed.clone();
            // A node that is not in this membership gets no lease anyway. Forget its removal, so
            // that it can get leases if it is added again.
            if let Some(leading) = &mut inner.leading {
                leading.removals.retain(|node, _| committed.get_node(node).is_some());
            }
        }
        if let Some(leading) = &mut inner.leading
            && index >= leading.first_index
        {
            leading.first_applied = true;
            self.cell.raise_fence(index);
        }
        self.renew_self_lease(&inner, now);
    }

    // --- Events of the network.

    /// Handles a follower's acknowledgement of an append, heartbeat or ping of `leader`. The leader
    /// sent that message at `sent`.
    pub fn on_ack(&self, leader: LeaderId, peer: NodeId, sent: Duration, now: Duration) {
        let mut inner = self.inner.lock();
        let Some(leading) = &mut inner.leading else { return };
        if leading.id != leader {
            return;
        }
        let latest = leading.acked_sends.entry(peer).or_default();
        *latest = sent.max(*latest);
        self.renew_self_lease(&inner, now);
    }

    /// Renews the self-lease. A Region's only voter gets no acknowledgements, so this is called
    /// periodically.
    pub fn tick(&self, now: Duration) {
        self.renew_self_lease(&self.inner.lock(), now);
    }

    /// Ends the self-lease for the rest of the term. The leader is about to send a leadership
    /// transfer (rule 6).
    pub fn begin_transfer(&self, now: Duration) {
        if on(Bug::SelfLeaseDuringTransfer) || on(Bug::TransferLikeElection) {
            return;
        }
        let mut inner = self.inner.lock();
        if let Some(leading) = &mut inner.leading {
            leading.transferring = true;
            self.expect_lease_soon(now);
            self.cell.end_now();
        }
    }

    /// Handles the request of `leader` to take over leadership. If this node then wins the
    /// election, its changes wait for the lease of the last leader too (rule 6). This node forgets
    /// the request once it votes for another node in a later term.
    pub fn on_transfer_request(&self, leader: LeaderId) {
        let mut inner = self.inner.lock();
        inner.transfer_requested_by = inner.transfer_requested_by.max(Some(leader));
    }

    // --- Pings. A follower responds to a ping from memory, without waiting for its disk. openraft
    // remembers the last append, but knows nothing of pings. So the last ping is remembered here
    // (rule 2).

    /// Acknowledges a ping of `leader`. The caller has checked that this node's saved vote names
    /// that leader. Returns false if this node leads, or may have voted for a later leader.
    pub fn acknowledge_ping(&self, leader: LeaderId, now: Duration) -> bool {
        let mut inner = self.inner.lock();
        if inner.leading.is_some() || inner.highest_vote.is_some_and(|voted| voted > leader) {
            return false;
        }
        inner.last_ping_ack = Some(now);
        true
    }

    /// Handles an append, before openraft gets it.
    pub fn on_append(&self, now: Duration) {
        let mut inner = self.inner.lock();
        inner.last_append = inner.last_append.max(Some(now));
    }

    /// Handles a vote in a leadership transfer, with which openraft forgets the last append. The
    /// transfer may be a late one of an earlier leader, so that append now counts as a ping (rule 6).
    pub fn on_transfer_vote(&self) {
        if !on(Bug::TransferForgetsLeader) {
            let mut inner = self.inner.lock();
            inner.last_ping_ack = inner.last_ping_ack.max(inner.last_append);
        }
    }

    /// Returns whether this node has acknowledged a leader's ping within the longest election
    /// timeout. If so, that leader may still serve, and this node must not help to elect another
    /// one.
    #[must_use]
    pub fn has_recent_ping(&self, now: Duration) -> bool {
        self.inner.lock().has_recent_ping(now, self.leader_lease())
    }

    /// Returns whether this node may vote for `candidate`, which may be the node itself. If so, it
    /// acknowledges no ping of an earlier leader from now on. In a leadership transfer recent pings
    /// do not matter: the leader has ended its self-lease.
    pub fn may_vote_for(
        &self,
        candidate: LeaderId,
        leadership_transfer: bool,
        now: Duration,
    ) -> bool {
        let mut inner = self.inner.lock();
        if !leadership_transfer && inner.has_recent_ping(now, self.leader_lease()) {
            return false;
        }
        inner.highest_vote = inner.highest_vote.max(Some(candidate));
        true
    }

    /// Returns this node's leader id, and the voters that have acknowledged nothing for two
    /// heartbeats. Returns `None` if this node does not lead, or is transferring leadership.
    #[must_use]
    pub fn silent_voters(&self, now: Duration) -> Option<(LeaderId, Vec<NodeId>)> {
        let inner = self.inner.lock();
        let leading = inner.leading.as_ref().filter(|leading| !leading.transferring)?;
        let silence = Duration::from_millis(self.timers.heartbeat_ms * 2);
        let is_silent = |node: &NodeId| {
            let acked_send = leading.acked_sends.get(node);
            *node != self.me && acked_send.is_none_or(|sent| now > *sent + silence)
        };
        Some((leading.id, inner.effective.voter_ids().filter(is_silent).collect()))
    }

    // --- The leader's self-lease.

    /// Returns when the leader sent the latest message that a majority of every voter set has
    /// acknowledged.
    fn quorum_ack(&self, inner: &LeaseState, now: Duration) -> Duration {
        let Some(leading) = &inner.leading else { return Duration::ZERO };
        self.latest_majority_time(inner, &leading.acked_sends, now)
    }

    /// Finds, for each voter set, the latest time that a majority of it has reached. Returns the
    /// earliest of these. `times` has the time of each other node, and `own_time` is that of this
    /// node.
    fn latest_majority_time(
        &self,
        inner: &LeaseState,
        times: &BTreeMap<NodeId, Duration>,
        own_time: Duration,
    ) -> Duration {
        let time_of_majority = |voters: &BTreeSet<NodeId>| {
            let time_of = |voter: &NodeId| match *voter == self.me {
                true => own_time,
                false => times.get(voter).copied().unwrap_or_default(),
            };
            let mut times: Vec<Duration> = voters.iter().map(time_of).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(voters.len() / 2).copied().unwrap_or_default()
        };
        let voter_sets = inner.effective.get_joint_config();
        voter_sets.iter().map(time_of_majority).min().unwrap_or_default()
    }

    /// Returns whether this leader should step down, because it prevents the Region from serving.
    /// It should if no majority has requested leases from it for half a ttl (probably the followers
    /// cannot connect to it), and one of these conditions holds:
    ///
    /// * The other voters acknowledge the leader's messages, and are a majority without it. So they
    ///   could elect a leader that they can reach.
    /// * No majority has acknowledged the leader's messages for a ttl, so it has no self-lease
    ///   either.
    #[must_use]
    pub fn should_step_down(&self, now: Duration) -> bool {
        let inner = self.inner.lock();
        let Some(leading) = inner.leading.as_ref().filter(|leading| !leading.transferring) else {
            return false;
        };
        let is_over = |since: Duration, limit| now > since.max(leading.elected_at) + limit;
        let requested = self.latest_majority_time(&inner, &leading.lease_requests, now);
        if !is_over(requested, self.ttl() / 2) {
            return false;
        }
        let acked_by_others =
            self.latest_majority_time(&inner, &leading.acked_sends, Duration::ZERO);
        now < acked_by_others + self.leader_lease()
            || is_over(self.quorum_ack(&inner, now), self.ttl())
    }

    /// Rejects a change of the voters if no majority of the new voters responds. Such a change
    /// could neither be committed nor reverted. `apply_change` adds or removes voters.
    pub fn check_new_majority(
        &self,
        apply_change: impl FnOnce(&mut BTreeSet<NodeId>),
        now: Duration,
    ) -> Result<(), String> {
        let inner = self.inner.lock();
        let leading = inner.leading.as_ref().ok_or("this node does not lead")?;
        let mut voters = inner.effective.get_joint_config().last().cloned().unwrap_or_default();
        apply_change(&mut voters);
        let responds = |node: &&NodeId| {
            let acked_send = leading.acked_sends.get(*node);
            **node == self.me || acked_send.is_some_and(|sent| now < *sent + self.ttl())
        };
        let (responsive, silent): (Vec<NodeId>, Vec<NodeId>) = voters.iter().partition(responds);
        if responsive.len() > voters.len() / 2 || on(Bug::MajorityNotChecked) {
            return Ok(());
        }
        let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
        Err(format!(
            "the Region would lose its majority: after this change it would have {} voters, and \
             these do not respond: {}. Start them, or remove them first",
            voters.len(),
            silent.join(", ")
        ))
    }

    /// Extends the self-lease to one leader lease after the last quorum acknowledgement (rule 2).
    /// There is no self-lease before the leader has applied its own first entry (rule 4).
    fn renew_self_lease(&self, inner: &LeaseState, now: Duration) {
        let Some(leading) = &inner.leading else { return };
        if !leading.first_applied || leading.transferring {
            return;
        }
        let is_sound = inner.follower_lease.is_none() && self.cell.fence() >= leading.first_index;
        if !is_sound && !on(Bug::KeepLeaseAsLeader) && !on(Bug::GrantBeforeOwnEntry) {
            crate::report_broken(
                "a leader serves under no other leader's lease, and from its own first entry on",
            );
            return self.cell.end_now();
        }
        let duration = if on(Bug::LongSelfLease) { self.ttl() } else { self.leader_lease() };
        let mut until = self.quorum_ack(inner, now) + holder_duration(duration);
        if on(Bug::KeepLeaseAsLeader) {
            until = until.max(inner.follower_lease.map_or(Duration::ZERO, |(_, held)| held));
        }
        // While one of three nodes restarts, a single late acknowledgement interrupts this short
        // lease. So calls wait for the next one.
        let wait_until = until + self.leader_lease();
        if wait_until > now + self.cell.wait_left(now) {
            self.cell.set_wait_until(wait_until);
        }
        if self.cell.set_end(until, now) {
            self.changed.notify_waiters();
        }
    }

    // --- Follower leases, at the leader.

    /// Grants a lease to `peer`, or returns why it does not. The grant also contains `region_ms`,
    /// the current Region time.
    pub fn grant(
        &self,
        peer: NodeId,
        request: &LeaseRequest,
        region_ms: Option<i64>,
        now: Duration,
    ) -> Result<Grant, String> {
        let mut inner = self.inner.lock();
        let quorum_ack = self.quorum_ack(&inner, now);
        // A learner gets a lease only once its addition is committed (rule 5).
        let added = inner.committed.get_node(&peer).is_some()
            || (on(Bug::LearnerGrantedEarly) && inner.effective.get_node(&peer).is_some());
        let is_leaving = removal_is_logged(&inner.effective, peer) && !on(Bug::LeavingNodeGranted);
        let member = added && !is_leaving;
        let Some(leading) = &mut inner.leading else {
            return Err("this node does not lead".to_owned());
        };
        leading.lease_requests.insert(peer, now);
        if !leading.first_applied {
            return Err("the leader's own first entry is not committed yet".to_owned());
        }
        if !member || leading.removals.contains_key(&peer) {
            return Err(format!("node {peer} is not a committed member, or is being removed"));
        }
        if !clock_rate_is_valid(leading, peer, request, now) {
            return Err(format!(
                "node {peer}'s clock drifts more than {CLOCK_DRIFT_MAX_PERCENT} % from the \
                 leader's: repair its clock"
            ));
        }
        match leading.stopping.get(&peer) {
            Some(boot) if *boot == request.boot => {
                return Err(format!("node {peer} is shutting down"));
            }
            // The node has started again.
            _ => drop(leading.stopping.remove(&peer)),
        }
        // A node may be able to request leases although the leader cannot reach it. If such a node
        // got leases, every change would have to wait until its lease ends. So it gets none while a
        // fence is overdue, or after a change was acknowledged without it.
        let acked = leading.acked_fences.get(&peer).copied().unwrap_or(0);
        let has_overdue_fence = leading
            .pending_fences
            .iter()
            .any(|(index, since)| *index > acked && now > *since + self.renewal());
        if has_overdue_fence || leading.skipped_fences.contains_key(&peer) {
            return Err(format!("node {peer} has not acknowledged a fence"));
        }
        // The lease ends at most one ttl after the last quorum acknowledgement (rule 1).
        let latest_ack = if on(Bug::NoQuorumBound) { now } else { quorum_ack };
        let end = latest_ack + self.ttl();
        if end <= now {
            return Err("the leader has not heard from a majority".to_owned());
        }
        let duration = self.ttl().min(end - now);
        leading.holder_boots.insert(peer, request.boot);
        let lease_end = leading.lease_ends.entry(peer).or_default();
        *lease_end = (now + duration).max(*lease_end);
        Ok(Grant {
            leader: leading.id,
            boot: request.boot,
            fence: if on(Bug::NoFenceInGrant) { 0 } else { self.cell.applied() },
            duration_ns: nanos(duration),
            region_ms,
            time_lead_ms: 0,
            counters: Vec::new(),
        })
    }

    // --- Follower leases, at the holder.

    /// Returns a lease request, sent at `now`. `disk_counter` is the synced counter of this node's
    /// disk.
    #[must_use]
    pub fn lease_request(&self, wall_ms: i64, disk_counter: u64, now: Duration) -> LeaseRequest {
        LeaseRequest { boot: self.boot, clock_ns: nanos(now), wall_ms, counter: disk_counter }
    }

    /// Accepts a grant that this node requested at `requested_at`, or ignores an outdated one.
    /// Returns false, without accepting the grant, if the node could not serve until it has applied
    /// the grant's fence, while it still serves under its current lease. The caller must then try
    /// again soon.
    pub fn accept_grant(&self, grant: &Grant, requested_at: Duration, now: Duration) -> bool {
        let mut inner = self.inner.lock();
        if grant.boot != self.boot
            || inner.leading.is_some()
            || inner.min_leader.is_some_and(|min| grant.leader < min)
            || inner.follower_lease.is_some_and(|(leader, _)| grant.leader < leader)
        {
            return true;
        }
        let applied = self.cell.applied();
        if applied < grant.fence && self.cell.is_valid(now) && applied >= self.cell.fence() {
            return false;
        }
        // The lease counts from before the request was sent (rule 1), and allows for clock drift.
        let begins = if on(Bug::LeaseFromResponse) { now } else { requested_at };
        let end = begins + holder_duration(Duration::from_nanos(grant.duration_ns));
        let until = match inner.follower_lease {
            Some((leader, until)) if leader == grant.leader => end.max(until),
            _ => end,
        };
        inner.follower_lease = Some((grant.leader, until));
        self.cell.raise_fence(grant.fence);
        if self.cell.set_end(until, now) {
            self.changed.notify_waiters();
        }
        true
    }

    /// Raises this node's fence, as the leader requested: from now on calls are served only from
    /// a state that has applied `index`. The node may acknowledge the fence once this has returned.
    pub fn raise_fence(&self, index: u64) {
        // `LeaseCell` is written only under this lock.
        let _guard = self.inner.lock();
        self.cell.raise_fence(index);
    }

    // --- Fences, at the leader.

    /// Requests a fence for the committed change at `index`.
    pub fn request_fence(&self, index: u64, now: Duration) {
        let mut inner = self.inner.lock();
        if let Some(leading) = &mut inner.leading {
            leading.pending_fences.entry(index).or_insert(now);
        }
    }

    /// Returns the fences that the leader has to send, at most one for each node.
    #[must_use]
    pub fn pending_fences(&self) -> Vec<PendingFence> {
        let inner = self.inner.lock();
        let Some(leading) = &inner.leading else { return Vec::new() };
        let highest = leading.pending_fences.last_key_value().map_or(0, |(index, _)| *index);
        let pending = |node| {
            let index = highest.max(leading.skipped_fences.get(&node).copied().unwrap_or(0));
            let acked = leading.acked_fences.get(&node).copied().unwrap_or(0);
            (acked < index).then_some(PendingFence { node, leader: leading.id, index })
        };
        self.nodes_to_fence(&inner, leading).into_iter().filter_map(pending).collect()
    }

    /// Returns every other node that may hold a lease: the members by the last membership in the
    /// log and by the last committed one, and the nodes that got a lease in this term. Omits nodes
    /// that have released their lease.
    fn nodes_to_fence(&self, inner: &LeaseState, leading: &LeaderState) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = inner.effective.nodes().map(|(node, _)| *node).collect();
        if !on(Bug::RemovedNodeForgotten) {
            nodes.extend(inner.committed.nodes().map(|(node, _)| *node));
            nodes.extend(leading.lease_ends.keys());
        }
        if on(Bug::FenceHoldersOnly) {
            nodes = leading.lease_ends.keys().copied().collect();
        }
        nodes.remove(&self.me);
        nodes.retain(|node| !leading.stopping.contains_key(node));
        nodes
    }

    /// Returns the random number of this process start.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// Handles the shutdown of `node`, which follows `leader`. The node has released its lease and
    /// accepts none until it starts again, so changes need not wait for it. Returns false if this
    /// node does not lead that term, or if `node` has started again since.
    pub fn on_stopping(&self, node: NodeId, leader: LeaderId, boot: u64) -> bool {
        let mut inner = self.inner.lock();
        let Some(leading) = inner.leading.as_mut().filter(|leading| leading.id == leader) else {
            return false;
        };
        if leading.holder_boots.get(&node).is_some_and(|latest| *latest != boot) {
            return false;
        }
        leading.stopping.insert(node, boot);
        leading.lease_ends.remove(&node);
        true
    }

    /// Handles a peer's acknowledgement of a fence.
    pub fn on_fence_ack(&self, fence: &PendingFence) {
        let mut inner = self.inner.lock();
        if let Some(leading) = &mut inner.leading
            && leading.id == fence.leader
        {
            let acked = leading.acked_fences.entry(fence.node).or_default();
            *acked = fence.index.max(*acked);
            if leading.skipped_fences.get(&fence.node).is_some_and(|skipped| *skipped <= *acked) {
                leading.skipped_fences.remove(&fence.node);
            }
        }
    }

    /// Completes the fence at `index` if each node has acknowledged it or can hold no lease. Then
    /// the change at `index`, which `leader` committed, may be acknowledged (rule 5). A node that
    /// has not acknowledged the fence gets no lease until it does.
    pub fn fence_status(&self, leader: LeaderId, index: u64, now: Duration) -> FenceStatus {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let Some(leading) = &inner.leading else { return FenceStatus::LeadershipLost };
        if leading.id != leader {
            return FenceStatus::LeadershipLost;
        }
        let mut missing = self.nodes_to_fence(inner, leading);
        missing.retain(|node| leading.acked_fences.get(node).copied().unwrap_or(0) < index);
        if missing.iter().any(|node| self.may_hold_lease(leading, *node, now)) {
            return FenceStatus::Pending;
        }
        self.cell.raise_fence(index);
        if let Some(leading) = &mut inner.leading {
            for node in missing {
                let skipped = leading.skipped_fences.entry(node).or_default();
                *skipped = index.max(*skipped);
            }
            // This completes all lower fences too. Higher ones are still pending.
            leading.pending_fences = leading.pending_fences.split_off(&(index + 1));
        }
        FenceStatus::Complete
    }

    /// Returns every other node that may now hold a lease of this or an earlier term, or `None` if
    /// this node does not lead.
    #[must_use]
    pub fn possible_lease_holders(&self, now: Duration) -> Option<BTreeSet<NodeId>> {
        let inner = self.inner.lock();
        Some(self.holders(&inner, inner.leading.as_ref()?, now))
    }

    /// Returns the leader before this one, if this node leads.
    #[must_use]
    pub fn former_leader(&self) -> Option<NodeId> {
        self.inner.lock().leading.as_ref()?.former
    }

    /// Returns the other nodes that could hold a lease when this node last stopped leading. `None`
    /// unless that term is before the one of `successor`.
    #[must_use]
    pub fn lease_holders_left_to(&self, successor: LeaderId) -> Option<BTreeSet<NodeId>> {
        let inner = self.inner.lock();
        let (led, holders) = inner.led.as_ref()?;
        let leads_since = inner.leading.as_ref().is_some_and(|leading| leading.id != successor);
        (*led < successor && !leads_since).then(|| holders.clone())
    }

    fn holders(
        &self,
        inner: &LeaseState,
        leading: &LeaderState,
        now: Duration,
    ) -> BTreeSet<NodeId> {
        let mut nodes = self.nodes_to_fence(inner, leading);
        nodes.retain(|node| self.may_hold_lease(leading, *node, now));
        nodes
    }

    fn may_hold_lease(&self, leading: &LeaderState, node: NodeId, now: Duration) -> bool {
        let earlier_terms_over =
            on(Bug::NoElectionWait) || now >= leading.elected_at + grantor_duration(self.ttl());
        let has_lease_of_this_term = leading.lease_ends.get(&node).is_some_and(|end| now < *end);
        has_lease_of_this_term || (!earlier_terms_over && leading.exempt != Some(node))
    }

    // --- Removal of a node, first step.

    /// Stops granting leases to `node` in this term, until [`Self::resume_granting`] is called.
    /// Returns this node's leader id, or `None` if this node does not lead.
    pub fn stop_granting(&self, node: NodeId) -> Option<LeaderId> {
        let mut inner = self.inner.lock();
        let leading = inner.leading.as_mut()?;
        *leading.removals.entry(node).or_default() += 1;
        Some(leading.id)
    }

    /// Undoes one [`Self::stop_granting`], which returned `leader`, after a removal has failed.
    /// `node` gets leases again only if no other call is removing it, since such a call relies on
    /// the node having no lease.
    pub fn resume_granting(&self, node: NodeId, leader: LeaderId) {
        let mut inner = self.inner.lock();
        let Some(leading) = inner.leading.as_mut().filter(|leading| leading.id == leader) else {
            return;
        };
        if let Some(calls) = leading.removals.get_mut(&node) {
            *calls = calls.saturating_sub(1);
            if *calls == 0 {
                leading.removals.remove(&node);
            }
        }
    }

    /// Returns whether `node` has no lease any more and gets none, because `leader` is removing it.
    /// Returns false if this node no longer leads that term.
    #[must_use]
    pub fn lease_has_ended(&self, node: NodeId, leader: LeaderId, now: Duration) -> bool {
        let inner = self.inner.lock();
        let Some(leading) = inner.leading.as_ref().filter(|leading| leading.id == leader) else {
            return false;
        };
        leading.removals.contains_key(&node)
            && leading.lease_ends.get(&node).is_none_or(|end| now >= *end)
            && now >= leading.elected_at + grantor_duration(self.ttl())
    }

    /// Returns whether this node leads and has applied its own first entry of the term. If so, its
    /// state contains everything that was committed earlier.
    #[must_use]
    pub fn has_applied_own_entry(&self) -> bool {
        self.inner.lock().leading.as_ref().is_some_and(|leading| leading.first_applied)
    }

    /// Returns whether this node leads although its own removal is committed.
    #[must_use]
    pub fn leads_after_removal(&self) -> bool {
        let inner = self.inner.lock();
        inner.leading.as_ref().is_some_and(|leading| leading.first_applied)
            && inner.committed.get_node(&self.me).is_none()
    }

    // --- Status.

    /// Returns this node's leader id, or `None` if this node does not lead.
    #[must_use]
    pub fn leader_term(&self) -> Option<LeaderId> {
        self.inner.lock().leading.as_ref().map(|leading| leading.id)
    }

    /// Returns this node's leader id, once this node may serve as leader and grant leases.
    #[must_use]
    pub fn serving_term(&self) -> Option<LeaderId> {
        let inner = self.inner.lock();
        let leading = inner.leading.as_ref()?;
        (leading.first_applied && !leading.transferring).then_some(leading.id)
    }

    /// Returns whether this node leads, but no majority has acknowledged it for a leader lease.
    #[must_use]
    pub fn has_lost_majority(&self, now: Duration) -> bool {
        let inner = self.inner.lock();
        inner.leading.as_ref().is_some_and(|leading| {
            now > self.quorum_ack(&inner, now).max(leading.elected_at) + self.leader_lease()
        })
    }

    /// Returns the kind of this node's lease: `leader`, `follower` or `none`.
    #[must_use]
    pub fn lease_kind(&self, now: Duration) -> &'static str {
        let inner = self.inner.lock();
        if !self.cell.is_valid(now) {
            "none"
        } else if inner.leading.is_some() {
            "leader"
        } else {
            "follower"
        }
    }
}

/// Returns whether the clock of `peer` runs at the leader's rate, within the tolerated drift. A
/// clock that drifts too much stays invalid until it has run correctly for a whole window.
fn clock_rate_is_valid(
    leading: &mut LeaderState,
    peer: NodeId,
    request: &LeaseRequest,
    now: Duration,
) -> bool {
    let holder_clock = Duration::from_nanos(request.clock_ns);
    let compare = |is_wrong| ClockComparison {
        leader_clock: now,
        holder_clock,
        latest_holder_clock: holder_clock,
        is_wrong,
    };
    let last = leading.clocks.entry(peer).or_insert(compare(false));
    // An older request can arrive late, but not by a second.
    if holder_clock + Duration::from_secs(1) < last.latest_holder_clock {
        // The machine has rebooted: its clock began anew.
        *last = compare(false);
        return true;
    }
    last.latest_holder_clock = last.latest_holder_clock.max(holder_clock);
    let leader_elapsed = now.saturating_sub(last.leader_clock);
    if leader_elapsed >= CLOCK_WINDOW {
        let holder_elapsed = holder_clock.saturating_sub(last.holder_clock);
        let drift = leader_elapsed.abs_diff(holder_elapsed);
        let is_wrong = drift > leader_elapsed * CLOCK_DRIFT_MAX_PERCENT / 100;
        if is_wrong && !last.is_wrong {
            tracing::error!(
                node = peer,
                leader_ms = leader_elapsed.as_millis() as u64,
                node_ms = holder_elapsed.as_millis() as u64,
                "a node's clock drifts too much, so the node gets no lease: repair its clock"
            );
        }
        *last = compare(is_wrong);
    }
    !last.is_wrong
}

#[cfg(test)]
mod tests;
