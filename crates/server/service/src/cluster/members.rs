//! Adds and removes nodes, and moves leadership.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KmsError, NodeId, Reason};
use keyward_raft::CLOCK_OFFSET_MAX_MS;
use keyward_raft::NodeEnv;
use keyward_state::Command;

use super::Cluster;
use super::joining::was_invited;
use super::status::STATUS_TIMEOUT;
use super::upgrade::check_joining_version;
use crate::access::call::OperatorCall;
use crate::certificates::authority::OldCertificates;
use crate::errors::{internal_error, invalid_state, membership_error};
use crate::host::STEP_TIMEOUT;
use crate::identities::guarded_shares::check_stays_unlockable;
use crate::messages::{AppRequest, AppResponse, LeaderCommand, LeaderResponse};
use crate::resolve::host_of;

/// How often the leader checks whether a new node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After this many rounds, the leader considers a change of the voters abandoned, and completes it.
const ABANDONED_AFTER_ROUNDS: u32 = 12;

impl<E: NodeEnv> Cluster<E> {
    /// Adds a node that is waiting to join. It becomes a voter, unless `learner` is true.
    pub async fn add_node(
        &self,
        call: OperatorCall,
        node: NodeId,
        address: String,
        learner: bool,
    ) -> Result<(), KmsError> {
        host_of(&address)?;
        let command = LeaderCommand::AddNode { node, address, learner };
        self.host.run_on_leader(command, call.deadline).await.map(drop)
    }

    /// Removes a node from the Region.
    pub async fn remove_node(
        &self,
        call: OperatorCall,
        node: NodeId,
        old: OldCertificates,
    ) -> Result<(), KmsError> {
        if call.state.roots_of(node).next().is_some() {
            self.certificates.check_replacement(&call, old, &format!("cluster remove {node}"))?;
        }
        self.host.run_on_leader(LeaderCommand::RemoveNode { node }, call.deadline).await.map(drop)
    }

