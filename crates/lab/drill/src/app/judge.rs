//! What the observations mean. A check passes only if the nodes have seen what it is about.

use std::collections::BTreeSet;

use keyward_node::WatchedCall;
use serde::Deserialize;

use super::sdk::Setting;
use super::trial::{Operation, STREAK, Trial, calls, is_hit, is_served, keys, needed_keys, streak};
use crate::application::{NotListening, Outcome};

/// The most acceptable attempts of one call. More multiply the load on an overloaded service.
const ATTEMPTS_MAX: usize = 11;
/// The shortest pause between attempts that counts as backoff. A client can need this long just to
/// send the next attempt.
const BACKOFF_MS_MIN: i64 = 25;
const NO_CALL: &str = "it made no call during the fault; if it caches keys, raise --patience";
const HIDDEN: &str = "it reported success although a call failed and no other took its place: it falls \
    back on something outside KMS, such as a cached key, or it swallows the error";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Grade {
    #[serde(rename = "passed")]
    Passed,
    #[serde(rename = "weakness")]
    Weakness,
    #[serde(rename = "not observed")]
    NotObserved,
    #[serde(rename = "not applicable")]
    NotApplicable,
}

impl Grade {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Weakness => "weakness",
            Self::NotObserved => "not observed",
            Self::NotApplicable => "not applicable",
        }
    }
}

pub struct Judgment {
    pub grade: Grade,
    pub seen: String,
    pub advice: Option<&'static str>,
    pub setting: Option<Setting>,
}

impl Judgment {
    pub fn not_observed(seen: impl Into<String>) -> Self {
        Self { grade: Grade::NotObserved, seen: seen.into(), advice: None, setting: None }
    }

    pub fn not_applicable() -> Self {
        Self { grade: Grade::NotApplicable, ..Self::not_observed("it was not checked") }
    }

    /// Says which setting of an SDK the advice is about.
    fn about(self, setting: Setting) -> Self {
        Self { setting: Some(setting), ..self }
    }

    /// Creates a judgment. Its grade is a weakness if there is advice, and a pass otherwise.
    fn new(seen: String, advice: Option<&'static str>) -> Self {
        Self {
            grade: if advice.is_some() { Grade::Weakness } else { Grade::Passed },
            seen,
            advice,
            setting: None,
        }
    }
}

