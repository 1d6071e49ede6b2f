//! A bucket: one limit for one account or principal, as this node counts it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use keyward_env::sabotage::{Bug, on};
use keyward_model::KmsError;
use keyward_quota::{
    BucketId, Limit, PrepaidTokens, Quota, QuotaName, RateCell, Share, TakeResult, Window,
};
use keyward_raft::LeaderId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::shortage::Shortage;
use super::throttle_error::ThrottleError;

/// Demand is measured over at least this time.
const MEASUREMENT_MIN: Duration = Duration::from_millis(20);
/// A call that waits for the leader's response tries again after this time, because the request may
/// have been lost.
const WAITER_RETRY_AFTER: Duration = Duration::from_millis(60);
/// After the leader granted an empty share, the node waits this long before it asks again.
const EMPTY_SHARE_RETRY_AFTER: Duration = Duration::from_millis(20);
/// A node asks again after this time at most, even if the tokens of a minute or a day are used up:
/// other nodes may have returned some.
const USED_UP_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Tokens that expire within this time are not returned. Their window may end before the leader gets
/// them, and they would count for the next one.
const RETURN_MARGIN: Duration = Duration::from_secs(2);

/// Why a bucket rejected a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exhausted {
    /// The time after which the caller may retry.
    pub(crate) retry_after: Duration,
    /// Whether the bucket is *cold*: the node has no tokens, and the leader has not yet reported
    /// whether there are any. The call then waits, and is not throttled.
    pub(crate) cold: bool,
    /// Whether the leader may have more tokens.
    pub(crate) ask_leader: bool,
}

/// Where a bucket takes its tokens from.
enum TokenSource {
    /// A share of a rate, and the lease epoch in which the leader granted it.
    Shared { cell: RateCell, epoch: u64 },
    /// Tokens that the leader granted in advance.
    Prepaid(PrepaidTokens),
}

/// The bucket's limit, and this node's part of it. Replaced as a whole, so that calls read it
/// without a lock.
pub(crate) struct BucketState {
    pub(crate) throttle_error: Arc<ThrottleError>,
    pub(crate) limit: Limit,
    /// Identifies the definition of the limit.
    pub(crate) definition: u64,
    /// The revision of the quotas that this definition was read from.
    quotas_revision: u64,
    source: TokenSource,
}

impl BucketState {
    pub(crate) fn total(&self) -> Share {
        Share { rate: self.limit.limit, burst: self.limit.burst }
    }
}

/// The data that the node needs for its messages to the leader about a bucket. Calls do not use it.
struct LeaderSync {
    /// The number of the latest leader message that the node accepted.
    last_accepted: Option<(LeaderId, u64)>,
    /// When the demand was last measured.
    measured_at: Duration,
    /// The number of calls that had ended at that time.
    ended_at_measurement: u64,
    /// The measured demand, in calls a second.
    demand: u64,
}

/// A bucket on this node.
pub(crate) struct Bucket {
    pub(crate) id: BucketId,
    state: ArcSwap<BucketState>,
    admitted: AtomicU64,
    throttled: AtomicU64,
    /// The number of calls that wait for the leader's response.
    waiters: AtomicU64,
    /// Until when the leader has no tokens, in nanoseconds of boot time.
    leader_empty_until_ns: AtomicU64,
    /// When the node asks the leader again all the same.
    ask_again_at_ns: AtomicU64,
    /// The lease epoch in which the prepaid tokens were requested.
    prepaid_epoch: AtomicU64,
    pub(crate) shortage: Shortage,
    /// Whether a request for more tokens is queued.
    pub(crate) is_requested: AtomicBool,
    sync: Mutex<LeaderSync>,
    /// Notifies waiting calls when the leader's response has arrived.
    pub(crate) updated: Notify,
}

/// Counts a waiting call until it is dropped.
pub(crate) struct WaitGuard<'a>(&'a Bucket);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The statistics of a bucket on this node.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct BucketStats {
    /// The bucket.
    pub bucket: BucketId,
    /// The quota that defines it.
    pub quota: QuotaName,
    /// The limit.
    pub limit: Limit,
    /// The share that this node holds. Empty for prepaid buckets.
    pub share: Share,
    /// The tokens that the node can spend now.
    pub tokens: u64,
    /// The number of calls that were admitted since the node started.
    pub admitted: u64,
    /// The number of calls that were throttled since the node started.
    pub throttled: u64,
}

