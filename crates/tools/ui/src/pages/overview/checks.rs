//! The findings of `keyward diagnose`.

use std::cmp::Reverse;

use keyward_commands::{Finding, Severity, findings};
use maud::{Html, html};

use super::part::{self, PART, Part};
use crate::html::{Follow, Tone, badge, card, plural, prose};
use crate::problem::Problem;
use crate::visit::Visit;

const HEADING: &str = "What needs attention";

/// The checks read all principals, so the whole page never waits for them.
pub(super) async fn show(visit: &Visit) -> Html {
    let part = Part::new(visit, "checks", HEADING);
    match visit.param(PART) {
        None => part.later(),
        Some(_) => part.show(part::within(60, run(visit))).await,
    }
}

async fn run(visit: &Visit) -> Result<(Html, Follow), Problem> {
    let mut all = findings(visit.operator()?.client()?).await?;
    all.sort_by_key(|finding| Reverse(finding.severity));
    let (open, passed) = all.split_at(all.partition_point(|one| one.severity != Severity::Ok));
    let content = html! {
        @if open.is_empty() { p { "Nothing. All checks have passed." } } @else { (list(open)) }
        @if !passed.is_empty() {
            details { summary { (plural(passed.len() as u64, "check")) " passed" } (list(passed)) }
        }
    };
    Ok((card(HEADING, "", content), Follow::Nothing))
}

fn list(findings: &[Finding]) -> Html {
    html! {
        ul.findings { @for finding in findings { li {
            div { @match finding.severity {
                Severity::Ok => (badge(Tone::Good, "Passed")),
                Severity::Warning => (badge(Tone::Warning, "Warning")),
                Severity::Unknown => (badge(Tone::Neutral, "Unknown")),
                Severity::Problem => (badge(Tone::Bad, "Problem")),
            } }
            div {
                p { strong { (finding.check) ": " } (prose(&finding.detail)) }
                @if let Some(next) = finding.next { p.muted.small { "Next: " (prose(next)) } }
            }
        } } }
    }
}
