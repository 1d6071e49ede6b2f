//! Checks that the Region admitted as many calls as its quotas allow, neither more nor much less.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_proto::v1;
use serde::Serialize;

use crate::watch::Observation;

/// If the load is at least this multiple of a quota's rate, the quota must admit [`ADMITTED_MIN`]
/// of the rate.
const OVERLOAD_MIN: f64 = 1.5;
const ADMITTED_MIN: f64 = 0.95;
/// A rate cannot be judged in a shorter time. The observations of a load of 2 s can span a little less.
const DURATION_MIN: Duration = Duration::from_millis(1900);

/// Whether the admitted calls match the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum QuotaVerdict {
    /// The admitted calls match the quota.
    Kept,
    /// More calls were admitted than the quota allows.
    Over,
    /// Less than 95 % of the rate was admitted, although at least 1.5 times the rate was requested.
    Under,
    /// The counter of a node is missing or was reset.
    Unknown,
}

impl QuotaVerdict {
    /// Returns a description for people.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Over => "OVER: more was admitted than the quota allows",
            Self::Under => {
                "UNDER: less than 95 % was admitted, although 1.5 times the rate was requested"
            }
            Self::Unknown => "unknown: a node's counter is missing or was reset",
        }
    }
}

/// One limit of one account or principal, and the calls that it admitted while a load ran. The
/// calls of other clients count, too.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QuotaCheck {
    /// `account 111122223333` or `principal arn:...`.
    pub holder: String,
    /// The operations that the quota covers.
    pub covers: String,
    /// Calls in one window.
    pub limit: u64,
    /// `second`, `minute` or `day`.
    pub window: String,
    /// The burst size. Only for limits of a second.
    pub burst: Option<u64>,
    /// The duration of the check.
    pub seconds: f64,
    /// Calls that counted against the limit, admitted or not.
    pub requested: u64,
    /// Calls that were admitted.
    pub admitted: u64,
    /// The most calls that the limit allows in this time.
    pub allowed: u64,
    /// For a quota of AWS's profile: the requested calls above its rate in each second. AWS has no burst.
    pub aws_would_throttle: Option<u64>,
    /// The result.
    pub verdict: QuotaVerdict,
    /// The admitted rate over time: seconds from the start, and calls a second.
    pub admitted_rates: Vec<(f64, f64)>,
}

impl QuotaCheck {
    /// Returns the result for people.
    #[must_use]
    pub fn result(&self) -> String {
        let of_aws = self
            .aws_would_throttle
            .map(|calls| format!("; AWS would have throttled about {calls}"));
        format!("{}{}", self.verdict.description(), of_aws.unwrap_or_default())
    }
}

/// Identifies a limit by its holder, its operations and its window.
type LimitKey = (String, String, String);

fn key_of(bucket: &v1::BucketUsage) -> LimitKey {
    let covers = bucket.quota.as_ref().map(|name| name.covers.clone()).unwrap_or_default();
    let window = bucket.limit.as_ref().map(|limit| limit.window.clone()).unwrap_or_default();
    (bucket.holder.clone(), covers, window)
}

/// Returns the admitted and the rejected calls of each node.
fn counts(bucket: &v1::BucketUsage) -> BTreeMap<u64, (u64, u64)> {
    bucket.nodes.iter().map(|node| (node.node_id, (node.admitted, node.throttled))).collect()
}

/// Returns the admitted and the rejected calls between two observations. Returns None if the
/// counter of a node is missing or was reset.
fn between(before: Option<&v1::BucketUsage>, after: &v1::BucketUsage) -> Option<(u64, u64)> {
    let before = before.map(counts).unwrap_or_default();
    let after = counts(after);
    if before.keys().any(|node| !after.contains_key(node)) {
        return None;
    }
    let mut sum = (0, 0);
    for (node, (admitted, throttled)) in after {
        let (admitted_before, throttled_before) = before.get(&node).copied().unwrap_or_default();
        sum.0 += admitted.checked_sub(admitted_before)?;
        sum.1 += throttled.checked_sub(throttled_before)?;
    }
    Some(sum)
}