/// Returns a number that identifies a bucket's definition. Its lowest bit is 1 for the own quota of
/// a holder, and 0 for a quota that applies to all of them. This is needed because
/// both may have the same revision.
pub(crate) fn definition(quota: &Quota) -> u64 {
    quota.revision << 1 | u64::from(quota.name.scope.is_specific())
}

fn token_source(
    limit: &Limit,
    share: Share,
    milli_tokens: u64,
    epoch: u64,
    now: Duration,
) -> TokenSource {
    if limit.is_prepaid() {
        TokenSource::Prepaid(PrepaidTokens::default())
    } else {
        TokenSource::Shared { cell: RateCell::new(share, milli_tokens, now), epoch }
    }
}

impl Bucket {
    pub(crate) fn new(
        id: BucketId,
        quota: &Quota,
        limit: Limit,
        quotas_revision: u64,
        now: Duration,
    ) -> Self {
        let state = BucketState {
            throttle_error: ThrottleError::new(&id, quota, &limit),
            limit,
            definition: definition(quota),
            quotas_revision,
            source: token_source(&limit, Share::NONE, 0, 0, now),
        };
        Self {
            id,
            state: ArcSwap::from_pointee(state),
            admitted: AtomicU64::new(0),
            throttled: AtomicU64::new(0),
            waiters: AtomicU64::new(0),
            leader_empty_until_ns: AtomicU64::new(0),
            ask_again_at_ns: AtomicU64::new(0),
            prepaid_epoch: AtomicU64::new(0),
            shortage: Shortage::default(),
            is_requested: AtomicBool::new(false),
            sync: Mutex::new(LeaderSync {
                last_accepted: None,
                measured_at: now,
                ended_at_measurement: 0,
                demand: 0,
            }),
            updated: Notify::new(),
        }
    }

    pub(crate) fn state(&self) -> Arc<BucketState> {
        self.state.load_full()
    }

    // --- Calls.

    /// Takes a token. It reads the lease epoch after that, because the shares and tokens of a rate
    /// are void once the node was without a lease.
    pub(crate) fn take(&self, now: Duration, epoch_now: impl Fn() -> u64) -> Result<(), Exhausted> {
        loop {
            let state = self.state.load();
            match &state.source {
                TokenSource::Shared { cell, epoch } => match cell.take(1, now) {
                    TakeResult::Granted if *epoch == epoch_now() => return Ok(()),
                    TakeResult::Granted => return Err(Self::cold()),
                    TakeResult::Exhausted(_) if *epoch != epoch_now() => return Err(Self::cold()),
                    TakeResult::Exhausted(wait) => {
                        return Err(self.exhausted(wait, cell.share().is_none(), now));
                    }
                    // Another thread is replacing the state, and has locked this. Wait for it, and
                    // try again with the new state.
                    TakeResult::Closed => drop(self.sync.lock()),
                },
                TokenSource::Prepaid(prepaid) if prepaid.take(1, now) => {
                    let epoch = self.prepaid_epoch.load(Ordering::Acquire);
                    if state.limit.window != Window::Second || epoch == epoch_now() {
                        return Ok(());
                    }
                    prepaid.drain(now);
                }
                TokenSource::Prepaid(_) => return Err(self.exhausted(Duration::MAX, true, now)),
            }
        }
    }

    /// Returns a token, because another bucket rejected the call.
    pub(crate) fn put_back(&self) {
        match &self.state.load().source {
            TokenSource::Shared { cell, .. } => cell.put_back(1),
            TokenSource::Prepaid(prepaid) => prepaid.put_back(1),
        }
    }

    /// Counts a call that all buckets admitted.
    pub(crate) fn record_admitted(&self) {
        self.admitted.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a throttled call, and returns its error.
    pub(crate) fn reject(&self, exhausted: Exhausted, now: Duration) -> KmsError {
        self.shortage.throttled(now);
        self.throttled.fetch_add(1, Ordering::Relaxed);
        let state = self.state.load();
        state.throttle_error.error(&state.limit, exhausted.retry_after)
    }

    /// Counts a waiting call until the returned guard is dropped.
    pub(crate) fn register_waiter(&self) -> WaitGuard<'_> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        WaitGuard(self)
    }

    pub(crate) fn waiters(&self) -> u64 {
        self.waiters.load(Ordering::Relaxed)
    }