fn seconds(ms: i64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

fn longest(operations: &[Operation]) -> String {
    seconds(operations.iter().map(Operation::took_ms).max().unwrap_or(0))
}

fn failures(operations: &[Operation]) -> Option<String> {
    let failed: Vec<_> = operations.iter().filter(|it| !it.succeeded()).collect();
    let why = match &failed.first()?.outcome {
        Outcome::Failed(why) => why,
        _ => "no end within --patience",
    };
    Some(format!("{} of {} operations failed ({why})", failed.len(), operations.len()))
}

fn hides_errors(operations: &[Operation]) -> bool {
    operations.iter().filter(|it| it.succeeded()).any(|it| {
        let is_made_up_for = |hit: &WatchedCall| {
            it.calls.iter().any(|call| call.succeeded && call.operation == hit.operation)
        };
        !it.calls.iter().filter(|call| is_hit(call)).all(is_made_up_for)
    })
}

pub fn no_fault(operations: &[Operation], at_start: &[WatchedCall], region: &str) -> Judgment {
    if !calls(operations).chain(at_start).any(|call| call.region == region) {
        let advice = "Let it take its endpoint from AWS_ENDPOINT_URL_KMS, name its Region first in --regions, and read application.log.";
        return Judgment::new(format!("{region} saw no call of it"), Some(advice));
    }
    let is_served = calls(operations).chain(at_start).any(|call| call.succeeded);
    if let Some(seen) =
        failures(operations).or((!is_served).then(|| "all its calls failed".to_owned()))
    {
        return Judgment::new(
            seen,
            Some(match operations.iter().any(|it| it.outcome == Outcome::TimedOut) {
                true => "Read application.log, and raise --patience if it is only slow.",
                false => "Read application.log, and give it its keys with --seed.",
            }),
        );
    }
    let names: BTreeSet<_> =
        calls(operations).chain(at_start).map(|call| call.operation.as_str()).collect();
    // The first operation fills the caches. A call between two operations belongs to neither.
    let steady = &operations[usize::from(operations.len() > 1)..];
    let own =
        steady.iter().flat_map(|it| it.calls.iter().filter(|call| call.began_ms <= it.ended_ms));
    let (count, own) = (steady.len() as f64, Vec::from_iter(own));
    let price = own.iter().fold(0.0, |sum, call| sum + call.price) / count * 1e6;
    let (each, names) = (own.len() as f64 / count, Vec::from_iter(names).join(", "));
    let others = match calls(operations).chain(at_start).count() - own.len() {
        0 => String::new(),
        others => format!(", besides {others} calls at its start or in the background"),
    };
    Judgment::new(
        format!(
            "{each:.1} calls for an operation after the first{others} ({names}); a million like \
             these {count} cost ${price:.2} at AWS"
        ),
        None,
    )
}

/// Returns the attempts of one call. Equal requests are attempts only as far as the application makes
/// fewer of them without a fault.
fn attempts<'a>(operation: &'a Operation, usual: &[Operation]) -> Vec<&'a WatchedCall> {
    let of_sdk =
        operation.largest_group(|call| call.invocation.as_ref().filter(|_| call.is_injected));
    let mut equal = operation
        .largest_group(|call| call.is_injected.then_some((&call.operation, call.fingerprint)));
    let is_alike =
        |call: &WatchedCall| equal.first().is_some_and(|it| it.operation == call.operation);
    let usually = usual
        .iter()
        .map(|it| it.largest_group(|call| is_alike(call).then_some(call.fingerprint)).len())
        .max();
    equal.truncate(equal.len().div_ceil(usually.unwrap_or(1).max(1)));
    if equal.len() > of_sdk.len() { equal } else { of_sdk }
}

pub fn retries(operations: &[Operation], usual: &[Operation], needs_backoff: bool) -> Judgment {
    let chains: Vec<_> = operations.iter().map(|it| attempts(it, usual)).collect();
    let pause =
        |pair: &[&WatchedCall]| pair[1].began_ms - pair[0].ended_ms.unwrap_or(pair[0].began_ms);
    let mut pauses: Vec<_> = chains.iter().flat_map(|chain| chain.windows(2).map(pause)).collect();
    pauses.sort_unstable();
    // On a busy machine, a client needs longer for any call.
    let gaps =
        usual.iter().flat_map(|it| it.calls.windows(2).map(|pair| pause(&[&pair[0], &pair[1]])));
    let usual_gap = gaps.min().unwrap_or(0);
    let (most, pause) = (
        chains.iter().map(Vec::len).max().unwrap_or(0),
        pauses.get(pauses.len() / 2).copied().unwrap_or(0),
    );
    let has_moved = operations.iter().filter(|it| it.is_hit()).all(Operation::succeeded)
        && !hides_errors(operations);
    let advice = match most {
        0 => return Judgment::not_observed(NO_CALL),
        1 if has_moved => {
            return Judgment::new(
                "it moves to the other Region after one attempt".to_owned(),
                None,
            );
        }
        1 => {
            return Judgment::new(
                "it does not retry".to_owned(),
                Some("Let the SDK retry this error, for example in its standard mode."),
            )
            .about(Setting::Retries);
        }
        _ if most > ATTEMPTS_MAX => {
            Some("Limit a call to a few attempts with growing pauses, and retry in only one layer.")
        }
        _ if needs_backoff && pause < BACKOFF_MS_MIN => {
            Some("Wait between attempts, for a random time that grows.")
        }
        _ if operations.iter().any(|it| it.outcome == Outcome::TimedOut) => {
            Some("Limit the total time of all attempts.")
        }
        _ if hides_errors(operations) => return Judgment::not_observed(HIDDEN),
        _ if needs_backoff && pause < usual_gap + BACKOFF_MS_MIN => {
            return Judgment::not_observed(format!(
                "its attempts are {pause} ms apart, but so are its usual calls: try an idle machine"
            ));
        }
        _ => None,
    };
    Judgment::new(
        format!(
            "a call becomes {most} attempts, typically {pause} ms apart; an operation takes up to {}",
            longest(operations)
        ),
        advice,
    ).about(Setting::Retries)
}

