//! The schedule of an open loop: rates, ramps and stages, and the start times of single calls.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::PlanError;

/// The highest rate, in calls a second.
const RATE_MAX: f64 = 10_000_000.0;
/// The longest schedule is a week.
const DURATION_MAX: Duration = Duration::from_secs(7 * 86_400);
const STAGES_MAX: usize = 1000;

/// The distribution of start times at a given rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spacing {
    /// As with independent callers: the gaps have an exponential distribution.
    Poisson,
    /// With equal gaps.
    Uniform,
}

/// A part of a schedule in which the rate is constant or changes linearly.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stage {
    /// The rate at the start, in calls a second.
    pub from: f64,
    /// The rate at the end, in calls a second.
    pub to: f64,
    /// The duration.
    pub duration: Duration,
}

impl Stage {
    /// Returns the expected number of calls.
    fn calls(&self) -> f64 {
        f64::midpoint(self.from, self.to) * self.duration.as_secs_f64()
    }

    /// Returns the time, in seconds from the stage's start, at which this many calls have started.
    fn time_of(&self, calls: f64) -> f64 {
        let slope = (self.to - self.from) / self.duration.as_secs_f64();
        // Solves `from * t + slope * t^2 / 2 = calls` for `t`, in the form that stays exact when
        // the slope is near zero.
        let root = (self.from * self.from + 2.0 * slope * calls).max(0.0).sqrt();
        let seconds = 2.0 * calls / (self.from + root);
        if seconds.is_finite() { seconds.min(self.duration.as_secs_f64()) } else { 0.0 }
    }
}

/// A sequence of stages.
#[derive(Clone, Debug, PartialEq)]
pub struct Schedule(Vec<Stage>);

impl Schedule {
    /// Returns a schedule with a constant rate.
    #[must_use]
    pub fn steady(rate: f64, duration: Duration) -> Self {
        Self(vec![Stage { from: rate, to: rate, duration }])
    }

    /// Parses stages that are separated by commas. `2000` is a rate in calls a second, and
    /// `1000..5000` is a ramp. A stage may have a duration, as in `2000:30s` or `1000..5000:2m`.
    /// The other stages share the rest of `total`.
    ///
    /// # Errors
    /// Fails if the text is not a schedule.
    pub fn parse(text: &str, total: Duration) -> Result<Self, PlanError> {
        let wrong = |part: &str| {
            PlanError::new(format!(
                "'{part}' is not a rate: use calls a second, such as 2000, 1000..5000 for a ramp, or 2000:30s for a rate with a duration"
            ))
        };
        let mut stages = Vec::new();
        for part in text.split(',').map(str::trim) {
            let (rates, duration) = match part.split_once(':') {
                Some((rates, duration)) => (rates, Some(parse_duration(duration)?)),
                None => (part, None),
            };
            let (from, to) = rates.split_once("..").unwrap_or((rates, rates));
            let rate = |text: &str| -> Result<f64, PlanError> {
                let number = text.trim_suffix("/s");
                let rate: f64 = number.trim().parse().map_err(|_| wrong(part))?;
                if rate.is_finite() && (0.0..=RATE_MAX).contains(&rate) {
                    return Ok(rate);
                }
                Err(PlanError::new(format!(
                    "a rate of {number} calls a second is impossible: use at least 0, at most {RATE_MAX}"
                )))
            };
            stages.push((rate(from)?, rate(to)?, duration));
        }
        if stages.len() > STAGES_MAX {
            return Err(PlanError::new(format!(
                "the schedule has {} stages: use at most {STAGES_MAX}",
                stages.len()
            )));
        }
        let given: Duration = stages.iter().filter_map(|stage| stage.2).sum();
        let without_duration = stages.iter().filter(|stage| stage.2.is_none()).count();
        let share = total.saturating_sub(given)
            / u32::try_from(without_duration.max(1)).unwrap_or(u32::MAX);
        if without_duration > 0 && share.is_zero() {
            return Err(PlanError::new(format!(
                "the stages with a duration take {given:?} of {total:?}: no time is left for the others"
            )));
        }
        let stages: Vec<Stage> = stages
            .into_iter()
            .map(|(from, to, duration)| Stage { from, to, duration: duration.unwrap_or(share) })
            .collect();
        let schedule = Self(stages);
        if schedule.duration() > DURATION_MAX {
            return Err(PlanError::new("the schedule is too long: use at most a week"));
        }
        if schedule.expected_calls() < 1.0 {
            return Err(PlanError::new(
                "the schedule has no call at all: increase the rate or the duration",
            ));
        }
        Ok(schedule)
    }

