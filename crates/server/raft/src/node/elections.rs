//! Election rules beyond openraft's:
//!
//! * A node votes only for candidates that it can reach.
//! * A leader that others cannot reach transfers leadership.
//! * Followers acknowledge a leader's pings from memory, without waiting for their disk. A follower
//!   that has just acknowledged a ping votes for no other node.

use super::*;

/// Keeps a node from starting elections. openraft lets a leader stand again if its transfer is slow.
pub(super) struct ElectionHold<'a, E: NodeEnv>(&'a Node<E>);

impl<'a, E: NodeEnv> ElectionHold<'a, E> {
    pub(super) fn new(node: &'a Node<E>) -> Self {
        node.hold_elections(1);
        Self(node)
    }
}

impl<E: NodeEnv> Drop for ElectionHold<'_, E> {
    fn drop(&mut self) {
        self.0.hold_elections(-1);
    }
}

/// Reports a vote in a leadership transfer once openraft has it, also if its caller is gone by then.
struct TransferVote<'a>(&'a LeaseManager);

impl Drop for TransferVote<'_> {
    fn drop(&mut self) {
        self.0.on_transfer_vote();
    }
}

impl<E: NodeEnv> Node<E> {
    /// Keeps a node that is about to stop from being elected.
    pub fn leave_elections(&self) {
        self.hold_elections(1);
    }

    /// Adds or removes a reason to start no election.
    pub(super) fn hold_elections(&self, change: i32) {
        let mut holds = self.election_holds.lock();
        *holds = holds.saturating_add_signed(change);
        self.raft.runtime_config().elect(*holds == 0);
    }

    /// Returns how long a node may take to show that it is reachable. A candidate waits for votes
    /// for at least the shortest election timeout, so this must be shorter.
    fn reachability_timeout(&self) -> Duration {
        Duration::from_millis(self.config.timers.election_ms_min * 2 / 3)
    }

    /// Returns whether this node can reach `node`. Followers that cannot reach the leader get no
    /// leases, so nobody would serve. A node whose address is unknown counts as reachable.
    async fn reaches(&self, node: NodeId) -> bool {
        let Some(address) = self.addresses().remove(&node) else { return true };
        let status = codec::encode(&PeerRequest::<E>::Status);
        let response = self.transport.call(node, &address, status, self.reachability_timeout());
        on(Bug::UnreachableLeader) || response.await.is_ok()
    }

    /// Handles a candidate's question whether it would get this node's vote.
    pub(super) async fn pre_vote(&self, rpc: VoteRequest<TypeConfig<E>>) -> PeerResponse<E> {
        let candidate = rpc.vote.leader_id().node_id;
        if self.leases.has_recent_ping(self.env.boot_now()) {
            return PeerResponse::Failed("this node follows a leader".to_owned());
        }
        if !self.reaches(candidate).await {
            return unreachable(candidate);
        }
        match self.raft.pre_vote(rpc).await {
            Ok(response) => PeerResponse::Vote(response),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Handles a candidate's request for this node's vote. Reachability was checked in the
    /// pre-vote, which only a leadership transfer skips.
    pub(super) async fn vote(&self, mut rpc: VoteRequest<TypeConfig<E>>) -> PeerResponse<E> {
        let (candidate, leadership_transfer) =
            (*rpc.vote.leader_id(), rpc.leadership_transfer_from.is_some());
        if leadership_transfer && !self.reaches(candidate.node_id).await {
            return unreachable(candidate.node_id);
        }
        let _turn = self.voting.lock().await;
        if !self.leases.may_vote_for(candidate, leadership_transfer, self.env.boot_now()) {
            return PeerResponse::Failed("this node follows a leader".to_owned());
        }
        // This node's own election does not wait for its turn, so the report also comes first.
        let _report = leadership_transfer.then(|| {
            self.leases.on_transfer_vote();
            TransferVote(&self.leases)
        });
        // A transfer counts for whichever leader this node follows, since its winner exempts nobody.
        let followed = self.log.saved_vote().filter(|_| leadership_transfer);
        rpc.leadership_transfer_from =
            followed.map(|it| crate::types::Vote::new_committed(it.term, it.node_id));
        match self.raft.vote(rpc).await {
            Ok(response) => PeerResponse::Vote(response),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Transfers leadership if this leader prevents the Region from serving
    /// ([`LeaseManager::should_step_down`]).
    pub(super) fn transfer_if_unreachable(self: &Arc<Self>) {
        if !self.leases.should_step_down(self.env.boot_now()) || on(Bug::UnreachableLeader) {
            return;
        }
        tracing::error!(
            "a majority of the voters cannot reach this leader, so it transfers leadership: check \
             its address, its firewall and the network"
        );
        self.spawn_transfer(None, Duration::from_millis(self.config.timers.lease_ttl_ms));
    }

    // --- Pings.

    /// Pings the voters that have acknowledged nothing for two heartbeats. A follower with a binary
    /// before 0.11.0 acknowledges a heartbeat only after its disk has synced all earlier writes. It acknowledges a ping
    /// immediately. So the leader's self-lease survives a slow disk.
    pub(super) async fn ping_silent_voters(self: Arc<Self>) {
        let heartbeat = Duration::from_millis(self.config.timers.heartbeat_ms);
        while !self.is_stopped() {
            if let Some((leader, silent)) = self.leases.silent_voters(self.env.boot_now())
                && !on(Bug::NoPings)
            {
                let nodes = self.addresses();
                for node in silent {
                    let Some(address) = nodes.get(&node).cloned() else { continue };
                    let this = Arc::clone(&self);
                    self.env.spawn(async move { this.ping(leader, node, address).await });
                }
            }
            self.env.sleep(heartbeat).await;
        }
    }

    async fn ping(self: Arc<Self>, leader: LeaderId, node: NodeId, address: BasicNode) {
        let sent = self.env.boot_now();
        let ping = PeerRequest::Ping { leader };
        let response = self.call_peer(node, &address, &ping, self.reachability_timeout()).await;
        if matches!(response, Some(PeerResponse::Ok)) {
            self.leases.on_ack(leader, node, sent, self.env.boot_now());
            self.round_trips.lock().insert(node, self.env.boot_now().saturating_sub(sent));
        }
    }

    /// Acknowledges a leader's ping if this node's saved vote names that leader, and its disk is
    /// verified. An unverified disk may have lost a vote for a later leader.
    pub(super) fn handle_ping(&self, leader: LeaderId) -> PeerResponse<E> {
        let follows = self.disks.is_verified() && self.log.saved_vote() == Some(leader);
        if follows && self.leases.acknowledge_ping(leader, self.env.boot_now()) {
            self.note_leader_contact();
            PeerResponse::Ok
        } else {
            PeerResponse::Failed(format!("this node does not follow {leader}"))
        }
    }
}

fn unreachable<E: NodeEnv>(candidate: NodeId) -> PeerResponse<E> {
    PeerResponse::Failed(format!(
        "this node cannot reach node {candidate}, so it would get no lease if that node led"
    ))
}
