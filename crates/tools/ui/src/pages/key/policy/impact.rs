//! Who gains and who loses which access through a new policy.

use keyward_commands::Request;
use maud::{Markup, html};
use serde_json::Value;

use crate::actor::Actor;
use crate::html::{Tone, badge, items, notice, plural, principal, text, times};
use crate::pages::key::{Key, access};
use crate::problem::Problem;
use crate::visit::Visit;

/// The most principals of a review.
const ROWS: usize = 50;
/// After this many milliseconds, a review asks for no further page.
const SEARCH_MS: i64 = 3000;
/// The most actions of a list that are shown at first.
const SHOWN: usize = 5;

/// The lists of a change in `PreviewKeyPolicy`, with their names and their tones.
const LISTS: [(&str, &str, Tone); 5] = [
    ("Loses", "Loses", Tone::Neutral),
    ("Gains", "Gains", Tone::Info),
    ("Narrowed", "More conditions", Tone::Neutral),
    ("Widened", "Fewer conditions", Tone::Info),
    ("Changed", "Conditions may differ", Tone::Neutral),
];

pub(super) struct Impact {
    /// Those that lose access in use are first.
    changes: Vec<Value>,
    /// The last response, without its changes.
    rest: Value,
    /// Whether this continues an earlier review.
    is_later: bool,
}

fn used_losses(change: &Value) -> impl Iterator<Item = (&str, i64)> {
    let losses = items(&change["Loses"]).iter();
    losses.filter_map(|loss| Some((action_of(loss), times::parse(&loss["LastHour"])?)))
}

fn action_of(item: &Value) -> &str {
    item.as_str().unwrap_or(text(&item["Action"])).trim_start_matches("kms:")
}

impl Impact {
    pub async fn of(
        visit: &Visit,
        analyst: &Actor,
        key: &Key,
        policy: &str,
        after: Option<&str>,
    ) -> Result<Self, Problem> {
        let request =
            Request::new("PreviewKeyPolicy").with("KeyId", &key.arn).with("PolicyDocument", policy);
        let (end, mut changes) = (visit.now() + SEARCH_MS, Vec::new());
        let mut marker = after.map(str::to_owned);
        loop {
            let page = request.clone().optional("Marker", marker);
            let mut rest =
                analyst.call(page.optional("MaxItems", Some(ROWS - changes.len()))).await?;
            changes.extend_from_slice(items(&rest["Changes"].take()));
            marker = rest["Marker"].as_str().map(str::to_owned);
            if marker.is_none() || changes.len() >= ROWS || visit.now() >= end {
                changes.sort_by_key(|change| used_losses(change).next().is_none());
                return Ok(Self { changes, rest, is_later: after.is_some() });
            }
        }
    }

    pub fn locks_out_everybody(&self) -> bool {
        self.rest["LocksOut"] == true
    }

    pub fn locks_out(&self, user: &str) -> bool {
        let own = self.changes.iter().filter(|change| change["Arn"] == user);
        let mut losses = own.flat_map(|change| items(&change["Loses"]));
        self.locks_out_everybody()
            || self.rest["LocksOutCaller"] == true
            || losses.any(|loss| action_of(loss) == "PutKeyPolicy")
    }

    pub fn breaks_callers(&self) -> bool {
        self.changes.iter().any(|change| used_losses(change).next().is_some())
    }

    /// `go_on` says how to see the principals after a marker.
    pub fn render(&self, visit: &Visit, key: &Key, go_on: impl Fn(&str) -> Markup) -> Markup {
        let marker = self.rest["Marker"].as_str();
        let is_whole = marker.is_none() && !self.is_later;
        let broken = self.changes.iter().filter(|it| used_losses(it).next().is_some()).count();
        let has_losses = self.changes.iter().any(|change| !items(&change["Loses"]).is_empty());
        html! {
            @if broken > 0 {
                (notice(Tone::Bad, html! { strong {
                    @if !is_whole { "At least " }
                    (plural(broken as u64, "principal")) " would lose access that is in use."
                } }))
            }
            @if has_losses {
                @if self.rest["UsageHidden"] == true {
                    (notice(Tone::Warning, "Whether the lost access is in use is not shown: you lack keyward:GetUsage."))
                }
                (access::gaps(&self.rest["NotCovered"]))
            }
            @if self.changes.is_empty() {
                p.muted {
                    @if is_whole { "No existing principal gains or loses access." }
                    @else { "None of the principals that were compared this time gains or loses access." }
                }
            } @else {
                ul.changes { @for change in &self.changes { (one(visit, key, change)) } }
            }
            @if let Some(marker) = marker {
                @let percent = (self.rest["Searched"].as_f64().unwrap_or(0.0) * 100.0).min(99.0);
                (notice(Tone::Warning, html! {
                    p { (format!("Only {percent:.0}% of the principals are compared so far.")) }
                    div { (go_on(marker)) }
                }))
            } @else if self.is_later {
                p.muted.small { "These are the last principals. Review again to see the first." }
            }
        }
    }
}

fn one(visit: &Visit, key: &Key, change: &Value) -> Markup {
    let used: Vec<_> = used_losses(change).collect();
    let mut restricted = items(&change["Narrowed"]).iter().chain(items(&change["Changed"]));
    let may_fail = restricted.any(|action| change["LastHours"][text(action)].is_string());
    html! {
        li {
            div.line {
                (principal(text(&change["Arn"]), Some(&key.account))) " "
                @if !used.is_empty() { (badge(Tone::Bad, "Calls would fail")) }
                @else if may_fail { (badge(Tone::Warning, "In use: calls may fail")) }
            }
            div.groups {
                @if !used.is_empty() {
                    span.label { "Loses, in use" }
                    div.chips { @for (action, hour) in &used {
                        span.chip.bad { (action) ", used " (times::hour(*hour, visit.now())) }
                    } }
                }
                @for (member, name, tone) in LISTS {
                    @let all = items(&change[member]).iter();
                    @let all = Vec::from_iter(all.filter(|item| item["LastHour"].is_null()));
                    @if !all.is_empty() { span.label { (name) } (chips(&all, tone)) }
                }
            }
        }
    }
}

fn chips(actions: &[&Value], tone: Tone) -> Markup {
    let chip = |item: &Value| {
        html! {
            span.chip.(tone.class()) {
                (action_of(item)) @if item["Conditional"] == true { ", with conditions" }
            }
        }
    };
    let (first, rest) =
        actions.split_at(if actions.len() <= SHOWN + 1 { actions.len() } else { SHOWN });
    html! {
        div.chips {
            @for item in first { (chip(item)) " " }
            @if !rest.is_empty() {
                details {
                    summary { (rest.len()) " more" }
                    div.chips { @for item in rest { (chip(item)) " " } }
                }
            }
        }
    }
}
