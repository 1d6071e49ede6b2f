//! Checks repeated changes: which of the acknowledged ones are lost, and whether all Regions agree.

use std::collections::BTreeSet;

use keyward_check::{History, OperationOutcome};

use super::verdict;
use crate::change_generator::OPERATION;
use crate::effect::{Effect, effect_of};
use crate::history::{
    CallRecord, CallSource, DrillHistory, OUTCOME_UNKNOWN, SUCCEEDED, SourceKind,
};
use crate::verdict::Verdict;

/// The result of one `[[changes]]` of a drill.
pub struct ChangeResult<'a> {
    pub source: &'a CallSource,
    /// The acknowledged changes.
    pub acknowledged: Vec<&'a CallRecord>,
    /// The final read in the Region of the changes. `None` if it failed.
    pub final_value: Option<&'a CallRecord>,
    /// The acknowledged changes that the final value does not include.
    pub lost: Vec<&'a CallRecord>,
}

/// Returns the result of each `[[changes]]`.
pub fn change_results(history: &DrillHistory) -> Vec<ChangeResult<'_>> {
    let calls_of = |number: usize| history.calls.iter().filter(move |call| call.source == number);
    let sources = history.sources.iter().enumerate();
    let changes = sources.filter(|(_, source)| source.kind == SourceKind::Changes);
    changes
        .map(|(number, source)| {
            let final_source = history.sources.iter().position(|other| {
                other.kind == SourceKind::Final
                    && other.key == source.key
                    && other.region == source.region
            });
            let final_value = final_source.and_then(|number| {
                calls_of(number).find(|call| call.operation == "GetKeyRotationStatus")
            });
            let final_value = final_value.filter(|call| call.succeeded());
            let acknowledged: Vec<&CallRecord> =
                calls_of(number).filter(|call| call.succeeded()).collect();
            // Each change sets a higher value than the one before.
            let last = final_value.map_or(0, |call| call.value);
            let lost = acknowledged.iter().filter(|call| call.value > last).copied().collect();
            ChangeResult { source, acknowledged, final_value, lost }
        })
        .collect()
}

/// No acknowledged change is lost, unless an operator recovered a Region without it. All Regions
/// agree on the final value.
pub fn check_changes(history: &DrillHistory) -> Vec<Verdict> {
    let results = change_results(history);
    if results.is_empty() {
        return Vec::new();
    }
    let can_lose_changes =
        history.steps.iter().any(|step| matches!(effect_of(step), Effect::Recovery { .. }));
    let mut violations = Vec::new();
    for result in results.iter().filter(|_| !can_lose_changes) {
        let mut writes = History::new(0);
        let calls = history.calls_of(|source| source == result.source);
        for call in calls.into_iter().filter(|call| call.operation == OPERATION) {
            let write = writes.begin(call.value, call.sent_us);
            writes.ended(
                write,
                match call.outcome.as_str() {
                    SUCCEEDED => OperationOutcome::Acknowledged(call.ended_us()),
                    OUTCOME_UNKNOWN => OperationOutcome::Unknown,
                    _ => OperationOutcome::Rejected,
                },
            );
        }
        let name = &result.source.name;
        match result.final_value {
            None => violations.push(format!("{name}: the final value could not be read")),
            Some(read) => {
                let checked = writes.check_read(&read.value, read.sent_us, read.ended_us());
                let error = checked.err();
                violations.extend(error.map(|e| format!("{name}: {e} (days, microseconds)")));
            }
        }
    }
    let acknowledged: usize = results.iter().map(|result| result.acknowledged.len()).sum();
    let lost: usize = results.iter().map(|result| result.lost.len()).sum();
    let measured = match can_lose_changes {
        true => format!(
            "{lost} of {acknowledged} were lost, which is allowed: an operator recovered without them"
        ),
        false => format!("none of {acknowledged} was lost"),
    };
    let name = "no acknowledged change is lost";
    let promised = "only a promotion, a recovery or a restore can lose acknowledged changes";
    vec![verdict(name, promised, &measured, &violations), check_agreement(history, &results)]
}

fn check_agreement(history: &DrillHistory, results: &[ChangeResult<'_>]) -> Verdict {
    let mut violations = Vec::new();
    for result in results {
        let calls = history
            .calls_of(|source| source.kind == SourceKind::Final && source.key == result.source.key);
        let reads = calls.into_iter().filter(|call| call.operation == "GetKeyRotationStatus");
        let values: BTreeSet<String> = reads
            .map(|call| match call.succeeded() {
                true => format!("{} days", call.value),
                false => call.outcome.clone(),
            })
            .collect();
        if values.len() > 1 {
            let values: Vec<String> = values.into_iter().collect();
            violations.push(format!("{}: {}", result.source.key, values.join(", ")));
        }
    }
    let promised = "all Regions of a key have the same rotation period";
    verdict("all Regions agree at the end", promised, "they do", &violations)
}