    fn ended(&self) -> u64 {
        self.admitted.load(Ordering::Relaxed) + self.throttled.load(Ordering::Relaxed)
    }

    fn exhausted(&self, wait: Duration, no_share: bool, now: Duration) -> Exhausted {
        let until = Duration::from_nanos(self.leader_empty_until_ns.load(Ordering::Relaxed));
        let until = until.saturating_sub(now);
        if no_share && now >= Duration::from_nanos(self.ask_again_at_ns.load(Ordering::Relaxed)) {
            return Self::cold();
        }
        if !no_share && !self.shortage.is_known(now) && !on(Bug::ThrottlesWithoutAsking) {
            return Exhausted { retry_after: wait.min(WAITER_RETRY_AFTER), ..Self::cold() };
        }
        Exhausted {
            retry_after: if no_share { until } else { wait },
            cold: false,
            ask_leader: !no_share,
        }
    }

    /// Returns the rejection for a cold bucket, whose calls wait for the leader's first report.
    fn cold() -> Exhausted {
        Exhausted { retry_after: WAITER_RETRY_AFTER, cold: true, ask_leader: true }
    }

    // --- Replacements of the state. They happen one at a time, under the lock.

    /// Replaces the state. From then on, calls take no tokens from the old state. `build` creates
    /// the new state from the old one, its share (empty if the lease epoch has ended) and its
    /// remaining thousandths of tokens.
    fn replace(
        &self,
        now: Duration,
        epoch: u64,
        build: impl FnOnce(&BucketState, Share, u64) -> BucketState,
    ) {
        let old = self.state.load_full();
        let (share, left) = match &old.source {
            TokenSource::Shared { cell, epoch: granted_in } => {
                let left = cell.close(now);
                if *granted_in == epoch { (cell.share(), left) } else { (Share::NONE, 0) }
            }
            TokenSource::Prepaid(_) => (Share::NONE, 0),
        };
        self.state.store(Arc::new(build(&old, share, left)));
    }

    /// Applies a changed quota. A lower limit reduces this node's share immediately, in proportion.
    /// A higher limit takes effect when the leader grants a larger share.
    pub(crate) fn redefine(
        &self,
        quota: &Quota,
        limit: Limit,
        quotas_revision: u64,
        now: Duration,
    ) {
        let newer = |state: &BucketState| {
            quotas_revision > state.quotas_revision && definition(quota) != state.definition
        };
        if !newer(&self.state.load()) {
            return;
        }
        let _guard = self.sync.lock();
        let state = self.state.load_full();
        if !newer(&state) {
            return;
        }
        self.ask_again_at_ns.store(0, Ordering::Relaxed);
        self.shortage.reduced();
        let granted_in = match &state.source {
            TokenSource::Shared { epoch, .. } => *epoch,
            TokenSource::Prepaid(_) => 0,
        };
        self.replace(now, granted_in, |old, share, left| {
            let total = Share { rate: limit.limit, burst: limit.burst };
            let share = share.scaled(old.total(), total);
            BucketState {
                throttle_error: ThrottleError::new(&self.id, quota, &limit),
                limit,
                definition: definition(quota),
                quotas_revision,
                source: token_source(&limit, share, left.min(share.burst * 1000), granted_in, now),
            }
        });
    }

    /// Returns whether a leader's message is newer than all that the node accepted, and notes its
    /// number if so.
    fn accept(sync: &mut LeaderSync, number: (LeaderId, u64)) -> bool {
        let newer = sync.last_accepted.is_none_or(|accepted| number > accepted);
        if newer {
            sync.last_accepted = Some(number);
        }
        newer
    }

    /// Returns the number of the latest leader message that the node accepted.
    pub(crate) fn last_accepted(&self) -> Option<(LeaderId, u64)> {
        self.sync.lock().last_accepted
    }

