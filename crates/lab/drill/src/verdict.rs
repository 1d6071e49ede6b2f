//! The verdicts on promises and invariants.

use std::time::Duration;

use serde::Serialize;

use super::definition::{Drill, PromiseDefinition, SpannedString, duration_of};
use super::effect::ResourceNames;
use super::history::{CallRecord, DrillHistory};
use super::invariants::{self, change_results};
use super::limits::{self, LimitResult};

/// The verdict on a promise or an invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Verdict {
    /// The name of the promise or invariant.
    pub name: String,
    /// The load or Region of a promise.
    pub subject: Option<String>,
    /// Whether this is an invariant, which must hold in every drill.
    pub invariant: bool,
    pub held: bool,
    /// The promise in words.
    pub promised: String,
    /// The measured result.
    pub measured: String,
}

impl Verdict {
    /// Returns the verdict on an invariant.
    pub fn invariant(name: &str, promised: &str, held: bool, measured: String) -> Self {
        let (name, promised) = (name.to_owned(), promised.to_owned());
        Self { name, subject: None, invariant: true, held, promised, measured }
    }
}

/// Checks all invariants and promises.
pub fn check_all(drill: &Drill, history: &DrillHistory, names: &ResourceNames) -> Vec<Verdict> {
    let mut verdicts = vec![check_steps(history)];
    verdicts.extend(invariants::check_all(history, names));
    verdicts.extend(super::witness::verdict(history));
    verdicts.extend(drill.promise.iter().map(|promise| check_promise(drill, promise, history)));
    verdicts
}

fn check_steps(history: &DrillHistory) -> Verdict {
    let failed = history.steps.iter().filter(|step| !step.succeeded);
    let failed: Vec<String> =
        failed.map(|step| format!("{} ({})", step.command, step.output)).collect();
    let measured = match failed.is_empty() {
        true => format!("{0} of {0} did", history.steps.len()),
        false => format!("failed: {}", failed.join("; ")),
    };
    let promised = "every step does what the drill expects";
    Verdict::invariant("every step succeeds", promised, failed.is_empty(), measured)
}

/// The records that a promise is about.
struct PromiseScope<'a> {
    history: &'a DrillHistory,
    calls: Vec<&'a CallRecord>,
    region: &'a str,
    from: Duration,
    until: Duration,
}

fn check_promise(drill: &Drill, promise: &PromiseDefinition, history: &DrillHistory) -> Verdict {
    let text = |text: &Option<SpannedString>| text.as_ref().map(|text| text.get_ref().clone());
    let from = promise.from.as_ref().map(duration_of).unwrap_or_default();
    let until = promise.until.as_ref().map_or(drill.load_duration(), duration_of);
    let region = text(&promise.region).unwrap_or_default();
    let mut calls = match &promise.load {
        Some(load) => history.calls_by(load.get_ref()),
        None => history.calls_in(&region),
    };
    calls.retain(|call| (from..until).contains(&Duration::from_micros(call.scheduled_us)));
    let scope = PromiseScope { history, calls, region: &region, from, until };
    let (held, promised, measured) = check_limit(promise, &scope);
    Verdict {
        name: promise.name.get_ref().clone(),
        subject: text(&promise.load).or(text(&promise.region)),
        invariant: false,
        held,
        promised,
        measured,
    }
}

fn check_limit(promise: &PromiseDefinition, scope: &PromiseScope<'_>) -> LimitResult {
    let calls = &scope.calls[..];
    if let Some(limit) = promise.rpo_max {
        return check_rpo(scope, limit);
    }
    if let Some(limit) = &promise.lag_max {
        return check_lag(scope, duration_of(limit));
    }
    let (held, promised, measured) = if let Some(limit) = promise.errors_per_million {
        limits::errors_per_million(calls, limit, promise.error.as_deref())
    } else if let Some(allowed) = &promise.allowed_errors {
        limits::allowed_errors(calls, allowed)
    } else if let Some(limit) = promise.outage_max.as_ref().or(promise.rto_max.as_ref()) {
        limits::outage(
            limits::longest_outage(scope.history, calls, scope.from, scope.until),
            duration_of(limit),
        )
    } else if let Some(limit) = &promise.p99_max {
        check_p99(scope, duration_of(limit))
    } else if let Some(limit) = &promise.last_success_max {
        check_last_success(promise, scope, duration_of(limit))
    } else if let Some(min) = promise.goodput_min {
        limits::goodput(calls, min, scope.until.saturating_sub(scope.from))
    } else if let Some(quota) = &promise.quota {
        limits::quota(calls, quota)
    } else {
        limits::all_fail_with(calls, promise.all_fail_with.as_deref().unwrap_or_default())
    };
    match calls.is_empty() {
        false => (held, promised, measured),
        // Without calls there is no evidence that the promise holds.
        true => (false, promised, "there were no calls in this period".to_owned()),
    }
}

/// A program that hangs reports no latency, so its silence counts as that of the calls it did not make.
fn check_p99(scope: &PromiseScope<'_>, limit: Duration) -> LimitResult {
    let (held, promised, measured) = limits::p99(&scope.calls, limit);
    match limits::unexplained_silence(scope.history, &scope.calls, scope.until) {
        silence if held && silence > limit.max(scope.until.saturating_sub(scope.from) / 100) => (
            false,
            promised,
            format!("the program reported nothing for {} s longer than usual", seconds(silence)),
        ),
        _ => (held, promised, measured),
    }
}

