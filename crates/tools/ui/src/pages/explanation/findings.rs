//! Finds the statements that findings speak of.
//!
//! A finding about a statement begins with its label: `key policy, statement 2 (Sid A), line 9`.
//! The names of policies and identities have no spaces, so the policy and the number are certain. A
//! Sid can have any text. So it is never parsed: the label is built from the policy, and compared.

use serde_json::Value;

use crate::html::{items, text};
use crate::pages::audit::indented;
use crate::pages::identities::iam::Holder;
use crate::pages::key::listing::statement_lines;

/// The longest part of a Sid that a label has.
const SID_BYTES_MAX: usize = 64;

/// A policy, as findings name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source<'a> {
    Key,
    /// With the name of the role.
    Trust(&'a str),
    Inline(&'a str, Holder<'a>),
    Managed(&'a str),
}

/// What a statement has done to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Allows,
    Denies,
    /// An Allow that differs from the call in one element.
    Misses,
}

/// A finding about a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reference<'a> {
    pub source: Source<'a>,
    /// Counted from 1.
    pub number: usize,
    /// What follows the number.
    rest: &'a str,
    /// Whether the finding is `Allowed by LABEL.`
    is_only_label: bool,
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

/// Returns the findings of an explanation or a simulation, without the error's message.
pub(crate) fn findings_of(response: &Value) -> Vec<&str> {
    let all = items(&response["Findings"]).iter();
    all.filter(|finding| **finding != response["Message"]).map(text).collect()
}

/// Like [`findings_of`], but without the Allows that a Deny overrides.
pub(crate) fn decisive(response: &Value) -> Vec<&str> {
    let mut findings = findings_of(response);
    if text(&response["Remedy"]).starts_with("Remove or narrow the Deny ") {
        let is_obstacle =
            |it: &str| it.contains(" explicitly denies ") || it.contains(" does not apply: ");
        findings.retain(|finding| is_obstacle(finding) || Reference::parse(finding).is_none());
    }
    findings
}

impl<'a> Reference<'a> {
    pub fn parse(finding: &'a str) -> Option<Self> {
        let label = finding.strip_prefix("Allowed by ");
        let (name, rest) = label.unwrap_or(finding).split_once(", statement ")?;
        let source = match name.split(' ').collect::<Vec<_>>()[..] {
            ["key", "policy"] => Source::Key,
            ["trust", "policy", "of", "role", role] => Source::Trust(role),
            ["inline", "policy", policy, "of", kind, name] => {
                Source::Inline(policy, Holder::new(kind, name)?)
            }
            ["policy", policy] => Source::Managed(policy),
            _ => return None,
        };
        let (number, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        Some(Self { source, number: number.parse().ok()?, rest, is_only_label: label.is_some() })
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
        let rest = self.rest.strip_prefix(&format!("{}, line {line}", sid_in_label(statement)))?;
        let (part, reason) = match rest {
            "." if self.is_only_label => (Part::Allows, ""),
            _ if self.is_only_label => return None,
            _ if rest.starts_with(" allows ") => (Part::Allows, ""),
            _ if rest.starts_with(" explicitly denies ") => (Part::Denies, ""),
            _ => (Part::Misses, rest.strip_prefix(" does not apply: ")?),
        };
        let after_action = rest.strip_prefix(" allows ").and_then(|it| it.split_once(' '));
        let is_for_account =
            after_action.is_some_and(|(_, end)| end.starts_with("for the caller's account"));
        let has_effect = (statement["Effect"] == "Deny") == (part == Part::Denies);
        has_effect.then_some(Located { number: self.number, part, reason, is_for_account })
    }

    /// Returns whether the label could end at two places, because a Sid imitates its end. Only the
    /// policy that the finding was made with can tell.
    pub fn is_ambiguous(&self) -> bool {
        self.rest.starts_with(" (Sid ") && self.rest.matches("), line ").count() > 1
    }
}

fn sid_in_label(statement: &Value) -> String {
    let (sid, ending) = match text(&statement["Sid"]) {
        "" => return String::new(),
        sid if sid.len() <= SID_BYTES_MAX => (sid, ""),
        sid => (&sid[..sid.floor_char_boundary(SID_BYTES_MAX - 3)], "..."),
    };
    format!(" (Sid {}{ending})", sid.replace(char::is_control, " "))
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
        Some(Reference::parse(finding)?.locate(&policy)?.part)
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
        let reference = Reference::parse(&finding).unwrap();
        assert!(reference.is_ambiguous() && reference.source == Source::Key);
        assert_eq!(part(&finding, sid, "Deny"), Some(Part::Denies));
        let named = Reference::parse("policy key,, statement 7, line 1 allows it.").unwrap();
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
            Reference::parse(finding).and_then(|reference| reference.locate(policy)).is_some()
        });
    }
}