/// Judges a fault that should fail no operation.
fn survives(operations: &[Operation], advice: &'static str) -> Judgment {
    match failures(operations) {
        Some(seen) => Judgment::new(seen, Some(advice)),
        None if calls(operations).next().is_none() => Judgment::not_observed(NO_CALL),
        None if !calls(operations).any(|call| call.succeeded) => Judgment::not_observed(HIDDEN),
        None => Judgment::new(
            format!("no operation failed, and the longest took {}", longest(operations)),
            None,
        ),
    }
}

/// Like [`survives`], for a fault rule. The check passes only if the rule hit at least one call.
fn survives_rule(operations: &[Operation], advice: &'static str) -> Judgment {
    match survives(operations, advice) {
        it if it.grade == Grade::Passed && !operations.iter().any(Operation::is_hit) => {
            Judgment::not_observed(NO_CALL)
        }
        it => it,
    }
}

pub fn slow(operations: &[Operation]) -> Judgment {
    survives_rule(operations, "Allow a call at least a second, and make fewer calls in a row.")
        .about(Setting::Timeout)
}

pub fn lost_node(operations: &[Operation]) -> Judgment {
    match survives_rule(operations, "Retry a call whose connection breaks, on a new connection.") {
        it if it.grade == Grade::Passed && hides_errors(operations) => {
            Judgment::not_observed(HIDDEN)
        }
        it => it.about(Setting::Retries),
    }
}

pub fn rotation(operations: &[Operation], rotated: usize) -> Judgment {
    match rotated {
        0 => Judgment::not_observed("none of its keys can be rotated"),
        _ => survives(operations, "Do not depend on the id of a key's material."),
    }
}

pub fn hang(operations: &[Operation]) -> Judgment {
    let Some(hit) = operations.iter().find(|it| it.is_hit()) else {
        return Judgment::not_observed(NO_CALL);
    };
    if hit.outcome == Outcome::TimedOut {
        let advice =
            "Set a read timeout of a few seconds, so that all attempts together end in time.";
        return Judgment::new(
            format!("it still waited after {}", seconds(hit.took_ms())),
            Some(advice),
        )
        .about(Setting::Timeout);
    }
    if hides_errors(operations) {
        return Judgment::not_observed(HIDDEN);
    }
    let verb = if hit.succeeded() { "succeeds" } else { "fails" };
    Judgment::new(
        format!("it stops waiting, and the operation {verb} after {}", seconds(hit.took_ms())),
        None,
    )
}

/// Returns the keys that have served in place of those that are `needed` and were not used: none if all
/// were used, and `None` if there are too few.
fn stand_ins(served: &[Operation], needed: &BTreeSet<String>) -> Option<Vec<String>> {
    let used = keys(served);
    let (missing, others) = (needed.difference(&used).count(), used.difference(needed));
    let others: Vec<_> = others.filter(|_| missing > 0).cloned().collect();
    (others.len() >= missing).then_some(others)
}

/// Judges whether the keys that the application needs have replicas in `region`. `lost` are the
/// operations that ran while the first Region was lost.
pub fn replicas(
    used: usize,
    missing: &[&str],
    usual: &[Operation],
    lost: &[Operation],
    region: &str,
) -> Judgment {
    let needed = needed_keys(usual, &[]);
    let has_moved = moves(lost, usual, region).grade == Grade::Passed;
    let others = stand_ins(streak(lost), &needed).filter(|_| has_moved).unwrap_or_default();
    let names = missing.join(", ");
    match (used, missing) {
        (0, _) => Judgment::not_observed("it used no key"),
        (_, []) => Judgment::new(format!("each key that it used has a replica in {region}"), None),
        _ if others.len() >= missing.len() => Judgment::new(
            format!("it needs no replica of {names}: it uses {} in {region}", others.join(", ")),
            None,
        ),
        _ => Judgment::new(
            format!("no replica in {region}: {names}"),
            Some(
                "Use multi-Region keys and replicate them, or encrypt under a key of each Region.",
            ),
        ),
    }
}

