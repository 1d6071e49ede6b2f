//! Membership changes: adding, promoting and removing nodes, changing addresses, and transferring
//! leadership. `docs/decisions/0006-serving-leases.md` has the rules that comments here refer to.

use openraft::ChangeMembers;
use openraft::errors::ChangeMembershipError;
use openraft_rt::AsyncRuntime;

use super::*;

/// Why a change of the members is not acknowledged.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The change is not in the log.
    #[error("{0}")]
    Refused(String),
    /// The leader was asked to remove itself.
    #[error("the leader cannot remove itself: transfer leadership first")]
    IsLeader,
    /// The change may be in the log, and the next leader may commit it.
    #[error(
        "the leader lost its leadership meanwhile, and the change of members may have taken effect"
    )]
    Interrupted,
}

impl From<String> for MembershipError {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl<E: NodeEnv> Node<E> {
    /// Returns the members, by the last membership in the log.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        membership
            .nodes()
            .map(|(id, node)| Member {
                node: *id,
                address: node.addr.clone(),
                voter: voters.contains(id),
            })
            .collect()
    }

    /// Returns whether a change of the voters is in progress (joint consensus), as far as this node
    /// knows.
    #[must_use]
    pub fn in_joint_consensus(&self) -> bool {
        self.leases.voters().len() > 1
    }

    /// Returns whether `node` is a member, by the last membership in the log.
    #[must_use]
    pub fn has_member(&self, node: NodeId) -> bool {
        self.members().iter().any(|member| member.node == node)
    }