    /// Transfers leadership to `to`, or to any other voter. Returns the new leader.
    pub async fn transfer_leadership(
        &self,
        call: OperatorCall,
        to: Option<NodeId>,
    ) -> Result<NodeId, KmsError> {
        match self.host.run_on_leader(LeaderCommand::Transfer { to }, call.deadline).await? {
            LeaderResponse::NewLeader(leader) => Ok(leader),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    pub(crate) async fn add_node_as_leader(
        &self,
        node: NodeId,
        address: &str,
        learner: bool,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let members = self.host.node.members();
        if let Some(other) = members.iter().find(|m| m.address == address && m.node != node) {
            return Err(invalid_state(format!("{address} is the address of node {}", other.node)));
        }
        let invited = was_invited(&self.host.node.state(), node);
        if members.iter().any(|m| m.node == node && (m.voter || (learner && !invited))) {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("node {node} is a member already"),
            ));
        }
        let state = self.host.node.state();
        if state.checks_node_keys(self.host.node.id()) && state.node_key(node).is_none() {
            return Err(invalid_state(format!(
                "a node has retired, so node {node} needs an invitation: use `keyward cluster invite`"
            )));
        }
        let sent = self.host.boot_now();
        let hello =
            self.host.call_peer(node, address, &AppRequest::Hello, STATUS_TIMEOUT * 4).await;
        let round_trip = self.host.boot_now().saturating_sub(sent);
        let (root, region_id, timers, wall_ms, disk) = match hello {
            Ok(AppResponse::Hello { root, region_id, timers, wall_ms, disk }) => {
                (root, region_id, timers, wall_ms, disk)
            }
            Ok(other) => {
                return Err(internal_error("unexpected response type", &format!("{other:?}")));
            }
            Err(why) if self.host.node.checks_node_keys() => {
                return Err(invalid_state(format!(
                    "node {node} cannot be added: {why}. Check that it runs. It accepts only the members from the time of its invitation, so if the leader, node {}, has joined since then, run `keyward cluster transfer --to` an older node",
                    self.host.node.id()
                )));
            }
            Err(why) => {
                return Err(invalid_state(format!(
                    "node {node} cannot be added: {why}. Check that it runs with a certificate of \
                     this Region for its node id"
                )));
            }
        };
        self.host.node.check_disk(node, disk).map_err(invalid_state)?;
        // The node read its clock half a round trip ago (Cristian's algorithm).
        let since_ms = i64::try_from(round_trip.as_millis() / 2).unwrap_or(0);
        let offset_ms =
            wall_ms + since_ms - self.host.node.median_clock().unwrap_or(self.host.now()).0;
        if offset_ms.abs() > CLOCK_OFFSET_MAX_MS {
            return Err(invalid_state(format!(
                "node {node}'s clock is {} s off the Region's clocks, and at most {} s are \
                 allowed: synchronize it (with chrony or ntpd), then add the node again",
                (offset_ms + 500 * offset_ms.signum()) / 1000,
                CLOCK_OFFSET_MAX_MS / 1000
            ))
            .because(Reason::ClockOffset));
        }
        let own = self.host.node.state().region.as_ref().map(|facts| facts.region_id);
        if region_id.is_some() && region_id != own {
            return Err(invalid_state(format!(
                "node {node} belongs to another Region: check its address. To use the machine \
                 here, move its data directory aside, and keep it: it may hold the only copy of \
                 that Region's keys"
            )));
        }
        if timers != self.host.node.timers() && !on(Bug::DifferentTimers) {
            return Err(invalid_state(format!(
                "node {node}'s timers differ from the Region's (leases of {} ms, and {} ms in the \
                 Region), and could make it serve stale responses: set `timers` in its \
                 configuration as on the Region's other nodes",
                timers.lease_ttl_ms,
                self.host.node.timers().lease_ttl_ms
            )));
        }
        let newest = self.host.node.newest_version_of(node, address, STATUS_TIMEOUT * 4).await;
        let newest = newest.ok_or_else(|| {
            invalid_state(format!("node {node} cannot be added: it did not report its version"))
        })?;
        check_joining_version(&self.host.node.state(), newest)?;
        let no_removal = self.removals.write().await;
        if self.host.node.state().was_removed(node) {
            return Err(invalid_state(format!(
                "node {node} was removed: join under a new id (`keyward cluster invite`)"
            )));
        }
        // A learner that is added again has its copies of the domain keys already.
        if !self.host.node.state().has_admitted(node) {
            self.host.node.state().check_joining_root(root.provider())?;
        }
        self.host.change(deadline, Command::RegisterRoot { root: root.clone(), node }).await?;
        // Meanwhile, an upgrade can have been finalized, or the invitation can have ended. From now
        // on, an upgrade needs this node, and its invitation is kept.
        let state = self.host.node.state();
        let has_ended = invited && !was_invited(&state, node) && !on(Bug::EndedInvitationAdmits);
        let admitted = match has_ended {
            true => Err(invalid_state(format!(
                "the invitation of node {node} has ended: ask an operator for a new one (`keyward \
                 cluster invite`)"
            ))),
            false => check_joining_version(&state, newest),
        };
        if let Err(error) = admitted {
            self.host.change(deadline, Command::RemoveNodeRoots { node }).await?;
            return Err(error);
        }
        if members.iter().all(|m| m.node != node) {
            self.host
                .node
                .add_learner(node, address, self.host.remaining(deadline))
                .await
                .map_err(membership_error)?;
        }
        drop(no_removal);
        // Wait until the node has caught up, and its housekeeping has fetched the domain keys for
        // its root.
        let target = self.host.node.state().applied;
        loop {
            let member = keyward_raft::Member { node, address: address.to_owned(), voter: false };
            let status = self.host.node.status_of(&member, STATUS_TIMEOUT).await;
            let is_removed = self.host.node.state().roots_of(node).next().is_none();
            if is_removed && !on(Bug::WaitsForRemovedLearner) {
                return Err(invalid_state(format!(
                    "node {node} was removed while it caught up: join under a new id (`keyward \
                     cluster invite`)"
                )));
            }
            let caught_up = status.is_some_and(|status| status.applied >= target);
            if caught_up && self.host.node.state().domain_keys_without(&root).is_empty() {
                break;
            }
            if self.host.remaining(deadline).is_zero() {
                return Err(KmsError::unknown_outcome(format!(
                    "node {node} is a learner and still catching up: add it again to make it a \
                     voter"
                )));
            }
            self.host.env().sleep(POLL_INTERVAL).await;
        }
        if learner {
            return Ok(());
        }
        self.host.node.promote(node, self.host.remaining(deadline)).await.map_err(membership_error)
    }