    /// Returns the total duration.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.0.iter().map(|stage| stage.duration).sum()
    }

    /// Returns the expected number of calls.
    #[must_use]
    pub fn expected_calls(&self) -> f64 {
        self.0.iter().map(Stage::calls).sum()
    }

    /// Returns the schedule with a warm-up before it, at the rate of the first stage.
    #[must_use]
    pub fn with_warm_up(&self, warm_up: Duration) -> Self {
        let mut stages = Vec::with_capacity(self.0.len() + 1);
        if let Some(first) = self.0.first().filter(|_| !warm_up.is_zero()) {
            stages.push(Stage { from: first.from, to: first.from, duration: warm_up });
        }
        stages.extend(&self.0);
        Self(stages)
    }

    /// Returns the start times of the calls, relative to the start of the schedule. The same seed
    /// gives the same times.
    #[must_use]
    pub fn arrivals(&self, spacing: Spacing, seed: u64) -> Arrivals {
        Arrivals {
            stages: self.0.clone(),
            stage: 0,
            began: Duration::ZERO,
            passed: 0.0,
            position: 0.0,
            spacing,
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }
}

/// Parses a duration such as `500ms`, `30s`, `5m`, `2h` or `8d`, of at most 31 years.
///
/// # Errors
/// Fails if the text is not a duration.
pub fn parse_duration(text: &str) -> Result<Duration, PlanError> {
    parse_duration_up_to(text, Duration::from_secs(1_000_000_000))
}

/// Does the same as [`parse_duration`], with another limit.
pub fn parse_duration_up_to(text: &str, max: Duration) -> Result<Duration, PlanError> {
    let text = text.trim();
    let units = [("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0)];
    let unit = units.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, *seconds)));
    let seconds = unit.and_then(|(number, unit)| Some(number.trim().parse::<f64>().ok()? * unit));
    match seconds.filter(|seconds| (0.0..=max.as_secs_f64()).contains(seconds)) {
        Some(seconds) => Ok(Duration::from_secs_f64(seconds)),
        None => Err(PlanError::new(format!(
            "'{text}' is not a duration: use a number and a unit, such as 500ms, 30s, 5m, 2h or 8d"
        ))),
    }
}

/// Parses a share such as `0.5%`.
pub fn parse_percent(text: &str) -> Result<f64, PlanError> {
    let percent = text.trim().strip_suffix('%').and_then(|number| number.trim().parse().ok());
    percent
        .filter(|it| (0.0..=100.0).contains(it))
        .ok_or_else(|| PlanError::new(format!("'{text}' is not a share: use 0% to 100%")))
}

/// The start times of [`Schedule::arrivals`].
#[derive(Debug)]
pub struct Arrivals {
    stages: Vec<Stage>,
    /// The index of the current stage.
    stage: usize,
    /// When the current stage began.
    began: Duration,
    /// The expected number of calls in the stages before.
    passed: f64,
    /// The expected number of calls up to the last start time. Each call adds 1 (uniform), or 1 on
    /// average (Poisson).
    position: f64,
    spacing: Spacing,
    rng: ChaCha8Rng,
}

