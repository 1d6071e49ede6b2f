//! Checks the calls under a quota: **in no window do admitted calls exceed the quota plus its
//! burst**.
//!
//! A call counts as admitted unless it was rejected by a quota, by a lease, or by a deadline. A
//! call that began at `b` and ended at `e` was admitted at some time between. It counts in every
//! window that contains both times.
//!
//! The bounds are those of `docs/decisions/0012-quotas.md`:
//! * A limit per second admits `burst + rate * time`. Shares refill at 0.99 of their rate, which
//!   compensates for clocks that are 1 % fast. Faster clocks admit more: with a clock that is fast
//!   by `r`, the rate is `0.99 * (1 + r)` of the quota's.
//! * A limit per minute admits its calls once in each calendar minute. When a leader is lost, the
//!   next one may allocate some tokens again. The leader records use once per second, and recording
//!   takes a moment (`UNRECORDED_USE_PERIOD`). Tokens that were allocated in that time have been
//!   spent, or nodes still hold them.

use std::time::Duration;

use keyward_model::Throttle;
use keyward_quota::{Limit, Window};

/// One call, in units of 10^-15 calls. In these units, rates in millionths of calls per second and
/// times in nanoseconds multiply without rounding.
const CALL: i128 = 1_000_000_000_000_000;
/// The fraction of the rate at which shares refill, in millionths.
const REFILL_PPM: i64 = 990_000;
const MILLION: i64 = 1_000_000;
/// How long before the loss of a leader its allocations may be unrecorded. The next leader may
/// allocate these tokens again. A leader records use once per second, in its next round (0.2 s),
/// with a command that takes up to a second on a slow disk and network.
const UNRECORDED_USE_PERIOD: Duration = Duration::from_millis(2500);
/// The longest retry time of a rejection by a limit per second: the time for one call at 0.99 of
/// the smallest rate, after the last allocated tokens have expired (0.5 s).
const RETRY_MAX_MS: u64 = 1_600;

/// A definition of the quota.
#[derive(Clone, Copy, Debug)]
struct Definition {
    limit: Limit,
    /// When the first attempt to set the quota began.
    began: Duration,
    /// When the quota was acknowledged.
    acknowledged: Option<Duration>,
}

/// Checks the calls of one principal under one quota.
#[derive(Clone, Debug)]
pub struct QuotaChecker {
    /// The name that appears in errors.
    pub name: String,
    definitions: Vec<Definition>,
    /// When each admitted call began and ended.
    admitted: Vec<(Duration, Duration)>,
    /// The number of rejected calls.
    rejected: u64,
}

/// A change of leaders.
#[derive(Clone, Copy, Debug)]
pub struct LeaderChange {
    /// When the leader changed.
    pub at: Duration,
    /// The prepaid tokens of long windows that nodes held at that time.
    pub prepaid: u64,
}

impl QuotaChecker {
    /// Returns a checker for a quota that was set at `now`.
    #[must_use]
    pub fn new(name: impl Into<String>, limit: Limit, now: Duration) -> Self {
        let definition = Definition { limit, began: now, acknowledged: Some(now) };
        Self { name: name.into(), definitions: vec![definition], admitted: Vec::new(), rejected: 0 }
    }

    /// Returns the last requested limit.
    ///
    /// # Panics
    /// Never: there is a limit from the beginning.
    #[must_use]
    pub fn limit(&self) -> Limit {
        self.definitions[self.definitions.len() - 1].limit
    }

    /// Whether that limit was ever requested.
    #[must_use]
    pub fn was_requested(&self, limit: &Limit) -> bool {
        self.definitions.iter().any(|definition| definition.limit == *limit)
    }