/// Says how operations can have succeeded without the keys that they usually need.
fn explanation(served: &[Operation], usual: &[Operation]) -> &'static str {
    let has_tried = calls(served).any(|call| !call.succeeded);
    match has_tried || usual.iter().all(|it| !it.calls.is_empty()) {
        true => {
            "it calls for each operation, so it falls back on something outside KMS, or swallows the error"
        }
        // Calls to a lost Region are not recorded, so the application may have tried it unseen.
        false => "a cache, a fallback outside KMS and a swallowed error all remain possible",
    }
}

/// Judges whether operations fail over to `region` while the first Region serves nothing.
pub fn moves(operations: &[Operation], usual: &[Operation], region: &str) -> Judgment {
    let (advice, served) =
        ("Make every call in the other Region when the first one fails.", streak(operations));
    let has_moved = |it: &Operation| {
        it.succeeded() && it.calls.iter().any(|call| call.succeeded && call.region == region)
    };
    match (operations.iter().position(has_moved), failures(operations)) {
        (None, Some(seen)) => {
            Judgment::new(format!("it does not get to work in {region}: {seen}"), Some(advice))
        }
        (Some(at), Some(seen)) if operations.len() - at > served.len() => {
            Judgment::new(format!("it moves only in part: {seen}"), Some(advice))
        }
        (Some(at), _)
            if served.len() >= STREAK
                && let Some(others) = stand_ins(served, &needed_keys(usual, &[])) =>
        {
            let after = seconds(operations[at].ended_ms - operations[0].began_ms);
            let with = if others.is_empty() {
                String::new()
            } else {
                format!(", with {} instead", others.join(", "))
            };
            Judgment::new(
                format!(
                    "it works in {region} after {after}{with}; {} operations failed",
                    operations.len() - served.len()
                ),
                None,
            )
        }
        _ => Judgment::not_observed(format!(
            "it reported success, but {region} did not serve all its keys: {}",
            explanation(served, usual)
        )),
    }
}

pub fn lagging(operations: &[Operation], usual: &[Operation], region: &str) -> Judgment {
    if !calls(operations).any(|call| call.region == region) {
        return Judgment::not_observed(format!("it never called {region}"));
    }
    let judgment = moves(operations, usual, region);
    Judgment {
        advice: judgment
            .advice
            .and(Some("Use only keys, aliases and grants that the other Region already has.")),
        ..judgment
    }
}

fn is_refused(operation: &Operation, key: &str) -> bool {
    operation.calls.iter().any(|call| !call.succeeded && call.keys.iter().any(|id| id == key))
}

/// Returns the keys with which the last operations have succeeded after `key` was refused.
pub fn replacements(operations: &[Operation], key: &str) -> Option<BTreeSet<String>> {
    let last = streak(operations).last_chunk::<STREAK>()?;
    let has_replaced = |it: &Operation| is_refused(it, key) && !hides_refusal(it);
    Some(keys(last)).filter(|keys| last.iter().all(has_replaced) && !keys.contains(key))
}

/// Returns whether a failed call was followed by no success of its kind.
fn hides_refusal(operation: &Operation) -> bool {
    operation.calls.iter().enumerate().filter(|(_, call)| !call.succeeded).any(|(at, failed)| {
        !operation.calls[at..]
            .iter()
            .any(|call| call.succeeded && call.operation == failed.operation)
    })
}