    pub(crate) async fn promote_as_leader(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let state = self.host.node.state();
        if !was_invited(&state, node) {
            return Err(invalid_state(format!(
                "node {node} cannot become a voter, because it was not invited"
            )));
        }
        // A voter needs all domain keys. They can be missing if the addition of the node
        // was interrupted. The node fetches them, and asks again.
        let has_domain_keys =
            state.roots_of(node).any(|root| state.domain_keys_without(&root.id).is_empty());
        if !has_domain_keys {
            return Err(invalid_state(format!(
                "node {node} cannot become a voter yet, because it is still fetching \
                         domain keys"
            )));
        }
        self.host
            .node
            .promote(node, self.host.remaining(deadline))
            .await
            .map_err(membership_error)?;
        tracing::info!(node, "an invited node became a voter");
        Ok(())
    }

    pub(crate) async fn remove_node_as_leader(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let _removal = self.removals.read().await;
        let left = self.host.remaining(deadline);
        let has_left =
            self.host.node.is_removal_committed(node, left).await.map_err(invalid_state)?;
        // If the node has left but its roots are still registered, an earlier removal was
        // interrupted. Complete it: otherwise each new domain key would wait for these
        // roots.
        if has_left && self.host.node.state().roots_of(node).next().is_none() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("node {node} is not a member; `keyward cluster status` lists them"),
            ));
        }
        if !has_left {
            self.check_unlockable_without(node).await?;
            let leaving = self.other_members().into_iter().find(|member| member.node == node);
            self.host
                .node
                .remove(node, self.host.remaining(deadline))
                .await
                .map_err(membership_error)?;
            if let Some(leaving) = leaving {
                // The new authority shuts the node out, whoever still unlocks it.
                drop(self.erase_splits_with(&leaving).await);
            }
        }
        // Replace the authority before the roots are removed. If this call is interrupted
        // in between, the operator can repeat the removal, which then continues here.
        self.certificates.replace_authority(deadline).await?;
        self.host.change(deadline, Command::RemoveNodeRoots { node }).await?;
        Ok(())
    }

    /// Fails if nobody could unlock the Region once this member has left.
    pub(super) async fn check_unlockable_without(&self, node: NodeId) -> Result<(), KmsError> {
        let mut members = self.host.node.members();
        members.retain(|member| member.node != node);
        check_stays_unlockable(&self.host.node.state(), &members, |_| true)?;
        self.check_holders_without(node).await
    }

    pub(crate) async fn transfer_as_leader(
        &self,
        to: Option<NodeId>,
        deadline: Duration,
    ) -> Result<NodeId, KmsError> {
        if let Some(to) = to
            && !self.host.node.members().iter().any(|m| m.node == to && m.voter)
        {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("node {to} is not a voter; `keyward cluster status` lists them"),
            ));
        }
        if to == Some(self.host.node.id()) {
            return Ok(self.host.node.id());
        }
        let leader = self
            .host
            .node
            .transfer_leadership(to, self.host.remaining(deadline))
            .await
            .map_err(invalid_state)?;
        Ok(leader)
    }

    /// Completes an abandoned change of the voters. Such a change has two steps. If a leader fails
    /// between them, two sets of voters stay in force, and the loss of one node of the smaller set
    /// could stop the Region.
    ///
    /// Normally the call that began the change completes it. So this only completes a change that
    /// has been in progress for many rounds.
    pub(crate) async fn finish_voters_change(&self) -> Result<(), KmsError> {
        let rounds = self.voters_change_rounds.load(Ordering::Relaxed) + 1;
        let rounds = if self.host.node.in_joint_consensus() { rounds } else { 0 };
        self.voters_change_rounds.store(rounds, Ordering::Relaxed);
        if rounds < ABANDONED_AFTER_ROUNDS {
            return Ok(());
        }
        tracing::warn!("completing an abandoned change of the voters");
        self.host.node.leave_joint_consensus().await.map_err(invalid_state)
    }

    /// Transfers leadership if this node cannot write its audit trail: it serves no calls then, so
    /// it must not lead.
    pub(crate) async fn step_down_without_audit(&self) {
        let Err(why) = self.host.audit.check() else { return };
        let others =
            self.host.node.members().iter().any(|m| m.voter && m.node != self.host.node.id());
        if self.host.node.leads() && others {
            tracing::error!(%why, "failed to write the audit trail; transferring leadership");
            if let Err(error) = self.host.node.transfer_leadership(None, STEP_TIMEOUT / 5).await {
                tracing::warn!(%error, "failed to transfer leadership");
            }
        }
    }
}
