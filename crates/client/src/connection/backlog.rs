//! Limits the calls that wait for one node, once its responses come late.
//!
//! Cheap calls queue in sockets before a node reads them, and refusing one costs the node most of
//! what serving it would. So only the sender can shed them.

#![expect(clippy::result_large_err, reason = "the error is that of every call")]

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use keyward_model::ErrorCode;

use super::CallError;

/// So many calls may always wait. With fewer, a late response has another cause than this client.
const LIMIT_MIN: usize = 64;

pub(super) struct Backlog {
    waiting: AtomicUsize,
    limit: AtomicUsize,
}

/// A call that waits for its response.
pub(super) struct Waiting<'a> {
    backlog: &'a Backlog,
    /// The calls that were waiting when this one began.
    ahead: usize,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Self { waiting: AtomicUsize::new(0), limit: AtomicUsize::new(usize::MAX) }
    }

    pub(super) fn enter(&self) -> Result<Waiting<'_>, CallError> {
        let waiting = Waiting { backlog: self, ahead: self.waiting.fetch_add(1, Relaxed) };
        if waiting.ahead < self.limit.load(Relaxed) {
            return Ok(waiting);
        }
        Err(CallError {
            code: Some(ErrorCode::ThrottlingException.name().to_owned()),
            message: format!(
                "the call was not sent: behind {} others, it would not finish in time. Call less \
                 often, or add nodes",
                waiting.ahead
            ),
            retryable: true,
            outcome_unknown: false,
            throttle: None,
        })
    }
}

impl Waiting<'_> {
    /// Moves the limit towards the number of calls that the node serves in half of the timeout.
    pub(super) fn served(self, took: Duration, timeout: Duration) {
        let (took, aim) = (took.as_micros().max(1), timeout.as_micros() / 2);
        let fitting = (self.ahead as u128).saturating_mul(aim) / took;
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX).max(LIMIT_MIN);
        if took <= aim {
            self.backlog.limit.fetch_max(fitting, Relaxed);
        } else if self.ahead >= LIMIT_MIN {
            self.backlog.limit.fetch_min(fitting, Relaxed);
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.backlog.waiting.fetch_sub(1, Relaxed) == 1 {
            self.backlog.limit.store(usize::MAX, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn at_three_times_capacity_the_calls_that_are_sent_finish_in_time() {
        // The node serves one call in each millisecond, also one whose caller has given up.
        let (backlog, mut queue, mut served) = (Backlog::new(), VecDeque::new(), 0);
        for now in 0..10_000 {
            queue.extend((0..3).filter_map(|_| Some((now, backlog.enter().ok()?))));
            let (began, call) = queue.pop_front().unwrap();
            let took = Duration::from_millis(now - began);
            if took < TIMEOUT {
                call.served(took, TIMEOUT);
                served += 1;
            }
        }
        assert!(served > 9000, "{served}");
        queue.clear();
        let burst: Result<Vec<_>, _> = (0..5000).map(|_| backlog.enter()).collect();
        assert!(burst.is_ok(), "the limit ends with the overload");
    }

    #[test]
    fn one_slow_call_sets_no_limit() {
        let backlog = Backlog::new();
        let slow = backlog.enter().unwrap();
        let _others: Vec<_> = (0..1000).map(|_| backlog.enter().unwrap()).collect();
        slow.served(TIMEOUT, TIMEOUT);
        assert!(backlog.enter().is_ok());
    }
}