pub fn disabled(trial: &Trial, key: &str) -> Judgment {
    let first = trial.during.iter().find(|it| is_refused(it, key) && !it.succeeded());
    let after = seconds(trial.ended_ms - trial.began_ms);
    match (first, failures(&trial.during)) {
        (Some(first), _) => Judgment::new(
            format!("it stops using {key} after {}", seconds(first.began_ms - trial.began_ms)),
            None,
        ),
        (None, Some(seen)) => {
            Judgment::not_observed(format!("{seen}, but without a call on {key}"))
        }
        _ if let Some(others) = replacements(&trial.during, key) => Judgment::new(
            format!("it stops using {key}, and uses {} instead", Vec::from_iter(others).join(", ")),
            None,
        ),
        _ if trial.during.iter().any(|it| is_refused(it, key)) => Judgment::new(
            format!(
                "it still worked {after} after {key} was disabled, although KMS refused its calls: \
                 it falls back on something outside KMS, or swallows the error"
            ),
            Some("Fail when KMS refuses a call."),
        ),
        _ => Judgment::new(
            format!(
                "it still worked {after} after {key} was disabled, without a call on it: it has a cache"
            ),
            Some("Let cached data keys expire."),
        ),
    }
}

/// Judges a start during a fault. `problem` is why it did not listen, even after the fault.
pub fn cold_start(
    trial: &Trial,
    at_start: &[WatchedCall],
    problem: Option<&NotListening>,
) -> Judgment {
    let advice = "Start without KMS, and get the keys when they are first needed, with retries.";
    let works = streak(&trial.after);
    match problem {
        Some(problem) => {
            Judgment::new(format!("it does not start during the fault: {problem}"), Some(advice))
        }
        None if works.len() < STREAK => Judgment::new(
            "it starts during the fault, but does not work after it".to_owned(),
            Some(advice),
        ),
        None if !calls(&trial.during).chain(at_start).any(is_hit) => {
            Judgment::not_observed(NO_CALL)
        }
        None if !trial
            .operations()
            .flat_map(|it| &it.calls)
            .chain(at_start)
            .any(|call| call.succeeded) =>
        {
            Judgment::not_observed(HIDDEN)
        }
        None => {
            let after = seconds(works[0].ended_ms - trial.ended_ms);
            Judgment::new(
                format!("it starts during the fault, and works {after} after its end"),
                None,
            )
        }
    }
}

