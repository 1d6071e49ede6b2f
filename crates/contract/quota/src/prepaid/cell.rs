//! Prepaid tokens and their expiry in one atomic number.
//!
//! Atomic types come from `crate::atomic`, so that `tests/loom.rs` can include this file and run it
//! with every order of reads and writes that the memory model allows.

use std::time::Duration;

use crate::atomic::{AtomicU64, Ordering};

/// The low bits hold the tokens. The bits above them hold the expiry in milliseconds.
const TOKEN_BITS: u32 = 24;
const TOKENS_MAX: u64 = (1 << TOKEN_BITS) - 1;

/// Prepaid tokens and their expiry. Both are in one number, so that taking a token is one atomic
/// operation.
#[derive(Debug, Default)]
pub struct PrepaidTokens(AtomicU64);

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl PrepaidTokens {
    /// The most tokens that fit.
    pub const MAX: u64 = TOKENS_MAX;

    /// Takes `cost` tokens. Returns whether there were enough unexpired ones.
    pub fn take(&self, cost: u64, now: Duration) -> bool {
        let now = millis(now);
        self.0
            .try_update(Ordering::AcqRel, Ordering::Acquire, |prepaid| {
                let (expiry, tokens) = (prepaid >> TOKEN_BITS, prepaid & TOKENS_MAX);
                (now < expiry && tokens >= cost).then(|| prepaid - cost)
            })
            .is_ok()
    }

    /// Puts back tokens that were taken a moment ago, for a call that another quota rejected.
    pub fn put_back(&self, cost: u64) {
        let _ = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, |prepaid| {
            ((prepaid & TOKENS_MAX) + cost <= TOKENS_MAX).then(|| prepaid + cost)
        });
    }

    /// Stores new tokens, at most [`Self::MAX`]. Overwrites the present tokens: call
    /// [`Self::drain`] first.
    pub fn fill(&self, tokens: u64, expiry: Duration) {
        self.0.store(millis(expiry) << TOKEN_BITS | tokens.min(TOKENS_MAX), Ordering::Release);
    }

    /// Removes all tokens. Returns the number of unexpired ones.
    pub fn drain(&self, now: Duration) -> u64 {
        let prepaid = self.0.swap(0, Ordering::AcqRel);
        if millis(now) < prepaid >> TOKEN_BITS { prepaid & TOKENS_MAX } else { 0 }
    }

    /// Returns the number of unexpired tokens.
    #[must_use]
    pub fn tokens(&self, now: Duration) -> u64 {
        let prepaid = self.0.load(Ordering::Relaxed);
        if millis(now) < prepaid >> TOKEN_BITS { prepaid & TOKENS_MAX } else { 0 }
    }
}
