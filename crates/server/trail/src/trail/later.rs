//! Records that are appended later than their event: summaries of calls beyond an account's budget,
//! and records of changes for which the trail had no room.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_audit::{Record, segment};
use keyward_env::Env;

use super::{AppendFuture, Trail, TrailInner};
use crate::budget::CountedCall;
use crate::error::AuditError;

/// Maximum size in bytes of all deferred records.
const DEFERRED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Time between two attempts to append what waits.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// Lines without their frames, the oldest first.
#[derive(Default)]
pub(super) struct Deferred {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Trail {
    /// Like [`Trail::append`], if the caller's account has budget left. Otherwise counts the call
    /// in a summary. The future is then ready, and has the sequence number 0.
    ///
    /// # Errors
    /// As [`Trail::append`].
    pub fn append_within_budget(&self, record: &Record<'_>) -> Result<AppendFuture, AuditError> {
        let (budgets, call, now) = (&self.0.budgets, &CountedCall::of(record), (self.0.boot_now)());
        if !budgets.allows(call, now) {
            return self.count(record);
        }
        self.append(record).inspect(|future| budgets.charge(call, future.bytes, now))
    }

    /// Counts a call in the summary of its account, instead of recording it. The future is ready,
    /// and has the sequence number 0.
    ///
    /// # Errors
    /// The error that the trail is failing with.
    pub fn count(&self, record: &Record<'_>) -> Result<AppendFuture, AuditError> {
        self.check()?;
        if self.0.budgets.count(&CountedCall::of(record), (self.0.boot_now)(), record.time) {
            self.0.later.notify_one();
        }
        Ok(AppendFuture { trail: None, sequence: 0, bytes: 0 })
    }

    /// Returns how many calls were counted in summaries since the trail was opened.
    #[must_use]
    pub fn summarized_calls(&self) -> u64 {
        self.0.budgets.summarized.load(Ordering::Relaxed)
    }

    /// Appends the record of something that has happened, and that nobody waits for. If the ring is
    /// full or the trail is failing, the record waits in memory.
    ///
    /// # Errors
    /// As [`Trail::append`], if the record cannot wait: the trail is closed, or too many wait.
    pub fn append_or_defer(&self, record: &Record<'_>) -> Result<(), AuditError> {
        let error = match self.append(record) {
            Ok(_) => return Ok(()),
            Err(error @ AuditError::TooLarge { .. }) => return Err(error),
            Err(error) => error,
        };
        let mut line = vec![0; segment::BEFORE_BODY_BYTES];
        record.write(&mut line);
        let mut deferred = self.0.deferred.lock();
        if self.0.is_closed() || deferred.bytes + line.len() > DEFERRED_BYTES_MAX {
            return Err(error);
        }
        deferred.bytes += line.len();
        deferred.lines.push_back(line);
        self.0.later.notify_one();
        Ok(())
    }

    /// Returns whether records wait in memory.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        !self.0.deferred.lock().lines.is_empty()
    }

    /// Appends deferred records and all summaries now, as far as the trail accepts them. Closing
    /// the trail does so too.
    pub fn append_waiting(&self) {
        self.0.append_waiting(Duration::MAX);
    }
}

impl TrailInner {
    /// Appends deferred records, and the summaries that are due at `now`. Returns whether anything
    /// is left.
    pub(super) fn append_waiting(self: &Arc<Self>, now: Duration) -> bool {
        let mut deferred = self.deferred.lock();
        while let Some(line) = deferred.lines.front()
            && self.enqueue(&mut line.clone()).is_ok()
        {
            deferred.bytes -= deferred.lines.pop_front().map_or(0, |line| line.len());
        }
        let any_deferred = !deferred.lines.is_empty();
        drop(deferred);
        let origin = (self.now(), &self.config.region);
        self.budgets.write_summaries(now, origin, |record| self.append(record).is_ok())
            || any_deferred
    }
}

/// The task that appends what waits. It sleeps while nothing does.
pub(super) async fn run<E: Env>(env: E, inner: Arc<TrailInner>) {
    while !inner.is_closed() {
        inner.later.notified().await;
        while !inner.is_closed() && inner.append_waiting(env.boot_now()) {
            env.sleep(ATTEMPT_INTERVAL).await;
        }
    }
}
