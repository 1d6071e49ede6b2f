//! Limits the calls that wait for one node, once its responses come late.
//!
//! Cheap calls queue in sockets before a node reads them, and refusing one costs the node most of
//! what serving it would. So only the sender can shed them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use keyward_model::ErrorCode;
use parking_lot::Mutex;

use super::CallError;

/// The lower bound of the limit on waiting calls. If fewer calls wait, this client is not the cause
/// of a late response.
const LIMIT_MIN: usize = 64;
/// A response is late after this part of the timeout, and a measurement takes as long. At three
/// times a node's capacity, the limit then begins while all queued calls can still finish.
const WINDOWS_PER_TIMEOUT: u32 = 8;

pub(super) struct Backlog {
    waiting: AtomicUsize,
    limit: AtomicUsize,
    /// Whether there is a window. Without one, calls take no lock.
    is_measuring: AtomicBool,
    /// Whether this window had a late response or a refusal.
    is_strained: AtomicBool,
    window: Mutex<Option<Window>>,
}

/// A measurement of the rate at which the node responds.
struct Window {
    began: Duration,
    served: u128,
}

/// A call that waits for its response.
pub(super) struct Waiting<'a> {
    backlog: &'a Backlog,
    /// The calls that were waiting when this one began.
    ahead: usize,
    began: Duration,
    timeout: Duration,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Self {
            waiting: AtomicUsize::new(0),
            limit: AtomicUsize::new(usize::MAX),
            is_measuring: AtomicBool::new(false),
            is_strained: AtomicBool::new(false),
            window: Mutex::new(None),
        }
    }

    fn lift(&self, window: &mut Option<Window>) {
        *window = None;
        self.is_measuring.store(false, Relaxed);
        self.limit.store(usize::MAX, Relaxed);
    }

    pub(super) fn enter(&self, now: Duration, timeout: Duration) -> Result<Waiting<'_>, CallError> {
        let waiting = Waiting {
            backlog: self,
            ahead: self.waiting.fetch_add(1, Relaxed),
            began: now,
            timeout,
        };
        // A burst of responses can empty the queue during an overload, so only a pause ends it.
        if waiting.ahead == 0 && self.is_measuring.load(Relaxed) {
            let mut window = self.window.lock();
            if window.as_ref().is_some_and(|it| now.saturating_sub(it.began) > timeout / 4) {
                self.lift(&mut window);
            }
        }
        if waiting.ahead < self.limit.load(Relaxed) {
            return Ok(waiting);
        }
        self.is_strained.store(true, Relaxed);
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
    /// While responses come late, sets the limit to the calls that the node serves in half of the
    /// timeout. It goes by their rate, because a node does not respond in the order of the calls.
    pub(super) fn served(self, now: Duration) {
        let Self { backlog, ahead, began, timeout } = self;
        let length = timeout / WINDOWS_PER_TIMEOUT;
        let is_late = ahead >= LIMIT_MIN && now.saturating_sub(began) > length;
        if !is_late && !backlog.is_measuring.load(Relaxed) {
            return;
        }
        let new = || Window { began: now, served: 0 };
        let mut current = backlog.window.lock();
        backlog.is_measuring.store(true, Relaxed);
        let window = current.get_or_insert_with(new);
        window.served += 1;
        backlog.is_strained.fetch_or(is_late, Relaxed);
        let elapsed = now.saturating_sub(window.began);
        if elapsed <= length {
            return;
        }
        if !backlog.is_strained.swap(is_late, Relaxed) {
            return backlog.lift(&mut current);
        }
        let fitting = window.served.saturating_mul(timeout.as_nanos() / 2) / elapsed.as_nanos();
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX).max(LIMIT_MIN);
        let limit = match backlog.limit.load(Relaxed) {
            usize::MAX => fitting,
            // A busy node responds in bursts, so one window can be far too high.
            earlier => fitting.midpoint(earlier).min(earlier.saturating_mul(2)),
        };
        backlog.limit.store(limit, Relaxed);
        *window = new();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.backlog.waiting.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Makes `rate` calls in each millisecond for ten seconds. Returns how many were served in time,
    /// and how many were refused. The node takes every tenth call out of turn, and also serves those
    /// whose callers have given up.
    fn offer(backlog: &Backlog, rate: usize, capacity: fn(u64) -> usize) -> (usize, usize) {
        let (mut queue, mut turns) = (VecDeque::new(), 0..);
        let (mut abandoned, mut served, mut refused) = (0, 0, 0);
        for millisecond in 0..10_000 {
            let now = Duration::from_millis(millisecond);
            for _ in 0..rate {
                match backlog.enter(now, TIMEOUT) {
                    Ok(call) => queue.push_back(call),
                    Err(_) => refused += 1,
                }
            }
            while queue.pop_front_if(|call| call.began + TIMEOUT <= now).is_some() {
                abandoned += 1;
            }
            for turn in turns.by_ref().take(capacity(millisecond)) {
                let next = if turn % 10 == 0 {
                    queue.pop_back()
                } else if abandoned == 0 {
                    queue.pop_front()
                } else {
                    abandoned -= 1;
                    None
                };
                if let Some(call) = next {
                    call.served(now);
                    served += 1;
                }
            }
        }
        (served, refused)
    }

    #[test]
    fn beyond_capacity_the_calls_that_are_sent_finish_in_time() {
        let backlog = Backlog::new();
        let in_bursts = |now| if now % 50 == 0 { 50 } else { 0 };
        for (rate, least) in [(2, 9500), (3, 9500), (10, 7000)] {
            for capacity in [|_| 1, in_bursts] {
                let (served, _) = offer(&backlog, rate, capacity);
                assert!(served > least, "{served} at {rate} times capacity");
                let burst: Result<Vec<_>, _> =
                    (0..5000).map(|_| backlog.enter(11 * TIMEOUT, TIMEOUT)).collect();
                assert!(burst.is_ok(), "the limit ends with the overload");
            }
        }
    }

    #[test]
    fn an_empty_queue_does_not_end_the_limit_at_once() {
        let backlog = Backlog::new();
        offer(&backlog, 3, |_| 1);
        let burst: Result<Vec<_>, _> =
            (0..5000).map(|_| backlog.enter(10 * TIMEOUT, TIMEOUT)).collect();
        assert!(burst.is_err());
    }

    #[test]
    fn a_node_that_stalls_and_catches_up_gets_every_call() {
        let stalling = |now| if now % 2000 < 800 { 0 } else { 4 };
        assert_eq!(offer(&Backlog::new(), 1, stalling), (10_000, 0));
    }

    #[test]
    fn one_slow_call_sets_no_limit() {
        let backlog = Backlog::new();
        let slow = backlog.enter(Duration::ZERO, TIMEOUT).unwrap();
        let _others: Vec<_> =
            (0..1000).map(|_| backlog.enter(Duration::ZERO, TIMEOUT).unwrap()).collect();
        slow.served(TIMEOUT);
        assert!(backlog.enter(Duration::ZERO, TIMEOUT).is_ok());
    }
}