pub fn recovery(trials: &[Trial]) -> Option<Judgment> {
    let healed = || trials.iter().filter(|it| !it.after.is_empty());
    let stuck: Vec<_> = healed()
        .filter(|it| streak(&it.after).len() < STREAK)
        .map(|it| it.title.as_str())
        .collect();
    if !stuck.is_empty() {
        return Some(Judgment::new(
            format!("it did not recover after {}", stuck.join(", ")),
            Some("Keep no failed connection or error, and try KMS again soon."),
        ));
    }
    if let Some(silent) = healed().find(|it| it.has_reached() && !is_served(&it.after)) {
        return Some(Judgment::not_observed(format!(
            "after {}, it reported success, but no call of it succeeded",
            silent.title
        )));
    }
    let (ms, title) =
        healed().map(|it| (streak(&it.after)[0].ended_ms - it.ended_ms, &it.title)).max()?;
    Some(match healed().any(Trial::has_reached) {
        true => Judgment::new(
            format!("it works again within {}; the longest wait was after {title}", seconds(ms)),
            None,
        ),
        false => Judgment::not_observed("no fault has reached it"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(began_ms: i64, invocation: &str) -> WatchedCall {
        WatchedCall {
            began_ms,
            ended_ms: Some(began_ms),
            is_injected: true,
            invocation: Some(invocation.into()),
            ..WatchedCall::default()
        }
    }

    fn served(key: &str) -> WatchedCall {
        WatchedCall {
            ended_ms: Some(0),
            succeeded: true,
            region: "b".into(),
            keys: vec![key.into()],
            ..WatchedCall::default()
        }
    }

    fn operation(succeeds: bool, calls: &[WatchedCall]) -> Operation {
        let outcome = if succeeds { Outcome::Succeeded } else { Outcome::Failed(String::new()) };
        Operation { began_ms: 0, ended_ms: 0, outcome, calls: calls.to_vec() }
    }

    #[test]
    fn only_real_retries_with_pauses_pass() {
        let (once, twice) =
            ([operation(true, &[served("k")])], [operation(true, &[served("k"), served("k")])]);
        let grade = |succeeds, second, usual| {
            retries(&[operation(succeeds, &[refused(0, "a"), second])], usual, true).grade
        };
        assert_eq!(grade(false, refused(200, "a"), &twice), Grade::Passed);
        assert_eq!(grade(false, refused(200, "b"), &once), Grade::Passed);
        assert_eq!(grade(false, refused(200, "b"), &twice), Grade::Weakness);
        assert_eq!(grade(false, refused(3, "a"), &once), Grade::Weakness);
        assert_eq!(grade(true, refused(200, "a"), &once), Grade::NotObserved);
    }

    #[test]
    fn a_move_needs_every_key_and_no_relapse() {
        let grade = |outcomes: &[bool], needed: &[&str]| {
            let all: Vec<_> = outcomes.iter().map(|it| operation(*it, &[served("k")])).collect();
            let usual: Vec<_> = needed.iter().map(|it| served(it)).collect();
            moves(&all, &[operation(true, &usual)], "b").grade
        };
        assert_eq!(grade(&[false, true, true, true], &["k"]), Grade::Passed);
        assert_eq!(grade(&[true, false, true, true, true], &["k"]), Grade::Weakness);
        assert_eq!(grade(&[true, true, true], &["k", "cached"]), Grade::NotObserved);
        assert_eq!(grade(&[true, true, true], &["of the first Region"]), Grade::Passed);
    }

    #[test]
    fn another_key_a_cache_and_a_swallowed_refusal_differ() {
        let refused = WatchedCall { succeeded: false, ..served("k") };
        for (calls, grade, words) in [
            (vec![refused.clone(), served("other")], Grade::Passed, "uses other instead"),
            (vec![served("other"), refused.clone()], Grade::Weakness, "swallows"),
            (vec![refused], Grade::Weakness, "swallows"),
            (vec![served("other")], Grade::Weakness, "a cache"),
        ] {
            let judged = disabled(
                &Trial { during: vec![operation(true, &calls); 3], ..Trial::default() },
                "k",
            );
            assert!(judged.grade == grade && judged.seen.contains(words), "{}", judged.seen);
        }
    }

    #[test]
    fn a_rule_that_has_selected_no_call_is_not_observed() {
        let others = [operation(true, &[served("k")])];
        assert_eq!([slow(&others).grade, lost_node(&others).grade], [Grade::NotObserved; 2]);
    }

    #[test]
    fn a_pause_that_the_client_always_needs_is_no_backoff() {
        let usual = [operation(true, &[served("k"), WatchedCall { began_ms: 190, ..served("k") }])];
        let grade = |ms| {
            retries(&[operation(false, &[refused(0, "a"), refused(ms, "a")])], &usual, true).grade
        };
        assert_eq!([200, 400].map(grade), [Grade::NotObserved, Grade::Passed]);
    }

    #[test]
    fn nothing_passes_without_a_call() {
        let silent = vec![operation(true, &[]); 5];
        let trials = [Trial { during: silent.clone(), after: silent.clone(), ..Trial::default() }];
        let all = [
            no_fault(&silent, &[], "a"),
            retries(&silent, &silent, true),
            slow(&silent),
            hang(&silent),
            lost_node(&silent),
            rotation(&silent, 1),
            moves(&silent, &silent, "b"),
            lagging(&silent, &silent, "b"),
            cold_start(&trials[0], &[], None),
            disabled(&trials[0], "k"),
            recovery(&trials).unwrap(),
        ];
        assert!(all.iter().all(|it| it.grade != Grade::Passed));
    }
}
