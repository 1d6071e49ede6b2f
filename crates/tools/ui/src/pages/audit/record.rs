//! One whole record, as its node keeps it.

use keyward_audit::Filter;
use keyward_commands::audit::remote::query_request;
use keyward_model::NodeId;
use maud::html;

use super::row::Row;
use super::search::place;
use crate::html::{Link, Page, Section, Shell, Tone, card, facts, notice, times, verbatim};
use crate::pages::key::listing::listing;
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

/// The parameter that names a record.
pub(super) const RECORD: &str = "record";
/// Deeper levels of JSON are not indented further, which bounds the size of a page.
const DEPTH_MAX: usize = 12;

pub(super) fn link(node: NodeId, sequence: u64) -> Link {
    Link::to("/audit").with(RECORD, format!("{node}-{sequence}"))
}

pub(super) async fn show(visit: &Visit, name: &str) -> Outcome {
    let operator = visit.operator()?;
    let (node, sequence) = place(name).ok_or_else(|| {
        Problem::invalid("A record is named by its node and its number, as in 1-5210.")
    })?;
    let sequences = Some(sequence..sequence.saturating_add(1));
    let request = query_request(node, Filter { sequences, limit: Some(1), ..Filter::default() });
    let page = operator.rpc(request).await?;
    let Some(record) = page.records.first() else {
        let why = match page.damage.is_empty() {
            true => "It was never written, or retention has removed it".to_owned(),
            false => page.damage.join("; "),
        };
        return Err(Problem::not_found(format!("Node {node} has no record {sequence}. {why}."))
            .link("Search the audit trail", Link::to("/audit")));
    };
    let row = Row::new(node, record);
    let keys = row.key.as_deref().into_iter().collect();
    let names = super::aliases_of(visit, keys).await;
    let mut known = vec![("Time", times::exact(row.time)), ("Principal", row.who(None))];
    if row.key.is_some() || row.subject.is_some() {
        known.push(("Resource", row.what(&names)));
    }
    known.extend(
        row.request_id.as_deref().map(|id| ("Request id", html! { code { (verbatim(id)) } })),
    );
    let body = html! {
        @for why in &page.damage { (notice(Tone::Warning, verbatim(why))) }
        section.card { (facts(known)) }
        (card("The whole record", "As the node keeps it, with added line breaks", listing(&indented(&record.json), &[])))
    };
    let command = Shell::new("audit query --output json")
        .option("--node", Some(node))
        .option("--since", Some(keyward_usage::time_text(keyward_model::Timestamp(row.time))))
        .option("--until", Some(keyward_usage::time_text(keyward_model::Timestamp(row.time + 1))));
    Ok(Page::new(Section::Audit, &row.operation)
        .parent("Audit", Link::to("/audit"))
        .badges(row.outcome())
        .subtitle(format!("Record {sequence} of node {node}"))
        .actions(html! { @if let Some(link) = row.explanation() { a.button href=(link) { "Explain this request" } } })
        .body(body)
        .command(command)
        .into())
}

/// Lays out valid JSON. Only white space between its tokens changes, so unlike after parsing, all
/// members keep their order, their escapes and their duplicates.
pub(crate) fn indented(json: &str) -> String {
    let (mut out, mut depth) = (String::new(), 0_usize);
    let (mut is_in_string, mut is_escaped, mut wants_break) = (false, false, false);
    for c in json.chars() {
        if is_in_string {
            is_in_string = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
            out.push(c);
            continue;
        }
        if matches!(c, ' ' | '\t' | '\r' | '\n') {
            continue;
        }
        let closes = matches!(c, '}' | ']');
        depth = depth.saturating_sub(usize::from(closes));
        // An empty object or array stays on its line.
        if wants_break != closes {
            out.push('\n');
            out.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
        }
        out.push(c);
        out.extend((c == ':').then_some(' '));
        depth += usize::from(matches!(c, '{' | '['));
        (wants_break, is_in_string) = (matches!(c, '{' | '[' | ','), c == '"');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_space_between_tokens_changes() {
        assert_eq!(
            indented(r#"{"b" :"{ \",\\","b":[ ],"a":[1,"\u0041"]}"#),
            r#"{
  "b": "{ \",\\",
  "b": [],
  "a": [
    1,
    "\u0041"
  ]
}"#
        );
    }
}
