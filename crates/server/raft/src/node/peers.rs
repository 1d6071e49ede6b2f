//! Requests to other nodes, and the handling of their requests.
//! `docs/decisions/0006-serving-leases.md` has the rules that comments here refer to.

use super::*;

/// How long a former leader may take to show that it is alive.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a request to the leader got no response.
#[derive(Debug)]
pub enum LeaderCallError {
    /// No other node leads, as far as this node knows. Nothing was sent.
    NoLeader,
    /// This leader was lost before it responded. It may have carried out the request.
    Lost(NodeId),
    /// The leader rejected the request.
    Rejected(String),
}

impl<E: NodeEnv> Node<E> {
    /// Sends a request, and returns the response. Returns `None` if there was none in time.
    pub(super) fn call_peer<'a>(
        &'a self,
        target: NodeId,
        node: &'a BasicNode,
        request: &'a PeerRequest<E>,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<PeerResponse<E>>> {
        Box::pin(async move {
            let body = codec::encode(request);
            let response = self.transport.call(target, node, body, timeout).await.ok()?;
            codec::decode(&response).ok()
        })
    }

    /// Sends a message to the service layer of another node.
    pub async fn call_app(
        &self,
        target: NodeId,
        address: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, String> {
        let node = BasicNode::new(address);
        let response = self.call_peer(target, &node, &PeerRequest::App(body), timeout).await;
        Self::app_response(response, target, address)
    }

    /// Like [`Self::call_app`], but also reaches a node that waits for the shares of its root.
    pub async fn call_app_even_if_locked(
        &self,
        target: NodeId,
        address: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, String> {
        let (node, body) = (BasicNode::new(address), codec::encode(&PeerRequest::<E>::App(body)));
        let response = self.transport.call_even_if_locked(target, &node, body, timeout).await;
        Self::app_response(response.ok().and_then(|it| codec::decode(&it).ok()), target, address)
    }

    fn app_response(
        response: Option<PeerResponse<E>>,
        target: NodeId,
        address: &str,
    ) -> Result<Vec<u8>, String> {
        match response {
            Some(PeerResponse::App(response)) => Ok(response),
            Some(PeerResponse::Failed(reason)) => Err(reason),
            Some(_) => Err("response type does not match the request".to_owned()),
            None => Err(format!("node {target} at {address} did not respond")),
        }
    }

    /// Sends a message to the service layer of the leader.
    pub async fn call_leader_app(
        &self,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, String> {
        let (leader, node) = self.leader().ok_or("no leader is known")?;
        if leader == self.id() {
            let app = self.app_handler.get().ok_or("the node is starting")?;
            return app.handle(leader, PeerRole::Member, body).await;
        }
        self.call_app(leader, &node.addr, body, timeout).await
    }

    /// Sends a message to the service layer of the leader, unless this node leads. If another node
    /// becomes leader meanwhile and the former leader is silent, this returns before the timeout.
    pub async fn call_leader_until_replaced(
        &self,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, LeaderCallError> {
        let Some((leader, node)) = self.leader().filter(|(leader, _)| *leader != self.id()) else {
            return Err(LeaderCallError::NoLeader);
        };
        let request = PeerRequest::App(body);
        let response = std::pin::pin!(self.call_peer(leader, &node, &request, timeout));
        let lost = std::pin::pin!(self.wait_until_replaced_and_silent(leader, &node));
        match futures_util::future::select(response, lost).await {
            Either::Left((Some(PeerResponse::App(response)), _)) => Ok(response),
            Either::Left((Some(PeerResponse::Failed(reason)), _)) => {
                Err(LeaderCallError::Rejected(reason))
            }
            Either::Left((Some(_), _)) => {
                let reason = "response type does not match the request".to_owned();
                Err(LeaderCallError::Rejected(reason))
            }
            Either::Left((None, _)) | Either::Right(_) => Err(LeaderCallError::Lost(leader)),
        }
    }

    /// Waits until another node than `leader` leads and `leader` does not respond.
    async fn wait_until_replaced_and_silent(&self, leader: NodeId, node: &BasicNode) {
        loop {
            self.wait_for_other_leader(leader).await;
            if self.call_peer(leader, node, &PeerRequest::Status, STATUS_TIMEOUT).await.is_none() {
                return;
            }
            self.env.sleep(RETRY_DELAY).await;
        }
    }

    /// Handles a request of the node `from`, which has authenticated with a node's certificate.
    pub fn handle_request(
        self: &Arc<Self>,
        from: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        self.handle_request_as(from, false, body)
    }

    /// Handles a request of the joining node `from`, which still has the certificate of its
    /// invitation.
    pub fn handle_joining_request(
        self: &Arc<Self>,
        from: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        self.handle_request_as(from, true, body)
    }

    /// Handles a request of the removed node `from`, which still has its certificate. If the node
    /// asks about its disk, the response says that the node was removed. All other requests fail,
    /// and the error says why.
    pub fn handle_removed_request(&self, from: NodeId, body: &[u8]) -> Result<Vec<u8>, String> {
        let role = PeerRole::RemovedNode;
        let request = codec::decode::<PeerRequest<E>>(body).map_err(|error| error.to_string())?;
        match request.action() {
            Some(action) if role.may(action) => Ok(codec::encode(&self.removal_verdict(from))),
            _ => Err(self.rejection(from, role)),
        }
    }

    /// Handles a request of the member `from`, which waits for the shares of its root.
    pub fn handle_locked_request(
        self: &Arc<Self>,
        from: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let this = Arc::clone(self);
        Box::pin(async move {
            match codec::decode(&body) {
                Ok(request @ PeerRequest::App(_))
                    if this.role_of(from, false) == PeerRole::Member =>
                {
                    let response = this.dispatch((from, PeerRole::LockedNode), request).await;
                    Ok(codec::encode_with_details(this.state().version(), &response))
                }
                _ => Err(format!("node {from} is locked, and may only pass on shares of roots")),
            }
        })
    }

    fn handle_request_as(
        self: &Arc<Self>,
        from: NodeId,
        joining: bool,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        let this = Arc::clone(self);
        Box::pin(async move {
            let role = this.role_of(from, joining);
            let response = match codec::decode(&body) {
                Ok(request) => this.dispatch((from, role), request).await,
                Err(error) => PeerResponse::Failed(error.to_string()),
            };
            codec::encode_with_details(this.state().version(), &response)
        })
    }

    /// Authorizes and handles a request.
    pub(super) async fn dispatch(
        self: &Arc<Self>,
        (from, role): (NodeId, PeerRole),
        request: PeerRequest<E>,
    ) -> PeerResponse<E> {
        fn or_failed<E: NodeEnv, T, Err: std::fmt::Display>(
            result: Result<T, Err>,
            wrap: impl FnOnce(T) -> PeerResponse<E>,
        ) -> PeerResponse<E> {
            match result {
                Ok(value) => wrap(value),
                Err(error) => PeerResponse::Failed(error.to_string()),
            }
        }
        if let Some(action) = request.action() {
            if !role.may(action) {
                return PeerResponse::Failed(self.rejection(from, role));
            }
            if action == PeerAction::ConfirmDisk && role == PeerRole::RemovedNode {
                return self.removal_verdict(from);
            }
        }
        // Nothing is written to a disk before it is verified (`disk.rs`).
        match &request {
            PeerRequest::Append { .. }
            | PeerRequest::SnapshotChunk { .. }
            | PeerRequest::InstallSnapshot { .. }
                if !self.disks.is_verified() =>
            {
                return match self.disks.exclusion() {
                    Some(exclusion) => PeerResponse::Failed(exclusion.to_string()),
                    None => PeerResponse::Unverified { disk: self.disks.counter_at_start() },
                };
            }
            _ => {}
        }
        match request {
            PeerRequest::Append { rpc, disk } => {
                // A leader that hears nobody keeps sending appends after this node has left it.
                let is_deposed = self.log.saved_vote() > Some(*rpc.vote.leader_id());
                if !is_deposed || on(Bug::DeposedLeaderCounts) {
                    self.note_leader_contact();
                }
                self.leases.on_append(self.env.boot_now());
                self.disks.record_counters([(from, disk)]);
                let range = crate::wire::AppendRange::of(&rpc);
                let appended = self.raft.append_entries(rpc).await.map(|it| range.response(&it));
                // Read the counter after the sync of these entries: a leader that counts this
                // acknowledgement must know the counter of the disk behind it.
                let disk = self.disks.synced_counter();
                or_failed(appended, |response| PeerResponse::Append { response, disk })
            }
            // Rule 6: a node forgets in a restart when it heard from a leader. So this node
            // neither votes nor starts an election for one leader lease.
            PeerRequest::Vote(_) | PeerRequest::PreVote(_) | PeerRequest::TransferLeader(_)
                if self.abstains() =>
            {
                PeerResponse::Failed("this node has just started and does not vote yet".to_owned())
            }
            PeerRequest::Vote(VoteRequest { last_log_id, .. })
            | PeerRequest::PreVote(VoteRequest { last_log_id, .. })
                if !self.disks.may_elect(last_log_id) =>
            {
                PeerResponse::Failed(
                    "another voter's log is longer, and this node's disk may have lost entries"
                        .to_owned(),
                )
            }
            PeerRequest::Vote(rpc) => self.vote(rpc).await,
            PeerRequest::PreVote(rpc) => self.pre_vote(rpc).await,
            PeerRequest::TransferLeader(rpc) => {
                // The request is void if this node has voted for a later leader meanwhile.
                let by = *rpc.from_leader().leader_id();
                if self.log.saved_vote() <= Some(by) {
                    self.leases.on_transfer_request(by);
                }
                or_failed(self.raft.handle_transfer_leader(rpc).await, |_| PeerResponse::Ok)
            }
            PeerRequest::SnapshotChunk { transfer, number, file, offset, bytes } => {
                let transfer = (from, transfer);
                let written = self.receive_chunk(transfer, number, file, offset, bytes).await;
                or_failed(written, |()| PeerResponse::Ok)
            }
            PeerRequest::InstallSnapshot { transfer, chunks, vote, last_log_id, membership } => {
                let last = (last_log_id, membership);
                let installed = self.install((from, transfer), chunks, vote, last).await;
                or_failed(installed, PeerResponse::Snapshot)
            }
            PeerRequest::Lease(request) => {
                let now = self.env.boot_now();
                if let Some(leader) = self.leases.leader_term() {
                    self.time.record_clock(leader, from, request.wall_ms, now);
                }
                let disk = DiskCounter { boot: request.boot, counter: request.counter };
                self.disks.record_counters([(from, disk)]);
                let region_ms = self.time_to_grant();
                let early_fence = self.leases.cell().applied();
                if on(Bug::GrantBesideFence) {
                    self.env.sleep(POLL_INTERVAL * 10).await;
                }
                let granted = self.leases.grant(from, &request, region_ms, now);
                PeerResponse::Lease(granted.map(|mut grant| {
                    if on(Bug::GrantBesideFence) {
                        grant.fence = early_fence;
                    }
                    grant.time_lead_ms = self.time_lead_ms();
                    grant.counters = self.disks.known_counters().into_iter().collect();
                    grant
                }))
            }
            PeerRequest::Fence { leader, index } => {
                self.wait_applied(index, FENCE_APPLY_TIMEOUT).await;
                // This node forgets the fence in a restart. If its saved vote named an earlier
                // leader, that leader could then grant it a lease without the fence (rule 5).
                if self.log.saved_vote() < Some(leader) && !on(Bug::FenceBeforeVote) {
                    return PeerResponse::Failed(format!(
                        "this node has no saved vote for {leader}"
                    ));
                }
                self.leases.raise_fence(index);
                PeerResponse::Ok
            }
            PeerRequest::Propose { envelope, timeout_ms } => {
                if let keyward_state::Command::CommitAuditHead(commit) = &envelope.command
                    && commit.node != from
                {
                    return PeerResponse::Failed("a node commits only its own audit head".into());
                }
                if let Err(error) = self.check_format(&envelope.command) {
                    // Only a leader that has applied its log knows the Region's version.
                    return PeerResponse::Proposed(match self.leases.has_applied_own_entry() {
                        true => Ok(Err(error)),
                        false => Err(ProposeError::NotLeader),
                    });
                }
                let timeout = Duration::from_millis(timeout_ms);
                PeerResponse::Proposed(self.propose_here(*envelope, timeout).await)
            }
            // The message was sent to an earlier start of this node.
            PeerRequest::AcceptDisk { boot, .. } | PeerRequest::RejectDisk { boot, .. }
                if boot != self.disks.counter_at_start().boot =>
            {
                PeerResponse::Failed("this node has restarted since".to_owned())
            }
            PeerRequest::AcceptDisk { counters, committed, .. } => {
                self.disks.record_counters(counters);
                self.disks.accept_by_leader(committed);
                PeerResponse::Ok
            }
            PeerRequest::RejectDisk { reason, .. } => {
                self.exclude(Exclusion::Rejected(reason)).await;
                PeerResponse::Ok
            }
            PeerRequest::RejectLostNode { .. } => {
                or_failed(self.handle_given_up(from), |()| PeerResponse::Ok)
            }
            PeerRequest::CheckDisk { disk } => {
                let rejection = self.disks.check(from, disk).err();
                self.disk_verdict(rejection.filter(|_| !on(Bug::DiskCounterIgnored)), false)
            }
            PeerRequest::Stopping { leader, boot } => {
                match self.leases.on_stopping(from, leader, boot) {
                    true => {
                        // Wake the changes that wait for this node's acknowledgement.
                        self.fence_acknowledged.notify_waiters();
                        PeerResponse::Ok
                    }
                    false => PeerResponse::Failed("this node does not lead".to_owned()),
                }
            }
            PeerRequest::AddressChanged { node, address } => {
                or_failed(self.register_address(from, node, &address).await, |()| PeerResponse::Ok)
            }
            PeerRequest::Ping { leader } => self.handle_ping(leader),
            PeerRequest::FetchLog { after, last_log } => self.offer_log(after, last_log),
            PeerRequest::Status => PeerResponse::Status(Box::new(self.status())),
            PeerRequest::Versions(()) => PeerResponse::Versions(codec::SCHEMA),
            PeerRequest::App(body) => match self.app_handler.get() {
                Some(app) => or_failed(app.handle(from, role, body).await, PeerResponse::App),
                None => PeerResponse::Failed("the node is starting".to_owned()),
            },
        }
    }

    /// Returns the sender's role in this Region, which decides what it may do.
    fn role_of(&self, from: NodeId, joining: bool) -> PeerRole {
        let (in_log, committed) = self.leases.membership_of(from);
        let state = self.visible.load();
        match in_log || committed {
            _ if self.lost_node_error(from).is_some() => PeerRole::RemovedNode,
            true if joining => PeerRole::NewLearner,
            true => PeerRole::Member,
            false if joining => PeerRole::JoiningNode,
            false if state.was_removed(from) => PeerRole::RemovedNode,
            false => PeerRole::UnknownNode,
        }
    }

    fn rejection(&self, from: NodeId, role: PeerRole) -> String {
        match role {
            PeerRole::RemovedNode => self.lost_node_error(from).unwrap_or_else(|| {
                format!(
                    "node {from} was removed from this Region: stop it. To use its machine again, \
                     move the data directory aside, and join under a new id (`keyward cluster \
                     invite`)"
                )
            }),
            PeerRole::JoiningNode => format!("node {from} has not been admitted yet"),
            _ => format!("node {from} is not a member here"),
        }
    }

    /// Returns the verdict on the disk of a node that is no longer a member.
    fn removal_verdict(&self, from: NodeId) -> PeerResponse<E> {
        let is_lost = self.lost_node_error(from).is_some();
        self.disk_verdict(Some(self.rejection(from, PeerRole::RemovedNode)), is_lost)
    }

    fn disk_verdict(&self, rejection: Option<String>, is_lost: bool) -> PeerResponse<E> {
        PeerResponse::DiskVerdict(DiskVerdict {
            rejection,
            is_lost,
            contested: self.contested.load(Ordering::Relaxed),
            has_leader: self.has_working_leader(),
            last_log: self.log.last_id(),
        })
    }

    /// Returns whether this node abstains from elections: it has just started (rule 6), or its disk
    /// is not verified yet.
    pub(super) fn abstains(&self) -> bool {
        let just_started = self.env.boot_now() < self.abstains_until && !on(Bug::VoteAfterRestart);
        just_started || !self.disks.may_vote(self.leases.cell().applied())
    }

    pub(super) async fn wait_applied(&self, index: u64, timeout: Duration) {
        let end = self.env.boot_now() + timeout;
        while self.leases.cell().applied() < index {
            let left = end.saturating_sub(self.env.boot_now());
            if left.is_zero() {
                return;
            }
            self.env.timeout(left.min(POLL_INTERVAL / 5), self.leases.changed().notified()).await;
        }
    }
}
