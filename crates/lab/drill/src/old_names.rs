//! Drills from before version 0.1.0 (`docs/reference/earlier-versions.md`).
//!
//! Some values in a report were renamed, and a report has room for only one text. So the drill's
//! file decides: if it has the old key `lasts`, its report has the old texts.

use super::definition::Drill;
use super::history::{DrillHistory, NO_RESPONSE, SUCCEEDED};
use super::verdict::Verdict;

/// The old and the current name of outcomes.
const OUTCOMES: [(&str, &str); 2] = [("answered", SUCCEEDED), ("no answer", NO_RESPONSE)];

/// The old and the current name of invariants.
const INVARIANTS: [(&str, &str); 6] = [
    ("every step is done", "every step succeeds"),
    ("no answer is wrong", "every ciphertext decrypts to its plaintext"),
    ("no call acts on a key's state that is over", "no call uses an outdated key state"),
    ("every ciphertext opens in the end", "every ciphertext can be decrypted at the end"),
    ("no call is let in or kept out by what is over", "no call uses an outdated principal state"),
    ("Regions agree in the end", "all Regions agree at the end"),
];

/// The old and the current text with which `keyward key deletion status` reports a purged key.
const PURGED: [(&str, &str); 2] =
    [("gone", "deleted from every file"), ("gone from every file", "deleted from every file")];

fn use_current_name(text: &mut String, names: &[(&str, &str)]) {
    if let Some((_, current)) = names.iter().find(|(old, _)| *old == text.as_str()) {
        (*current).clone_into(text);
    }
}

fn use_old_name(text: &mut String, names: &[(&str, &str)]) {
    if let Some((old, _)) = names.iter().find(|(_, current)| *current == text.as_str()) {
        (*old).clone_into(text);
    }
}

/// Replaces an old outcome, in a promise or in the output of a program.
pub fn update_outcome(outcome: &mut String) {
    use_current_name(outcome, &OUTCOMES);
}

/// Notes whether a drill is old, and replaces its old values. `text` is its file.
pub fn update_drill(drill: &mut Drill, text: &str) {
    drill.is_old = text.parse::<toml::Table>().is_ok_and(|file| file.contains_key("lasts"));
    if !drill.is_old {
        return;
    }
    for promise in &mut drill.promise {
        let allowed = promise.allowed_errors.iter_mut().flatten();
        allowed
            .chain(&mut promise.error)
            .chain(&mut promise.all_fail_with)
            .for_each(update_outcome);
    }
    for step in &mut drill.step {
        let Some(run) = step.run.as_mut().map(toml::Spanned::get_mut) else { continue };
        *run = run.replace("../world/", "../regions/");
        if run.starts_with("key deletion status")
            && let Some(expected) = &mut step.expect_stdout
        {
            use_current_name(expected.get_mut(), &PURGED);
        }
    }
}

/// Gives the invariants of an old drill their old names.
pub fn name_invariants(drill: &Drill, verdicts: &mut [Verdict]) {
    for verdict in verdicts.iter_mut().filter(|verdict| drill.is_old && verdict.invariant) {
        use_old_name(&mut verdict.name, &INVARIANTS);
    }
}

/// Returns the JUnit class of invariants.
pub fn invariant_class(drill: &Drill) -> &'static str {
    if drill.is_old { "always" } else { "invariants" }
}

/// Returns a history as CSV, with the old outcomes if the drill is old.
pub fn history_csv(drill: &Drill, history: &DrillHistory) -> String {
    if !drill.is_old {
        return history.csv();
    }
    let mut history = history.clone();
    for call in &mut history.calls {
        use_old_name(&mut call.outcome, &OUTCOMES);
    }
    history.csv()
}
