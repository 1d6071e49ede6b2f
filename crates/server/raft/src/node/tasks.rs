//! Background tasks of a node: enabling elections, renewing leases, sending fences.
//! `docs/decisions/0006-serving-leases.md` has the rules that comments here refer to.

use super::*;

impl<E: NodeEnv> Node<E> {
    /// Lets this node start elections as soon as its disk is verified and rule 6 permits it.
    pub(super) async fn enable_elections(self: Arc<Self>) {
        while self.abstains() || !self.disks.may_elect(self.log.last_id()) {
            if self.is_stopped() {
                return;
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        self.hold_elections(-1);
        let is_only_voter = {
            use openraft::async_runtime::WatchReceiver;
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().voter_ids().eq([self.id()])
        };
        if is_only_voter {
            // No other node can be elected, so this one need not wait for an election timeout.
            let _ = self.raft.trigger().elect(false).await;
        }
    }

    /// Requests a lease from the leader at every renewal interval, and does the leader's periodic
    /// checks. It also renews the self-lease of a Region's only voter.
    pub(super) async fn renew_leases(self: Arc<Self>) {
        let renewal = Duration::from_millis(self.config.timers.renewal_ms);
        let mut last_leader = None;
        while !self.stopped.load(Ordering::SeqCst) {
            let now = self.env.boot_now();
            self.leases.tick(now);
            self.follow_clocks();
            self.time.confirm_own_clock(self.env.wall_now_ms(), self.env.boot_now());
            self.transfer_if_clock_is_wrong();
            self.transfer_if_removed();
            self.transfer_if_unreachable();
            self.announce_new_address();
            self.clear_registered_address_changes();
            let leader = self.leader();
            let leader_id = leader.as_ref().map(|(id, _)| *id);
            match leader {
                Some((leader, node)) if leader != self.id() && self.disks.is_verified() => {
                    let this = Arc::clone(&self);
                    self.env.spawn(async move { this.renew_lease(leader, node, now).await });
                }
                _ => {}
            }
            // A new leader is asked at once, without waiting for the next interval.
            let is_new = leader_id.is_none() || leader_id != last_leader;
            let pause = if is_new { renewal / 8 } else { renewal };
            last_leader = leader_id;
            self.env.sleep(pause).await;
        }
    }

    pub(super) async fn renew_lease(
        self: Arc<Self>,
        leader: NodeId,
        node: BasicNode,
        requested_at: Duration,
    ) {
        let request = PeerRequest::<E>::Lease(self.leases.lease_request(
            self.env.wall_now_ms(),
            self.disks.synced_counter().counter,
            requested_at,
        ));
        let ttl = Duration::from_millis(self.config.timers.lease_ttl_ms);
        let Some(PeerResponse::Lease(Ok(grant))) =
            self.call_peer(leader, &node, &request, ttl).await
        else {
            return;
        };
        self.note_round_trip(leader, requested_at);
        if let Some(region_ms) = grant.region_ms {
            self.time.set_from_leader(region_ms, requested_at);
            self.time.lead_ms.store(grant.time_lead_ms, Ordering::Relaxed);
        }
        self.disks.record_counters(grant.counters.iter().copied());
        while !self.leases.accept_grant(&grant, requested_at, self.env.boot_now()) {
            self.env.sleep(POLL_INTERVAL / 5).await;
        }
        self.leases.changed().notify_waiters();
    }

    /// Transfers leadership to a voter whose clock is right, if this leader's clock is too far from
    /// the median.
    fn transfer_if_clock_is_wrong(self: &Arc<Self>) {
        let Some(clocks) = self.leader_clocks() else { return };
        let Some((_, silent)) = self.leases.silent_voters(self.env.boot_now()) else { return };
        let Some(better) = self.time.better_clock(&clocks, &silent) else { return };
        if self.leases.serving_term().is_none() {
            return;
        }
        let offset_ms = self.time.offsets(&clocks).get(&self.id()).copied().unwrap_or(0);
        tracing::error!(
            offset_ms,
            to = better,
            "this leader's wall clock is wrong, so it transfers leadership: set the clock (chrony \
             or ntpd keeps it right)"
        );
        self.spawn_transfer(
            Some(better),
            Duration::from_millis(self.config.timers.election_ms_max),
        );
    }

    /// Transfers leadership in a background task.
    pub(super) fn spawn_transfer(self: &Arc<Self>, to: Option<NodeId>, timeout: Duration) {
        let this = Arc::clone(self);
        self.env.spawn(async move {
            if let Err(error) = this.transfer_leadership(to, timeout).await {
                tracing::warn!(%error, "failed to transfer leadership");
            }
        });
    }

    /// Transfers leadership if this node was removed. This happens if a node wins an election while
    /// its own removal is in the log, and then commits that removal. Other nodes request no leases
    /// from a leader that is not a member, so the Region would stop serving.
    fn transfer_if_removed(self: &Arc<Self>) {
        if !self.leases.leads_after_removal() {
            return;
        }
        tracing::info!(
            "this node won an election while it was being removed, so it transfers leadership"
        );
        self.spawn_transfer(None, Duration::from_millis(self.config.timers.election_ms_max));
    }

    /// Warns, at most once a minute, if a call to the leader took longer than half a heartbeat.
    /// Leases assume shorter round trips; a wider network needs longer timers (rule 7).
    pub(super) fn note_round_trip(&self, leader: NodeId, requested_at: Duration) {
        let now = self.env.boot_now();
        let took = now.saturating_sub(requested_at);
        let limit = Duration::from_millis(self.config.timers.heartbeat_ms / 2);
        let second = now.as_secs();
        let logged_at = self.slow_call_logged_at.load(Ordering::Relaxed);
        if took > limit && (logged_at == 0 || second >= logged_at + 60) {
            self.slow_call_logged_at.store(second, Ordering::Relaxed);
            tracing::warn!(
                leader,
                took_ms = took.as_millis() as u64,
                limit_ms = limit.as_millis() as u64,
                "a round trip to the leader took longer than half a heartbeat: if that is usual, \
                 move the nodes closer together, or use several Regions"
            );
        }
    }

    /// Sends pending fences. Each node has at most one fence message in flight, with the highest
    /// index.
    pub(super) async fn send_fences(self: Arc<Self>) {
        while !self.stopped.load(Ordering::SeqCst) {
            let nodes = self.addresses();
            for fence in self.leases.pending_fences() {
                let Some(node) = nodes.get(&fence.node) else { continue };
                if self.fences_in_flight.lock().insert(fence.node) {
                    let (this, node) = (Arc::clone(&self), node.clone());
                    self.env.spawn(async move { this.send_fence(fence, node).await });
                }
            }
            let requested = self.fence_requested.notified();
            let heartbeat = Duration::from_millis(self.config.timers.heartbeat_ms);
            self.env.timeout(heartbeat, requested).await;
        }
    }

    pub(super) async fn send_fence(self: Arc<Self>, fence: PendingFence, node: BasicNode) {
        let request = PeerRequest::Fence { leader: fence.leader, index: fence.index };
        let response = self.call_peer(fence.node, &node, &request, FENCE_CALL_TIMEOUT).await;
        self.fences_in_flight.lock().remove(&fence.node);
        if matches!(response, Some(PeerResponse::Ok)) {
            self.leases.on_fence_ack(&fence);
            self.fence_acknowledged.notify_waiters();
            // Changes that arrived meanwhile need a fence with a higher index.
            self.fence_requested.notify_one();
        }
    }

    pub(super) fn addresses(&self) -> BTreeMap<NodeId, BasicNode> {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.nodes().map(|(id, node)| (*id, node.clone())).collect()
    }
}
