//! The limits of promises, compared with the recorded calls.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_check::QuotaChecker;
use keyward_quota::{Limit, Window};

use super::definition::QuotaDefinition;
use super::history::{CallRecord, DrillHistory, SourceKind};
use super::verdict::seconds;

/// Whether a promise held, the promise in words, and the measured result.
pub type LimitResult = (bool, String, String);

/// Counts the calls that did not succeed, by error.
pub fn count_errors<'a>(calls: &[&'a CallRecord]) -> BTreeMap<&'a str, u64> {
    let mut errors = BTreeMap::new();
    for call in calls.iter().filter(|call| !call.succeeded()) {
        *errors.entry(call.outcome.as_str()).or_default() += 1;
    }
    errors
}

fn format_errors(errors: &BTreeMap<&str, u64>) -> String {
    let errors: Vec<String> =
        errors.iter().map(|(error, count)| format!("{count} {error}")).collect();
    errors.join(", ")
}

/// At most `limit` of a million calls fail. With `only`, only that error counts.
pub fn errors_per_million(calls: &[&CallRecord], limit: u64, only: Option<&str>) -> LimitResult {
    let mut errors = count_errors(calls);
    errors.retain(|error, _| only.is_none_or(|only| only == *error));
    let (failed, all): (u64, u64) = (errors.values().sum(), calls.len() as u64);
    let measured = match (failed, only) {
        (0, None) => format!("all {all} calls succeeded"),
        (0, Some(only)) => format!("none of {all} calls failed with {only}"),
        _ => format!("{failed} of {all} calls failed: {}", format_errors(&errors)),
    };
    let promised = match only {
        None => format!("at most {limit} of a million calls fail"),
        Some(only) => format!("at most {limit} of a million calls fail with {only}"),
    };
    (failed * 1_000_000 <= limit * all, promised, measured)
}

/// Calls fail only with the allowed errors.
pub fn allowed_errors(calls: &[&CallRecord], allowed: &[String]) -> LimitResult {
    let errors = count_errors(calls);
    let mut others = errors.clone();
    others.retain(|error, _| allowed.iter().all(|allowed| allowed != error));
    let promised = match allowed {
        [] => "every call succeeds".to_owned(),
        some => format!("calls fail only with {}", some.join(" or ")),
    };
    let measured = match (others.is_empty(), errors.is_empty()) {
        (true, true) => format!("all {} calls succeeded", calls.len()),
        (true, false) => format!("{}, of {} calls", format_errors(&errors), calls.len()),
        (false, _) => format!("other errors: {}", format_errors(&others)),
    };
    (others.is_empty(), promised, measured)
}

/// No outage is longer than `limit`.
pub fn outage((longest, began): (Duration, Duration), limit: Duration) -> LimitResult {
    let promised = format!("no outage is longer than {} s", seconds(limit));
    let measured = match longest.is_zero() {
        true => "no outage".to_owned(),
        false => format!("{} s, from {} s on", seconds(longest), seconds(began)),
    };
    (longest <= limit, promised, measured)
}

/// Returns the longest outage and its beginning. A program that hangs reports no failure, so if all
/// calls are those of programs, any time without a success is an outage too.
pub fn longest_outage(
    history: &DrillHistory,
    calls: &[&CallRecord],
    from: Duration,
    until: Duration,
) -> (Duration, Duration) {
    let failing = longest_failure(calls, from, until);
    match !calls.is_empty()
        && calls.iter().all(|call| history.sources[call.source].kind == SourceKind::Program)
    {
        true => failing.max(longest_silence(calls, from, until)),
        false => failing,
    }
}

/// Returns by how much the longest pause between the reported operations of programs exceeds the usual one.
pub fn unexplained_silence(
    history: &DrillHistory,
    calls: &[&CallRecord],
    until: Duration,
) -> Duration {
    if calls.iter().any(|call| history.sources[call.source].kind != SourceKind::Program) {
        return Duration::ZERO;
    }
    let next_begins =
        calls.iter().skip(1).map(|call| Duration::from_micros(call.scheduled_us)).chain([until]);
    let pauses = calls
        .iter()
        .zip(next_begins)
        .map(|(call, next)| next.saturating_sub(Duration::from_micros(call.ended_us())));
    let mut pauses: Vec<_> = pauses.collect();
    pauses.sort_unstable();
    pauses.pop().unwrap_or_default() - pauses.get(pauses.len() / 2).copied().unwrap_or_default()
}

