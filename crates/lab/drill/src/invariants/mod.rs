//! The invariants that every drill checks, whatever it promises. The checkers are those of the
//! simulator (`crates/lab/check`).

mod health;
mod lost_changes;
mod quotas;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_check::key::{KeyAction, KeyModel, KeyOperation, KeyResponse};
use keyward_check::linearizability::Operations;
use keyward_check::{History, ObservedKeyState, OperationOutcome};

use super::effect::{Effect, ResourceNames, effect_of, outcome_of};
use super::history::{CallRecord, CallSource, DrillHistory, SUCCEEDED, SourceKind, StepRecord};
use super::verdict::Verdict;

pub use lost_changes::{ChangeResult, change_results};

/// The most examples in the verdict on a broken invariant.
const EXAMPLES_MAX: usize = 3;

/// The name of a key or principal, and a Region.
type NameInRegion = (String, String);

/// Checks all invariants.
pub fn check_all(history: &DrillHistory, names: &ResourceNames) -> Vec<Verdict> {
    let mut verdicts = vec![check_plaintexts(history)];
    verdicts.extend(check_final_decrypts(history, names));
    verdicts.push(check_key_states(history, names));
    verdicts.extend(check_principal_states(history, names));
    verdicts.extend(check_linearizability(history, names));
    verdicts.extend(quotas::check_quotas(history, names));
    verdicts.extend(lost_changes::check_changes(history));
    verdicts.extend(health::check_health(history, names));
    verdicts
}

/// Returns the verdict on an invariant. `violations` describes each violation. `measured` is the
/// result if there is none.
pub fn verdict(name: &str, promised: &str, measured: &str, violations: &[String]) -> Verdict {
    let measured = match violations {
        [] => measured.to_owned(),
        some => {
            let examples = some[..some.len().min(EXAMPLES_MAX)].join("; ");
            format!("{} violations: {examples}", some.len())
        }
    };
    Verdict::invariant(name, promised, violations.is_empty(), measured)
}

fn seconds(us: u64) -> String {
    super::verdict::seconds(Duration::from_micros(us))
}

/// Returns the Encrypt, Decrypt and GenerateDataKey calls of the drill itself. Separate programs
/// report only their own operations, not their calls.
fn cryptographic_calls(history: &DrillHistory) -> impl Iterator<Item = (&CallRecord, &CallSource)> {
    let source = |call: &'_ CallRecord| history.sources.get(call.source);
    let calls = history.calls.iter().filter_map(move |call| Some((call, source(call)?)));
    calls.filter(|(call, source)| {
        matches!(source.kind, SourceKind::Load | SourceKind::Final | SourceKind::Initial)
            && matches!(&*call.operation, "Encrypt" | "Decrypt" | "GenerateDataKey")
    })
}

/// Every Decrypt returns the plaintext that was encrypted, in every Region.
fn check_plaintexts(history: &DrillHistory) -> Verdict {
    let succeeded = || cryptographic_calls(history).filter(|(call, _)| call.succeeded());
    let plaintexts: BTreeMap<u64, u64> = succeeded()
        .filter(|(call, _)| call.operation != "Decrypt")
        .map(|(call, _)| (call.ciphertext_hash, call.value))
        .collect();
    let (mut decrypted, mut violations) = (0, Vec::new());
    for (call, source) in succeeded().filter(|(call, _)| call.operation == "Decrypt") {
        decrypted += 1;
        if plaintexts.get(&call.ciphertext_hash) != Some(&call.value) {
            violations.push(format!(
                "ciphertext {:016x} decrypted to another plaintext in {} at {} s",
                call.ciphertext_hash,
                source.region,
                seconds(call.sent_us)
            ));
        }
    }
    let measured = format!("{decrypted} decryptions of {} ciphertexts did", plaintexts.len());
    verdict(
        "every ciphertext decrypts to its plaintext",
        "Decrypt returns the plaintext that was encrypted, in every Region",
        &measured,
        &violations,
    )
}

/// Returns the state of a key that the outcome of a call shows.
fn observed_state(outcome: &str) -> Option<ObservedKeyState> {
    match outcome {
        SUCCEEDED => Some(ObservedKeyState::Enabled),
        "DisabledException" => Some(ObservedKeyState::Disabled),
        "KMSInvalidStateException" => Some(ObservedKeyState::Pending),
        "NotFoundException" => Some(ObservedKeyState::Absent),
        _ => None,
    }
}

/// The changes of each key's state, by key and Region.
type KeyStates = BTreeMap<NameInRegion, History<ObservedKeyState>>;

