//! Results as JUnit XML.

use std::time::Duration;

use crate::plot::escape_html;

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

/// Returns a text for XML: without a terminal's colours, and without the characters that XML forbids.
fn escape_xml(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| {
        let end = part.trim_start_matches(|it: char| it.is_ascii_digit() || it == ';');
        end.strip_prefix(|it: char| it.is_ascii_alphabetic()).unwrap_or(end)
    });
    let is_forbidden =
        |it| matches!(it, '\0'..' ' | '\u{fffe}' | '\u{ffff}') && !"\t\n".contains(it);
    let plain =
        [first].into_iter().chain(rest).collect::<String>().replace(is_forbidden, "\u{fffd}");
    escape_html(&plain).replace('\n', "&#10;")
}

/// Returns a file with one suite. Its cases may have run at the same time.
pub fn suite<'a>(name: &str, took: Duration, cases: impl Iterator<Item = Case<'a>>) -> String {
    let cases = Vec::from_iter(cases);
    let [failures, skipped] = [Outcome::Failed, Outcome::Skipped]
        .map(|kind| cases.iter().filter(|it| it.outcome == kind).count());
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites><testsuite name=\"{}\" \
         tests=\"{}\" failures=\"{failures}\" skipped=\"{skipped}\" time=\"{:.3}\">\n",
        escape_xml(name),
        cases.len(),
        took.as_secs_f64()
    );
    for case in cases {
        let [class, name, text] = [case.class, case.name, &case.text].map(escape_xml);
        let result = match case.outcome {
            Outcome::Passed => format!("<system-out>{text}</system-out>"),
            Outcome::Failed => format!("<failure message=\"{text}\"/>"),
            Outcome::Skipped => format!("<skipped message=\"{text}\"/>"),
        };
        let time = case.took.as_secs_f64();
        xml += &format!(
            "<testcase classname=\"{class}\" name=\"{name}\" time=\"{time:.3}\">{result}</testcase>\n"
        );
    }
    xml + "</testsuite></testsuites>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_character_becomes_one_that_xml_allows() {
        assert_eq!(escape_xml("\u{1b}[1;31m<a>\u{1b}[0m\n"), "&lt;a&gt;&#10;");
        let all: String = ('\0'..=char::MAX).collect();
        let is_allowed =
            |it| matches!(it, '\t' | ' '..='\u{fffd}' | '\u{10000}'..) && !"<\"".contains(it);
        assert!(escape_xml(&all).chars().all(is_allowed));
    }
}
