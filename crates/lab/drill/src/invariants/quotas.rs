//! Checks the quotas that steps set.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_check::{OperationOutcome, QuotaChecker};
use keyward_quota::{QuotaName, Scope};

use super::{cryptographic_calls, observed_state, verdict};
use crate::effect::{Effect, ResourceNames, effect_of, outcome_of};
use crate::history::{CallRecord, DrillHistory, StepRecord};
use crate::verdict::Verdict;

/// The calls that a quota counts together: the Region, the quota, and the ARN of the principal that
/// makes the calls. The ARN is `None` if the quota counts the calls of a whole account. It is also
/// `None` for the principal that runs the steps, because the drill does not know that ARN.
type QuotaKey = (String, QuotaName, Option<String>);

/// Returns whether the quotas admitted a call. They are checked before permissions and key states,
/// so a call that failed because of these was admitted.
fn is_admitted(call: &CallRecord) -> bool {
    observed_state(&call.outcome).is_some() || call.outcome == "AccessDeniedException"
}

/// No window contains more calls than a quota and its burst allow.
pub fn check_quotas(history: &DrillHistory, names: &ResourceNames) -> Option<Verdict> {
    let arn_of = |principal: &Option<String>| {
        let name = principal.clone().unwrap_or_default();
        names.principals.iter().find(|(_, known)| **known == name).map(|(arn, _)| arn.clone())
    };
    let mut checkers: BTreeMap<QuotaKey, QuotaChecker> = BTreeMap::new();
    let callers: BTreeSet<(&String, Option<String>)> =
        history.sources.iter().map(|source| (&source.region, arn_of(&source.principal))).collect();
    for step in &history.steps {
        let Effect::Quota { name: quota, limit: Some(limit) } = effect_of(step) else { continue };
        let principals: BTreeSet<Option<String>> = match &quota.scope {
            Scope::EachPrincipal => {
                let in_region = callers.iter().filter(|(region, _)| **region == step.region);
                in_region.map(|(_, arn)| arn.clone()).collect()
            }
            Scope::Principal(arn) => [Some(arn.to_string())].into(),
            Scope::Account(_) | Scope::EachAccount => [None].into(),
            // The history does not say which calls have reached a store.
            Scope::KeyStore(_) | Scope::EachKeyStore => continue,
        };
        for principal in principals {
            let key = (step.region.clone(), quota.clone(), principal.clone());
            match (checkers.get_mut(&key), outcome_of(step)) {
                (Some(checker), outcome) => {
                    checker.define(limit, Duration::from_micros(step.began_us));
                    if let OperationOutcome::Acknowledged(at) = outcome {
                        checker.defined(Duration::from_micros(at));
                    }
                }
                (None, OperationOutcome::Acknowledged(at)) => {
                    let holder = principal.unwrap_or("all".to_owned());
                    let name = format!("{holder} in {}", step.region);
                    let mut checker = QuotaChecker::new(name, limit, Duration::from_micros(at));
                    count_calls(history, names, &key, at, &arn_of, &mut checker);
                    checkers.insert(key, checker);
                }
                (None, _) => {}
            }
        }
    }
    let admitted: u64 = checkers.values().map(QuotaChecker::admitted).sum();
    let rejected: u64 = checkers.values().map(QuotaChecker::rejected).sum();
    let violations: Vec<String> =
        checkers.values().filter_map(|checker| checker.check(0, &[], 0).err()).collect();
    (!checkers.is_empty()).then(|| {
        verdict(
            "quotas are never exceeded",
            "no window contains more calls than a quota and its burst allow",
            &format!("{admitted} calls were admitted, {rejected} were throttled"),
            &violations,
        )
    })
}

/// Returns whether the quota `own` replaces the quota `general` for the calls of `principal`. The
/// own quota of a principal or account replaces the general one for the same operations.
fn replaces(
    own: &QuotaName,
    general: &QuotaName,
    principal: Option<&str>,
    names: &ResourceNames,
) -> bool {
    let is_same_holder = match (&own.scope, &general.scope) {
        (Scope::Account(_), Scope::EachAccount) => true,
        (Scope::Principal(arn), Scope::EachPrincipal) => match principal {
            Some(principal) => principal == arn.as_str(),
            // The principal that runs the steps. Its ARN can be any that is not in `names`.
            None => !names.principals.contains_key(arn.as_str()),
        },
        _ => false,
    };
    is_same_holder && own.covers == general.covers
}

/// Counts the calls under a quota, from its acknowledgement until a step deletes it, or sets an own
/// quota that replaces it. If the own quota was set first, no calls count.
///
/// Once the own quota is deleted, the general one applies again, but with an unknown number of
/// tokens. So the calls from then on do not count either.
fn count_calls(
    history: &DrillHistory,
    names: &ResourceNames,
    (region, quota, principal): &QuotaKey,
    from_us: u64,
    arn_of: &dyn Fn(&Option<String>) -> Option<String>,
    checker: &mut QuotaChecker,
) {
    let ends_quota = |step: &&StepRecord| {
        let Effect::Quota { name, limit } = effect_of(step) else { return false };
        let is_deletion = name == *quota && limit.is_none() && step.began_us > from_us;
        step.region == *region
            && outcome_of(step) != OperationOutcome::Rejected
            && (is_deletion || replaces(&name, quota, principal.as_deref(), names))
    };
    let end = history.steps.iter().find(ends_quota);
    let until_us = end.map_or(u64::MAX, |step| step.began_us);
    let calls = cryptographic_calls(history);
    for (call, source) in calls.filter(|(_, source)| source.region == *region) {
        let is_per_principal = matches!(quota.scope, Scope::EachPrincipal | Scope::Principal(_));
        let is_counted = !is_per_principal || arn_of(&source.principal) == *principal;
        if !is_counted || call.sent_us < from_us || call.ended_us() > until_us {
            continue;
        }
        if is_admitted(call) {
            let at = Duration::from_micros;
            checker.admit(at(call.sent_us), at(call.ended_us()));
        } else if call.outcome == "ThrottlingException" {
            checker.count_rejected();
        }
    }
}
