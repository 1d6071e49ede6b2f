//! The search for the highest rate that meets a latency goal.

use std::time::Duration;

use serde::Serialize;

use crate::PlanError;
use crate::arrivals::parse_duration;

/// The most failures among a thousand calls.
const BAD_PER_MILLE_MAX: f64 = 1.0;
/// The smallest fraction of the offered calls that must succeed.
const SUCCESS_RATIO_MIN: f64 = 0.98;
/// The search ends when the lowest failed rate is at most this multiple of the highest passed one.
const PRECISION: f64 = 1.05;
const RATE_MIN: f64 = 1.0;
const PROBES_MAX: usize = 40;
const GROWTH: f64 = 2.0;

/// The highest latency for a percentile of the calls, such as `p99<5ms`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Goal {
    /// The percentile as a fraction: 0.99 for p99.
    pub quantile: f64,
    /// The latency.
    pub within: Duration,
}

impl Goal {
    /// Parses `p99<5ms`.
    ///
    /// # Errors
    /// Fails if the text is not a goal.
    pub fn parse(text: &str) -> Result<Self, PlanError> {
        let wrong = || {
            PlanError::new(format!(
                "'{text}' is not a goal: use a percentile and a latency, such as p99<5ms or p99.9<20ms"
            ))
        };
        let (percentile, within) = text.split_once('<').ok_or_else(wrong)?;
        let percentile = percentile.trim().strip_prefix(['p', 'P']).ok_or_else(wrong)?;
        let percentile: f64 = percentile.parse().map_err(|_| wrong())?;
        if !(1.0..100.0).contains(&percentile) {
            return Err(wrong());
        }
        let within = parse_duration(within.trim_start_matches('='))?;
        if within.is_zero() {
            return Err(PlanError::new(
                "a latency of 0 is impossible: increase the latency of the goal",
            ));
        }
        Ok(Self { quantile: percentile / 100.0, within })
    }
}

/// One rate that was tried.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Probe {
    /// The offered rate, in calls a second.
    pub rate: f64,
    /// The successful calls a second.
    pub goodput: f64,
    /// The latency at the goal's percentile, in milliseconds. None if no call succeeded.
    pub latency_ms: Option<f64>,
    /// The number of calls in a thousand that failed or were not started.
    pub bad_per_mille: f64,
    /// Whether the client was the bottleneck.
    pub client_is_limit: bool,
    /// Whether the rate met the goal.
    pub passed: bool,
}

impl Probe {
    /// Sets `passed`.
    pub fn evaluate(&mut self, goal: &Goal) {
        let in_time = self.latency_ms.is_some_and(|ms| ms <= goal.within.as_secs_f64() * 1000.0);
        self.passed = in_time
            && self.bad_per_mille <= BAD_PER_MILLE_MAX
            && self.goodput >= SUCCESS_RATIO_MIN * self.rate
            && !self.client_is_limit;
    }

    /// Returns the result in words, with its cause unless the latency shows it.
    #[must_use]
    pub fn verdict(&self) -> String {
        match self.passed {
            true => "met the goal".to_owned(),
            false if self.bad_per_mille > BAD_PER_MILLE_MAX => format!(
                "missed the goal: {:.1} % of the calls were throttled, failed or did not start",
                self.bad_per_mille / 10.0
            ),
            false if self.client_is_limit => {
                "missed the goal: the client could not offer this rate".to_owned()
            }
            false => "missed the goal".to_owned(),
        }
    }
}

/// The state of a search. The rate doubles until it fails. From then on, the search bisects between
/// the passed and the failed rates. A rate must fail twice, so that a single outlier does not end
/// the search.
#[derive(Debug)]
pub struct Search {
    /// The highest rate that passed.
    passed: Option<f64>,
    /// The lowest rate that failed.
    failed: Option<f64>,
    next: f64,
    failed_once: bool,
    /// All rates that were tried, in order.
    pub probes: Vec<Probe>,
}

impl Search {
    /// Returns a search that begins at a rate.
    #[must_use]
    pub fn from(rate: f64) -> Self {
        let next = rate.max(RATE_MIN);
        Self { passed: None, failed: None, next, failed_once: false, probes: Vec::new() }
    }

