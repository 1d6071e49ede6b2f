//! Request quotas. Every node enforces them from its own memory (`docs/decisions/0012-quotas.md`).
//!
//! A *bucket* is one limit of one account, principal or key store. The leader divides it among the
//! nodes. If the bucket is *shared*, each node gets a *share* of the rate and the burst. If the
//! bucket is *prepaid*, because its limit is small or its window is long, the leader grants single
//! tokens.
//!
//! * [`shares`]: the node's side: it requests tokens from the leader, and handles the leader's
//!   requests.
//! * [`allocator`] and [`allocations`]: the leader's side: it grants shares and prepaid tokens. All
//!   shares of a bucket add up to at most the whole bucket.
//! * [`operator`]: what operators set, list and read.
//!
//! A node's shares are valid only as long as it holds its serving lease without interruption
//! ([`Node::lease_epoch`](keyward_raft::Node::lease_epoch)). Once the lease has ended, the leader
//! may grant the shares to other nodes.

pub(crate) mod allocations;
pub(crate) mod allocator;
pub(crate) mod budgets;
pub(crate) mod operator;
pub(crate) mod shares;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_api::Operation;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{AccountId, CustomKeyStoreId, KmsError};
use keyward_quota::{BucketId, Holder, Pool};
use keyward_raft::LeaderId;
use keyward_raft::NodeEnv;
use keyward_state::State;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::access::call::Caller;
use crate::buckets::bucket::{Bucket, BucketStats, Exhausted};
use crate::buckets::plan;
use crate::buckets::plan::{QuotaPlan, StorePlans};
use crate::host::Host;
use allocator::QuotaAllocator;

/// How long a call waits for the leader's response. The call is throttled only after that.
const COLD_TIMEOUT: Duration = Duration::from_millis(250);
/// Replaces `COLD_TIMEOUT` if the leader was silent or new during the call. An election takes about a
/// second. Then a request to the former leader may have to time out, and the new one asks for all shares.
const LEADERLESS_TIMEOUT: Duration = Duration::from_millis(2500);
/// Replaces `COLD_TIMEOUT` while a new leader waits for the lease of a node that it cannot reach.
const POSTPONED_TIMEOUT: Duration = Duration::from_secs(4);
/// Once the node has its share, such a call waits at most this long for the first token.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_millis(25);

/// The buckets of one node, and its requests to the leader.
#[derive(Default)]
struct NodeBuckets {
    /// All buckets that calls on this node have counted against.
    buckets: Mutex<BTreeMap<BucketId, Arc<Bucket>>>,
    /// Buckets that were exhausted since the last request to the leader.
    exhausted: Mutex<BTreeMap<BucketId, Arc<Bucket>>>,
    /// Buckets whose prepaid tokens the leader counts as granted and unspent.
    prepaid: Mutex<BTreeMap<BucketId, Arc<Bucket>>>,
    /// Notifies the request task that `exhausted` has changed.
    exhausted_notify: Notify,
    /// The latest leader to which this node has reported all its shares. The node rejects grants of
    /// earlier leaders.
    acknowledged_leader: Mutex<Option<LeaderId>>,
    /// The number of the latest request to the leader.
    last_request: AtomicU64,
    /// Whether a request to the leader is in flight.
    request_in_flight: AtomicBool,
    /// The number of the acknowledged leader's latest response that this node has applied.
    last_response: AtomicU64,
    /// The node that has sent the latest grants.
    granted_by: AtomicU64,
    /// Notifies when a request to the leader has ended.
    request_ended: Notify,
    allocator: QuotaAllocator,
}

impl NodeBuckets {
    /// Returns the bucket with this id, with its definition in `state`. None if no quota defines
    /// it.
    fn bucket(&self, state: &State, id: BucketId, now: Duration) -> Option<Arc<Bucket>> {
        let quota = state.quota_of(&id)?;
        let limit = quota.limits.iter().find(|limit| limit.window == id.window)?;
        let quotas_revision = state.quotas_revision();
        let mut buckets = self.buckets.lock();
        let bucket = buckets
            .entry(id.clone())
            .or_insert_with(|| Arc::new(Bucket::new(id, quota, *limit, quotas_revision, now)));
        bucket.redefine(quota, *limit, quotas_revision, now);
        Some(Arc::clone(bucket))
    }

    fn known_buckets(&self) -> Vec<Arc<Bucket>> {
        self.buckets.lock().values().cloned().collect()
    }

    fn known_bucket(&self, id: &BucketId) -> Option<Arc<Bucket>> {
        self.buckets.lock().get(id).cloned()
    }

    /// Queues a request to the leader for more tokens. It takes no lock if the bucket is queued
    /// already and the call does not wait.
    fn request_more(&self, bucket: &Arc<Bucket>, waits: bool) {
        let is_new = !bucket.is_requested.swap(true, Ordering::AcqRel);
        if is_new {
            self.exhausted.lock().entry(bucket.id.clone()).or_insert_with(|| Arc::clone(bucket));
        }
        if is_new || waits {
            self.exhausted_notify.notify_one();
        }
    }
}

/// The quotas of one node.
pub struct Quotas<E: NodeEnv> {
    host: Arc<Host<E>>,
    local: NodeBuckets,
    stores: StorePlans,
}

