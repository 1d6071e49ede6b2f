use keyward_terminal::Exit;

use super::*;
use crate::history::OUTCOME_UNKNOWN;

const KEY: &str = "mrk-1";
const CLERK: &str = "arn:aws:iam::111122223333:user/clerk";

fn source(kind: SourceKind, region: &str, principal: Option<&str>) -> CallSource {
    CallSource {
        kind,
        name: "a load".to_owned(),
        region: region.to_owned(),
        key: "orders".to_owned(),
        principal: principal.map(str::to_owned),
    }
}

/// Returns a history without calls, for one key in two Regions. Each Region has a load and a final
/// check. One more load is of the principal `clerk`.
fn history() -> DrillHistory {
    let sources = vec![
        source(SourceKind::Load, "us-east-1", None),
        source(SourceKind::Load, "eu-west-1", None),
        source(SourceKind::Load, "us-east-1", Some("clerk")),
        source(SourceKind::Initial, "us-east-1", None),
        source(SourceKind::Final, "us-east-1", None),
        source(SourceKind::Final, "eu-west-1", None),
    ];
    DrillHistory { sources, ..DrillHistory::default() }
}

fn names() -> ResourceNames {
    ResourceNames {
        keys: [(KEY.to_owned(), "orders".to_owned())].into(),
        principals: [(CLERK.to_owned(), "clerk".to_owned())].into(),
        keys_in_stores: BTreeSet::new(),
    }
}

/// Returns a call of a source that took 2 ms.
fn call(source: usize, operation: &'static str, at_ms: u64, outcome: &str) -> CallRecord {
    CallRecord {
        source,
        operation: operation.into(),
        scheduled_us: at_ms * 1000,
        sent_us: at_ms * 1000,
        latency_us: 2000,
        ciphertext_hash: 7,
        value: 70,
        outcome: outcome.to_owned(),
    }
}

/// Returns a successful step in us-east-1 that took 100 ms.
fn step(at_ms: u64, command: &str) -> StepRecord {
    StepRecord {
        began_us: at_ms * 1000,
        ended_us: (at_ms + 100) * 1000,
        name: None,
        region: "us-east-1".to_owned(),
        command: format!("keyward {command}"),
        succeeded: true,
        exit_statuses: vec![Some(0)],
        error_name: None,
        output: String::new(),
    }
}

/// Returns the step with a failure that the drill expected.
fn failed(step: StepRecord, exit: Exit, error_name: Option<&str>) -> StepRecord {
    let error_name = error_name.map(str::to_owned);
    StepRecord { exit_statuses: vec![Some(exit as i32)], error_name, ..step }
}

/// Returns the names of the broken invariants.
fn broken(history: &DrillHistory) -> Vec<String> {
    let verdicts = check_all(history, &names());
    verdicts.into_iter().filter(|verdict| !verdict.held).map(|verdict| verdict.name).collect()
}

const KEY_STATE: &str = "no call uses an outdated key state";

#[test]
fn only_a_key_in_a_store_may_fail_while_it_is_enabled() {
    let mut history = history();
    history.calls = vec![call(0, "Encrypt", 500, "KMSInvalidStateException")];
    assert_eq!(broken(&history), [KEY_STATE]);
    let names = ResourceNames { keys_in_stores: ["orders".to_owned()].into(), ..names() };
    let holds = |history: &DrillHistory| check_all(history, &names).iter().all(|one| one.held);
    assert!(holds(&history));
    // At the end, the store must work again.
    let mut unrecovered = history.clone();
    unrecovered.calls.push(call(4, "Decrypt", 2000, "KMSInvalidStateException"));
    assert!(!holds(&unrecovered));
    history.steps = vec![step(1000, &format!("key disable {KEY} --this-region"))];
    history.calls.push(call(0, "Encrypt", 1200, "succeeded"));
    assert!(!holds(&history));
}

#[test]
fn finds_a_success_after_an_acknowledged_disable() {
    let mut history = history();
    history.steps = vec![step(1000, &format!("key disable {KEY} --all-regions"))];
    history.calls = vec![
        call(0, "Encrypt", 1050, "succeeded"),
        call(0, "Encrypt", 1060, "DisabledException"),
        call(1, "Encrypt", 1200, "DisabledException"),
    ];
    assert!(broken(&history).is_empty(), "during the change, both outcomes are valid");
    let mut late = history.clone();
    late.calls.push(call(1, "Encrypt", 1101, "succeeded"));
    assert_eq!(broken(&late), [KEY_STATE]);
    // The key is enabled again: calls may succeed from the beginning of that change on.
    late.steps.push(step(1050, &format!("key enable {KEY} --all-regions")));
    assert!(broken(&late).is_empty());
    // The key is disabled in one Region only. The other Region continues to use it.
    late.steps = vec![step(1000, &format!("key disable {KEY} --this-region"))];
    late.calls = vec![call(1, "Encrypt", 1200, "succeeded")];
    assert!(broken(&late).is_empty());
    late.calls = vec![call(0, "Encrypt", 1200, "succeeded")];
    assert_eq!(broken(&late), [KEY_STATE]);
    // A failed step may or may not have taken effect.
    late.steps[0].succeeded = false;
    assert!(broken(&late).is_empty());
}

