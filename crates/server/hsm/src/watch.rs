//! Health probes of this node's roots.
//!
//! A probe checks the root provider's own health, then unwraps a value that the root wrapped in its
//! first probe. So a root that responds incorrectly is detected in the same way as a root that does
//! not respond. [`crate::Hsm::watch_roots`] acts on the results. `docs/decisions/0007-roots.md` has
//! the reasons.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use keyward_env::{Entropy, Env};
use parking_lot::Mutex;

use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::provider::{AES_256_KEY_BYTES, CryptoProvider, RingProvider};
use crate::root::{RootFuture, RootId, RootKind, RootProvider};

const PROBE_AAD: &[u8] = b"keyward root probe v1";
/// Maximum length of a stored failure reason, in characters.
const REASON_CHARS_MAX: usize = 300;

/// The clock and the timer for root probes and timeouts.
pub trait RootClock: Send + Sync + 'static {
    /// Returns the time since boot, on the clock that includes suspended time (`CLOCK_BOOTTIME`).
    fn boot_now(&self) -> Duration;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The [`RootClock`] of an [`Env`]: real time in the server, virtual time in simulation.
#[derive(Clone, Debug)]
pub struct EnvClock<E>(E);

impl<E: Env> EnvClock<E> {
    /// Returns the clock of an environment.
    #[must_use]
    pub fn shared(env: E) -> Arc<dyn RootClock> {
        Arc::new(Self(env))
    }
}

impl<E: Env> RootClock for EnvClock<E> {
    fn boot_now(&self) -> Duration {
        self.0.boot_now()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let env = self.0.clone();
        Box::pin(async move { env.sleep(duration).await })
    }
}

/// Configuration of the root probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootWatchConfig {
    /// How long open keys may be used after a root last responded to a probe correctly.
    pub grace: Duration,
    /// Time between two probes of the same root.
    pub probe_interval: Duration,
    /// Maximum duration of a probe. A root that is slower than usual but responds within this time
    /// is healthy. [`RootHealth`] reports how long it took.
    pub probe_timeout: Duration,
    /// Maximum time that a caller waits for a root to wrap or unwrap a domain key.
    pub operation_timeout: Duration,
}

impl Default for RootWatchConfig {
    fn default() -> Self {
        Self {
            grace: Duration::from_secs(3600),
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(5),
            operation_timeout: Duration::from_secs(10),
        }
    }
}

/// Result of the last probe of a root. Times are on the clock of [`RootClock::boot_now`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootHealth {
    /// The root has not been probed yet.
    Unknown,
    /// The root responded correctly.
    Healthy {
        /// When the root responded.
        last_success: Duration,
        /// How long the probe took.
        latency: Duration,
    },
    /// The root did not respond in time, or responded incorrectly.
    Failing {
        /// When the first of the current failures occurred.
        since: Duration,
        /// When the root last responded correctly. `None` if it never did since the first probe.
        last_success: Option<Duration>,
        /// The error of the last probe. Contains no secret.
        reason: String,
    },
}

impl RootHealth {
    /// Returns when the root last responded correctly, if that is known.
    #[must_use]
    pub const fn last_success(&self) -> Option<Duration> {
        match self {
            Self::Unknown => None,
            Self::Healthy { last_success, .. } => Some(*last_success),
            Self::Failing { last_success, .. } => *last_success,
        }
    }
}

/// A root of this node and its health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootStatus {
    /// The root's id.
    pub id: RootId,
    /// The kind of its provider.
    pub kind: RootKind,
    /// The result of its last probe.
    pub health: RootHealth,
    /// See [`RootProvider::warning`].
    pub warning: String,
}

/// Runs an operation on a root for at most `limit`, then drops it and returns
/// [`RootError::Timeout`].
pub async fn with_timeout<T>(
    clock: &dyn RootClock,
    limit: Duration,
    future: impl Future<Output = Result<T, RootError>>,
) -> Result<T, RootError> {
    let (mut future, mut timer) = (pin!(future), clock.sleep(limit));
    poll_fn(|context| {
        if let Poll::Ready(result) = future.as_mut().poll(context) {
            return Poll::Ready(result);
        }
        timer.as_mut().poll(context).map(|()| Err(RootError::Timeout { limit }))
    })
    .await
}

