//! Results as JUnit XML.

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
}

/// Returns a file with one suite.
pub fn suite<'a>(name: &str, cases: impl Iterator<Item = Case<'a>>) -> String {
    let cases = Vec::from_iter(cases);
    let [failures, skipped] = [Outcome::Failed, Outcome::Skipped]
        .map(|kind| cases.iter().filter(|it| it.outcome == kind).count());
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites><testsuite name=\"{}\" \
         tests=\"{}\" failures=\"{failures}\" skipped=\"{skipped}\">\n",
        escape_html(name),
        cases.len()
    );
    for case in cases {
        let [class, name, text] = [case.class, case.name, &case.text].map(escape_html);
        let result = match case.outcome {
            Outcome::Passed => format!("<system-out>{text}</system-out>"),
            Outcome::Failed => format!("<failure message=\"{text}\"/>"),
            Outcome::Skipped => format!("<skipped message=\"{text}\"/>"),
        };
        xml += &format!("<testcase classname=\"{class}\" name=\"{name}\">{result}</testcase>\n");
    }
    xml + "</testsuite></testsuites>\n"
}