fn key_states(history: &DrillHistory, names: &ResourceNames) -> KeyStates {
    let keys = history.sources.iter().map(|s| (s.key.clone(), s.region.clone()));
    let mut states: KeyStates =
        keys.map(|key| (key, History::new(ObservedKeyState::Enabled))).collect();
    for step in &history.steps {
        let outcome = outcome_of(step);
        for (key, action) in key_actions(step, history, names) {
            let state = match action {
                KeyAction::Enable => ObservedKeyState::Enabled,
                KeyAction::Disable | KeyAction::Cancel => ObservedKeyState::Disabled,
                KeyAction::Schedule => ObservedKeyState::Pending,
                KeyAction::Delete => ObservedKeyState::Absent,
                KeyAction::Describe | KeyAction::Rotate | KeyAction::Show => continue,
            };
            let Some(writes) = states.get_mut(&key) else { continue };
            let is_deletion = action == KeyAction::Delete;
            // A Region deletes only keys whose deletion is scheduled.
            if is_deletion && writes.last_acknowledged() != Some(&ObservedKeyState::Pending) {
                continue;
            }
            let write = writes.begin(state, step.began_us);
            // The Region chooses when it deletes the key.
            let outcome = if is_deletion { OperationOutcome::Unknown } else { outcome };
            writes.ended(write, outcome);
        }
        if let Effect::Recovery { region: Some(region) } = effect_of(step) {
            allow_earlier_states(&mut states, &region, step.began_us);
        }
    }
    states
}

/// A recovered or restored Region may have lost changes. So each of its keys can be in any earlier
/// state.
fn allow_earlier_states(states: &mut KeyStates, region: &str, at_us: u64) {
    for (_, writes) in states.iter_mut().filter(|((_, at), _)| at == region) {
        for state in
            [ObservedKeyState::Enabled, ObservedKeyState::Disabled, ObservedKeyState::Pending]
        {
            writes.begin(state, at_us);
        }
    }
}

