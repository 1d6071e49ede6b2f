//! Rates of calls. Nodes have only counters, so the console compares those of successive responses.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use keyward_proto::v1::{BucketUsage, GetQuotaUsageResponse};
use parking_lot::Mutex;

/// The time between two samples of an open page, and the width of a step in a chart.
pub(super) const STEP_MS: i64 = 5000;
/// The range of the number of steps in a chart. Charts begin with the fewest, and grow.
const STEPS: Range<i64> = 12..60;
/// A sample that follows sooner is dropped, since one burst would look like a high rate.
const INTERVAL_MIN_MS: i64 = 1000;
/// After a longer pause, nobody knows when the calls were made.
const INTERVAL_MAX_MS: i64 = 30_000;
/// The most counts in all intervals, which then take 8 MB.
const COUNTS_MAX: usize = 500_000;

/// The hash of a bucket's name.
type Id = u64;

/// Calls per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Rate {
    pub admitted: f64,
    pub throttled: f64,
}

struct Sample {
    time: i64,
    /// Admitted and throttled calls, by bucket and node.
    counters: BTreeMap<(Id, u64), [u64; 2]>,
    missing_nodes: Vec<u64>,
}

struct Interval {
    time: Range<i64>,
    /// The buckets that had calls, by their ids.
    counts: Vec<(Id, [f32; 2])>,
}

#[derive(Default)]
pub(super) struct Samples {
    hasher: RandomState,
    last: Option<Sample>,
    intervals: VecDeque<Interval>,
}

/// The samples that all pages share.
#[derive(Default)]
pub(crate) struct Memory(pub(super) Mutex<Samples>);

impl Interval {
    fn rate(&self, id: Id) -> Rate {
        let found = self.counts.binary_search_by_key(&id, |(id, _)| *id);
        let seconds = (self.time.end - self.time.start) as f64 / 1000.0;
        let counts = found.map_or([0.0; 2], |index| self.counts[index].1);
        let [admitted, throttled] = counts.map(|count| f64::from(count) / seconds);
        Rate { admitted, throttled }
    }
}

impl Sample {
    fn since(&self, before: &Self) -> Interval {
        let mut counts = BTreeMap::<Id, [f32; 2]>::new();
        for (&(id, node), now) in &self.counters {
            let then = before.counters.get(&(id, node)).copied().unwrap_or_default();
            if *now == then || before.missing_nodes.contains(&node) {
                continue;
            }
            // A node that has restarted counts from zero.
            let then = if now[0] < then[0] || now[1] < then[1] { [0; 2] } else { then };
            let sums = counts.entry(id).or_default();
            *sums = [0, 1].map(|kind| sums[kind] + (now[kind] - then[kind]) as f32);
        }
        Interval { time: before.time..self.time, counts: counts.into_iter().collect() }
    }
}

pub(super) fn is_rate(bucket: &BucketUsage) -> bool {
    bucket.limit.as_ref().is_some_and(|limit| limit.window == "second")
}

impl Samples {
    fn id(&self, bucket: &BucketUsage) -> Id {
        self.hasher.hash_one((&bucket.holder, bucket.quota.as_ref().map(|quota| &quota.covers)))
    }

    /// Adds a response. `time` is in milliseconds, and never goes back.
    pub fn add(&mut self, time: i64, usage: &GetQuotaUsageResponse) {
        if self.last.as_ref().is_some_and(|last| time - last.time < INTERVAL_MIN_MS) {
            return;
        }
        let counters = usage.buckets.iter().filter(|bucket| is_rate(bucket)).flat_map(|bucket| {
            let id = self.id(bucket);
            bucket
                .nodes
                .iter()
                .map(move |node| ((id, node.node_id), [node.admitted, node.throttled]))
        });
        let missing_nodes = usage.missing_nodes.clone();
        let sample = Sample { time, counters: counters.collect(), missing_nodes };
        let before = self.last.take().filter(|last| time - last.time <= INTERVAL_MAX_MS);
        self.intervals.extend(before.map(|before| sample.since(&before)));
        self.last = Some(sample);
        self.intervals.retain(|interval| interval.time.end > time - STEPS.end * STEP_MS);
        while self.intervals.iter().map(|one| one.counts.len()).sum::<usize>() > COUNTS_MAX {
            self.intervals.pop_front();
        }
    }