#[test]
fn a_change_that_failed_as_expected_can_take_effect_later_unless_it_was_rejected() {
    let mut history = history();
    let disable = || step(1000, &format!("key disable {KEY} --this-region"));
    history.calls =
        vec![call(0, "Encrypt", 1200, "succeeded"), call(0, "Encrypt", 3000, "DisabledException")];
    history.steps = vec![failed(disable(), Exit::Unknown, Some("DependencyTimeoutException"))];
    assert!(broken(&history).is_empty());
    // The error output has the expected text, but no AWS error name.
    history.steps = vec![failed(disable(), Exit::Failed, None)];
    assert!(broken(&history).is_empty());
    history.steps = vec![failed(disable(), Exit::Rejected, Some("AccessDeniedException"))];
    assert_eq!(broken(&history), [KEY_STATE]);
}

#[test]
fn finds_an_outdated_rejection_and_a_deleted_key_that_works() {
    let mut history = history();
    history.steps = vec![
        step(1000, &format!("key schedule-deletion {KEY} --days 7")),
        step(2000, "dev clock advance 8d"),
    ];
    history.calls = vec![
        call(0, "Encrypt", 1500, "KMSInvalidStateException"),
        call(0, "Encrypt", 2500, "KMSInvalidStateException"),
        call(0, "Encrypt", 3000, "NotFoundException"),
    ];
    assert!(broken(&history).is_empty(), "the Region chooses when it deletes the key");
    let mut early = history.clone();
    early.calls.push(call(0, "Encrypt", 1500, "NotFoundException"));
    assert_eq!(broken(&early), [KEY_STATE]);
    history.calls.push(call(0, "Encrypt", 4000, "succeeded"));
    assert_eq!(broken(&history), [KEY_STATE]);
}

#[test]
fn finds_a_wrong_plaintext_and_a_ciphertext_that_cannot_be_decrypted() {
    let mut history = history();
    history.calls = vec![call(0, "Encrypt", 10, "succeeded"), call(1, "Decrypt", 20, "succeeded")];
    history.calls.push(call(4, "Decrypt", 900, "succeeded"));
    assert!(broken(&history).is_empty());
    let mut wrong = history.clone();
    wrong.calls[1].value = 71;
    assert_eq!(broken(&wrong), ["every ciphertext decrypts to its plaintext"]);
    history.calls.push(call(5, "Decrypt", 900, "InvalidCiphertextException"));
    assert_eq!(broken(&history), ["every ciphertext can be decrypted at the end"]);
    // A disabled key does not decrypt.
    history.calls.pop();
    history.calls.push(call(5, "Decrypt", 900, "DisabledException"));
    history.steps = vec![step(500, &format!("key disable {KEY} --all-regions"))];
    history.calls.retain(|call| call.source != 4);
    assert!(broken(&history).is_empty());
    let verdicts = check_all(&history, &names());
    let is_judged = verdicts.iter().any(|one| one.name.ends_with("can be decrypted at the end"));
    assert!(!is_judged, "nothing was decrypted");
}

#[test]
fn finds_a_call_of_a_disabled_principal() {
    let mut history = history();
    history.steps = vec![step(1000, &format!("principal disable {CLERK}"))];
    history.calls = vec![
        call(2, "Encrypt", 900, "succeeded"),
        call(2, "Encrypt", 1200, "UnrecognizedClientException"),
        call(0, "Encrypt", 1300, "succeeded"),
    ];
    assert!(broken(&history).is_empty());
    history.calls.push(call(2, "Encrypt", 1300, "succeeded"));
    assert_eq!(broken(&history), ["no call uses an outdated principal state"]);
}

