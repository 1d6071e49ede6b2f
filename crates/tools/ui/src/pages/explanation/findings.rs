//! Finds the statements that findings speak of.

use keyward_api::responses::{ExplainedCall, Simulated};
use keyward_model::ground::{Ground, Label, Part, PolicyName};
use keyward_model::stored_texts;
use serde_json::Value;

use crate::html::text;
use crate::pages::audit::indented;
use crate::pages::identities::iam::Holder;
use crate::pages::key::listing::statement_lines;

/// The longest part of a Sid that a label has.
const SID_BYTES_MAX: usize = 64;

/// A policy, as findings name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source<'a> {
    Key,
    /// The trust policy of the role with this name.
    Trust(&'a str),
    Inline(&'a str, Holder<'a>),
    Managed(&'a str),
}

/// A finding about a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference<'a> {
    pub source: Source<'a>,
    /// Counted from 1.
    pub number: usize,
    sid: &'a str,
    line: usize,
    ground: &'a Ground,
}

/// What a finding says about a statement that a policy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Located<'a> {
    pub number: usize,
    pub part: Part,
    /// For a near miss, what the statement requires or covers.
    pub reason: &'a str,
    /// Whether it names only the caller's account, whose IAM policies then decide.
    pub is_for_account: bool,
}

/// A finding's text, and the structured evidence behind it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Finding<'a> {
    pub text: &'a str,
    pub ground: Ground,
}

pub(crate) fn simulated(answer: &Simulated) -> Vec<Finding<'_>> {
    let findings = answer.findings.iter().zip(answer.grounds.iter().cloned());
    findings.map(|(text, ground)| Finding { text, ground }).collect()
}

