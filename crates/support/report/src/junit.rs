//! Results as JUnit XML.

use std::time::Duration;

use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

/// The result of a case.
#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
}

/// One check, with a text that says what was seen.
#[allow(missing_docs)]
pub struct Case<'a> {
    pub class: &'a str,
    pub name: &'a str,
    pub outcome: Outcome,
    pub text: String,
    pub took: Duration,
}

/// Replaces the two characters that XML forbids, and that `quick_junit` does not remove.
fn allowed(text: &str) -> String {
    text.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}

fn test_case(case: Case<'_>) -> TestCase {
    let [class, name, text] = [case.class, case.name, &case.text].map(allowed);
    let status = match case.outcome {
        Outcome::Passed => TestCaseStatus::success(),
        Outcome::Failed => TestCaseStatus::non_success(NonSuccessKind::Failure),
        Outcome::Skipped => TestCaseStatus::skipped(),
    };
    let mut test = TestCase::new(name, status);
    test.set_classname(class).set_time(case.took);
    if case.outcome == Outcome::Passed {
        test.set_system_out(text);
    } else {
        test.status.set_message(text);
    }
    test
}

/// Returns a file with one suite. Its cases may have run at the same time.
pub fn suite<'a>(name: &str, took: Duration, cases: impl Iterator<Item = Case<'a>>) -> String {
    let mut suite = TestSuite::new(allowed(name));
    suite.set_time(took).add_test_cases(cases.map(test_case));
    Report::unnamed().add_test_suite(suite).to_string().expect("memory takes a report")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(outcome: Outcome, text: &str) -> String {
        let took = Duration::from_millis(1500);
        let case = Case { class: "c", name: "n", outcome, text: text.to_owned(), took };
        suite("s", took, [case].into_iter())
    }

    #[test]
    fn each_outcome_is_counted_and_has_its_text() {
        for (outcome, counts, element) in [
            (Outcome::Passed, [0, 0], "<system-out>seen</system-out>"),
            (Outcome::Failed, [0, 1], "<failure message=\"seen\"/>"),
            (Outcome::Skipped, [1, 0], "<skipped message=\"seen\"/>"),
        ] {
            let (xml, [skipped, failures]) = (file(outcome, "seen"), counts);
            let counts = format!("skipped=\"{skipped}\" errors=\"0\" failures=\"{failures}\"");
            let case = "<testcase name=\"n\" classname=\"c\" time=\"1.500\">";
            assert!([&counts, case, element].iter().all(|part| xml.contains(part)), "{xml}");
        }
    }

    #[test]
    fn every_character_becomes_one_that_xml_allows() {
        let coloured = file(Outcome::Failed, "\u{1b}[1;31m<a>\u{1b}[0m\n");
        assert!(coloured.contains("message=\"&lt;a&gt;&#10;\""), "{coloured}");
        let xml = file(Outcome::Failed, &String::from_iter('\0'..=char::MAX));
        let (_, rest) = xml.split_once("message=\"").unwrap();
        let (message, _) = rest.rsplit_once('"').unwrap();
        let is_allowed =
            |it| matches!(it, '\t' | ' '..='\u{fffd}' | '\u{10000}'..) && !"<\"".contains(it);
        assert!(message.ends_with(char::MAX) && message.chars().all(is_allowed));
    }
}
