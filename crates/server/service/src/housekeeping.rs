//! Housekeeping: what a node does without a call. It fetches and opens domain keys for its own
//! roots. While it leads, it also starts and completes rotations, executes deletions, and rotates
//! the domain key.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_hsm::RootHealth;
use keyward_model::KmsError;
use keyward_raft::NodeEnv;

use crate::kms::Kms;
use crate::peer::PeerMessageHandler;

/// How long a node that stops tries to report.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long after its start a node begins to generate RSA keys. Until then, it catches up.
const RSA_STOCK_DELAY: Duration = Duration::from_secs(15);

/// Time between two rounds of housekeeping.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that a stopping leader spends on the transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a stopping leader waits for calls in flight before it transfers leadership. Meanwhile, a
/// node that starts cannot connect to the leader.
const LEADER_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl<E: NodeEnv> Kms<E> {
    /// Connects the service to its node, and starts its background tasks.
    pub fn start(self: &Arc<Self>) {
        // Before other nodes can ask for the uses.
        self.keys.recover_key_uses();
        self.host.node.set_app_handler(Arc::new(PeerMessageHandler(Arc::downgrade(self))));
        let this = Arc::clone(self);
        self.host.env().spawn(async move { this.run_housekeeping().await });
        let this = Arc::clone(self);
        self.host.env().spawn(async move { this.run_eviction().await });
        self.host.env().spawn(Arc::clone(&self.quotas).run_quota_requests());
        self.host.env().spawn(Arc::clone(&self.quotas).run_quota_allocator());
        self.host.env().spawn(Arc::clone(&self.links).run_region_links());
        self.host.env().spawn(Arc::clone(&self.links).run_removal_of_ended_rows());
        if self.serve {
            self.host.env().spawn(Arc::clone(&self.trails).run_audit_commits());
        }
    }

    /// Keeps this node's splits in line with the members. A founder calls this once its Region knows all peers.
    pub fn keep_splits(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.host.env().spawn(async move {
            while !this.host.node.is_stopped() {
                this.cluster.keep_splits(this.serve).await;
                this.host.env().sleep(ROUND_INTERVAL).await;
            }
        });
    }

    /// Generates a few RSA keys in advance, on idle processors. Without this, a node begins its stock
    /// of a size at the first call that needs one.
    pub fn stock_rsa_keys(&self) {
        let (keys, env) = (Arc::downgrade(&self.keys), self.host.env().clone());
        self.host.env().spawn(async move {
            env.sleep(RSA_STOCK_DELAY).await;
            if let Some(keys) = keys.upgrade() {
                keys.compute.stock_rsa_keys(&env);
            }
        });
    }

    /// Opens every domain key while a root responds. Without this, the first call that needs an
    /// earlier domain key asks the root, and fails during an outage despite the grace period.
    pub fn open_domain_keys_early(&self) {
        let host = Arc::clone(&self.host);
        self.host.env().spawn(async move {
            let responds = || {
                let roots = host.hsm.roots();
                roots.iter().any(|root| !matches!(root.health, RootHealth::Failing { .. }))
            };
            let mut logged = 0;
            while !host.node.is_stopped() {
                let domain_keys = Arc::clone(&host.node.state().domain_keys);
                for (id, key) in domain_keys.iter() {
                    if !host.hsm.has_domain_key(*id) && responds() {
                        // The next round tries again, and a call that needs the key reports the error.
                        let _ = host.hsm.open_domain_key(&key.sealed).await;
                    }
                }
                let count = domain_keys.len();
                if count != logged && domain_keys.keys().all(|id| host.hsm.has_domain_key(*id)) {
                    tracing::debug!(count, "all domain keys are open");
                    logged = count;
                }
                host.env().sleep(ROUND_INTERVAL).await;
            }
        });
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
        let works = self.host.node.fatal_error().is_none();
        let others = works
            && self.host.node.members().iter().any(|m| m.voter && m.node != self.host.node.id())
            && !on(Bug::StopsLikeACrash);
        if others {
            self.host.node.leave_elections();
        }
        let can_report = works && self.serve && self.report_last_uses().await;
        if on(Bug::ReleaseBeforeDrain) {
            self.host.node.release_lease(TRANSFER_TIMEOUT / 3).await;
        }
        let mut drained = std::pin::pin!(drained);
        let is_drained =
            self.host.env().timeout(LEADER_DRAIN_TIMEOUT, &mut drained).await.is_some();
        let suspended = self.quotas.suspend_allocations(TRANSFER_TIMEOUT / 3).await;
        let node = &self.host.node;
        let is_transferring = !node.leads() && node.leader_id() == Some(node.id());
        if others && node.leads() {
            match self.host.node.transfer_leadership(None, TRANSFER_TIMEOUT).await {
                Ok(leader) => tracing::info!(leader, "transferred leadership"),
                Err(why) => tracing::info!(%why, "failed to transfer leadership"),
            }
        }
        drop(suspended);
        if !is_drained {
            drained.await;
        }
        self.trails.record_applied_changes();
        // The calls that were in flight.
        if can_report {
            self.report_last_uses().await;
        }
        if others {
            // Only the next leader can take the lease back, and an earlier transfer may be slow.
            let timeout = match is_transferring && !on(Bug::StopIgnoresTransfer) {
                true => Duration::from_millis(node.timers().lease_ttl_ms),
                false => TRANSFER_TIMEOUT / 3,
            };
            node.release_lease(timeout).await;
            self.quotas.return_prepaid_tokens().await;
        }
        if works && self.serve {
            self.trails.commit_last_audit_head().await;
        }
        self.host.node.stop().await;
        self.key_stores.follow_state();
        self.host.audit.close(self.host.env()).await;
    }

    /// Returns whether [`Self::begin_drain`] or [`Self::stop`] was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Evicts the material of deleted keys, and the secrets of disabled access keys, from memory.
    /// Records service events, raises the alarm of break-glass, refreshes the keys of issuers,
    /// connects to custom key stores, and looks for lasting faults.
    /// This is a task of its own, because a round of housekeeping may have to wait for other nodes.
    async fn run_eviction(self: Arc<Self>) {
        let mut last_alarm = None;
        while !self.host.node.is_stopped() {
            let state = self.host.node.state();
            self.keys.witness_time();
            self.keys.evict_deleted(&state);
            self.trails.record_applied_changes();
            self.identities.evict_disabled(&state);
            self.issuers.refresh_old_keys(&state);
            if self.serve {
                self.cluster.note_stores_down(self.key_stores.run_round(&state));
                self.cluster.update_findings(&state);
            }
            self.identities.raise_break_glass_alarm(&state, &mut last_alarm);
            drop(state);
            self.host.env().sleep(ROUND_INTERVAL).await;
        }
        // A node that has stopped closes its connections.
        self.key_stores.follow_state();
    }

    async fn run_housekeeping(self: Arc<Self>) {
        let mut was_paused = false;
        while !self.host.node.is_stopped() {
            if let Some(why) = self.cluster.pause().filter(|_| !was_paused) {
                tracing::warn!("{why}");
                was_paused = true;
            }
            self.run_round().await;
            self.host.env().sleep(ROUND_INTERVAL).await;
        }
    }

    /// Runs one round. A step that fails is tried again in the next round, and does not prevent the
    /// other steps.
    async fn run_round(self: &Arc<Self>) {
        let state = self.host.node.state();
        let Some(facts) = &state.region else { return };
        self.cluster.unlock_own_key(&state).await;
        self.cluster.learn_node_keys().await;
        let mut results = vec![
            self.cluster.fetch_domain_keys(&state).await,
            self.host.open_domain_key(&state, facts.active_domain_key).await,
            self.cluster.reconcile_roots(&state).await,
            self.cluster.replace_own_key(&state).await,
            self.certificates.renew_own_certificate(&state).await,
            self.cluster.seal_own_key().await,
            self.report_uses_if_due().await,
        ];
        self.cluster.step_down_without_audit().await;
        if self.serve {
            results.push(self.cluster.request_promotion(&state).await);
        }
        if self.host.node.leads() {
            results.push(self.cluster.finish_voters_change().await);
        }
        // A paused Region keeps only its nodes running: it changes no key and no secret.
        if self.host.node.leads() && !state.is_paused() {
            self.keys.execute_destructions(&state).await;
            self.keys.purge_objects(&state).await;
            // These steps wait while the trail fails, because their service events would be lost.
            if self.host.audit.check().is_ok() {
                results.push(self.keys.complete_rotations().await);
                self.keys.start_rotations(&state).await;
                results.push(self.cluster.rotate_domain_key_if_due(&state).await);
            }
            results.push(self.links.create_deletion_secret(&state).await);
            results.push(self.secrets.advance(&state).await);
            results.push(self.cluster.probe_idle_backup(&state).await);
        }
        for error in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "a step of housekeeping failed; trying again");
        }
    }

    /// Reports the uses of keys and access keys, if a report is due.
    async fn report_uses_if_due(&self) -> Result<(), KmsError> {
        if self.keys.is_report_due() {
            self.report_uses(self.host.step_deadline()).await?;
        }
        Ok(())
    }

    /// Reports the uses of keys and access keys before the node stops. Returns whether that worked.
    async fn report_last_uses(&self) -> bool {
        let reported = self.report_uses(self.host.boot_now() + STOP_TIMEOUT).await;
        reported
            .inspect_err(
                |error| tracing::warn!(%error, "the last uses of keys are only in the audit trail"),
            )
            .is_ok()
    }

    /// Reports the uses of keys and access keys since the last report. After a failure, the next
    /// report has them.
    async fn report_uses(&self, deadline: Duration) -> Result<(), KmsError> {
        let (keys, access_keys, totals) = futures_util::join!(
            self.keys.report_key_uses(deadline),
            self.identities.report_access_key_uses(deadline),
            self.usage.flush_usage(deadline)
        );
        keys.and(access_keys).and(totals)
    }
}