    /// Whether the last change of the quota was acknowledged.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.definitions[self.definitions.len() - 1].acknowledged.is_some()
    }

    /// Returns the number of admitted calls.
    #[must_use]
    pub fn admitted(&self) -> u64 {
        self.admitted.len() as u64
    }

    /// Returns the number of rejected calls.
    #[must_use]
    pub fn rejected(&self) -> u64 {
        self.rejected
    }

    /// Records a request to change the quota.
    pub fn define(&mut self, limit: Limit, now: Duration) {
        self.definitions.push(Definition { limit, began: now, acknowledged: None });
    }

    /// Records that the last change was acknowledged.
    pub fn defined(&mut self, now: Duration) {
        if let Some(last) = self.definitions.last_mut() {
            last.acknowledged = Some(now);
        }
    }

    /// Records an admitted call.
    pub fn admit(&mut self, began: Duration, ended: Duration) {
        self.admitted.push((began, ended));
    }

    /// Returns the definitions that may be in force at any time in the period, in the order in
    /// which they were set.
    fn in_force(&self, from: Duration, to: Duration) -> impl Iterator<Item = &Definition> {
        let last = self
            .definitions
            .iter()
            .rposition(|definition| definition.acknowledged.is_some_and(|at| at < from))
            .unwrap_or(0);
        self.definitions[last..].iter().filter(move |definition| definition.began <= to)
    }

    /// Records a rejected call without the reason.
    pub fn count_rejected(&mut self) {
        self.rejected += 1;
    }

    /// Records a rejected call. Checks that the rejection names a limit in force and a plausible
    /// retry time.
    ///
    /// # Errors
    /// The rejection is wrong.
    pub fn reject(
        &mut self,
        began: Duration,
        ended: Duration,
        throttle: Option<&Throttle>,
    ) -> Result<(), String> {
        self.rejected += 1;
        let throttle = throttle.ok_or("the rejection names no quota")?;
        let matches = |definition: &Definition| {
            definition.limit.limit == throttle.limit
                && definition.limit.window.seconds() == throttle.window_seconds
        };
        if !self.in_force(began, ended).any(matches) {
            return Err(format!("the rejection names a limit that was not in force: {throttle:?}"));
        }
        let most_ms = match throttle.window_seconds {
            1 => RETRY_MAX_MS,
            seconds => seconds * 1000,
        };
        if !(1..=most_ms).contains(&throttle.retry_after_ms) {
            return Err(format!(
                "the rejection has an implausible retry time of {} ms",
                throttle.retry_after_ms
            ));
        }
        Ok(())
    }

    /// Checks that no definition admitted too many calls while it was in force, and that all calls
    /// together are within the largest definition. `fast_ppm` says by how many millionths the
    /// fastest clock runs fast. `jumps` is the number of times that Region time was advanced.
    ///
    /// # Errors
    /// Too many calls were admitted.
    pub fn check(
        &self,
        fast_ppm: i64,
        leader_changes: &[LeaderChange],
        jumps: u64,
    ) -> Result<(), String> {
        if self.limit().window != Window::Second {
            return self.check_minute(leader_changes, jumps);
        }
        let largest = |part: fn(&Limit) -> u64| {
            self.definitions.iter().map(|definition| part(&definition.limit)).max().unwrap_or(0)
        };
        let (rate, burst) = (largest(|limit| limit.limit), largest(|limit| limit.burst));
        let limit = Limit { window: Window::Second, limit: rate, burst };
        within(&self.admitted, &limit, fast_ppm)
            .map_err(|error| format!("{}: {error}", self.name))?;
        for (number, definition) in self.definitions.iter().enumerate() {
            let Some(from) = definition.acknowledged else { continue };
            let to = self.definitions.get(number + 1).map_or(Duration::MAX, |next| next.began);
            let inside = |call: &&(Duration, Duration)| call.0 > from && call.1 < to;
            let calls: Vec<_> = self.admitted.iter().filter(inside).copied().collect();
            within(&calls, &definition.limit, fast_ppm).map_err(|error| {
                format!(
                    "{}, after {} was acknowledged at {from:?}: {error}",
                    self.name, definition.limit
                )
            })?;
        }
        Ok(())
    }

    /// Checks a limit per minute. The run begins at the start of a calendar minute, and clocks are
    /// at most 2 s off. So calls from 3 s to 57 s are in one window, unless Region time is
    /// advanced.
    fn check_minute(&self, leader_changes: &[LeaderChange], jumps: u64) -> Result<(), String> {
        let (from, to) = (Duration::from_secs(3), Duration::from_secs(57));
        let inside = |call: &&(Duration, Duration)| call.0 >= from && call.1 <= to;
        let admitted = self.admitted.iter().filter(inside).count() as u64;
        let shortly_before = |change: &LeaderChange| {
            let since = change.at.saturating_sub(UNRECORDED_USE_PERIOD);
            let spent = |call: &&(Duration, Duration)| call.1 >= since && call.0 <= change.at;
            self.admitted.iter().filter(spent).count() as u64
        };
        let twice: u64 =
            leader_changes.iter().map(|change| shortly_before(change) + change.prepaid).sum();
        let limit = self.limit();
        let minutes = 1 + jumps;
        if admitted > limit.limit * minutes + twice {
            return Err(format!(
                "{}: {admitted} calls of {limit} in {minutes} minutes, of which at most {twice} may have been allocated twice",
                self.name
            ));
        }
        Ok(())
    }
}

