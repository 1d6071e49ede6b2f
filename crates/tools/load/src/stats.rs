//! Counters and latency histograms of calls, for each interval and in total.

use crate::CallFailure;
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;

use crate::mix::Operation;

/// The highest latency in a histogram, in microseconds: two minutes.
const LATENCY_MAX_US: u64 = 120_000_000;
/// The most reasons that are counted separately.
const REASONS_MAX: usize = 100;

/// A histogram of latencies in microseconds, with three significant digits.
pub type LatencyHistogram = Histogram<u64>;

/// Returns an empty histogram.
#[must_use]
pub fn new_histogram() -> LatencyHistogram {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("valid bounds")
}

/// Adds a latency.
pub fn record(histogram: &mut LatencyHistogram, latency: Duration) {
    histogram.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1));
}

/// The number of calls by outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Successful calls.
    pub succeeded: u64,
    /// Throttled calls, by the quota's name and its holder.
    pub throttled: BTreeMap<(String, String), u64>,
    /// Calls that failed with another typed error, by the error name of AWS KMS.
    pub rejected: BTreeMap<String, u64>,
    /// Calls without a response, by reason.
    pub failed: BTreeMap<String, u64>,
}

impl Counts {
    /// Returns the number of throttled calls.
    #[must_use]
    pub fn all_throttled(&self) -> u64 {
        self.throttled.values().sum()
    }

    /// Returns the number of calls that failed with another typed error.
    #[must_use]
    pub fn all_rejected(&self) -> u64 {
        self.rejected.values().sum()
    }

    /// Returns the number of calls without a response.
    #[must_use]
    pub fn all_failed(&self) -> u64 {
        self.failed.values().sum()
    }

    /// Returns the number of all calls.
    #[must_use]
    pub fn all(&self) -> u64 {
        self.succeeded + self.all_throttled() + self.all_rejected() + self.all_failed()
    }

    fn add(&mut self, other: &Self) {
        self.succeeded += other.succeeded;
        for (reason, count) in &other.throttled {
            *self.throttled.entry(reason.clone()).or_default() += count;
        }
        for (reason, count) in &other.rejected {
            *self.rejected.entry(reason.clone()).or_default() += count;
        }
        for (reason, count) in &other.failed {
            *self.failed.entry(reason.clone()).or_default() += count;
        }
    }

    fn record(&mut self, result: &Result<(), CallFailure>) {
        let error = match result {
            Ok(()) => {
                self.succeeded += 1;
                return;
            }
            Err(error) => error,
        };
        match (&error.throttle, &error.code) {
            (Some(throttle), _) => {
                increment(&mut self.throttled, (throttle.quota.clone(), throttle.scope.clone()));
            }
            (None, Some(code)) => increment(&mut self.rejected, code.clone()),
            (None, None) => increment(&mut self.failed, error.label()),
        }
    }
}

/// Increments the counter of a reason. Once there are [`REASONS_MAX`] reasons, calls with a new one
/// count for the last reason of the map.
fn increment<K: Ord>(counts: &mut BTreeMap<K, u64>, reason: K) {
    if counts.len() < REASONS_MAX || counts.contains_key(&reason) {
        *counts.entry(reason).or_default() += 1;
    } else if let Some(mut last) = counts.last_entry() {
        *last.get_mut() += 1;
    }
}

/// The calls of one operation.
#[derive(Clone, Debug)]
pub struct OperationStats {
    /// The number of calls by outcome.
    pub counts: Counts,
    /// The latencies of successful calls.
    pub succeeded: LatencyHistogram,
    /// The latencies of throttled calls.
    pub throttled: LatencyHistogram,
}

impl Default for OperationStats {
    fn default() -> Self {
        Self { counts: Counts::default(), succeeded: new_histogram(), throttled: new_histogram() }
    }
}

impl OperationStats {
    fn record(&mut self, latency: Duration, result: &Result<(), CallFailure>) {
        self.counts.record(result);
        match result {
            Ok(()) => record(&mut self.succeeded, latency),
            Err(error) if error.throttle.is_some() => record(&mut self.throttled, latency),
            Err(_) => {}
        }
    }

    /// Adds the calls of other stats.
    pub fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.succeeded.add(&other.succeeded).expect("equal bounds");
        self.throttled.add(&other.throttled).expect("equal bounds");
    }
}

/// The calls of each operation that was called.
pub type StatsByOperation = BTreeMap<Operation, OperationStats>;

/// Adds the calls in `from` to `to`.
pub fn add(to: &mut StatsByOperation, from: &StatsByOperation) {
    for (operation, calls) in from {
        to.entry(*operation).or_default().add(calls);
    }
}

/// The stats that tasks write to. There are several shards, so that tasks rarely wait for each
/// other.
pub struct Shards {
    shards: Vec<Mutex<Shard>>,
}

#[derive(Default)]
struct Shard {
    by_operation: StatsByOperation,
    start_delays: Option<LatencyHistogram>,
}

impl Shards {
    pub fn new(count: usize) -> Self {
        Self { shards: (0..count.max(1)).map(|_| Mutex::default()).collect() }
    }