    /// Returns the next rate to try. Returns None when the search is done.
    #[must_use]
    pub fn next_rate(&self) -> Option<f64> {
        let close = |passed: f64, failed: f64| failed / passed <= PRECISION;
        let done = match (self.passed, self.failed) {
            (Some(passed), Some(failed)) => close(passed, failed),
            (None, Some(failed)) => failed <= RATE_MIN,
            _ => false,
        };
        (!done && self.probes.len() < PROBES_MAX).then_some(self.next)
    }

    /// Records the result for [`Self::next_rate`].
    pub fn record(&mut self, probe: Probe) {
        let (rate, passed) = (self.next, probe.passed);
        self.probes.push(probe);
        if !passed && !self.failed_once {
            self.failed_once = true;
            return;
        }
        self.failed_once = false;
        if passed {
            self.passed = Some(rate);
        } else {
            self.failed = Some(rate);
        }
        self.next = match (self.passed, self.failed) {
            (Some(passed), Some(failed)) => (passed * failed).sqrt(),
            (Some(passed), None) => passed * GROWTH,
            (None, Some(failed)) => (failed / GROWTH).max(RATE_MIN),
            (None, None) => rate,
        };
    }

    /// Returns the highest rate that passed.
    #[must_use]
    pub fn best(&self) -> Option<&Probe> {
        let passed = self.probes.iter().filter(|probe| probe.passed);
        passed.max_by(|one, other| one.rate.total_cmp(&other.rate))
    }

    /// Returns whether the client was the bottleneck that limited the search.
    #[must_use]
    pub fn client_is_limit(&self) -> bool {
        let failed = self.probes.iter().filter(|probe| !probe.passed);
        let lowest = failed.min_by(|one, other| one.rate.total_cmp(&other.rate));
        lowest.is_some_and(|probe| probe.client_is_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(rate: f64, passed: bool) -> Probe {
        Probe {
            rate,
            goodput: rate,
            latency_ms: Some(1.0),
            bad_per_mille: 0.0,
            client_is_limit: false,
            passed,
        }
    }

    fn search(limit: f64, start: f64) -> Search {
        let mut search = Search::from(start);
        while let Some(rate) = search.next_rate() {
            search.record(probe(rate, rate <= limit));
        }
        search
    }

    #[test]
    fn the_search_finds_the_limit_from_below_and_from_above() {
        for (limit, start) in [(7300.0, 1000.0), (7300.0, 50_000.0), (1000.0, 1000.0), (3.0, 100.0)]
        {
            let search = search(limit, start);
            let best = search.best().unwrap().rate;
            assert!(best <= limit && best * PRECISION >= limit, "{best} of {limit}");
            assert!(search.probes.len() < 30);
        }
        assert!(search(0.0, 1000.0).best().is_none(), "no rate passes, and the search ends");
    }

    #[test]
    fn a_rate_must_fail_twice() {
        let mut search = Search::from(1000.0);
        search.record(probe(1000.0, false));
        assert_eq!(search.next_rate(), Some(1000.0));
        search.record(probe(1000.0, true));
        assert_eq!(search.next_rate(), Some(2000.0));
    }

    #[test]
    fn a_probe_passes_only_if_calls_succeed_within_the_goal() {
        let goal = Goal::parse("p99<5ms").unwrap();
        assert_eq!(goal, Goal { quantile: 0.99, within: Duration::from_millis(5) });
        let passes = |change: fn(&mut Probe)| {
            let mut probe = probe(1000.0, false);
            change(&mut probe);
            probe.evaluate(&goal);
            probe.passed
        };
        assert!(passes(|_| {}));
        assert!(!passes(|p| p.latency_ms = Some(5.1)));
        assert!(!passes(|p| p.latency_ms = None));
        assert!(!passes(|p| p.bad_per_mille = 2.0));
        assert!(!passes(|p| p.goodput = 900.0));
        assert!(!passes(|p| p.client_is_limit = true));
        for wrong in ["5ms", "p99", "p0<1ms", "p100<1ms", "p99<soon", "99<5ms", "p99<0s"] {
            assert!(Goal::parse(wrong).is_err(), "{wrong}");
        }
    }
}
