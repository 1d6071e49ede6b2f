//! The errors and the lint of a policy, with their lines.

use std::ops::RangeInclusive;

use keyward_api::Operation;
use keyward_commands::Request;
use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_policy::{Policy, PolicyKind};
use maud::{Markup, html};

use crate::actor::{Actor, May};
use crate::html::{Tone, items, number, prose, text};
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
    /// Takes a message that can end with its position, as in `(line 3, column 7)`.
    pub fn error(message: &str) -> Self {
        let position = message.rsplit_once("(line ").and_then(|(_, rest)| leading_number(rest));
        Self { lines: position.map(|line| line..=line), rule: None, message: message.to_owned() }
    }

    /// Returns the Region's error, if the text is its cause.
    pub fn of_problem(problem: &Problem) -> Option<Self> {
        let is_malformed = problem.code()?.starts_with("MalformedPolicyDocument");
        is_malformed.then(|| Self::error(problem.message()))
    }

    /// Takes a message that begins with a statement's label, or with a position.
    fn warning(rule: &str, message: &str, statements: &[RangeInclusive<usize>]) -> Self {
        let place = message.strip_prefix(NAME).and_then(|rest| rest.strip_prefix(", "));
        let message = place.unwrap_or(message);
        let number_after = |word| message.strip_prefix(word).and_then(leading_number);
        let lines = match number_after("statement ") {
            Some(number) => statements.get(number.wrapping_sub(1)).cloned(),
            None => number_after("line ").map(|line| line..=line),
        };
        let start = lines.as_ref().map(|lines| format!("line {}", lines.start()));
        let after_place = start.and_then(|start| message.split_once(&start)?.1.split_once(": "));
        let message = after_place.map_or(message, |(_, rest)| rest).to_owned();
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

    pub fn text(&self) -> Markup {
        html! {
            (prose(&self.message))
            @if let Some(rule) = &self.rule { " " span.muted.nowrap { "(" (rule) ")" } }
        }
    }
}

fn leading_number(text: &str) -> Option<usize> {
    text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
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
            return Err(Finding::error(&format!(
                "A policy cannot have the character U+{:04X}. Use plain quotes and hyphens, and \
                 only Latin-1 (line {line}, column {column})",
                u32::from(c)
            )));
        }
    }
    let policy = Policy::parse(PolicyKind::Key, NAME, text);
    let policy = policy.map_err(|error| Finding::error(&error.to_string()))?;
    let forbidden = policy.forbidden(false).next();
    forbidden.map_or(Ok(policy), |error| Err(Finding::error(&error.to_string())))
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
        let request =
            Request::new("LintPolicies").with("PolicyType", "key").with("PolicyDocument", policy);
        let linted = match may_lint {
            May::No(reason) => Err(Problem::not_allowed(reason)),
            May::Yes | May::WithApproval => analyst.call(request).await,
        };
        let problem = match linted {
            Ok(found) => {
                let all = items(&found["Warnings"]).iter().map(|warning| {
                    Finding::warning(text(&warning["Rule"]), text(&warning["Message"]), &statements)
                });
                return Self { all: all.collect(), unchecked: None };
            }
            Err(problem) => problem,
        };
        let actions: Vec<_> = Operation::ALL.iter().flat_map(|one| one.actions()).collect();
        let warnings = parsed.lint(&actions).into_iter();
        let warnings = warnings.map(|one| Finding::warning(one.rule, &one.message, &statements));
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
    pub fn list(&self) -> Markup {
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
        let message = "policy, statement 2 (Sid a, line 9: b), line 4: use Action.";
        let finding = Finding::warning("rule", message, &[2..=3, 4..=7]);
        assert_eq!((finding.lines, &*finding.message), (Some(4..=7), "use Action."));
        let finding = Finding::warning("rule", "policy, line 5, column 3: \"a: b\" is wrong", &[]);
        assert_eq!((finding.lines, &*finding.message), (Some(5..=5), "\"a: b\" is wrong"));
    }
}