/// Checks that no window contains more calls than rate and burst allow.
fn within(calls: &[(Duration, Duration)], limit: &Limit, fast_ppm: i64) -> Result<(), String> {
    let ns = |time: Duration| i128::try_from(time.as_nanos()).unwrap_or(i128::MAX);
    // Round up, by one millionth.
    let ppm = MILLION.max(REFILL_PPM * (MILLION + fast_ppm) / MILLION + 1);
    let refill_per_ns = i128::from(limit.limit) * i128::from(ppm);
    let mut by_end: Vec<usize> = (0..calls.len()).collect();
    by_end.sort_by_key(|call| calls[*call].1);
    let mut rank_by_end = vec![0; calls.len()];
    by_end.iter().enumerate().for_each(|(rank, call)| rank_by_end[*call] = rank);
    let mut windows = WindowTree::new(calls.len());
    let mut by_begin: Vec<usize> = (0..calls.len()).collect();
    by_begin.sort_by_key(|call| std::cmp::Reverse(calls[*call].0));
    for (number, call) in by_begin.iter().enumerate() {
        windows.put(rank_by_end[*call], refill_per_ns * ns(calls[*call].1));
        let from = calls[*call].0;
        // Calls that begin at the same time are in the same windows.
        if by_begin.get(number + 1).is_some_and(|next| calls[*next].0 == from) {
            continue;
        }
        let most = CALL * i128::from(limit.burst) - refill_per_ns * ns(from);
        if let Some(worst) = windows.worst()
            && worst > most
        {
            let over = (worst - most + CALL - 1) / CALL;
            return Err(format!(
                "{over} more than {limit} (burst {}) in a window that begins at {from:?}",
                limit.burst
            ));
        }
    }
    Ok(())
}

/// All windows that begin at one time. Each window ends when one of the calls ends.
///
/// The leaves of the tree are the calls in the order of their ends. Each node has the number of
/// calls below it, and the largest excess of a window that ends below it: the calls in the window,
/// minus the calls that the rate admits until the window ends.
struct WindowTree {
    leaves: usize,
    nodes: Vec<(i128, Option<i128>)>,
}

impl WindowTree {
    fn new(calls: usize) -> Self {
        let leaves = calls.next_power_of_two();
        Self { leaves, nodes: vec![(0, None); 2 * leaves] }
    }

    /// Adds a call. `rank` is its position in the order of ends, and `admitted` is what the rate
    /// admits until the call ends.
    fn put(&mut self, rank: usize, admitted: i128) {
        let mut at = self.leaves + rank;
        self.nodes[at] = (CALL, Some(CALL - admitted));
        while at > 1 {
            at /= 2;
            let (earlier, later) = (self.nodes[2 * at], self.nodes[2 * at + 1]);
            let worst = earlier.1.max(later.1.map(|worst| worst + earlier.0));
            self.nodes[at] = (earlier.0 + later.0, worst);
        }
    }

    fn worst(&self) -> Option<i128> {
        self.nodes[1].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(5000 + ms)
    }

    fn limit(rate: u64, burst: u64) -> Limit {
        Limit { window: Window::Second, limit: rate, burst }
    }

    fn change(ms: u64) -> LeaderChange {
        LeaderChange { at: at(ms), prepaid: 3 }
    }

    fn checker(limit: Limit, calls: impl IntoIterator<Item = u64>) -> QuotaChecker {
        let mut checker = QuotaChecker::new("a quota", limit, at(0));
        calls.into_iter().for_each(|ms| checker.admit(at(ms), at(ms)));
        checker
    }

