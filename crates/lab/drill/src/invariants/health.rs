//! `cluster status --check` agrees with what the callers see.

use keyward_commands::Health;

use super::{seconds, verdict};
use crate::effect::ResourceNames;
use crate::health_monitor::CHECK_INTERVAL;
use crate::history::{CallRecord, DrillHistory, HealthSample, NO_RESPONSE, SourceKind};
use crate::load_generator::micros;
use crate::verdict::Verdict;

/// How long the check may disagree with the callers.
const GRACE_US: u64 = 10_000_000;
/// The outcomes for which the Region is at fault.
const FAULTS: [&str; 5] = [
    NO_RESPONSE,
    "DependencyTimeoutException",
    "KeyUnavailableException",
    "KMSInternalException",
    "InvalidSignatureException",
];

/// Returns whether all calls of a load match, from before the grace period until after the check.
fn lasts(
    calls: &[&CallRecord],
    check: &HealthSample,
    matches: impl Fn(&CallRecord) -> bool,
) -> bool {
    let first = calls.partition_point(|call| call.scheduled_us + GRACE_US <= check.at_us);
    let last =
        calls.partition_point(|call| call.scheduled_us < check.at_us + micros(CHECK_INTERVAL));
    let around = first.checked_sub(1).and_then(|first| calls.get(first..=last));
    around.is_some_and(|calls| calls.iter().all(|call| matches(call)))
}

pub(super) fn check_health(history: &DrillHistory, names: &ResourceNames) -> Option<Verdict> {
    let (mut violations, mut cause) = (Vec::new(), None);
    for load in history.sources.iter().filter(|source| source.kind == SourceKind::Load) {
        let calls = history.calls_by(&load.name);
        let checks: Vec<_> = history.checks.iter().filter(|it| it.region == load.region).collect();
        // Wrong clocks end certificates too. Only the principals of a drill are revoked on purpose.
        let is_fault = |outcome: &str| {
            FAULTS.contains(&outcome)
                || (outcome == "UnrecognizedClientException" && load.principal.is_none())
        };
        for check in &checks {
            // A custom key store belongs to its owner, so its failures are not the Region's.
            let fails = !names.keys_in_stores.contains(&load.key)
                && lasts(&calls, check, |call| is_fault(&call.outcome));
            let mut recent =
                checks.iter().filter(|it| (it.at_us..it.at_us + GRACE_US).contains(&check.at_us));
            let wrong = if fails && check.health == Some(Health::Healthy) {
                "healthy, and all calls failed"
            } else if recent.all(|it| it.health == Some(Health::NotServing))
                && lasts(&calls, check, CallRecord::succeeded)
            {
                "not serving, and all calls succeeded"
            } else {
                cause =
                    cause.or(fails.then(|| check.reason.as_deref().unwrap_or("no node responds")));
                continue;
            };
            violations.push(format!(
                "for {} at {} s it said {wrong}",
                load.name,
                seconds(check.at_us)
            ));
        }
    }
    let count = history.checks.iter().filter(|check| check.health.is_some()).count();
    let measured = match cause {
        Some(cause) => format!("it did, and named this cause: {cause}"),
        None => format!(
            "no load failed for that long, in {count} checks{}",
            if history.sources.iter().any(|it| it.kind == SourceKind::Program) {
                "; programs do not count, since they can fail by themselves"
            } else {
                ""
            }
        ),
    };
    let promised = "it fails once a load has failed for 10 s, and says that the Region serves once a load has been served as long";
    (count > 0).then(|| {
        verdict("the health check agrees with the callers", promised, &measured, &violations)
    })
}