    /// Sets the share that the leader granted, and adds the tokens that came with it.
    pub(crate) fn set_share(
        &self,
        number: (LeaderId, u64),
        definition: u64,
        share: Share,
        milli_tokens: u64,
        epoch: u64,
        now: Duration,
    ) {
        let mut sync = self.sync.lock();
        let fills = on(Bug::RestartedBucketFull) && sync.last_accepted.is_none();
        let milli_tokens = if fills { share.burst * 1000 } else { milli_tokens };
        if !Self::accept(&mut sync, number) {
            return;
        }
        let state = self.state.load_full();
        if state.definition != definition || state.limit.is_prepaid() {
            return;
        }
        self.shortage.granted(now);
        if share.is_none() {
            self.set_leader_empty(EMPTY_SHARE_RETRY_AFTER, now);
        }
        self.replace(now, epoch, |old, _, left| BucketState {
            throttle_error: Arc::clone(&old.throttle_error),
            limit: old.limit,
            definition,
            quotas_revision: old.quotas_revision,
            source: token_source(
                &old.limit,
                share,
                (left + milli_tokens).min(share.burst * 1000),
                epoch,
                now,
            ),
        });
        drop(sync);
        self.updated.notify_waiters();
    }

    /// Reduces the share to at most `max`, on the leader's request. Returns the remaining share,
    /// and the thousandths of tokens that exceed its burst.
    ///
    /// A node that still gets calls, and has no whole token besides the one for its next call, keeps
    /// up to an equal part among `nodes`. It would soon ask for that part again, and a share refills
    /// nowhere while it moves.
    pub(crate) fn reduce_share(
        &self,
        number: (LeaderId, u64),
        (max, nodes): (Share, u64),
        epoch: u64,
        now: Duration,
    ) -> (Share, u64) {
        let mut sync = self.sync.lock();
        if !Self::accept(&mut sync, number) || self.state.load().limit.is_prepaid() {
            return (self.share(epoch), 0);
        }
        let mut result = (Share::NONE, 0);
        self.replace(now, epoch, |old, share, left| {
            let max = if max.is_none() || left >= 2000 {
                max
            } else {
                let Share { rate, burst } = old.total();
                Share { rate: max.rate.max(rate / nodes), burst: max.burst.max(burst / nodes) }
            };
            if share.rate > max.rate || share.burst > max.burst {
                self.shortage.reduced();
            }
            let share = Share { rate: share.rate.min(max.rate), burst: share.burst.min(max.burst) };
            let kept = left.min(share.burst * 1000);
            result = (share, left - kept);
            BucketState {
                throttle_error: Arc::clone(&old.throttle_error),
                limit: old.limit,
                definition: old.definition,
                quotas_revision: old.quotas_revision,
                source: token_source(&old.limit, share, kept, epoch, now),
            }
        });
        result
    }

    /// Adds prepaid tokens that the leader counts for `lasts`. It may have granted them as soon as the
    /// node had `asked`, in the lease epoch `epoch`.
    pub(crate) fn add_prepaid(
        &self,
        definition: u64,
        (tokens, lasts): (u64, Duration),
        (asked, epoch): (Duration, u64),
    ) {
        let state = self.state.load_full();
        if state.definition == definition
            && let TokenSource::Prepaid(prepaid) = &state.source
        {
            // The leader's clock may be faster, and it saves up other tokens of a rate once these expire.
            let margin =
                if state.limit.window == Window::Second { lasts / 10 } else { Duration::ZERO };
            self.prepaid_epoch.store(epoch, Ordering::Release);
            prepaid.fill(tokens, asked + lasts - margin);
        }
        self.updated.notify_waiters();
    }

    /// Notes that the leader has no tokens for `wait`.
    pub(crate) fn set_retry_after(&self, wait: Duration, now: Duration) {
        self.set_leader_empty(wait, now);
        self.updated.notify_waiters();
    }

    fn set_leader_empty(&self, wait: Duration, now: Duration) {
        let after = |wait| u64::try_from(now.saturating_add(wait).as_nanos()).unwrap_or(u64::MAX);
        self.leader_empty_until_ns.store(after(wait), Ordering::Relaxed);
        self.ask_again_at_ns.store(after(wait.min(USED_UP_RETRY_AFTER)), Ordering::Relaxed);
    }

    // --- Reports to the leader.

    /// Returns the share, or an empty one if the lease epoch in which it was granted has ended.
    pub(crate) fn share(&self, epoch_now: u64) -> Share {
        match &self.state.load().source {
            TokenSource::Shared { cell, epoch } if *epoch == epoch_now => cell.share(),
            _ => Share::NONE,
        }
    }

    /// Removes the prepaid tokens, to return them to the leader.
    pub(crate) fn take_prepaid(&self, now: Duration) -> u64 {
        match &self.state.load().source {
            TokenSource::Prepaid(prepaid) => prepaid.drain(now),
            TokenSource::Shared { .. } => 0,
        }
    }