    #[test]
    fn burst_and_rate_are_allowed_but_not_one_call_more() {
        // Ten calls at once, then one every 100 ms.
        let calls = || std::iter::repeat_n(1, 10).chain((1..50).map(|n| 1 + n * 100));
        assert!(checker(limit(10, 10), calls()).check(0, &[], 0).is_ok());
        let error = checker(limit(10, 10), calls().chain([2500])).check(0, &[], 0).unwrap_err();
        assert!(error.contains("1 more than 10 calls a second"), "{error}");
        assert!(checker(limit(10, 9), calls()).check(0, &[], 0).is_err());
        // A second without calls saves up no more than the burst.
        let calls = (0..20).map(|n| 1 + n * 100).chain(std::iter::repeat_n(9_000, 11));
        assert!(checker(limit(10, 10), calls).check(0, &[], 0).is_err());
    }

    #[test]
    fn a_fast_clock_admits_proportionally_more() {
        let calls = || (1..1000).map(|n| n * 98);
        assert!(checker(limit(10, 10), calls()).check(0, &[], 0).is_err());
        assert!(checker(limit(10, 10), calls()).check(10_000, &[], 0).is_err());
        assert!(checker(limit(10, 10), calls()).check(50_000, &[], 0).is_ok());
    }

    #[test]
    fn a_call_counts_in_windows_that_contain_all_of_it() {
        let mut checker = checker(limit(10, 10), std::iter::repeat_n(3000, 10));
        // This call may have been admitted two seconds earlier.
        checker.admit(at(1), at(3000));
        assert!(checker.check(0, &[], 0).is_ok());
        checker.admit(at(2999), at(3001));
        assert!(checker.check(0, &[], 0).is_err());
    }

    #[test]
    fn a_lower_limit_applies_to_calls_that_begin_after_its_acknowledgement() {
        let mut before = checker(limit(100, 100), std::iter::repeat_n(1, 100));
        before.define(limit(50, 50), at(2000));
        before.defined(at(2100));
        let mut after = before.clone();
        (0..60).for_each(|_| before.admit(at(2050), at(2060)));
        assert!(before.check(0, &[], 0).is_ok(), "in flight");
        (0..60).for_each(|_| after.admit(at(2101), at(2110)));
        let error = after.check(0, &[], 0).unwrap_err();
        assert!(error.contains("10 more than 50 calls"), "{error}");
    }

    #[test]
    fn a_minute_is_used_once_except_for_unrecorded_use_of_a_lost_leader() {
        let minute = Limit { window: Window::Minute, limit: 40, burst: 0 };
        let calls = |count| (0..count).map(|n| 100 * n);
        assert!(checker(minute, calls(40)).check(0, &[], 0).is_ok());
        assert!(checker(minute, calls(41)).check(0, &[], 0).is_err());
        assert!(checker(minute, calls(60)).check(0, &[change(3000)], 0).is_ok());
        assert!(checker(minute, calls(80)).check(0, &[change(3000)], 0).is_err());
    }

    #[test]
    fn a_rejection_names_a_limit_in_force_and_a_plausible_retry_time() {
        let throttle = |limit, retry_after_ms| Throttle {
            quota: "q".into(),
            scope: "s".into(),
            limit,
            window_seconds: 1,
            retry_after_ms,
        };
        let mut checker = checker(limit(100, 100), []);
        checker.define(limit(50, 50), at(10));
        let reject = |checker: &mut QuotaChecker, ms, throttle: &Throttle| {
            checker.reject(at(ms), at(ms + 1), Some(throttle))
        };
        assert!(reject(&mut checker, 5, &throttle(50, 20)).is_err(), "not requested yet");
        assert!(reject(&mut checker, 15, &throttle(50, 20)).is_ok());
        assert!(reject(&mut checker, 15, &throttle(100, 20)).is_ok());
        checker.defined(at(20));
        assert!(reject(&mut checker, 21, &throttle(50, 20)).is_ok());
        assert!(
            reject(&mut checker, 21, &throttle(100, 20)).is_err(),
            "the lower limit was acknowledged"
        );
        assert!(reject(&mut checker, 21, &throttle(50, 0)).is_err());
        assert!(reject(&mut checker, 21, &throttle(50, 60_000)).is_err());
        assert!(checker.reject(at(21), at(22), None).is_err());
    }
}