fn check_last_success(
    promise: &PromiseDefinition,
    scope: &PromiseScope<'_>,
    limit: Duration,
) -> LimitResult {
    let name = promise.after.as_ref().map(|step| step.get_ref().clone()).unwrap_or_default();
    let step = scope.history.steps.iter().find(|step| step.name.as_ref() == Some(&name));
    match step.filter(|step| step.succeeded) {
        Some(step) => limits::last_success(&scope.calls, step.ended_us, limit, &name),
        None => {
            let promised = format!("no call succeeds after step '{name}'");
            (false, promised, "the step failed".to_owned())
        }
    }
}

/// Checks the recovery point objective of a Region: the number of lost acknowledged changes.
fn check_rpo(scope: &PromiseScope<'_>, limit: u64) -> LimitResult {
    let promised = format!("at most {limit} acknowledged changes are lost");
    let changes =
        change_results(scope.history).into_iter().filter(|one| one.source.region == scope.region);
    let (mut acknowledged, mut lost) = (0, 0);
    for result in changes {
        if result.final_value.is_none() {
            return (false, promised, "the final value could not be read".to_owned());
        }
        acknowledged += result.acknowledged.len();
        lost += result.lost.len();
    }
    let held = acknowledged > 0 && lost as u64 <= limit;
    (held, promised, format!("{lost} of {acknowledged} acknowledged changes were lost"))
}

/// Checks the largest replication lag of a Region.
fn check_lag(scope: &PromiseScope<'_>, limit: Duration) -> LimitResult {
    let promised = format!("the replication lag is at most {} s", seconds(limit));
    let is_in_period =
        |at_us: u64| (scope.from..scope.until).contains(&Duration::from_micros(at_us));
    let samples = scope.history.samples.iter().filter(|sample| sample.region == scope.region);
    let samples: Vec<_> = samples.filter(|sample| is_in_period(sample.at_us)).collect();
    match samples.iter().max_by_key(|sample| sample.lag_ms) {
        None => (false, promised, "the Region did not report its lag".to_owned()),
        Some(worst) => {
            let lag = Duration::from_millis(worst.lag_ms);
            let at = seconds(Duration::from_micros(worst.at_us / 1000 * 1000));
            (lag <= limit, promised, format!("at most {} s, at {at} s", seconds(lag)))
        }
    }
}

/// Formats a duration in seconds, with up to three decimal places.
pub fn seconds(duration: Duration) -> String {
    let text = format!("{:.3}", duration.as_secs_f64());
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{RegionSample, SUCCEEDED, StepRecord, call_sources};

    const DRILL: &str = r#"
        name = "promises"
        duration = "10s"
        topology = { regions = ["us-east-1"], nodes = 1 }
        key = [{ name = "k", regions = ["us-east-1"] }]
        load = [{ name = "app", region = "us-east-1", key = "k", program = ["app"] }]
        changes = [{ name = "edits", region = "us-east-1", key = "k", rate = 1 }]
    "#;

    /// The program succeeds four times, fails at 4 s, and is silent from then on. One change is lost.
    fn history(drill: &Drill) -> DrillHistory {
        let call = |source, second: u64, outcome: &str| CallRecord {
            source,
            operation: "GetKeyRotationStatus".into(),
            scheduled_us: second * 1_000_000,
            sent_us: second * 1_000_000,
            latency_us: 10_000,
            ciphertext_hash: 0,
            value: second,
            outcome: outcome.to_owned(),
        };
        let mut calls = [0, 0, 1, 2].map(|second| call(0, second, SUCCEEDED)).to_vec();
        calls.extend([call(0, 4, "Oops"), call(1, 2, SUCCEEDED), call(3, 1, SUCCEEDED)]);
        let region = "us-east-1".to_owned();
        let steps = vec![StepRecord {
            began_us: 0,
            ended_us: 0,
            name: Some("s".to_owned()),
            region: region.clone(),
            command: String::new(),
            succeeded: true,
            exit_statuses: Vec::new(),
            error_name: None,
            output: String::new(),
        }];
        let samples =
            vec![RegionSample { at_us: 0, region, lag_ms: 2000, headroom_lost_ppm: [].into() }];
        DrillHistory {
            sources: call_sources(drill),
            calls,
            steps,
            samples,
            ..DrillHistory::default()
        }
    }

    #[test]
    fn each_kind_of_promise_holds_breaks_and_needs_evidence() {
        let drill: Drill = toml::from_str(DRILL).unwrap();
        let history = history(&drill);
        let empty = DrillHistory { calls: Vec::new(), samples: Vec::new(), ..history.clone() };
        let (load, region) = ("load = 'app'", "region = 'us-east-1'");
        for (subject, limit, kept, broken) in [
            (load, "errors_per_million", "200_000", "199_999"),
            (load, "allowed_errors", "['Oops']", "[]"),
            (load, "outage_max", "'8s'", "'7s'"),
            (load, "until = '3s'\np99_max", "'10ms'", "'9ms'"),
            (load, "p99_max", "'6s'", "'4s'"),
            (load, "from = '3s'\nall_fail_with", "'Oops'", "'Other'"),
            (load, "after = 's'\nlast_success_max", "'2s'", "'1s'"),
            (load, "goodput_min", "0.4", "0.5"),
            (load, "quota", "{ rate = 2, burst = 2 }", "{ rate = 1, burst = 1 }"),
            (region, "rto_max", "'8s'", "'7s'"),
            (region, "rpo_max", "1", "0"),
            (region, "lag_max", "'2s'", "'1s'"),
        ] {
            let holds = |value: &str, history| {
                let promise = toml::from_str(&format!("name = 'p'\n{subject}\n{limit} = {value}"));
                check_promise(&drill, &promise.unwrap(), history).held
            };
            let found = [holds(kept, &history), holds(broken, &history), holds(kept, &empty)];
            assert_eq!(found, [true, false, false], "{limit}");
        }
    }
}