    /// Returns whether `node` has been removed. If its removal is in the log but not committed,
    /// this waits: the next leader might not have that entry. Leader only.
    pub fn is_removal_committed(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let end = self.env.boot_now() + timeout;
            loop {
                match self.leases.membership_of(node) {
                    (true, _) => return Ok(false),
                    (false, false) => return Ok(true),
                    (false, true) if on(Bug::UncommittedRemovalCounts) => return Ok(true),
                    (false, true) => {}
                }
                if self.env.boot_now() >= end || self.leases.leader_term().is_none() {
                    return Err(format!(
                        "the removal of node {node} is not committed yet; try again"
                    ));
                }
                self.env.sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Calls `try_change`, which makes one membership change. While another change is in progress,
    /// openraft rejects the attempt, and this tries again. Before each attempt, `check` must
    /// succeed.
    async fn change_membership_when_idle<T, F>(
        &self,
        timeout: Duration,
        check: impl Fn() -> Result<(), String> + Send + Sync,
        try_change: impl Fn() -> F + Send + Sync,
    ) -> Result<(), MembershipError>
    where
        F: Future<Output = Result<T, RaftError<TypeConfig<E>, ClientWriteError<TypeConfig<E>>>>>
            + Send,
        T: Send,
    {
        let end = self.env.boot_now() + timeout;
        loop {
            check()?;
            let error = match try_change().await {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => error,
                Err(_) => return Err(MembershipError::Interrupted),
            };
            let in_progress = matches!(error, ChangeMembershipError::InProgress(_));
            if !in_progress || self.env.boot_now() >= end {
                return Err(error.to_string().into());
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a majority of the new voters responds, and rejects the change if none does. The
    /// wait is short. A new leader needs it, because it has not heard from the voters yet.
    async fn wait_for_new_majority(
        &self,
        apply_change: impl Fn(&mut BTreeSet<NodeId>) + Copy,
    ) -> Result<(), String> {
        let end = self.env.boot_now() + Duration::from_millis(self.config.timers.election_ms_max);
        loop {
            match self.leases.check_new_majority(apply_change, self.env.boot_now()) {
                Err(_) if self.env.boot_now() < end => self.env.sleep(POLL_INTERVAL).await,
                checked => return checked,
            }
        }
    }

    /// Completes a change of the voters that an earlier leader left in joint consensus. Leader
    /// only.
    pub fn leave_joint_consensus(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            // Adding no voter completes the change: only the new set of voters remains.
            let change = ChangeMembers::AddVoterIds(BTreeSet::new());
            self.raft.change_membership(change, false).await.map(drop).map_err(|e| e.to_string())
        })
    }

    /// Initializes a new Region with this node as its only voter. Fails if the node already has a
    /// log.
    pub fn initialize_region(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.disks.accept_by_majority(None);
            let members =
                BTreeMap::from([(self.id(), BasicNode::new(self.config.address.clone()))]);
            self.raft.initialize(members).await.map_err(|e| e.to_string())
        })
    }

    /// Adds a node as a learner, which follows and does not vote. Leader only.
    pub fn add_learner<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move {
            let add = || self.raft.add_learner(node, BasicNode::new(address), false);
            self.change_membership_when_idle(timeout, || Ok(()), add).await
        })
    }

    /// Handles the message of `from` that `node` has a new address. The leader writes the address
    /// to the membership. Any other node forwards the message to the leader, if `node` itself has
    /// sent it.
    pub(super) async fn register_address(
        &self,
        from: NodeId,
        node: NodeId,
        address: &str,
    ) -> Result<(), String> {
        let members = self.members();
        let member = members.iter().find(|member| member.node == node);
        let known = &member.ok_or_else(|| format!("node {node} is not a member"))?.address;
        self.transport.record_move(node, known, address);
        if known == address {
            return Ok(());
        }
        let timeout = Duration::from_millis(self.config.timers.election_ms_max);
        if self.leases.leader_term().is_some() {
            tracing::info!(node, from = known, to = address, "a node has a new address");
            let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
            let set_address =
                || self.raft.change_membership(ChangeMembers::SetNodes(nodes.clone()), true);
            return self
                .change_membership_when_idle(timeout, || Ok(()), set_address)
                .await
                .map_err(|error| error.to_string());
        }
        let (leader, at) =
            self.leader().filter(|_| from == node).ok_or("this node does not lead")?;
        let request = PeerRequest::AddressChanged { node, address: address.to_owned() };
        match self.call_peer(leader, &at, &request, timeout).await {
            Some(PeerResponse::Ok) => Ok(()),
            Some(PeerResponse::Failed(why)) => Err(why),
            _ => Err(format!("the leader, node {leader}, did not respond")),
        }
    }

    /// Tells the other members this node's address, if the membership has an old one. A node that no
    /// leader reaches does so too, because it may have missed the entry with a wrong address.
    pub(super) fn announce_new_address(self: &Arc<Self>) {
        let members = self.members();
        let me = self.id();
        let known = members.iter().find(|member| member.node == me);
        let is_moved = known.is_some_and(|known| known.address != self.config.address);
        if !(is_moved || known.is_some() && !self.has_leader())
            || self.announcing_address.swap(true, Ordering::SeqCst)
        {
            return;
        }
        let this = Arc::clone(self);
        self.env.spawn(async move {
            if !is_moved {
                let patience = Duration::from_millis(this.config.timers.lease_ttl_ms);
                if this.wait_for(patience, |_| this.has_leader() || this.is_stopped()).await {
                    return this.announcing_address.store(false, Ordering::SeqCst);
                }
            }
            let address = this.config.address.clone();
            let request = PeerRequest::AddressChanged { node: me, address: address.clone() };
            let mut is_registered = this.leases.leader_term().is_some()
                && this.register_address(me, me, &address).await.is_ok();
            for member in members.iter().filter(|member| member.node != me) {
                if is_registered {
                    break;
                }
                let at = BasicNode::new(member.address.clone());
                let timeout = Duration::from_millis(this.config.timers.election_ms_max);
                let response = this.call_peer(member.node, &at, &request, timeout).await;
                is_registered = matches!(response, Some(PeerResponse::Ok));
            }
            this.announcing_address.store(false, Ordering::SeqCst);
        });
    }

    /// Removes the addresses that an operator set, once the membership contains them.
    pub(super) fn clear_registered_address_changes(self: &Arc<Self>) {
        {
            let mut address_changes = self.address_changes.lock();
            if address_changes.is_empty() || !are_registered(&address_changes, &self.members()) {
                return;
            }
            address_changes.clear();
        }
        let this = Arc::clone(self);
        self.env.spawn(async move {
            if let Err(error) = this.log.clear_address_changes().await {
                tracing::warn!(%error, "failed to remove the addresses that an operator set");
            }
        });
    }

    /// Promotes a learner to a voter. Leader only.
    pub fn promote(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let change = ChangeMembers::AddVoterIds(BTreeSet::from([node]));
            let promote = || self.raft.change_membership(change.clone(), true);
            let add = |voters: &mut BTreeSet<NodeId>| {
                voters.insert(node);
            };
            self.wait_for_new_majority(add).await?;
            let check = || self.leases.check_new_majority(add, self.env.boot_now());
            self.change_membership_when_idle(timeout, check, promote).await
        })
    }

    /// Removes a node in two steps (rule 5). First the leader stops granting it leases and waits
    /// until its lease has ended, then the membership changes. The removal continues even if the
    /// caller stops waiting. Leader only.
    pub fn remove(
        self: &Arc<Self>,
        node: NodeId,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            if node == self.id() {
                return Err(MembershipError::IsLeader);
            }
            // Check this before the node loses its lease: without the node, the Region might have no
            // majority.
            self.wait_for_new_majority(without(node)).await?;
            let this = Arc::clone(self);
            let removed = E::Runtime::spawn(async move {
                let Some(term) = this.leases.stop_granting(node) else {
                    return Err("this node does not lead".to_owned().into());
                };
                let result = this.remove_in_term(term, node, timeout).await;
                if result.is_err() {
                    this.leases.resume_granting(node, term);
                }
                result
            });
            removed.await.map_err(|_| MembershipError::Interrupted)?
        })
    }

    /// Waits until the node's lease has ended, and then removes the node from the membership. The
    /// caller has called [`LeaseManager::stop_granting`], which returned `term`.
    async fn remove_in_term(
        &self,
        term: LeaderId,
        node: NodeId,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let end = self.env.boot_now() + timeout;
        let has_no_lease = || {
            self.leases.lease_has_ended(node, term, self.env.boot_now())
                || on(Bug::RemovedNodeForgotten)
        };
        while !has_no_lease() {
            if self.env.boot_now() >= end || self.leases.leader_term() != Some(term) {
                return Err(format!("node {node}'s lease did not end in time; try again").into());
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
        let votes = self.members().iter().any(|member| member.node == node && member.voter);
        let removed = BTreeSet::from([node]);
        let change = if votes {
            ChangeMembers::RemoveVoters(removed)
        } else {
            ChangeMembers::RemoveNodes(removed)
        };
        // While this waits for other changes, another call may add the node again, or a new term
        // may begin.
        let check = || match has_no_lease() {
            true => self.leases.check_new_majority(without(node), self.env.boot_now()),
            false => Err(format!("node {node} may hold a lease again; try again")),
        };
        let left = end.saturating_sub(self.env.boot_now());
        self.change_membership_when_idle(left, check, || {
            self.raft.change_membership(change.clone(), false)
        })
        .await
    }

    /// Transfers leadership to `to`, or to any other voter, and returns the new leader. It fails if
    /// another node than `to` became leader.
    pub fn transfer_leadership(
        &self,
        to: Option<NodeId>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<NodeId, String>> {
        Box::pin(async move {
            let end = self.env.boot_now() + timeout;
            let mut candidates: Vec<NodeId> = match to {
                Some(node) => vec![node],
                None => self
                    .members()
                    .into_iter()
                    .filter(|member| member.voter && member.node != self.id())
                    .map(|member| member.node)
                    .collect(),
            };
            // A node with a wrong clock would transfer leadership again, perhaps back to this one.
            if let Some(clocks) = self.leader_clocks().filter(|_| !on(Bug::TransferToWrongClock)) {
                let right = self.time.right_clocks(&clocks);
                candidates.sort_by_key(|node| !right.contains(node));
            }
            if let Some((_, silent)) = self.leases.silent_voters(self.env.boot_now()) {
                candidates.sort_by_key(|node| silent.contains(node));
            }
            if candidates.is_empty() {
                return Err("no other voter to transfer leadership to".to_owned());
            }
            let step = Duration::from_millis(self.config.timers.election_ms_max);
            let _hold = super::elections::ElectionHold::new(self);
            let mut turn = candidates.iter().cycle();
            while self.leases.leader_term().is_some() {
                let Some(target) = turn.next() else { break };
                if self.env.boot_now() >= end {
                    return Err("no voter took over leadership in time".to_owned());
                }
                // The self-lease ends before any message is sent (rule 6).
                self.leases.begin_transfer(self.env.boot_now());
                self.raft.trigger().transfer_leader(*target).await.map_err(|e| e.to_string())?;
                let wait_until = self.env.boot_now() + step;
                while self.leases.leader_term().is_some() && self.env.boot_now() < wait_until {
                    self.env.sleep(POLL_INTERVAL).await;
                }
            }
            while self.env.boot_now() < end {
                match self.leader_id() {
                    Some(leader) if to.is_some_and(|to| to != leader && leader != self.id()) => {
                        return Err(format!(
                            "node {leader} took over leadership instead; try again"
                        ));
                    }
                    Some(leader) if leader != self.id() => return Ok(leader),
                    _ => self.env.sleep(POLL_INTERVAL).await,
                }
            }
            Err("this node no longer leads, and no new leader is known yet".to_owned())
        })
    }
}

/// Returns a change that removes `node` from the voters.
fn without(node: NodeId) -> impl Fn(&mut BTreeSet<NodeId>) + Copy {
    move |voters| {
        voters.remove(&node);
    }
}
