//! Whether a node that has exhausted its share may throttle a call.
//!
//! Other nodes may hold tokens, and a caller below its quota must not be throttled. So the call
//! waits while the node asks the leader: first for its fair part, and if that does not last, for
//! all that is left in the Region. Only then does the node throttle. It goes on without asking
//! first for as long as the caller exceeds the quota, which keeps throttling cheap.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a node relies on what it has learned about the tokens of the other nodes.
const VALID_FOR: Duration = Duration::from_millis(250);
/// Throttled calls prolong a shortage at most this often, so that they rarely write.
const PROLONG_INTERVAL: Duration = Duration::from_millis(10);

/// A flag that stays set until a deadline.
#[derive(Default)]
struct Until(AtomicU64);

impl Until {
    fn holds(&self, now: Duration) -> bool {
        now < Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    fn set(&self, end: Duration) {
        self.0.store(u64::try_from(end.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// What a node knows about the tokens that other nodes hold of one shared bucket.
#[derive(Default)]
pub(crate) struct Shortage {
    has_fair_part: Until,
    has_all: Until,
    is_throttling: Until,
    is_postponed: Until,
    /// Whether the latest request claimed all tokens.
    has_claimed_all: AtomicBool,
}

impl Shortage {
    /// Returns whether the whole Region lacks tokens if this node does.
    pub(super) fn is_known(&self, now: Duration) -> bool {
        self.is_throttling.holds(now) || self.has_all.holds(now)
    }

    /// Decides whether the next request claims all tokens.
    pub(super) fn claims_all(&self, has_waiters: bool, now: Duration) -> bool {
        let claims_all = has_waiters && self.has_fair_part.holds(now) && !self.is_known(now);
        self.has_claimed_all.store(claims_all, Ordering::Relaxed);
        claims_all
    }

    /// Notes the leader's response to the latest request.
    pub(super) fn granted(&self, now: Duration) {
        match self.has_claimed_all.load(Ordering::Relaxed) {
            true => self.has_all.set(now + VALID_FOR),
            false => self.has_fair_part.set(now + VALID_FOR),
        }
    }

    /// Notes that a part of the share has gone to another node.
    pub(super) fn reduced(&self) {
        self.has_fair_part.set(Duration::ZERO);
        self.has_all.set(Duration::ZERO);
    }

    /// Notes that a new leader cannot grant a share yet.
    pub(crate) fn postponed(&self, now: Duration) {
        self.is_postponed.set(now + VALID_FOR);
    }

    /// Returns whether calls should wait for a new leader to grant a share.
    pub(crate) fn is_postponed(&self, now: Duration) -> bool {
        self.is_postponed.holds(now)
    }

    /// Notes a throttled call.
    pub(super) fn throttled(&self, now: Duration) {
        if !self.is_throttling.holds(now + VALID_FOR - PROLONG_INTERVAL) {
            self.is_throttling.set(now + VALID_FOR);
        }
    }
}
