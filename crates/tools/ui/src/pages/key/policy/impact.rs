//! Who gains and who loses which access through a new policy.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::request_review::Assumers;
use keyward_api::responses::{AccessChange, Preview};
use keyward_commands::Request;
use maud::{Html, html};

use crate::actor::Actor;
use crate::html::{Tone, badge, notice, plural, principal, times};
use crate::pages::key::{Key, access};
use crate::problem::Problem;
use crate::visit::Visit;

/// The most principals of a review.
const ROWS: usize = 50;
/// After this many milliseconds, a review asks for no further page.
const SEARCH_MS: i64 = 3000;
/// The most actions of a list that are shown at first.
const SHOWN: usize = 5;

/// An action, and whether it is gained only with conditions.
type Chip<'a> = (&'a String, bool);

/// Returns the lists of a change, with their names and their tones. Losses that are in use are left out.
fn lists(change: &AccessChange) -> [(&'static str, Tone, Vec<Chip<'_>>); 5] {
    let losses = change.loses.iter().filter(|it| it.last_hour.is_none());
    let [narrowed, widened, changed] = [&change.narrowed, &change.widened, &change.changed]
        .map(|all| all.iter().map(|it| (it, false)).collect());
    [
        ("Loses", Tone::Neutral, losses.map(|it| (&it.action, false)).collect()),
        ("Gains", Tone::Info, change.gains.iter().map(|it| (&it.action, it.conditional)).collect()),
        ("More conditions", Tone::Neutral, narrowed),
        ("Fewer conditions", Tone::Info, widened),
        ("Conditions may differ", Tone::Neutral, changed),
    ]
}

pub(super) struct Impact {
    /// The changes of access. Principals that lose access which they use come first.
    changes: Vec<AccessChange>,
    /// The last response, without its changes.
    rest: Preview,
    /// Whether this continues an earlier review.
    is_later: bool,
}

fn used_losses(change: &AccessChange) -> impl Iterator<Item = (&str, i64)> {
    let losses = change.loses.iter();
    losses.filter_map(|loss| {
        Some((action_of(&loss.action), times::parse(loss.last_hour.as_deref())?))
    })
}

fn action_of(action: &str) -> &str {
    action.trim_start_matches("kms:")
}

impl Impact {
    pub async fn of(
        visit: &Visit,
        analyst: &Actor,
        key: &Key,
        policy: &str,
        after: Option<&str>,
    ) -> Result<Self, Problem> {
        let request = Request::new(calls::PreviewKeyPolicy)
            .with(p::KeyId, &key.arn)
            .with(p::PolicyDocument, policy);
        let (end, mut changes) = (visit.now() + SEARCH_MS, Vec::new());
        let mut marker = after.map(str::to_owned);
        loop {
            let page = request.clone().optional(p::Marker, marker);
            let mut rest =
                analyst.call(page.optional(p::MaxItems, Some(ROWS - changes.len()))).await?;
            changes.append(&mut rest.changes);
            marker = rest.marker.clone();
            if marker.is_none() || changes.len() >= ROWS || visit.now() >= end {
                changes.sort_by_key(|change| used_losses(change).next().is_none());
                return Ok(Self { changes, rest, is_later: after.is_some() });
            }
        }
    }

    pub fn locks_out_everybody(&self) -> bool {
        self.rest.locks_out
    }

    pub fn locks_out(&self, user: &str) -> bool {
        let own = self.changes.iter().filter(|change| change.arn == user);
        let mut losses = own.flat_map(|change| change.loses.as_slice());
        self.locks_out_everybody()
            || self.rest.locks_out_caller == Some(true)
            || losses.any(|loss| action_of(&loss.action) == "PutKeyPolicy")
    }

    pub fn breaks_callers(&self) -> bool {
        self.changes.iter().any(|change| used_losses(change).next().is_some())
    }

    /// `go_on` says how to see the principals after a marker.
    pub fn render(&self, visit: &Visit, key: &Key, go_on: impl Fn(&str) -> Html) -> Html {
        let marker = self.rest.marker.as_deref();
        let is_whole = marker.is_none() && !self.is_later;
        let broken = self.changes.iter().filter(|it| used_losses(it).next().is_some()).count();
        let has_losses = self.changes.iter().any(|change| !change.loses.is_empty());
        html! {
            @if broken > 0 {
                (notice(Tone::Bad, html! { strong {
                    @if !is_whole { "At least " }
                    (plural(broken as u64, "principal")) " would lose access that is in use."
                } }))
            }
            @if has_losses {
                @if self.rest.usage_hidden {
                    (notice(Tone::Warning, "Whether the lost access is in use is not shown: you lack keyward:GetUsage."))
                }
                (access::gaps(&self.rest.not_covered))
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
                @let percent = (self.rest.searched * 100.0).min(99.0);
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

fn one(visit: &Visit, key: &Key, change: &AccessChange) -> Html {
    let used: Vec<_> = used_losses(change).collect();
    let mut restricted = change.narrowed.iter().chain(change.changed.as_slice());
    let may_fail = restricted.any(|action| change.last_hours.contains_key(action));
    html! {
        li {
            div.line {
                (principal(&change.arn, Some(&key.account))) " "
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
                @for (name, tone, all) in lists(change) {
                    @if !all.is_empty() { span.label { (name) } (chips(&all, tone)) }
                }
            }
            (assumers(change.assumers.as_ref()))
        }
    }
}

/// Lists the callers that are affected like a role, because they can assume it.
pub(crate) fn assumers(found: Option<&Assumers>) -> Html {
    html! {
        @if let Some(found) = found {
            @for name in &found.names { div.small { (principal(name, None)) " can assume this role." } }
            @if found.is_partial { div.small { "Others may be able to assume it: see its trust policy." } }
        }
    }
}

fn chips(actions: &[Chip<'_>], tone: Tone) -> Html {
    let chip = |&(action, is_conditional): &Chip<'_>| {
        html! {
            span.chip.(tone.class()) {
                (action_of(action)) @if is_conditional { ", with conditions" }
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