impl Iterator for Arrivals {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        self.position += match self.spacing {
            Spacing::Uniform => 1.0,
            // 1 - x is in (0, 1], so the logarithm is finite.
            Spacing::Poisson => -(1.0 - self.rng.random::<f64>()).ln(),
        };
        loop {
            let stage = self.stages.get(self.stage)?;
            let within = self.position - self.passed;
            if within <= stage.calls() {
                return Some(self.began + Duration::from_secs_f64(stage.time_of(within)));
            }
            self.passed += stage.calls();
            self.began += stage.duration;
            self.stage += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEN: Duration = Duration::from_secs(10);

    fn count(schedule: &Schedule, spacing: Spacing, from: f64, to: f64) -> usize {
        let times = schedule.arrivals(spacing, 7).map(|at| at.as_secs_f64());
        times.filter(|at| (from..to).contains(at)).count()
    }

    #[test]
    fn arrivals_have_the_rate_and_the_distribution_of_their_spacing() {
        let steady = Schedule::parse("1000", TEN).unwrap();
        for second in 0..9 {
            let (from, to) = (f64::from(second) + 0.0005, f64::from(second) + 1.0005);
            assert_eq!(count(&steady, Spacing::Uniform, from, to), 1000);
            // 1000 calls are expected. The range is five standard deviations (5 x sqrt(1000)) to
            // each side.
            let some = count(&steady, Spacing::Poisson, from, to);
            assert!((842..1158).contains(&some), "{some}");
        }
        assert_eq!(steady.arrivals(Spacing::Uniform, 1).count(), 10_000);
        let relative_deviation_of_gaps = |spacing| {
            let times: Vec<f64> = steady.arrivals(spacing, 3).map(|at| at.as_secs_f64()).collect();
            let mean = times.last().unwrap() / times.len() as f64;
            let squares = times.windows(2).map(|pair| (pair[1] - pair[0] - mean).powi(2));
            (squares.sum::<f64>() / times.len() as f64).sqrt() / mean
        };
        assert!(relative_deviation_of_gaps(Spacing::Uniform) < 0.01);
        // The standard deviation of an exponential distribution equals its mean.
        assert!((relative_deviation_of_gaps(Spacing::Poisson) - 1.0).abs() < 0.1);
    }

    #[test]
    fn ramps_are_linear_and_stages_follow_each_other() {
        let ramp = Schedule::parse("0..1000", TEN).unwrap();
        assert_eq!(ramp.expected_calls(), 5000.0);
        let (first, last) =
            (count(&ramp, Spacing::Uniform, 0.0, 5.0), count(&ramp, Spacing::Uniform, 5.0, 10.1));
        assert!((1249..=1251).contains(&first) && (3749..=3751).contains(&last), "{first} {last}");
        let down = Schedule::parse("1000..0", TEN).unwrap();
        let first = count(&down, Spacing::Uniform, 0.0, 5.0);
        assert!((3749..=3751).contains(&first), "{first}");
        let stages = Schedule::parse("100:2s, 100..300:4s, 500", TEN).unwrap();
        assert_eq!(stages.duration(), TEN);
        assert_eq!(stages.expected_calls(), 200.0 + 800.0 + 2000.0);
        assert_eq!(count(&stages, Spacing::Uniform, 6.001, 10.1), 2000);
        let warmed_up = stages.with_warm_up(Duration::from_secs(3));
        assert_eq!(warmed_up.duration(), Duration::from_secs(13));
        assert_eq!(count(&warmed_up, Spacing::Uniform, 0.0, 3.001), 300);
        let pause = Schedule::parse("100:1s,0:8s,100:1s", TEN).unwrap();
        assert_eq!(count(&pause, Spacing::Uniform, 1.001, 9.0), 0);
    }

    #[test]
    fn the_same_seed_gives_the_same_times() {
        let steady = Schedule::steady(1000.0, TEN);
        let times = |seed| steady.arrivals(Spacing::Poisson, seed).take(100).collect::<Vec<_>>();
        assert_eq!(times(1), times(1));
        assert_ne!(times(1), times(2));
    }

    #[test]
    fn errors_about_schedules_name_the_problem() {
        let error = |text: &str| Schedule::parse(text, TEN).unwrap_err().to_string();
        assert!(error("fast").contains("'fast' is not a rate"));
        assert!(error("-5").contains("impossible: use at least 0"));
        assert!(error("inf").contains("impossible"));
        assert!(error("1e9").contains("at most 10000000"));
        assert!(error("100:3parsecs").contains("'3parsecs' is not a duration"));
        assert!(error("100:10s,200").contains("no time is left"));
        assert!(error("0").contains("no call at all"));
        assert!(error("100:10000h").contains("at most a week"));
        assert!(error("").contains("is not a rate"));
    }

    proptest! {
        #[test]
        fn start_times_increase_and_stay_within_the_schedule(
            stages in prop::collection::vec((0.0..3000.0f64, 0.0..3000.0f64, 1u64..4000), 1..5),
            poisson in any::<bool>(),
        ) {
            let stages = stages.into_iter();
            let stages = stages.map(|(from, to, ms)| Stage { from, to, duration: Duration::from_millis(ms) });
            let schedule = Schedule(stages.collect());
            let spacing = if poisson { Spacing::Poisson } else { Spacing::Uniform };
            let mut before = Duration::ZERO;
            let mut all = 0.0;
            for at in schedule.arrivals(spacing, 1) {
                prop_assert!(at + Duration::from_micros(1) >= before, "{:?} after {:?}", at, before);
                prop_assert!(at <= schedule.duration() + Duration::from_micros(1));
                before = at;
                all += 1.0;
            }
            if spacing == Spacing::Uniform {
                prop_assert!((all - schedule.expected_calls()).abs() <= 1.0, "{} of {}", all, schedule.expected_calls());
            }
        }
    }

    #[test]
    fn fuzz_load_options() {
        let samples = [
            "100..2000/s:1.5s, 0:500ms, 30",
            "encrypt=70%,generate-data-key",
            "32=9,4096=1",
            "p99.9<=20ms",
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let (text, mut rng) = (&*String::from_utf8_lossy(bytes), ChaCha8Rng::seed_from_u64(1));
            let schedule = Schedule::parse(text, TEN).map(|schedule| {
                let end = schedule.duration() + Duration::from_micros(1);
                assert!(schedule.arrivals(Spacing::Uniform, 1).take(20).all(|at| at <= end));
            });
            let mix = crate::Mix::parse(text).map(|mix| mix.draw(&mut rng));
            let size = crate::Sizes::parse(text).map(|sizes| sizes.all()[sizes.draw(&mut rng)]);
            let goal = crate::Goal::parse(text).map(|goal| assert!(goal.quantile < 1.0));
            schedule.is_ok() || mix.is_ok() || size.is_ok() || goal.is_ok()
        });
    }
}