    /// Returns whether the bucket is prepaid, has a window of one second, and has no tokens left.
    pub(crate) fn has_spent(&self, now: Duration) -> bool {
        let state = self.state.load();
        let TokenSource::Prepaid(prepaid) = &state.source else { return false };
        state.limit.window == Window::Second && prepaid.tokens(now) == 0
    }

    /// Returns the demand in calls a second. It is the average since the last measurement, unless
    /// that was only a moment ago.
    pub(crate) fn demand(&self, now: Duration) -> u64 {
        let mut sync = self.sync.lock();
        let ended = self.ended();
        let offered = ended + self.waiters.load(Ordering::Relaxed);
        let elapsed = now.saturating_sub(sync.measured_at);
        if elapsed >= MEASUREMENT_MIN || sync.demand == 0 {
            let calls =
                u128::from(offered.saturating_sub(sync.ended_at_measurement)) * 1_000_000_000;
            let rate = calls / elapsed.max(MEASUREMENT_MIN).as_nanos();
            sync.demand = u64::try_from(rate).unwrap_or(u64::MAX);
            (sync.measured_at, sync.ended_at_measurement) = (now, ended);
        }
        sync.demand
    }

    /// Decides whether the next request for a share claims all tokens that the Region has left.
    pub(crate) fn claims_all(&self, now: Duration) -> bool {
        self.shortage.claims_all(self.waiters() > 0, now)
    }

    /// Returns whether the bucket has tokens of a minute or a day that the leader can take back.
    pub(crate) fn can_return_tokens(&self, now: Duration) -> bool {
        let state = self.state.load();
        let TokenSource::Prepaid(prepaid) = &state.source else { return false };
        state.limit.window != Window::Second && prepaid.tokens(now + RETURN_MARGIN) > 0
    }

    pub(crate) fn stats(&self, now: Duration) -> BucketStats {
        let state = self.state.load();
        let (share, tokens) = match &state.source {
            TokenSource::Shared { cell, .. } => (cell.share(), cell.milli_tokens(now) / 1000),
            TokenSource::Prepaid(prepaid) => (Share::NONE, prepaid.tokens(now)),
        };
        BucketStats {
            bucket: self.id.clone(),
            quota: state.throttle_error.name().clone(),
            limit: state.limit,
            share,
            tokens,
            admitted: self.admitted.load(Ordering::Relaxed),
            throttled: self.throttled.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_quota::{Covers, Holder, Pool, Scope};

    use super::*;

    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

    /// Asks one of five nodes to reduce its part of a quota of 100 calls a second, with a burst of 100.
    fn reduced(held: u64, milli_tokens: u64, max: u64) -> (u64, u64) {
        let share = |part| Share { rate: part, burst: part };
        let account = "111122223333".parse().expect("an account");
        let (covers, limit) =
            (Covers::Pool(Pool::SymmetricCrypto), Limit::new(Window::Second, 100, None));
        let name = QuotaName { scope: Scope::Account(account), covers };
        let quota = Quota::new(name, vec![limit]).expect("a quota");
        let id = BucketId { holder: Holder::Account(account), covers, window: Window::Second };
        let now = Duration::from_secs(100);
        let bucket = Bucket::new(id, &quota, limit, 1, now);
        bucket.set_share((LEADER, 1), definition(&quota), share(held), milli_tokens, 1, now);
        let (kept, released) = bucket.reduce_share((LEADER, 2), (share(max), 5), 1, now);
        assert_eq!((bucket.share(1), kept.burst), (kept, kept.rate));
        // The cell rounds its tokens down.
        (kept.rate, released.div_ceil(1000))
    }

    #[test]
    fn a_busy_node_without_a_spare_token_keeps_up_to_an_equal_part() {
        assert_eq!(reduced(15, 900, 1), (15, 0));
        assert_eq!(reduced(15, 1900, 1), (15, 0));
        assert_eq!(reduced(100, 900, 1), (20, 0));
        assert_eq!(reduced(100, 900, 60), (60, 0));
    }

    #[test]
    fn a_node_with_spare_tokens_or_without_calls_gives_up_its_share() {
        assert_eq!(reduced(20, 3000, 1), (1, 2));
        assert_eq!(reduced(20, 900, 0), (0, 1));
    }
}
