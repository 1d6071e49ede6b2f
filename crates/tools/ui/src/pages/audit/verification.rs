//! Whether the trails verify: a line above the list, and a page with each node's result.

use keyward_audit::Verification;
use keyward_commands::audit::remote::about_node;
use keyward_commands::audit::{NodeResult, uncommitted};
use maud::{Html, html};

use super::gaps::not_covered;
use super::verifier::{Report, State};
use crate::html::{Follow, Link, Page, Section, Shell, Tone, badge, card, live, number, plural};
use crate::html::{progress, prose, table, times, verbatim};
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const ADDRESS: &str = "/audit/verification";
const REFRESH_MS: u32 = 700;

/// Begins a new verification, unless one runs.
pub(crate) async fn verify(visit: &Visit) -> Outcome {
    visit.operator()?.client()?;
    visit.console.audit.verifier.state(visit, |_| true);
    Ok(Reply::go(Link::to(ADDRESS)))
}

pub(crate) async fn verification(visit: &Visit) -> Outcome {
    visit.operator()?.client()?;
    let state = visit.console.audit.verifier.state(visit, |_| false);
    let details = html! {
        @match &state {
            State::Running(_) => noscript { a.button href=(ADDRESS) { "Refresh" } },
            State::Failed(problem) => (problem),
            State::Done(report) => (details(report)),
        }
        @if !matches!(state, State::Running(_)) {
            (visit.form(&Link::to("/audit/verify"), html! { button { "Verify again" } }))
        }
    };
    let body = html! {
        (summary(visit, &state))
        (live("trails", &follow(&state), details))
        p.muted.small.narrow {
            "Each node compares its files with the hashes that it has committed to the Region. That \
             shows changed, inserted and removed records. It trusts the node's process: if you \
             suspect a node, check a copy of its files with "
            code.nowrap { "keyward audit verify --directory" } "."
        }
    };
    Ok(Page::new(Section::Audit, "Verification")
        .parent("Audit", Link::to("/audit"))
        .subtitle("Was any record changed or removed?")
        .body(body)
        .command(Shell::new("audit verify"))
        .into())
}

fn follow(state: &State) -> Follow {
    match state {
        State::Running(_) => Follow::Refresh(Link::to(ADDRESS), REFRESH_MS),
        _ => Follow::Nothing,
    }
}

fn record_count(found: &Verification) -> u64 {
    found.last.sequence.saturating_sub(found.start.unwrap_or_default().sequence)
}

fn verdict(results: &[NodeResult]) -> (Tone, &'static str, String) {
    let nodes = |matches: fn(&NodeResult) -> bool| {
        let ids: Vec<_> =
            results.iter().filter(|it| matches(it)).map(|it| it.0.to_string()).collect();
        let noun = if ids.len() == 1 { "node" } else { "nodes" };
        (!ids.is_empty()).then(|| format!("{noun} {}", ids.join(", ")))
    };
    let broken = nodes(|(_, result)| result.as_ref().is_ok_and(|it| !it.findings.is_empty()));
    match (broken, nodes(|(_, result)| result.is_err())) {
        (Some(nodes), _) => {
            (Tone::Bad, "Broken", format!("The trail of {nodes} was changed or is damaged."))
        }
        (None, Some(nodes)) => {
            (Tone::Warning, "Incomplete", format!("The trail of {nodes} could not be checked."))
        }
        (None, None) => {
            let records = results.iter().flat_map(|(_, result)| result).map(record_count).sum();
            let (records, nodes) =
                (plural(records, "record"), plural(results.len() as u64, "node"));
            (Tone::Good, "Intact", format!("The trail verifies: {records} on {nodes}."))
        }
    }
}

/// Returns the summary line that both the list and the verification page show.
pub(super) fn summary(visit: &Visit, state: &State) -> Html {
    // The list takes this line from the other page, so the style sheet hides the link there.
    let more = html! { a.more href=(ADDRESS) { "Details" } };
    let content = match state {
        State::Running(done) => html! {
            div.trail-state.neutral { (progress(Some(*done), "Verifying the trail…")) (more) }
        },
        State::Failed(problem) => html! {
            div.trail-state.warning role="status" {
                (badge(Tone::Warning, "Not verified")) span { (problem.title()) "." } (more)
            }
        },
        State::Done(report) => {
            let (tone, name, text) = verdict(&report.results);
            html! {
                div.trail-state.(tone.class()) role=(if tone == Tone::Bad { "alert" } else { "status" }) {
                    (badge(tone, name))
                    span {
                        (text) " "
                        span.muted {
                            "Checked " (times::relative(report.began, visit.now()))
                            @if !report.gaps.is_empty() { ", with " (plural(report.gaps.len() as u64, "gap")) }
                            "."
                        }
                    }
                    (more)
                }
            }
        }
    };
    live("verification", &follow(state), content)
}

fn details(report: &Report) -> Html {
    let row = |(node, result): &NodeResult| {
        let figure = |value: Option<u64>| html! { @if let Some(value) = value { (number(value)) } };
        let found = result.as_ref().ok();
        vec![
            html! { span.name { "Node " (node) } },
            match found {
                Some(found) if found.findings.is_empty() => badge(Tone::Good, "Intact"),
                Some(_) => badge(Tone::Bad, "Broken"),
                None => badge(Tone::Warning, "Not checked"),
            },
            figure(found.map(|it| it.start.unwrap_or_default().sequence + 1)),
            figure(found.map(|it| it.last.sequence)),
            figure(found.and_then(uncommitted)),
        ]
    };
    let columns = ["Node", "Result", ">First record", ">Last record", ">Not committed yet"];
    let took = if report.took_ms < 1000 {
        "under a second".to_owned()
    } else {
        times::period(report.took_ms)
    };
    let when = html! { "Began " (times::exact(report.began)) ", took " (took) };
    html! {
        (card("Nodes", when, table(&columns, report.results.iter().map(row))))
        @for (node, result) in &report.results {
            @match result {
                Ok(found) if found.findings.is_empty() => {},
                Ok(found) => (card(&format!("Findings on node {node}"), "", findings(found))),
                Err(failure) => div.notice.warning { (prose(&about_node(*node, &failure.on_one_line(". ")))) },
            }
        }
        (not_covered(&report.gaps))
    }
}

fn findings(found: &Verification) -> Html {
    let rows = found.findings.iter().map(|finding| {
        vec![
            html! { (verbatim(&finding.problem)) },
            html! { span.mono { (verbatim(&finding.file.to_string_lossy())) } },
            html! { (number(finding.offset)) },
            html! { (number(finding.sequence)) },
        ]
    });
    html! {
        p {
            strong { "What to do: " } "Keep the evidence first: copy the node's audit directory, and run "
            code { "keyward audit heads --out heads.json --signing-key audit.key" }
            ". Then see “If verification fails” in docs/govern/audit.md."
        }
        @if found.omitted_findings > 0 { p.muted { "Not listed: " (plural(found.omitted_findings, "further finding")) "." } }
        (table(&["Problem", "File", ">Byte", ">Record"], rows))
    }
}