/// A value that the root has to unwrap in every probe.
struct ProbeValue {
    value: Secret,
    sealed: Vec<u8>,
}

/// A root provider and its health.
pub(crate) struct WatchedRoot {
    provider: Arc<dyn RootProvider>,
    /// The value of all later probes, once the root has unwrapped it correctly.
    verified_probe: Mutex<Option<Arc<ProbeValue>>>,
    /// A value that the root has wrapped but not unwrapped yet, because the probe timed out.
    unverified_probe: Mutex<Option<Arc<ProbeValue>>>,
    health: Mutex<RootHealth>,
}

impl WatchedRoot {
    pub(crate) fn new(provider: Arc<dyn RootProvider>) -> Arc<Self> {
        Arc::new(Self {
            provider,
            verified_probe: Mutex::new(None),
            unverified_probe: Mutex::new(None),
            health: Mutex::new(RootHealth::Unknown),
        })
    }

    pub(crate) fn provider(&self) -> &Arc<dyn RootProvider> {
        &self.provider
    }

    pub(crate) fn id(&self) -> &RootId {
        self.provider.identity()
    }

    pub(crate) fn is_failing(&self) -> bool {
        matches!(*self.health.lock(), RootHealth::Failing { .. })
    }

    pub(crate) fn health(&self) -> RootHealth {
        self.health.lock().clone()
    }

    pub(crate) fn status(&self) -> RootStatus {
        RootStatus {
            id: self.id().clone(),
            kind: self.provider.kind(),
            warning: self.provider.warning(),
            health: self.health.lock().clone(),
        }
    }

    /// Probes the root once and stores the result.
    pub(crate) async fn probe(
        &self,
        clock: &dyn RootClock,
        limit: Duration,
        entropy: &dyn Entropy,
        arena: &Arc<Arena>,
    ) {
        let begin = clock.boot_now();
        let result = with_timeout(clock, limit, self.run_probe(entropy, arena)).await;
        let now = clock.boot_now();
        let mut health = self.health.lock();
        let (since, last_success) = match &*health {
            RootHealth::Failing { since, last_success, .. } => (*since, *last_success),
            health => (now, health.last_success()),
        };
        *health = match result {
            Ok(()) => RootHealth::Healthy { last_success: now, latency: now.saturating_sub(begin) },
            Err(error) => {
                let reason = error.to_string().chars().take(REASON_CHARS_MAX).collect();
                RootHealth::Failing { since, last_success, reason }
            }
        };
    }

    fn run_probe<'a>(
        &'a self,
        entropy: &'a dyn Entropy,
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, ()> {
        Box::pin(async move {
            self.provider.health().await?;
            let verified = self.verified_probe.lock().clone();
            let known = verified.or_else(|| self.unverified_probe.lock().clone());
            let probe = match known {
                Some(probe) => probe,
                None => {
                    let value = arena.random(entropy, AES_256_KEY_BYTES)?;
                    let sealed = self.provider.wrap(&value, PROBE_AAD).await?;
                    let probe = Arc::new(ProbeValue { value, sealed });
                    // The first probe makes one call more than later ones. If a slow root exceeds
                    // the timeout because of this, the next probe asks it to unwrap the same value.
                    *self.unverified_probe.lock() = Some(Arc::clone(&probe));
                    probe
                }
            };
            let result = self.provider.unwrap(&probe.sealed, PROBE_AAD, arena).await;
            *self.unverified_probe.lock() = None;
            let opened = result?;
            if !RingProvider.equal(opened.expose(), probe.value.expose()) {
                return Err(RootError::RoundTripMismatch(self.id().clone()));
            }
            // Stored only after a success: until then, the root has not shown that it can unwrap
            // its own values.
            *self.verified_probe.lock() = Some(probe);
            Ok(())
        })
    }
}