#[test]
fn finds_more_calls_than_a_quota_allows() {
    let mut history = history();
    history.steps = vec![step(0, &format!("quota set --principal {CLERK} --limit 10/s --burst 5"))];
    history.calls = (0..5).map(|_| call(2, "Encrypt", 200, "succeeded")).collect();
    // Calls of other principals, and calls before the quota was set, do not count.
    history.calls.extend((0..50).map(|_| call(0, "Encrypt", 200, "succeeded")));
    history.calls.extend((0..50).map(|_| call(2, "Encrypt", 50, "succeeded")));
    assert!(broken(&history).is_empty());
    history.calls.push(call(2, "Encrypt", 200, "succeeded"));
    assert_eq!(broken(&history), ["quotas are never exceeded"]);
    // The quota was removed before these calls.
    history.steps.push(step(150, &format!("quota delete --principal {CLERK}")));
    assert!(broken(&history).is_empty());
}

#[test]
fn an_own_quota_replaces_the_general_one() {
    let mut history = history();
    let general = |at_ms| step(at_ms, "quota set --each-principal --limit 5/s");
    let own = |at_ms, covers: &str| {
        step(at_ms, &format!("quota set --principal {CLERK} --covers {covers} --limit 10/s"))
    };
    let calls = |source, count| vec![call(source, "Encrypt", 400, "succeeded"); count];
    for steps in [vec![general(0), own(200, "all")], vec![own(0, "all"), general(200)]] {
        history.steps = steps;
        history.calls = calls(2, 10);
        assert!(broken(&history).is_empty());
        history.calls = calls(2, 11);
        assert_eq!(broken(&history), ["quotas are never exceeded"]);
        // The general quota still applies to all other principals.
        history.calls = calls(0, 6);
        assert_eq!(broken(&history), ["quotas are never exceeded"]);
    }
    // Quotas for different operations apply together.
    history.steps = vec![general(0), own(200, "symmetric-crypto")];
    history.calls = calls(2, 6);
    assert_eq!(broken(&history), ["quotas are never exceeded"]);
}

#[test]
fn finds_changes_that_are_not_linearizable() {
    let mut history = history();
    history.steps = vec![
        step(0, &format!("key schedule-deletion {KEY} --days 7")),
        step(200, &format!("key cancel-deletion {KEY}")),
        step(400, &format!("key enable {KEY}")),
    ];
    assert!(broken(&history).is_empty());
    history.steps.remove(1);
    assert_eq!(broken(&history), ["changes of keys are linearizable"]);
    let rejected = history.steps.remove(1);
    history.steps.push(failed(rejected, Exit::Rejected, Some("KMSInvalidStateException")));
    assert!(broken(&history).is_empty(), "the change was rejected, which is correct");
}

#[test]
fn finds_lost_changes_and_regions_that_disagree() {
    let change = |days, outcome: &str| CallRecord {
        value: days,
        ..call(3, "EnableKeyRotation", days * 10, outcome)
    };
    let final_read = |source, days| CallRecord {
        value: days,
        ..call(source, "GetKeyRotationStatus", 9000, "succeeded")
    };
    let mut history = history();
    history.sources[3].kind = SourceKind::Changes;
    history.calls = vec![
        change(90, "succeeded"),
        change(91, "succeeded"),
        change(92, OUTCOME_UNKNOWN),
        final_read(4, 91),
        final_read(5, 91),
    ];
    assert!(broken(&history).is_empty());
    history.calls[3].value = 92;
    assert_eq!(
        broken(&history),
        ["all Regions agree at the end"],
        "the unknown change may have taken effect"
    );
    history.calls[3].value = 90;
    history.calls[4].value = 90;
    assert_eq!(broken(&history), ["no acknowledged change is lost"]);
    let lost: Vec<u64> = change_results(&history)[0].lost.iter().map(|call| call.value).collect();
    assert_eq!(lost, [91]);
    // An operator promoted another Region, which can lose changes.
    history.steps = vec![step(1000, "region promote --lost us-east-1")];
    assert!(broken(&history).is_empty());
}

#[test]
fn the_health_check_may_disagree_with_the_callers_only_briefly() {
    use keyward_commands::Health::{Degraded, Healthy, NotServing};
    let holds = |outcome: &str, seconds: u64, health| {
        let check = |second: u64| crate::history::HealthSample {
            at_us: second * 1_000_000,
            region: "us-east-1".to_owned(),
            health: Some(health),
            reason: None,
        };
        let calls = (0..seconds).map(|second| call(0, "Encrypt", second * 1000, outcome)).collect();
        let history =
            DrillHistory { calls, checks: (0..seconds).map(check).collect(), ..history() };
        health::check_health(&history, &names()).unwrap().held
    };
    let failure = "KeyUnavailableException";
    assert!(!holds(failure, 15, Healthy) && !holds(SUCCEEDED, 15, NotServing));
    assert!(holds(failure, 9, Healthy) && holds(SUCCEEDED, 9, NotServing));
    assert!(holds(failure, 15, Degraded) && holds("DisabledException", 15, Healthy));
}