/// Returns the actions of a step on keys, by key and Region.
fn key_actions(
    step: &StepRecord,
    history: &DrillHistory,
    names: &ResourceNames,
) -> Vec<(NameInRegion, KeyAction)> {
    let keys: BTreeSet<NameInRegion> =
        history.sources.iter().map(|s| (s.key.clone(), s.region.clone())).collect();
    let is_in_region = |region: &String| *region == step.region;
    match effect_of(step) {
        Effect::Key { id, action, all_regions } => {
            let Some(name) = names.keys.get(&id) else { return Vec::new() };
            let is_affected =
                |(key, region): &NameInRegion| key == name && (all_regions || is_in_region(region));
            let mut affected = Vec::from_iter(keys.into_iter().filter(is_affected));
            // Among several Regions, the command skips those in which no deletion is scheduled.
            if action == KeyAction::Cancel && affected.len() > 1 {
                affected.retain(|(_, region)| is_scheduled(history, (&id, region), step.began_us));
            }
            affected.into_iter().map(|key| (key, action)).collect()
        }
        Effect::ClockAdvance => {
            let in_region = keys.into_iter().filter(|(_, region)| is_in_region(region));
            in_region.map(|key| (key, KeyAction::Delete)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether the steps before a time have left a key's deletion scheduled in a Region.
fn is_scheduled(history: &DrillHistory, (key, region): (&str, &str), at_us: u64) -> bool {
    let earlier = history.steps.iter().filter(|it| it.began_us < at_us && it.error_name.is_none());
    let last = earlier.rev().find_map(|step| match effect_of(step) {
        Effect::Key {
            id,
            action: action @ (KeyAction::Schedule | KeyAction::Cancel),
            all_regions,
        } if id == key && (all_regions || step.region == region) => Some(action),
        _ => None,
    });
    last == Some(KeyAction::Schedule)
}

/// No call acts on a key state that had changed before the call began.
fn check_key_states(history: &DrillHistory, names: &ResourceNames) -> Verdict {
    let states = key_states(history, names);
    let (mut checked, mut violations) = (0, Vec::new());
    for (call, source) in cryptographic_calls(history) {
        let key = (source.key.clone(), source.region.clone());
        let (Some(state), Some(writes)) = (observed_state(&call.outcome), states.get(&key)) else {
            continue;
        };
        // A store that fails gives the same error as a key that is pending deletion.
        if state == ObservedKeyState::Pending && names.keys_in_stores.contains(&source.key) {
            continue;
        }
        checked += 1;
        if let Err(error) = writes.check_read(&state, call.sent_us, call.ended_us()) {
            violations.push(format!("{} in {}: {error} (microseconds)", source.key, source.region));
        }
    }
    verdict(
        "no call uses an outdated key state",
        "a call that begins after an acknowledged change uses the state after that change",
        &format!("{checked} calls did"),
        &violations,
    )
}

/// At the end, every ciphertext can be decrypted if its key is enabled. There is no verdict if
/// no ciphertext has an enabled key.
fn check_final_decrypts(history: &DrillHistory, names: &ResourceNames) -> Option<Verdict> {
    let states = key_states(history, names);
    let (mut decrypted, mut rejected, mut violations) = (0, 0, Vec::new());
    let calls = cryptographic_calls(history);
    for (call, source) in calls.filter(|(_, source)| source.kind == SourceKind::Final) {
        let key = (source.key.clone(), source.region.clone());
        let is_enabled = states.get(&key).is_some_and(|writes| {
            writes.is_certain() && writes.last_acknowledged() == Some(&ObservedKeyState::Enabled)
        });
        match (call.succeeded(), is_enabled) {
            (true, _) => decrypted += 1,
            (false, false) => rejected += 1,
            (false, true) => violations.push(format!(
                "ciphertext {:016x} in {}: {}",
                call.ciphertext_hash, source.region, call.outcome
            )),
        }
    }
    if decrypted == 0 && violations.is_empty() {
        return None;
    }
    let measured = match rejected {
        0 => format!("all {decrypted} ciphertexts were decrypted"),
        _ => format!(
            "{decrypted} ciphertexts were decrypted; the keys of {rejected} others are not enabled"
        ),
    };
    Some(verdict(
        "every ciphertext can be decrypted at the end",
        "every Region that has the key enabled can decrypt",
        &measured,
        &violations,
    ))
}

/// No call is accepted or rejected by a principal state that had changed before the call began.
fn check_principal_states(history: &DrillHistory, names: &ResourceNames) -> Option<Verdict> {
    let principals =
        history.sources.iter().filter_map(|s| Some((s.principal.clone()?, s.region.clone())));
    let mut enabled: BTreeMap<NameInRegion, History<bool>> =
        principals.map(|principal| (principal, History::new(true))).collect();
    for step in &history.steps {
        let Effect::Principal { arn, enabled: value, all_regions } = effect_of(step) else {
            continue;
        };
        let Some(name) = names.principals.get(&arn) else { continue };
        for ((_, region), writes) in enabled.iter_mut().filter(|((who, _), _)| who == name) {
            let write = writes.begin(value, step.began_us);
            // Without --all-regions, the change reaches other Regions at an unknown time.
            let is_awaited = all_regions || *region == step.region;
            let outcome = if is_awaited { outcome_of(step) } else { OperationOutcome::Unknown };
            writes.ended(write, outcome);
        }
    }
    if enabled.is_empty() {
        return None;
    }
    let (mut checked, mut violations) = (0, Vec::new());
    for (call, source) in cryptographic_calls(history) {
        let Some(principal) = &source.principal else { continue };
        let was_accepted = match call.outcome.as_str() {
            "UnrecognizedClientException" => false,
            outcome if observed_state(outcome).is_some() => true,
            _ => continue,
        };
        let name = (principal.clone(), source.region.clone());
        let Some(writes) = enabled.get(&name) else { continue };
        checked += 1;
        if let Err(error) = writes.check_read(&was_accepted, call.sent_us, call.ended_us()) {
            violations.push(format!(
                "{principal} in {}: {error} (whether enabled, microseconds)",
                source.region
            ));
        }
    }
    Some(verdict(
        "no call uses an outdated principal state",
        "a call that begins after a principal was disabled or enabled is rejected or accepted",
        &format!("{checked} calls were"),
        &violations,
    ))
}

/// The changes of each key could have happened one after the other, with the outcomes that the
/// operators received.
fn check_linearizability(history: &DrillHistory, names: &ResourceNames) -> Option<Verdict> {
    let mut by_key: BTreeMap<NameInRegion, Operations<KeyOperation>> = BTreeMap::new();
    let (mut changes, mut recovered) = (0, BTreeSet::new());
    for step in &history.steps {
        if let Effect::Recovery { region: Some(region) } = effect_of(step) {
            recovered.insert(region);
        }
        for (key, action) in key_actions(step, history, names) {
            let outcome = outcome_of(step);
            let response = match step.error_name.as_deref() {
                // An operation with an unknown outcome counts as successful.
                _ if outcome == OperationOutcome::Unknown => KeyResponse::Done,
                Some("KMSInvalidStateException") if action == KeyAction::Cancel => {
                    KeyResponse::NotPending
                }
                Some(error) => observed_state(error).map_or(KeyResponse::Done, KeyResponse::Was),
                None => KeyResponse::Done,
            };
            let outcome = match (action, response, outcome) {
                (KeyAction::Delete, ..) => OperationOutcome::Unknown,
                // The rejection shows the key's state, so it counts as a read.
                (_, KeyResponse::Was(_) | KeyResponse::NotPending, OperationOutcome::Rejected) => {
                    OperationOutcome::Acknowledged(step.ended_us)
                }
                (_, _, outcome) => outcome,
            };
            changes += 1;
            let operations = by_key.entry(key).or_default();
            let operation = KeyOperation(action, response);
            let number = operations.begin(operation, step.began_us);
            operations.ended(number, operation, outcome);
        }
    }
    let violation = |((key, region), operations): (&NameInRegion, &Operations<KeyOperation>)| {
        let (operation, began, _) =
            operations.check::<KeyModel>(ObservedKeyState::Enabled).err()?;
        Some(format!("{operation:?} of {key} in {region}, begun at {} s", seconds(began)))
    };
    // A recovered Region may have lost some of the changes.
    let complete = by_key.iter().filter(|((_, region), _)| !recovered.contains(region));
    let violations: Vec<String> = complete.filter_map(violation).collect();
    (changes > 0).then(|| {
        verdict(
            "changes of keys are linearizable",
            "they could have happened one after the other, with the outcomes that operators received",
            &format!("all {changes} changes could"),
            &violations,
        )
    })
}