    /// Records a call: the delay of its start, its latency from the scheduled start, and its
    /// result. `shard` can be any number, such as that of the connection.
    pub fn record(
        &self,
        shard: usize,
        operation: Operation,
        start_delay: Duration,
        latency: Duration,
        result: &Result<(), CallFailure>,
    ) {
        let mut shard = self.shards[shard % self.shards.len()].lock();
        record(shard.start_delays.get_or_insert_with(new_histogram), start_delay);
        shard.by_operation.entry(operation).or_default().record(latency, result);
    }

    /// Returns the calls since the last `take`, and the delays of their starts.
    pub fn take(&self) -> (StatsByOperation, LatencyHistogram) {
        let (mut by_operation, mut start_delays) = (StatsByOperation::new(), new_histogram());
        for shard in &self.shards {
            let taken = std::mem::take(&mut *shard.lock());
            add(&mut by_operation, &taken.by_operation);
            if let Some(delays) = taken.start_delays {
                start_delays.add(delays).expect("equal bounds");
            }
        }
        (by_operation, start_delays)
    }
}

/// The calls in one interval of about a second.
#[derive(Clone, Debug)]
pub struct IntervalStats {
    /// When the interval began, relative to the first counted call.
    pub at: Duration,
    /// The length of the interval.
    pub duration: Duration,
    /// The number of calls that started.
    pub offered: u64,
    /// The number of calls in flight at the end.
    pub in_flight: usize,
    /// The completed calls by outcome.
    pub counts: Counts,
    /// The latencies of successful calls.
    pub succeeded: LatencyHistogram,
}

impl IntervalStats {
    /// Returns the stats of an interval with these calls.
    #[must_use]
    pub fn new(
        at: Duration,
        duration: Duration,
        offered: u64,
        in_flight: usize,
        by_operation: &StatsByOperation,
    ) -> Self {
        let mut interval = Self {
            at,
            duration,
            offered,
            in_flight,
            counts: Counts::default(),
            succeeded: new_histogram(),
        };
        interval.add(by_operation);
        interval
    }

    /// Adds calls that completed later.
    pub fn add(&mut self, by_operation: &StatsByOperation) {
        for calls in by_operation.values() {
            self.counts.add(&calls.counts);
            self.succeeded.add(&calls.succeeded).expect("equal bounds");
        }
    }

    /// Converts a number of calls in this interval to calls a second.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a rate")]
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / self.duration.as_secs_f64().max(1e-3)
    }
}

#[cfg(test)]
mod tests {
    use keyward_client::{CallError, NoAnswer};
    use keyward_proto::v1;

    use super::*;

    fn error(code: Option<&str>, message: &str, quota: Option<&str>) -> CallFailure {
        CallFailure::from(CallError {
            code: code.map(str::to_owned),
            message: message.to_owned(),
            retryable: false,
            outcome_unknown: false,
            throttle: quota.map(|quota| v1::Throttle {
                quota: quota.to_owned(),
                scope: "account 1".to_owned(),
                ..v1::Throttle::default()
            }),
        })
    }

    #[test]
    fn calls_are_counted_by_outcome_and_reason() {
        let shards = Shards::new(3);
        let ms = Duration::from_millis;
        let results = [
            Ok(()),
            Ok(()),
            Err(error(Some("ThrottlingException"), "slow down", Some("q"))),
            Err(error(Some("DisabledException"), "", None)),
            Err(CallFailure {
                cause: Some(crate::Cause::NoAnswer(NoAnswer::Timeout)),
                ..error(None, "any words", None)
            }),
            Err(error(None, "127.0.0.1:1: something new", None)),
        ];
        for (number, result) in results.iter().enumerate() {
            shards.record(number, Operation::Encrypt, ms(1), ms(10 * (number as u64 + 1)), result);
        }
        let (by_operation, start_delays) = shards.take();
        let calls = &by_operation[&Operation::Encrypt];
        assert_eq!(calls.counts.all(), 6);
        assert_eq!((calls.counts.succeeded, calls.counts.all_throttled()), (2, 1));
        assert_eq!(calls.counts.rejected, BTreeMap::from([("DisabledException".to_owned(), 1)]));
        let failed: Vec<_> = calls.counts.failed.keys().map(String::as_str).collect();
        assert_eq!(failed, ["something new", "timeout"]);
        assert!((9_900..=20_100).contains(&calls.succeeded.max()));
        assert_eq!((calls.succeeded.len(), calls.throttled.len(), start_delays.len()), (2, 1, 6));
        assert_eq!(shards.take().0.len(), 0, "`take` returns each call once");
        let interval = IntervalStats::new(Duration::ZERO, ms(500), 6, 0, &by_operation);
        assert_eq!(interval.rate(interval.counts.succeeded), 4.0);
    }

    #[test]
    fn the_number_of_reasons_is_bounded() {
        let mut counts = Counts::default();
        for number in 0..1000 {
            counts.record(&Err(error(None, &format!("node: mishap {number}"), None)));
        }
        assert_eq!((counts.failed.len(), counts.all_failed()), (REASONS_MAX, 1000));
    }
}
