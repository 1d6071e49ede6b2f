//! The errors and the lint of a policy, with their lines.

use std::ops::RangeInclusive;

use keyward_api::Operation;
use keyward_api::actions::{calls, parameters as p};
use keyward_commands::Request;
use keyward_model::Reason;
use keyward_model::ground::Spot;
use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_policy::{Policy, PolicyKind};
use maud::{Html, html};

use crate::actor::{Actor, May};
use crate::html::{Tone, number, prose};
use crate::pages::key::listing::{Mark, statement_lines};
use crate::problem::Problem;

/// The name of a document in the messages of `LintPolicies`.
const NAME: &str = "policy";

pub(super) struct Finding {
    pub lines: Option<RangeInclusive<usize>>,
    /// The rule of a warning. An error has none.
    rule: Option<String>,
    message: String,
}

impl Finding {
    pub fn error(message: &str) -> Self {
        Self::error_at(None, message)
    }

    fn error_at(line: Option<usize>, message: &str) -> Self {
        Self { lines: line.map(|line| line..=line), rule: None, message: message.to_owned() }
    }

    /// Returns the Region's error, if the text is its cause.
    pub fn of_problem(problem: &Problem) -> Option<Self> {
        let is_malformed = problem.code()?.starts_with("MalformedPolicyDocument");
        let line = problem.subject().filter(|_| problem.reason() == Reason::PolicyLine);
        is_malformed.then(|| Self::error_at(line.and_then(|it| it.parse().ok()), problem.message()))
    }

    fn warning(
        rule: &str,
        message: String,
        at: Option<Spot>,
        statements: &[RangeInclusive<usize>],
    ) -> Self {
        let lines = at.as_ref().and_then(|at| match at.statement {
            Some(number) => statements.get(number.wrapping_sub(1)).cloned(),
            None => Some(at.line..=at.line),
        });
        let message = at.filter(|_| lines.is_some()).map_or(message, |at| at.problem);
        Self { lines, rule: Some(rule.to_owned()), message }
    }

    pub fn is_error(&self) -> bool {
        self.rule.is_none()
    }

    pub fn tone(&self) -> Tone {
        if self.is_error() { Tone::Bad } else { Tone::Warning }
    }

    pub fn mark(&self) -> Option<Mark> {
        Some(Mark::new(self.lines.clone()?, self.tone(), self.text()))
    }

    pub fn text(&self) -> Html {
        html! {
            (prose(&self.message))
            @if let Some(rule) = &self.rule { " " span.muted.nowrap { "(" (rule) ")" } }
        }
    }
}

/// Finds what the Region would reject, as far as the text alone shows it.
fn parse(text: &str) -> Result<Policy, Finding> {
    if text.trim().is_empty() {
        return Err(Finding::error("The policy is empty. Enter a policy in JSON."));
    }
    if text.len() > POLICY_BYTES_MAX {
        let [size, limit] = [text.len(), POLICY_BYTES_MAX].map(|bytes| number(bytes as u64));
        let message = format!("The policy has {size} bytes. Shorten it to at most {limit}.");
        return Err(Finding::error(&message));
    }
    // The Region would reject these with a regular expression, and without a position.
    for (line, content) in (1..).zip(text.lines()) {
        let mut characters = (1..).zip(content.chars());
        if let Some((column, c)) = characters.find(|(_, c)| !matches!(c, '\t' | ' '..='\u{ff}')) {
            return Err(Finding::error_at(
                Some(line),
                &format!(
                    "A policy cannot have the character U+{:04X}. Use plain quotes and hyphens, and \
                 only Latin-1 (line {line}, column {column})",
                    u32::from(c)
                ),
            ));
        }
    }
    let policy = Policy::parse(PolicyKind::Key, NAME, text);
    let located = |error: keyward_policy::PolicyError| {
        Finding::error_at(Some(error.position.line as usize), &error.to_string())
    };
    let policy = policy.map_err(located)?;
    let forbidden = policy.forbidden(false).next();
    forbidden.map_or(Ok(policy), |error| Err(located(error)))
}

#[derive(Default)]
pub(super) struct Findings {
    pub all: Vec<Finding>,
    /// Why the Region has not checked the principals that the policy names.
    pub unchecked: Option<String>,
}

impl Findings {
    /// Checks a text. `may_lint` says whether the analyst has `keyward:LintPolicies`.
    pub async fn of(policy: &str, analyst: &Actor, may_lint: May) -> Self {
        let parsed = match parse(policy) {
            Ok(parsed) => parsed,
            Err(error) => return Self { all: vec![error], unchecked: None },
        };
        let statements = statement_lines(policy);
        let request = Request::new(calls::LintPolicies)
            .with(p::PolicyType, "key")
            .with(p::PolicyDocument, policy);
        let linted = match may_lint {
            May::No(reason) => Err(Problem::not_allowed(reason)),
            May::Yes | May::WithApproval => analyst.call(request).await,
        };
        let problem = match linted {
            Ok(found) => {
                let all = found.warnings.into_iter().map(|warning| {
                    Finding::warning(&warning.rule, warning.message, warning.at, &statements)
                });
                return Self { all: all.collect(), unchecked: None };
            }
            Err(problem) => problem,
        };
        let actions: Vec<_> = Operation::ALL.iter().flat_map(|one| one.actions()).collect();
        let warnings = parsed.lint(&actions).into_iter();
        let warnings =
            warnings.map(|one| Finding::warning(one.rule, one.message, one.at, &statements));
        let error = Finding::of_problem(&problem);
        let unchecked = error.is_none().then(|| problem.message().to_owned());
        Self { all: error.into_iter().chain(warnings).collect(), unchecked }
    }

    pub fn has_error(&self) -> bool {
        self.all.iter().any(Finding::is_error)
    }

    pub fn marks(&self) -> Vec<Mark> {
        self.all.iter().filter_map(Finding::mark).collect()
    }

    /// Lists the findings. Each links to its line in the editor.
    pub fn list(&self) -> Html {
        html! {
            @for finding in &self.all {
                div.notice.finding.(finding.tone().class()) role=[finding.is_error().then_some("alert")] {
                    strong { (if finding.is_error() { "Error" } else { "Warning" }) }
                    @if let Some(line) = finding.lines.as_ref().map(RangeInclusive::start) {
                        " at " a href={ "#line-" (line) } data-go-to-line=(line) { "line " (line) }
                    }
                    ": " (finding.text())
                }
            }
            @if let Some(why) = &self.unchecked {
                p.muted.small { "Only the text was checked, not whether its principals exist. " (why) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sid_that_looks_like_a_position_does_not_move_a_warning() {
        let text = r#"{"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"},
            {"Sid": "a), line 9: b", "Effect": "Allow", "Resource": "*",
             "Principal": {"AWS": "111122223333"}, "NotAction": "s3:*"}]}"#;
        let found = Policy::parse(PolicyKind::Key, NAME, text).unwrap().lint(&[]).remove(0);
        let finding = Finding::warning(found.rule, found.message, found.at, &statement_lines(text));
        assert_eq!(
            (finding.lines, &*finding.message),
            (Some(2..=3), "Allow with NotAction also allows future actions. Use Action.")
        );
    }
}
