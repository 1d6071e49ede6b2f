//! Housekeeping: what a node does without a call. It fetches and opens domain keys for its own
//! roots. While it leads, it also starts and completes rotations, executes deletions, and rotates
//! the domain key.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_audit::Value;
use keyward_env::Env;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{DomainKeyId, ErrorCode, KmsError, NodeId, Timestamp};
use keyward_state::{Command, DeletionSecret, RotationKind, State};

use crate::kms::{Kms, hsm_error, internal_error};
use crate::operator::invalid_state;
use crate::peer::{AppRequest, AppResponse, PeerMessageHandler};

/// Time between two rounds of housekeeping.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one step of a round.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that a stopping leader spends on the transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a stopping leader waits for calls in flight before it transfers leadership. Meanwhile, a
/// node that starts cannot connect to the leader.
const LEADER_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// After this many rounds, the leader considers a change of the voters abandoned, and completes it.
const ABANDONED_AFTER_ROUNDS: u32 = 12;
/// Maximum number of rotations that start or complete in one round, so that a round stays short.
const ROTATIONS_PER_ROUND: usize = 32;
/// Age at which the domain key is rotated.
const DOMAIN_KEY_LIFETIME_MS: i64 = Timestamp::DAY_MS;

impl<E: Env> Kms<E> {
    /// Connects the service to its node, and starts its background tasks.
    pub fn start(self: &Arc<Self>) {
        self.node.set_app_handler(Arc::new(PeerMessageHandler(Arc::downgrade(self))));
        let this = Arc::clone(self);
        self.node.env().spawn(async move { this.run_housekeeping().await });
        let this = Arc::clone(self);
        self.node.env().spawn(async move { this.run_eviction().await });
        self.node.env().spawn(Arc::clone(self).run_quota_requests());
        self.node.env().spawn(Arc::clone(self).run_quota_allocator());
        self.node.env().spawn(Arc::clone(self).run_region_links());
        self.node.env().spawn(Arc::clone(self).run_audit_commits());
    }

    /// Stops this node with as little effect on callers and other nodes as possible.
    ///
    /// 1. The node reports the last uses of keys.
    /// 2. `drained` sends callers to other nodes, and waits for the calls in flight. Messages of
    ///    other nodes must still arrive.
    /// 3. A leader replicates the usage of quotas, and transfers leadership. That interrupts its
    ///    lease, so it first gives the calls in flight a second.
    /// 4. The node releases its lease, quota shares and prepaid tokens. It commits the head of its
    ///    audit trail, and closes the trail.
    ///
    /// If consensus has failed on this node, it can report, transfer and release nothing.
    pub async fn stop(self: &Arc<Self>, drained: impl Future<Output = ()> + Send) {
        self.stopping.store(true, Ordering::Relaxed);
        let works = self.node.fatal_error().is_none();
        let others = works
            && self.node.members().iter().any(|m| m.voter && m.node != self.node.id())
            && !on(Bug::StopsLikeACrash);
        let can_report = works && self.serve && self.report_last_uses().await;
        if on(Bug::ReleaseBeforeDrain) {
            self.node.release_lease(TRANSFER_TIMEOUT / 3).await;
        }
        let mut drained = std::pin::pin!(drained);
        let is_drained =
            self.node.env().timeout(LEADER_DRAIN_TIMEOUT, &mut drained).await.is_some();
        let suspended = self.suspend_allocations(TRANSFER_TIMEOUT / 3).await;
        if others && self.node.serving_term().is_some() {
            match self.node.transfer_leadership(None, TRANSFER_TIMEOUT).await {
                Ok(leader) => tracing::info!(leader, "transferred leadership"),
                Err(why) => tracing::info!(%why, "failed to transfer leadership"),
            }
        }
        drop(suspended);
        if !is_drained {
            drained.await;
        }
        self.record_applied_changes();
        // The calls that were in flight.
        if can_report {
            self.report_last_uses().await;
        }
        if others {
            self.node.release_lease(TRANSFER_TIMEOUT / 3).await;
            self.return_prepaid_tokens().await;
        }
        if works && self.serve {
            self.commit_last_audit_head().await;
        }
        self.node.stop().await;
        self.audit.close(self.node.env()).await;
    }

    /// Returns whether [`Self::stop`] was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Evicts the material of deleted keys, and the secrets of disabled access keys, from memory.
    /// Records service events, and raises the alarm of break-glass. This is a task of its own,
    /// because a round of housekeeping may have to wait for other nodes.
    async fn run_eviction(self: Arc<Self>) {
        let mut last_alarm = None;
        while !self.node.is_stopped() {
            let state = self.node.state();
            self.evict_deleted(&state);
            self.record_applied_changes();
            self.access_keys.evict_disabled(&state);
            self.raise_break_glass_alarm(&state, &mut last_alarm);
            drop(state);
            self.node.env().sleep(ROUND_INTERVAL).await;
        }
    }