fn find<'a>(observation: &'a Observation, key: &LimitKey) -> Option<&'a v1::BucketUsage> {
    observation.buckets.iter().find(|bucket| key_of(bucket) == *key)
}

/// Returns the most windows that a time span can overlap.
fn windows(span: Duration, window: Duration) -> u64 {
    let full = span.as_secs_f64() / window.as_secs_f64();
    full as u64 + 2
}

/// Returns whether there are observations, but too close together for [`check_quotas`].
pub(crate) fn is_too_brief(observations: &[Observation]) -> bool {
    let ends = observations.first().zip(observations.last());
    ends.is_some_and(|(first, last)| last.at.saturating_sub(first.at) < DURATION_MIN)
}

/// Checks every limit that counted a call between the first and the last observation. `began` is
/// the start of the load.
#[must_use]
pub fn check_quotas(observations: &[Observation], began: Duration) -> Vec<QuotaCheck> {
    let (Some(first), Some(last)) = (observations.first(), observations.last()) else {
        return Vec::new();
    };
    let span = last.at.saturating_sub(first.at);
    if is_too_brief(observations) {
        return Vec::new();
    }
    let missing = !first.missing_nodes.is_empty() || !last.missing_nodes.is_empty();
    let mut checks = Vec::new();
    for bucket in &last.buckets {
        let Some(limit) = &bucket.limit else { continue };
        let key = key_of(bucket);
        let sum = between(find(first, &key), bucket).filter(|_| !missing);
        let (admitted, throttled) = sum.unwrap_or_default();
        let requested = admitted + throttled;
        if requested == 0 && sum.is_some() {
            continue;
        }
        let seconds = span.as_secs_f64();
        let rate = limit.limit as f64;
        // Only limits per second are checked for too few admitted calls. For the others, the
        // expected number is infinite, so that no load counts as an overload.
        let (allowed, expected) = match limit.window.as_str() {
            "second" => {
                // The time between two observations of a node is known to about a tenth of a
                // second.
                let at_most = rate * (seconds + 0.1) + limit.burst.unwrap_or(limit.limit) as f64;
                (at_most as u64, rate * seconds)
            }
            "minute" => (limit.limit * windows(span, Duration::from_secs(60)), f64::INFINITY),
            _ => (limit.limit * windows(span, Duration::from_secs(86_400)), f64::INFINITY),
        };
        let is_overloaded = requested as f64 >= OVERLOAD_MIN * expected;
        let verdict = match sum {
            None => QuotaVerdict::Unknown,
            Some(_) if admitted > allowed => QuotaVerdict::Over,
            Some(_) if is_overloaded && (admitted as f64) < ADMITTED_MIN * expected => {
                QuotaVerdict::Under
            }
            Some(_) => QuotaVerdict::Kept,
        };
        let admitted_rates = observations.windows(2).filter_map(|pair| {
            let (before, after) = (&pair[0], &pair[1]);
            let (admitted, _) = between(find(before, &key), find(after, &key)?)?;
            let elapsed = after.at.saturating_sub(before.at).as_secs_f64().max(1e-3);
            Some((after.at.saturating_sub(began).as_secs_f64(), admitted as f64 / elapsed))
        });
        let is_of_aws = bucket.quota.as_ref().is_some_and(|name| last.of_aws.contains(name));
        let excess = observations.windows(2).filter_map(|pair| {
            let (admitted, throttled) = between(find(&pair[0], &key), find(&pair[1], &key)?)?;
            let allowed = rate * pair[1].at.saturating_sub(pair[0].at).as_secs_f64().max(1.0);
            Some((admitted + throttled).saturating_sub(allowed as u64))
        });
        checks.push(QuotaCheck {
            aws_would_throttle: (is_of_aws && key.2 == "second" && sum.is_some())
                .then(|| excess.sum()),
            admitted_rates: admitted_rates.collect(),
            holder: key.0,
            covers: key.1,
            window: key.2,
            limit: limit.limit,
            burst: limit.burst,
            seconds,
            requested,
            admitted,
            allowed,
            verdict,
        });
    }
    checks
}