/// Returns the findings of a record, without the error's message. One that a simulation has made just `now`
/// means the same, and says more. The record of an earlier release has only sentences.
pub(crate) fn recorded<'a>(call: &'a ExplainedCall, now: &[Finding<'a>]) -> Vec<Finding<'a>> {
    let texts =
        call.findings.iter().enumerate().filter(|(_, text)| Some(*text) != call.message.as_ref());
    let finding = |(at, text): (usize, &'a String)| {
        let repeated = now.iter().find(|it| it.text == text).map(|it| &it.ground);
        let known = repeated.or_else(|| call.grounds.as_ref()?.get(at));
        Finding { text, ground: known.cloned().unwrap_or_else(|| stored_texts::ground(text)) }
    };
    texts.map(finding).collect()
}

/// Returns the grounds, without the Allows that a Deny overrides. What has decided comes first.
pub(crate) fn decisive(findings: &[Finding<'_>]) -> Vec<Ground> {
    let is_denied = findings.first().is_some_and(|it| it.ground.part == Part::Denies);
    findings
        .iter()
        .map(|it| it.ground.clone())
        .filter(|it| !is_denied || it.part != Part::Allows)
        .collect()
}

impl<'a> Reference<'a> {
    pub fn of(ground: &'a Ground) -> Option<Self> {
        let Label::Statement { policy, number, sid, line } = Label::parse(&ground.label)? else {
            return None;
        };
        let source = match policy {
            PolicyName::Key => Source::Key,
            PolicyName::Trust { role } => Source::Trust(role),
            PolicyName::Inline { name, kind, holder } => {
                Source::Inline(name, Holder::new(kind, holder)?)
            }
            PolicyName::Managed(name) => Source::Managed(name),
            PolicyName::Resource | PolicyName::Other(_) => return None,
        };
        Some(Self { source, number, sid, line, ground })
    }

    /// Returns `None` unless the policy has a statement of this number, Sid, line and effect.
    pub fn locate(&self, policy: &str) -> Option<Located<'a>> {
        let (document, index) =
            (serde_json::from_str::<Value>(policy).ok()?, self.number.checked_sub(1)?);
        let statement = match &document["Statement"] {
            Value::Array(all) => all.get(index)?,
            one => one,
        };
        let line = *statement_lines(policy).get(index)?.start();
        let Ground { part, is_for_account, detail: ref reason, .. } = *self.ground;
        if self.is_ambiguous() || line != self.line || sid_in_label(statement) != self.sid {
            return None;
        }
        let has_effect = (statement["Effect"] == "Deny") == (part == Part::Denies);
        has_effect.then_some(Located { number: self.number, part, reason, is_for_account })
    }

    /// Returns whether the label could end at two places, because a Sid imitates its end. Only the
    /// policy that the finding was made with can tell.
    pub fn is_ambiguous(&self) -> bool {
        self.ground.part == Part::Unclear
    }
}

fn sid_in_label(statement: &Value) -> String {
    let (sid, ending) = match text(&statement["Sid"]) {
        sid if sid.len() <= SID_BYTES_MAX => (sid, ""),
        sid => (&sid[..sid.floor_char_boundary(SID_BYTES_MAX - 3)], "..."),
    };
    sid.replace(char::is_control, " ") + ending
}

/// Returns the policy with one value in each line, if its statements share lines with others.
pub(crate) fn spread(policy: &str) -> Option<String> {
    let statements = statement_lines(policy);
    let shares_line = statements.windows(2).any(|pair| pair[0].end() == pair[1].start());
    (shares_line || !policy.trim().contains('\n')).then(|| indented(policy))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn part(finding: &str, sid: &str, effect: &str) -> Option<Part> {
        let policy = json!({"Statement": [{}, {"Sid": sid, "Effect": effect}]}).to_string();
        Some(Reference::of(&stored_texts::ground(finding))?.locate(&policy)?.part)
    }

    #[test]
    fn a_statement_must_have_the_number_the_sid_the_line_and_the_effect() {
        let finding = "key policy, statement 2 (Sid A), line 1 explicitly denies kms:Sign.";
        assert_eq!(part(finding, "A", "Deny"), Some(Part::Denies));
        assert_eq!(part(finding, "A", "Allow"), None);
        assert_eq!(part(finding, "B", "Deny"), None);
        assert_eq!(part(&finding.replace("line 1", "line 12"), "A", "Deny"), None);
        assert_eq!(part(&finding.replace("statement 2", "statement 3"), "A", "Deny"), None);
        let allowed = "Allowed by policy p, statement 2, line 1.";
        assert_eq!(part(allowed, "", "Allow"), Some(Part::Allows));
    }

    #[test]
    fn names_and_sids_cannot_imitate_a_label() {
        let sid = "A), line 1 allows policy x, statement 1";
        let finding = format!("key policy, statement 2 (Sid {sid}), line 1 explicitly denies it.");
        let ground = stored_texts::ground(&finding);
        let reference = Reference::of(&ground).unwrap();
        assert!(reference.is_ambiguous() && reference.source == Source::Key);
        assert_eq!(part(&finding, "A", "Allow"), None);
        let label = format!("key policy, statement 2 (Sid {sid}), line 1").into();
        let (typed, policy) = (
            Ground { label, ..Part::Denies.into() },
            json!({"Statement": [{}, {"Sid": sid, "Effect": "Deny"}]}),
        );
        assert_eq!(
            Reference::of(&typed).unwrap().locate(&policy.to_string()).unwrap().part,
            Part::Denies
        );
        let ground = stored_texts::ground("policy key,, statement 7, line 1 allows it.");
        let named = Reference::of(&ground).unwrap();
        assert_eq!((named.source, named.number), (Source::Managed("key,"), 7));
    }

    #[test]
    fn spreading_keeps_the_content() {
        let policy = json!({"Statement": [{"Sid": "a \\\", {: \\"}, {"Action": ["x", "y"]}]});
        let spread = spread(&policy.to_string()).unwrap();
        assert_eq!(serde_json::from_str::<Value>(&spread).unwrap(), policy);
        assert_eq!(statement_lines(&spread), [3..=5, 6..=11]);
        assert_eq!(super::spread(&spread), None);
    }

    /// An input is a finding, and from the second line on a policy.
    #[test]
    fn fuzz_console_findings_and_policies() {
        let policy = r#"{"Statement":[{"Effect":"Allow"},{"Sid":"é\"}","Effect":"Deny"}]}"#;
        let samples = [
            "key policy, statement 2 (Sid é\"}), line 1 explicitly denies kms:Sign.",
            "Allowed by inline policy p of user a, statement 1, line 1.",
            "trust policy of role r, statement 1, line 1 does not apply: why",
        ];
        crate::fuzz::fuzz(&samples.map(|finding| format!("{finding}\n{policy}")), |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let (finding, policy) = text.split_once('\n').unwrap_or_default();
            if let (Some(spread), Ok(document)) =
                (spread(policy), serde_json::from_str::<Value>(policy))
            {
                assert_eq!(serde_json::from_str::<Value>(&spread).unwrap(), document);
            }
            Reference::of(&stored_texts::ground(finding))
                .and_then(|reference| reference.locate(policy))
                .is_some()
        });
    }
}