    /// Returns the rate between the last two samples, unless they are too far apart.
    pub fn current(&self, bucket: &BucketUsage) -> Option<Rate> {
        let (interval, last) = (self.intervals.back()?, self.last.as_ref()?);
        (interval.time.end == last.time).then(|| interval.rate(self.id(bucket)))
    }

    /// Returns the rate in each step up to the last sample. It is unknown where no page was open.
    pub fn course(&self, bucket: &BucketUsage) -> Vec<Option<Rate>> {
        let (id, end) = (self.id(bucket), self.last.as_ref().map_or(0, |last| last.time));
        let start = self.intervals.front().map_or(end, |first| first.time.start);
        let steps = ((end - start) / STEP_MS + 1).clamp(STEPS.start, STEPS.end);
        let average = |step: Range<i64>| {
            let (mut sum, mut known) = (Rate::default(), 0.0);
            for interval in &self.intervals {
                let overlap = interval.time.end.min(step.end) - interval.time.start.max(step.start);
                if overlap > 0 {
                    let (rate, weight) = (interval.rate(id), overlap as f64);
                    sum.admitted += rate.admitted * weight;
                    sum.throttled += rate.throttled * weight;
                    known += weight;
                }
            }
            (known > 0.0)
                .then(|| Rate { admitted: sum.admitted / known, throttled: sum.throttled / known })
        };
        (0..steps)
            .rev()
            .map(|back| end - back * STEP_MS)
            .map(|end| average(end - STEP_MS..end))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use keyward_proto::v1::{NodeQuotaUsage, QuotaLimit};

    use super::*;

    /// Builds a response from the counters of nodes 0 and 1. A node without a counter does not
    /// respond.
    fn response(admitted: [Option<u64>; 2]) -> GetQuotaUsageResponse {
        let node = |node_id: u64| {
            let admitted = admitted[node_id as usize]?;
            Some(NodeQuotaUsage { node_id, admitted, ..Default::default() })
        };
        let bucket = BucketUsage {
            limit: Some(QuotaLimit { window: "second".into(), limit: 100, burst: None }),
            nodes: (0..2).filter_map(node).collect(),
            ..Default::default()
        };
        let missing_nodes = (0..2).filter(|id| node(*id).is_none()).collect();
        GetQuotaUsageResponse { buckets: vec![bucket], missing_nodes }
    }

    #[test]
    fn a_restart_a_silent_node_and_a_pause_make_no_spike() {
        let mut samples = Samples::default();
        let mut rate = |seconds: i64, admitted| {
            let usage = response(admitted);
            samples.add(seconds * 1000, &usage);
            samples.current(&usage.buckets[0]).map(|rate| rate.admitted)
        };
        assert_eq!(rate(0, [Some(1000), Some(1000)]), None);
        assert_eq!(rate(5, [Some(1050), Some(1100)]), Some(30.0));
        assert_eq!(rate(10, [Some(1100), Some(5)]), Some(11.0));
        assert_eq!(rate(15, [Some(1150), None]), Some(10.0));
        assert_eq!(rate(20, [Some(1200), Some(9000)]), Some(10.0));
        assert_eq!(rate(55, [Some(9000), Some(9000)]), None);
        let course = samples.course(&response([None; 2]).buckets[0]);
        let admitted: Vec<_> = course.iter().map(|rate| rate.map(|rate| rate.admitted)).collect();
        assert_eq!(admitted[..6], [None, Some(30.0), Some(11.0), Some(10.0), Some(10.0), None]);
    }

    #[test]
    fn old_intervals_are_forgotten() {
        let mut samples = Samples::default();
        (0..1000).for_each(|step| samples.add(step * STEP_MS, &response([Some(step as u64); 2])));
        assert_eq!(samples.intervals.len(), STEPS.end as usize);
    }
}