    async fn run_housekeeping(self: Arc<Self>) {
        while !self.node.is_stopped() {
            self.run_round().await;
            self.node.env().sleep(ROUND_INTERVAL).await;
        }
    }

    /// Runs one round. A step that fails is tried again in the next round, and does not prevent the
    /// other steps.
    async fn run_round(self: &Arc<Self>) {
        let state = self.node.state();
        let Some(facts) = &state.region else { return };
        let mut results = vec![
            self.fetch_domain_keys(&state).await,
            self.open_domain_key(&state, facts.active_domain_key).await,
            self.reconcile_roots(&state).await,
            self.renew_own_certificate(&state).await,
            self.report_uses_if_due().await,
        ];
        self.check_expiry(&state);
        self.step_down_without_audit().await;
        if self.serve {
            results.push(self.request_promotion(&state).await);
        }
        if self.node.leads() {
            results.push(self.finish_voters_change().await);
            self.execute_deletions(&state).await;
            // These steps wait while the trail fails, because their service events would be lost.
            if self.audit.check().is_ok() {
                results.push(self.delete_expired_materials(&state).await);
                results.push(self.complete_rotations(&state).await);
                self.start_rotations(&state).await;
                results.push(self.rotate_domain_key_if_due(&state).await);
            }
            results.push(self.create_deletion_secret(&state).await);
        }
        for error in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "a step of housekeeping failed; trying again");
        }
    }

    /// Transfers leadership if this node cannot write its audit trail: it serves no calls then, so
    /// it must not lead.
    async fn step_down_without_audit(&self) {
        let Some(why) = self.audit.failing() else { return };
        let others = self.node.members().iter().any(|m| m.voter && m.node != self.node.id());
        if self.node.leads() && others {
            tracing::error!(%why, "failed to write the audit trail; transferring leadership");
            if let Err(error) = self.node.transfer_leadership(None, STEP_TIMEOUT / 5).await {
                tracing::warn!(%error, "failed to transfer leadership");
            }
        }
    }

    /// Fetches the domain keys of which this node's root has no copy. The HSM of a node that has a
    /// copy seals them to this node's HSM.
    async fn fetch_domain_keys(&self, state: &State) -> Result<(), KmsError> {
        let root = &self.hsm.root_id();
        if state.roots.get(root).is_none_or(|registered| registered.node != self.node.id()) {
            return Ok(());
        }
        for id in state.domain_keys_without(root) {
            // The HSM has this domain key open, so the node can make the copy itself.
            if self.hsm.has_domain_key(id) {
                continue;
            }
            let copies = state.domain_keys.get(&id).map(|key| key.sealed.copies.as_slice());
            let mut holders = Vec::new();
            for copy in copies.unwrap_or_default() {
                holders.extend(state.roots.get(&copy.root).map(|root| root.node));
            }
            for holder in holders {
                if self.fetch_domain_key(id, holder).await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Requests one domain key from one node. Returns false if that node did not send it, and
    /// another node may have it.
    async fn fetch_domain_key(&self, id: DomainKeyId, holder: NodeId) -> Result<bool, KmsError> {
        let members = self.node.members();
        let Some(member) = members.iter().find(|member| member.node == holder) else {
            return Ok(false);
        };
        let (secret, request) = self.hsm.reseal_request();
        let request = AppRequest::Reseal { request, domain_keys: vec![id] };
        let response = self.call_peer(holder, &member.address, &request, STEP_TIMEOUT).await;
        let sealed = match response {
            Ok(AppResponse::Resealed(sealed)) => sealed,
            Ok(_) => return Ok(false),
            Err(why) => {
                tracing::debug!(holder, %why, "failed to fetch a domain key");
                return Ok(false);
            }
        };
        let Some((_, bytes)) = sealed.into_iter().find(|(resealed, _)| *resealed == id) else {
            return Ok(false);
        };
        let copy = self
            .hsm
            .import_domain_key(id, &secret, &bytes)
            .await
            .map_err(|e| internal_error("failed to import a domain key", &e))?;
        self.change(self.step_deadline(), Command::AddRootCopy { domain_key: id, copy }).await?;
        Ok(true)
    }

    pub(crate) fn step_deadline(&self) -> Duration {
        self.node.env().boot_now() + STEP_TIMEOUT
    }

    /// Completes an abandoned change of the voters. Such a change has two steps. If a leader fails
    /// between them, two sets of voters stay in force, and the loss of one node of the smaller set
    /// could stop the Region.
    ///
    /// Normally the call that began the change completes it. So this only completes a change that
    /// has been in progress for many rounds.
    async fn finish_voters_change(&self) -> Result<(), KmsError> {
        let rounds = self.voters_change_rounds.load(Ordering::Relaxed) + 1;
        let rounds = if self.node.in_joint_consensus() { rounds } else { 0 };
        self.voters_change_rounds.store(rounds, Ordering::Relaxed);
        if rounds < ABANDONED_AFTER_ROUNDS {
            return Ok(());
        }
        tracing::warn!("completing an abandoned change of the voters");
        self.node.leave_joint_consensus().await.map_err(invalid_state)
    }

    /// Completes rotations whose second step is missing. The new material is fenced first.
    async fn complete_rotations(&self, state: &State) -> Result<(), KmsError> {
        let mut keys = state.open_rotations(usize::MAX);
        // New material must not encrypt before every Region that has the key has the material too.
        keys.retain(|key| self.replicas_have(state, *key));
        keys.truncate(ROTATIONS_PER_ROUND);
        if keys.is_empty() {
            return Ok(());
        }
        self.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
            KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
        })?;
        for key in keys {
            let Some(material) = state.key(&key).and_then(|key| key.pending_material().cloned())
            else {
                continue;
            };
            let command = Command::ActivateMaterial { key, material: material.id };
            self.change(self.step_deadline(), command).await?;
        }
        Ok(())
    }

    async fn start_rotations(&self, state: &State) {
        let now = self.node.region_now();
        for key in state.rotations_due(now, ROTATIONS_PER_ROUND) {
            let introduced =
                self.introduce(state, self.step_deadline(), key, RotationKind::Automatic).await;
            if let Err(error) = introduced {
                tracing::warn!(%key, %error, "failed to start an automatic rotation");
            } else {
                self.record_event(
                    "RotateKey",
                    state,
                    key,
                    &[("rotationType", Value::Str("AUTOMATIC"))],
                );
            }
        }
    }

    /// Creates the Region's deletion secret, if the Region can have links with others. A Region
    /// that was restored from a backup learns from other Regions which keys it had deleted since.
    /// With the secret, it recognizes that these deletions were its own.
    async fn create_deletion_secret(&self, state: &State) -> Result<(), KmsError> {
        if state.region_key.is_none() || state.deletion_secret.is_some() {
            return Ok(());
        }
        let mut secret = [0; 32];
        self.entropy.fill(&mut secret);
        let secret = DeletionSecret(secret);
        self.change(self.step_deadline(), Command::SetDeletionSecret { secret }).await.map(drop)
    }

    async fn rotate_domain_key_if_due(&self, state: &State) -> Result<(), KmsError> {
        let Some(facts) = &state.region else { return Ok(()) };
        let newest = state.domain_keys.values().max_by_key(|key| (key.created, key.sealed.id));
        let Some(newest) = newest else { return Ok(()) };
        let now = self.node.region_now();
        let is_old = now.0 - newest.created.0 >= DOMAIN_KEY_LIFETIME_MS;
        // A new domain key becomes active once every node has a copy. If that did not happen within
        // its whole lifetime, a node is probably lost. Then the leader creates another domain key.
        if newest.sealed.id != facts.active_domain_key && !is_old {
            let active = state.domain_keys.get(&facts.active_domain_key);
            if active.is_some_and(|active| active.created > newest.created) {
                return Ok(());
            }
            // The newest domain key is not active yet. Activate it if every node has its copy.
            if state.node_without(&newest.sealed).is_none() {
                self.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
                    KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
                })?;
                let command = Command::ActivateDomainKey { domain_key: newest.sealed.id };
                self.change(self.step_deadline(), command).await?;
            }
            return Ok(());
        }
        if is_old {
            self.introduce_domain_key(self.step_deadline()).await?;
        }
        Ok(())
    }

    /// Starts the rotation of the domain key. It is completed once every node has its copy.
    pub(crate) async fn introduce_domain_key(
        &self,
        deadline: Duration,
    ) -> Result<DomainKeyId, KmsError> {
        let sealed = self.hsm.generate_domain_key().await.map_err(|e| hsm_error(&e))?;
        let id = sealed.id;
        self.change(deadline, Command::AddDomainKey { sealed }).await?;
        Ok(id)
    }

    /// Waits until a domain key is active.
    pub(crate) async fn await_active(
        &self,
        id: DomainKeyId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let env = self.node.env();
        loop {
            let state = self.node.state();
            if state.region.as_ref().is_some_and(|facts| facts.active_domain_key == id) {
                return Ok(());
            }
            if env.boot_now() >= deadline {
                let waits_for =
                    state.domain_keys.get(&id).and_then(|key| state.node_without(&key.sealed));
                let why = match waits_for {
                    Some(node) => {
                        format!("node {node} has not fetched it yet: check that it is running")
                    }
                    None => "every node has it".to_owned(),
                };
                return Err(KmsError::unknown_outcome(format!(
                    "domain key {id} was created, and becomes active automatically; {why}"
                )));
            }
            env.sleep(ROUND_INTERVAL / 5).await;
        }
    }
}
