//! Whether this node would serve a call. The health checks of every protocol ask here.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use keyward_hsm::{HsmError, RootHealth};
use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_raft::NotServing;
use parking_lot::Mutex;

use crate::kms::Kms;

/// How long a check waits, as a call does, for a lease, a fence or the domain key. Kubernetes gives a
/// probe one second.
const CHECK_TIMEOUT: Duration = Duration::from_millis(800);
/// How often a waiting check looks at the domain key.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Balancers check a node at least twice in this time.
const WATCH_PERIOD: Duration = Duration::from_secs(61);

/// Why callers should use another node. The text can name files and devices.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    /// Consensus has failed on this node.
    #[error("consensus has stopped: {0}")]
    Failed(String),
    /// The node drains or stops. It may still serve calls.
    #[error("this node is stopping")]
    Stopping,
    /// The node has no Region.
    #[error("this node is not a member of a Region yet")]
    NoRegion,
    /// The Region's upgrade must be finalized first.
    #[error("{}", .0.message)]
    Paused(KmsError),
    /// Calls cannot be recorded.
    #[error("cannot write the audit trail: {0}")]
    Audit(String),
    /// The node has no lease, or is behind its fence.
    #[error(transparent)]
    NotServing(#[from] NotServing),
    /// The grace period of the roots is over.
    #[error("no root responds: {0}")]
    Roots(HsmError),
    /// The HSM distrusts the machine's memory.
    #[error(transparent)]
    Memory(HsmError),
    /// No root has opened the domain key, so there is no grace period. Has the errors of the roots.
    #[error("this node has not opened the Region's domain key yet{0}")]
    Sealed(String),
    /// Clients may reject the certificate that the node has started with.
    #[error("this node is about to renew its certificate")]
    Certificate,
}

/// When the last two checks found the node ready, in boot time. The earlier one is first.
#[derive(Default)]
pub(crate) struct PassedChecks(Mutex<[Option<Duration>; 2]>);

impl<E: NodeEnv> Kms<E> {
    /// Serves a health check. It counts for [`Self::is_watched`].
    pub async fn check_ready(&self) -> Result<(), NotReady> {
        self.readiness().await?;
        let mut passed = self.passed_checks.0.lock();
        *passed = [passed[1], Some(self.host.boot_now())];
        Ok(())
    }

    /// Checks what the pipeline and the HSM require of the node for every call. Writes no record,
    /// and asks neither a root nor another node, so anybody may cause it.
    ///
    /// Load is no condition: to remove a busy node would overload the others.
    pub async fn readiness(&self) -> Result<(), NotReady> {
        let (host, deadline) = (&self.host, self.host.boot_now() + CHECK_TIMEOUT);
        loop {
            // Before the lease, because a leader gives up its lease when its audit trail fails.
            self.check_running()?;
            if host.is_locked() {
                return Err(NotReady::Sealed(self.root_errors()));
            }
            let state = host.node.admit(host.remaining(deadline)).await?;
            state.check_not_paused().map_err(NotReady::Paused)?;
            host.hsm.check_available().map_err(|error| match error {
                HsmError::FaultyMemory => NotReady::Memory(error),
                _ => NotReady::Roots(error),
            })?;
            let facts = state.region.as_ref().ok_or(NotReady::NoRegion)?;
            let is_open = host.hsm.has_domain_key(facts.active_domain_key);
            if is_open && !self.certificates.awaits_first_renewal() {
                break;
            }
            // A call would open the key itself. Housekeeping does that too, if a root responds.
            if host.boot_now() >= deadline {
                return Err(match is_open {
                    true => NotReady::Certificate,
                    false => NotReady::Sealed(self.root_errors()),
                });
            }
            host.env().sleep(POLL_INTERVAL).await;
        }
        // The check may have waited.
        self.check_running()
    }

    /// Like [`Self::readiness`], without waiting.
    #[must_use]
    pub fn is_ready_now(&self) -> bool {
        matches!(self.readiness().now_or_never(), Some(Ok(())))
    }

    /// Checks the conditions that no call waits for.
    fn check_running(&self) -> Result<(), NotReady> {
        if let Some(why) = self.host.node.fatal_error() {
            return Err(NotReady::Failed(why));
        }
        if self.is_stopping() {
            return Err(NotReady::Stopping);
        }
        if self.host.node.state().region.is_none() {
            return Err(NotReady::NoRegion);
        }
        let audit = &self.host.audit;
        audit
            .check_with_reserve()
            .map_err(|error| NotReady::Audit(audit.failing().unwrap_or(error.to_string())))
    }

    fn root_errors(&self) -> String {
        let errors = self.host.hsm.roots().into_iter().filter_map(|root| match root.health {
            RootHealth::Failing { reason, .. } => Some(format!("; {}: {reason}", root.id)),
            RootHealth::Healthy { .. } | RootHealth::Unknown => None,
        });
        errors.collect()
    }

    /// Returns whether something, such as a balancer, keeps checking this node. A script that only
    /// waits for the node's start ends with the first check that passes.
    #[must_use]
    pub fn is_watched(&self) -> bool {
        let [earlier, _] = *self.passed_checks.0.lock();
        earlier.is_some_and(|at| self.host.boot_now().saturating_sub(at) < WATCH_PERIOD)
    }

    /// Makes the node unready for good. It serves calls until [`Self::stop`].
    pub fn begin_drain(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Self::begin_drain`] was called.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }
}