impl<E: NodeEnv> Quotas<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            local: NodeBuckets::default(),
            stores: StorePlans::default(),
        })
    }

    /// Counts the call against every quota that applies to it, or throttles it.
    pub(crate) async fn throttle(
        &self,
        state: &State,
        caller: &Caller,
        pool: Pool,
        now: Duration,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let plan = caller.plan.get(state, &caller.principal);
        let buckets = plan.buckets(pool, || self.buckets_of(state, &plan, pool, now));
        match self.take_tokens(buckets, now) {
            Ok(()) => Ok(()),
            Err(exhausted) => self.wait_for_tokens(buckets, exhausted, now, deadline).await,
        }
    }

    /// Counts a cryptographic call against the quota of a custom key store, or throttles it.
    pub(crate) async fn throttle_store(
        &self,
        state: &State,
        store: CustomKeyStoreId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let now = self.host.boot_now();
        let plan = self.stores.get(state, store, |id| self.local.bucket(state, id, now));
        match self.take_tokens(&plan.buckets, now) {
            Ok(()) => Ok(()),
            Err(exhausted) => self.wait_for_tokens(&plan.buckets, exhausted, now, deadline).await,
        }
    }

    /// Charges an account for calls that another Region caused here, as AWS does. It neither delays
    /// nor rejects anything: once the quota is exhausted, nothing more is charged.
    pub(crate) async fn charge(&self, account: AccountId, operation: Operation, calls: u32) {
        let env = self.host.env();
        let state = self.host.node.state();
        let now = env.boot_now();
        let buckets: Vec<_> = plan::ids([Holder::Account(account)], Pool::Operation(operation))
            .filter_map(|id| self.local.bucket(&state, id, now))
            .collect();
        for _ in 0..calls {
            if let Err(exhausted) = self.take_tokens(&buckets, env.boot_now()) {
                // If the leader has not granted this node a share yet, wait for one.
                let deadline = env.boot_now() + COLD_TIMEOUT;
                let result =
                    self.wait_for_tokens(&buckets, exhausted, env.boot_now(), deadline).await;
                if result.is_err() {
                    return;
                }
            }
        }
    }

    /// Takes one token from each bucket, or none at all. Each bucket costs one atomic operation.
    fn take_tokens<'a>(
        &self,
        buckets: &'a [Arc<Bucket>],
        now: Duration,
    ) -> Result<(), (&'a Arc<Bucket>, Exhausted)> {
        for (index, bucket) in buckets.iter().enumerate() {
            if let Err(exhausted) = bucket.take(now, || self.host.node.lease_epoch()) {
                buckets[..index].iter().for_each(|taken| taken.put_back());
                return Err((bucket, exhausted));
            }
        }
        buckets.iter().for_each(|bucket| bucket.record_admitted());
        Ok(())
    }

    /// Requests more tokens from the leader after a bucket was exhausted. Meanwhile the call is
    /// throttled, unless the bucket is *cold*: the Region may have tokens that this node has not
    /// asked for yet. Then the call waits for a short time.
    async fn wait_for_tokens(
        &self,
        buckets: &[Arc<Bucket>],
        first: (&Arc<Bucket>, Exhausted),
        started: Duration,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let env = self.host.env();
        let (mut bucket, mut exhausted) = first;
        let (mut cold, mut was_leaderless) = (false, false);
        loop {
            // Count the waiting call before the request is sent, because the node requests prepaid
            // tokens only if a call waits for them.
            let guard = exhausted.cold.then(|| bucket.register_waiter());
            let updated = bucket.updated.notified();
            if exhausted.ask_leader {
                self.local.request_more(bucket, exhausted.cold);
            }
            cold |= exhausted.cold;
            let throttled = if exhausted.cold {
                was_leaderless |= !self.has_proven_leader() && !on(Bug::DeadLeaderThrottles);
                let timeout = match was_leaderless {
                    _ if bucket.shortage.is_postponed(env.boot_now()) => POSTPONED_TIMEOUT,
                    true => LEADERLESS_TIMEOUT,
                    false => COLD_TIMEOUT,
                };
                env.boot_now() >= deadline.min(started + timeout)
            } else {
                !cold || exhausted.retry_after > FIRST_TOKEN_TIMEOUT
            };
            if throttled {
                return Err(bucket.reject(exhausted, env.boot_now()));
            }
            env.timeout(exhausted.retry_after, updated).await;
            drop(guard);
            match self.take_tokens(buckets, env.boot_now()) {
                Ok(()) => return Ok(()),
                Err(next) => (bucket, exhausted) = next,
            }
        }
    }

    /// Returns whether this node hears a leader that has granted one of its requests.
    fn has_proven_leader(&self) -> bool {
        self.host.node.heard_leader() == Some(self.local.granted_by.load(Ordering::Relaxed))
    }

    /// Returns the buckets that an operation of the plan's caller counts against.
    fn buckets_of(
        &self,
        state: &State,
        plan: &QuotaPlan,
        pool: Pool,
        now: Duration,
    ) -> Box<[Arc<Bucket>]> {
        plan.ids(pool).filter_map(|id| self.local.bucket(state, id, now)).collect()
    }

    /// Returns the statistics of every bucket on this node.
    #[must_use]
    pub fn stats(&self, now: Duration) -> Vec<BucketStats> {
        self.local.known_buckets().iter().map(|bucket| bucket.stats(now)).collect()
    }
}