/// Returns the longest time in which no call ends with a success, and its beginning.
fn longest_silence(calls: &[&CallRecord], from: Duration, until: Duration) -> (Duration, Duration) {
    let successes = calls.iter().filter(|call| call.succeeded());
    let ends = successes.map(|call| Duration::from_micros(call.ended_us()).min(until));
    let mut times: Vec<_> = ends.chain([from, until]).collect();
    times.sort_unstable();
    times.windows(2).map(|pair| (pair[1] - pair[0], pair[0])).max().unwrap_or_default()
}

/// Returns the longest time from a failed call to the end of the next successful one, and its beginning.
fn longest_failure(calls: &[&CallRecord], from: Duration, until: Duration) -> (Duration, Duration) {
    let (mut longest, mut outage_began) = ((Duration::ZERO, from), None);
    for call in calls {
        let began = Duration::from_micros(call.scheduled_us);
        if call.succeeded() {
            if let Some(outage_began) = outage_began.take() {
                let ended = began + Duration::from_micros(call.latency_us);
                longest = longest.max((ended - outage_began, outage_began));
            }
        } else {
            outage_began.get_or_insert(began);
        }
    }
    if let Some(outage_began) = outage_began {
        longest = longest.max((until.saturating_sub(outage_began), outage_began));
    }
    longest
}

/// The 99th percentile of the latency of successful calls is at most `limit`.
pub fn p99(calls: &[&CallRecord], limit: Duration) -> LimitResult {
    let mut latencies: Vec<u64> =
        calls.iter().filter(|call| call.succeeded()).map(|call| call.latency_us).collect();
    latencies.sort_unstable();
    let promised = format!("99 % of the successful calls take at most {} s", seconds(limit));
    match latencies.get((latencies.len() * 99).div_ceil(100).saturating_sub(1)) {
        None => (false, promised, "no call succeeded".to_owned()),
        Some(p99) => {
            let p99 = Duration::from_micros(*p99);
            let measured = format!("{} s, of {} calls", seconds(p99), latencies.len());
            (p99 <= limit, promised, measured)
        }
    }
}

/// Every call fails with this error.
pub fn all_fail_with(calls: &[&CallRecord], error: &str) -> LimitResult {
    let others = calls.iter().filter(|call| call.outcome != error).count();
    let last_success = calls.iter().rfind(|call| call.succeeded());
    let promised = format!("every call fails with {error}");
    let all = calls.len();
    let measured = match (others, last_success) {
        (0, _) => format!("all {all} calls did"),
        (others, None) => format!("{others} of {all} calls failed with another error"),
        (others, Some(last)) => format!(
            "{others} of {all} calls ended differently; the last successful call began at {} s",
            seconds(Duration::from_micros(last.scheduled_us))
        ),
    };
    (others == 0, promised, measured)
}

/// No successful call begins more than `limit` after a step. `step_ended_us` is when the step
/// ended.
pub fn last_success(
    calls: &[&CallRecord],
    step_ended_us: u64,
    limit: Duration,
    step: &str,
) -> LimitResult {
    let promised = format!(
        "no call that begins more than {} s after the end of step '{step}' succeeds",
        seconds(limit)
    );
    let last = calls.iter().filter(|call| call.succeeded()).map(|call| call.sent_us).max();
    match last {
        None => (true, promised, format!("none of {} calls succeeded", calls.len())),
        Some(last) if last <= step_ended_us => {
            let before = seconds(Duration::from_micros(step_ended_us - last));
            let measured = format!("the last successful call began {before} s before that end");
            (true, promised, measured)
        }
        Some(last) => {
            let after = Duration::from_micros(last - step_ended_us);
            let measured =
                format!("the last successful call began {} s after that end", seconds(after));
            (after <= limit, promised, measured)
        }
    }
}

/// At least `min` calls succeed per second.
pub fn goodput(calls: &[&CallRecord], min: f64, duration: Duration) -> LimitResult {
    let succeeded = calls.iter().filter(|call| call.succeeded()).count();
    let rate = succeeded as f64 / duration.as_secs_f64().max(0.001);
    let promised = format!("at least {min} calls succeed per second");
    (rate >= min, promised, format!("{rate:.1} per second, of {} calls in total", calls.len()))
}