/// Returns whether every quota was kept, if that is known.
pub(crate) fn limiter_held(checks: &[QuotaCheck]) -> Option<bool> {
    let has = |verdict| checks.iter().any(|check| check.verdict == verdict);
    match has(QuotaVerdict::Over) || has(QuotaVerdict::Under) {
        true => Some(false),
        false => (has(QuotaVerdict::Kept) && !has(QuotaVerdict::Unknown)).then_some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(at: u64, window: &str, counts: &[(u64, u64)]) -> Observation {
        let nodes =
            counts.iter().enumerate().map(|(node, (admitted, throttled))| v1::NodeQuotaUsage {
                node_id: node as u64 + 1,
                admitted: *admitted,
                throttled: *throttled,
                ..v1::NodeQuotaUsage::default()
            });
        let bucket = v1::BucketUsage {
            holder: "account 111122223333".to_owned(),
            quota: Some(v1::QuotaName { covers: "all".to_owned(), ..v1::QuotaName::default() }),
            limit: Some(v1::QuotaLimit { window: window.to_owned(), limit: 100, burst: None }),
            nodes: nodes.collect(),
            ..v1::BucketUsage::default()
        };
        Observation { at: Duration::from_secs(at), buckets: vec![bucket], ..Observation::default() }
    }

    fn verdict(window: &str, from: &[(u64, u64)], to: &[(u64, u64)]) -> QuotaVerdict {
        let observations = [observation(10, window, from), observation(20, window, to)];
        check_quotas(&observations, Duration::from_secs(10))[0].verdict
    }

    #[test]
    fn a_quota_must_admit_neither_too_many_nor_too_few_calls() {
        // 100 a second for ten seconds: at most 1000 and a burst of 100. At least 950 if 1500 are
        // requested.
        let from = [(5, 5), (7, 0)];
        assert_eq!(verdict("second", &from, &[(505, 505), (507, 0)]), QuotaVerdict::Kept);
        assert_eq!(verdict("second", &from, &[(705, 505), (507, 0)]), QuotaVerdict::Over);
        assert_eq!(verdict("second", &from, &[(405, 705), (507, 0)]), QuotaVerdict::Under);
        assert_eq!(
            verdict("second", &from, &[(405, 5), (507, 0)]),
            QuotaVerdict::Kept,
            "no more was requested"
        );
        assert_eq!(verdict("minute", &from, &[(105, 800), (107, 0)]), QuotaVerdict::Kept);
        assert_eq!(verdict("minute", &from, &[(105, 800), (208, 0)]), QuotaVerdict::Over);
    }

    #[test]
    fn aws_would_throttle_a_burst_that_the_nodes_admit() {
        let mut observations = [(10, 0), (11, 190), (12, 200)]
            .map(|(at, calls)| observation(at, "second", &[(calls, 0)]));
        assert_eq!(check_quotas(&observations, Duration::ZERO)[0].aws_would_throttle, None);
        observations[2].of_aws = Vec::from_iter(observations[2].buckets[0].quota.clone());
        assert_eq!(check_quotas(&observations, Duration::ZERO)[0].aws_would_throttle, Some(90));
    }

    #[test]
    fn the_verdict_is_unknown_if_a_counter_is_missing_or_was_reset() {
        assert_eq!(
            verdict("second", &[(500, 0), (7, 0)], &[(5, 0), (700, 0)]),
            QuotaVerdict::Unknown
        );
        assert_eq!(verdict("second", &[(5, 0), (7, 0)], &[(500, 0)]), QuotaVerdict::Unknown);
        let mut observations =
            [observation(10, "second", &[(0, 0)]), observation(20, "second", &[(500, 0)])];
        assert_eq!(check_quotas(&observations, Duration::ZERO)[0].admitted_rates, [(20.0, 50.0)]);
        observations[1].missing_nodes.push(2);
        assert_eq!(check_quotas(&observations, Duration::ZERO)[0].verdict, QuotaVerdict::Unknown);
        observations[1].at = Duration::from_secs(11);
        assert!(check_quotas(&observations, Duration::ZERO).is_empty(), "the time is too short");
        observations[1].at = Duration::from_millis(11_990);
        assert_eq!(check_quotas(&observations, Duration::ZERO).len(), 1, "a load of 2 s");
    }
}
