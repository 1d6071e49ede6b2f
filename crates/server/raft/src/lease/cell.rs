//! The part of a node's lease that calls read without a lock. Only the
//! [`LeaseManager`](super::LeaseManager) writes it, under its own lock.
//!
//! This file uses nothing but atomics, through `crate::atomic`. So `tests/loom.rs` can include it
//! and try every order of reads and writes that the memory model allows.

use std::time::Duration;

use crate::atomic::{AtomicU64, Ordering};

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The validity, fence and epoch of a node's lease, readable without a lock.
#[derive(Debug, Default)]
pub struct LeaseCell {
    end_ns: AtomicU64,
    fence: AtomicU64,
    /// Until this time, calls wait for a lease if the node has none. After it they fail
    /// immediately. It is set when a lease is likely to begin soon: after a start, after an
    /// election, when leadership is transferred, and right after a leader's own lease.
    wait_until_ns: AtomicU64,
    /// Index of the last entry that calls can see. The state machine sets it before it notifies
    /// anybody.
    applied: AtomicU64,
    /// Increases whenever a lease begins after a gap.
    epoch: AtomicU64,
}

impl LeaseCell {
    /// Returns whether the node holds a lease at `now`: the first half of rule 3.
    #[must_use]
    pub fn is_valid(&self, now: Duration) -> bool {
        nanos(now) < self.end_ns.load(Ordering::SeqCst)
    }

    /// Returns the index that a state must have applied before calls may use it: the second half of
    /// rule 3. Read it after [`Self::is_valid`].
    #[must_use]
    pub fn fence(&self) -> u64 {
        self.fence.load(Ordering::SeqCst)
    }

    /// Returns how long a call without a lease should wait for one.
    #[must_use]
    pub fn wait_left(&self, now: Duration) -> Duration {
        let end_ns = self.wait_until_ns.load(Ordering::SeqCst);
        Duration::from_nanos(end_ns.saturating_sub(nanos(now)))
    }

    /// Returns the index of the last entry that calls can see.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::SeqCst)
    }

    /// Returns how long the lease is still valid.
    #[must_use]
    pub fn remaining(&self, now: Duration) -> Duration {
        Duration::from_nanos(self.end_ns.load(Ordering::SeqCst).saturating_sub(nanos(now)))
    }

    /// Returns the lease epoch: a number that increases whenever a lease begins after a gap. What a
    /// node may keep only while it holds a lease, such as a quota share, is void in a later epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    pub(super) fn set_wait_until(&self, until: Duration) {
        self.wait_until_ns.store(nanos(until), Ordering::SeqCst);
    }

    pub(super) fn set_applied(&self, index: u64) {
        self.applied.store(index, Ordering::SeqCst);
    }

    pub(super) fn raise_fence(&self, index: u64) {
        self.fence.fetch_max(index, Ordering::SeqCst);
    }

    /// Sets the lease's end, and returns whether a lease begins after a gap. The caller must raise
    /// the fence first. The epoch increases before the end is set. So a call that sees the new end
    /// also sees the new fence and the new epoch.
    pub(super) fn set_end(&self, until: Duration, now: Duration) -> bool {
        let begins = !self.is_valid(now) && until > now;
        if begins {
            self.epoch.fetch_add(1, Ordering::SeqCst);
        }
        self.end_ns.store(nanos(until), Ordering::SeqCst);
        begins
    }

    pub(super) fn end_now(&self) {
        self.end_ns.store(0, Ordering::SeqCst);
    }
}