/// No window contains more admitted calls than rate and burst allow.
pub fn quota(calls: &[&CallRecord], quota: &QuotaDefinition) -> LimitResult {
    let limit = Limit { window: Window::Second, limit: quota.rate, burst: quota.burst };
    let mut checker = QuotaChecker::new("this load", limit, Duration::ZERO);
    let at = Duration::from_micros;
    for call in calls.iter().filter(|call| call.succeeded()) {
        checker.admit(at(call.sent_us), at(call.ended_us()));
    }
    let promised =
        format!("the admitted calls never exceed {limit} with a burst of {}", quota.burst);
    match checker.check(0, &[], 0) {
        Ok(()) => {
            let measured = format!("{} of {} calls were admitted", checker.admitted(), calls.len());
            (true, promised, measured)
        }
        Err(error) => (false, promised, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(began_ms: u64, outcome: &str) -> CallRecord {
        CallRecord {
            source: 0,
            operation: "Encrypt".into(),
            scheduled_us: began_ms * 1000,
            sent_us: began_ms * 1000,
            latency_us: 10_000,
            ciphertext_hash: 0,
            value: 0,
            outcome: outcome.to_owned(),
        }
    }

    const END: Duration = Duration::from_secs(2);

    #[test]
    fn an_outage_lasts_from_the_first_failure_to_the_next_success() {
        let calls = [
            call(0, "succeeded"),
            call(100, "no response"),
            call(900, "succeeded"),
            call(950, "no response"),
        ];
        let calls: Vec<&CallRecord> = calls.iter().collect();
        let (longest, began) = longest_failure(&calls, Duration::ZERO, END);
        // The second outage lasts until the end.
        assert_eq!((longest.as_millis(), began.as_millis()), (1050, 950));
        let (longest, began) = longest_failure(&calls[..3], Duration::ZERO, END);
        assert_eq!((longest.as_millis(), began.as_millis()), (810, 100));
        assert!(longest_failure(&calls[..1], Duration::ZERO, END).0.is_zero());
    }

    #[test]
    fn silence_counts_at_the_beginning_in_the_middle_and_at_the_end() {
        for (times, expected) in
            [([1500, 1800], (1510, 0)), ([0, 1800], (1800, 10)), ([0, 90], (1900, 100))]
        {
            let [first, second] = times.map(|ms| call(ms, "succeeded"));
            let (longest, began) = longest_silence(&[&first, &second], Duration::ZERO, END);
            assert_eq!((longest.as_millis(), began.as_millis()), expected);
        }
    }

    #[test]
    fn each_limit_can_hold_and_break() {
        let calls = [
            call(0, "succeeded"),
            call(1, "DisabledException"),
            call(2, "succeeded"),
            call(3, "succeeded"),
        ];
        let calls: Vec<&CallRecord> = calls.iter().collect();
        assert!(errors_per_million(&calls, 250_000, None).0);
        assert!(!errors_per_million(&calls, 249_999, None).0);
        assert!(errors_per_million(&calls, 0, Some("no response")).0);
        assert!(!errors_per_million(&calls, 0, Some("DisabledException")).0);
        assert!(allowed_errors(&calls, &["DisabledException".to_owned()]).0);
        assert!(!allowed_errors(&calls, &["no response".to_owned()]).0);
        assert!(all_fail_with(&calls[1..2], "DisabledException").0);
        let (held, _, measured) = all_fail_with(&calls, "DisabledException");
        assert!(!held && measured.contains("began at 0.003 s"), "{measured}");
        let ms = Duration::from_millis;
        assert!(p99(&calls, ms(10)).0 && !p99(&calls, ms(9)).0);
        assert!(!p99(&calls[1..2], END).0);
        assert!(last_success(&calls, 3000, ms(0), "x").0);
        assert!(last_success(&calls, 2000, ms(1), "x").0);
        assert!(!last_success(&calls, 2000, ms(0), "x").0);
        assert!(goodput(&calls, 1.5, END).0 && !goodput(&calls, 1.6, END).0);
        assert!(quota(&calls, &QuotaDefinition { rate: 1, burst: 3 }).0);
        assert!(!quota(&calls, &QuotaDefinition { rate: 1, burst: 2 }).0);
    }
}
