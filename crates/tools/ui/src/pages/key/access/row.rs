//! One principal in the table of a key's access.

use std::cmp::Reverse;

use keyward_api::responses::{AccessRow, AllowedAction, MadeCalls};
use keyward_model::ground::{Ground, Label, Part, PolicyName, UNKNOWN_VALUE};
use maud::{Html, html};

use crate::html::{Link, Tone, badge, number, plural, principal, table};
use crate::html::{times, verbatim};
use crate::pages::cost::usage::Period;
use crate::pages::key::{Key, Tab};
use crate::visit::Visit;

/// The groups of actions, and their names.
const GROUPS: [(&str, &str); 3] = [("use", "Use"), ("manage", "Manage"), ("read", "Read")];
/// The most actions of a group, and the most operations, that a row shows at first.
const SHOWN: usize = 3;

/// A principal of `ListKeyAccess`.
pub(super) struct Row<'a> {
    arn: &'a str,
    can: &'a [AllowedAction],
    reasons: &'a [String],
    /// The evidence for this access.
    grounds: &'a [Ground],
    /// The principals and the tokens that can assume it.
    assumers: Vec<&'a String>,
    can_change_policy: bool,
    has_more_assumers: bool,
    /// `role` or `account`, if usage does not tell this principal's calls from those of others.
    calls_of: Option<&'a str>,
    /// Denials first, and then by the number of calls.
    did: Vec<&'a MadeCalls>,
}

fn allowed(calls: &MadeCalls) -> u64 {
    calls.calls.saturating_sub(calls.denied)
}

impl<'a> Row<'a> {
    pub fn of(found: &'a AccessRow) -> Self {
        let mut did: Vec<_> = found.did.iter().collect();
        did.sort_by_key(|it| Reverse((it.denied > 0, it.group == "use", allowed(it))));
        let (can, reasons) = (found.can.as_slice(), found.reasons.as_slice());
        Self {
            arn: found.arn.as_str(),
            can,
            reasons,
            grounds: &found.grounds,
            assumers: found.assumable_by.iter().chain(&found.trusted_tokens).flatten().collect(),
            has_more_assumers: found.has_more_assumers == Some(true),
            can_change_policy: found.can_change_policy == Some(true),
            calls_of: found.calls_of.as_deref(),
            did,
        }
    }

    /// Returns the actions of a group, those in use first.
    fn group(&self, group: &str) -> Vec<&'a AllowedAction> {
        let mut actions: Vec<_> = self.can.iter().filter(|can| can.group == group).collect();
        actions.sort_by_key(|can| can.unused == Some(true));
        actions
    }

    pub fn can_use(&self) -> bool {
        self.can.iter().any(|can| can.group == "use")
    }

    fn uses(&self) -> impl Iterator<Item = &&'a MadeCalls> {
        self.did.iter().filter(|calls| calls.group == "use")
    }

    pub fn has_used(&self) -> bool {
        self.calls_of.is_none() && self.uses().any(|calls| calls.succeeded != 0)
    }

    pub fn is_unused(&self) -> bool {
        self.can_use() && self.uses().all(|calls| allowed(calls) == 0)
    }

    pub fn was_denied(&self) -> bool {
        self.calls_of.is_none() && self.did.iter().any(|calls| calls.denied > 0)
    }
}

pub(super) struct Table<'a> {
    pub visit: &'a Visit,
    pub key: &'a Key,
    pub since: i64,
    pub has_can: bool,
    pub has_did: bool,
    /// Whether calls may be missing.
    pub has_gaps: bool,
}

impl Table<'_> {
    pub fn render(&self, rows: &[Row<'_>], period: Period) -> Html {
        let did = format!("Did, in {}", period.name);
        let columns =
            [Some("Principal"), self.has_can.then_some("Can"), self.has_did.then_some(&did)];
        let cells = |row| {
            let sides =
                [self.has_can.then(|| self.can(row, rows)), self.has_did.then(|| self.did(row))];
            [self.name(row)].into_iter().chain(sides.into_iter().flatten()).collect()
        };
        table(&Vec::from_iter(columns.into_iter().flatten()), rows.iter().map(cells))
    }

    pub fn legend(&self) -> Html {
        html! {
            div.line.key-to-chips {
                @if self.has_did {
                    span.chip.used { "used" }
                    span.chip.unused { (if self.has_gaps { "no recorded use" } else { "not used" }) }
                }
                span { "* only under conditions" }
            }
        }
    }

    fn name(&self, row: &Row<'_>) -> Html {
        let unused = if self.has_gaps { "No recorded use" } else { "Unused access" };
        html! {
            div { (principal(row.arn, Some(&self.key.account))) }
            div.line.verdicts {
                @if self.has_did && row.is_unused() { (badge(Tone::Warning, unused)) }
                @if row.has_used() { (badge(Tone::Good, "Used the key")) }
                @if row.was_denied() { (badge(Tone::Bad, "Denied")) }
            }
        }
    }

    fn can(&self, row: &Row<'_>, all: &[Row<'_>]) -> Html {
        let roles =
            Vec::from_iter(all.iter().filter(|it| it.assumers.iter().any(|arn| *arn == row.arn)));
        let groups = GROUPS.map(|(group, name)| (name, row.group(group)));
        let groups: Vec<_> = groups.into_iter().filter(|(_, all)| !all.is_empty()).collect();
        html! {
            @if groups.is_empty() {
                @if roles.is_empty() { span.muted { "Nothing directly" } }
                @for role in &roles { div { "All that " (principal(role.arn, Some(&self.key.account))) " can, by assuming it." } }
            } @else {
                div.groups {
                    @for (name, actions) in &groups {
                        span.label { (name) }
                        (self.actions(row, actions))
                    }
                    @if row.can_change_policy {
                        span.label { "Also" }
                        div { "Can change the key policy, and so get any access." }
                    }
                    @if !row.assumers.is_empty() {
                        span.label { "Also" }
                        details open[row.assumers.len() <= SHOWN] {
                            summary { "Others can assume this role" }
                            @for other in &row.assumers { div.mono { (verbatim(other)) } }
                            @if row.has_more_assumers { div { "And more. The access review has all." } }
                        }
                    }
                    @if let Some((_, rest)) = row.reasons.split_first() {
                        span.label { "Why" }
                        div.reasons {
                            div { (self.reason(row, 0)) }
                            @if !rest.is_empty() {
                                details {
                                    summary { (plural(rest.len() as u64, "more reason")) }
                                    @for at in 1..=rest.len() { div { (self.reason(row, at)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn actions(&self, row: &Row<'_>, actions: &[&AllowedAction]) -> Html {
        let is_use = actions.iter().any(|can| can.group == "use");
        let used = actions.iter().filter(|can| self.has_did && can.unused != Some(true)).count();
        let shown = match actions.len() {
            all if all <= SHOWN + 1 => all,
            _ if is_use => SHOWN,
            _ => 0,
        };
        let (first, rest) = actions.split_at(shown);
        html! {
            div.chips {
                @for can in first { (self.chip(row, can)) " " }
                @if !rest.is_empty() {
                    details {
                        summary {
                            @if first.is_empty() { (rest.len()) " actions" }
                            @else { (rest.len()) " more" }
                            @if used > shown { ", " (used - shown) " used" }
                            @else if self.has_did && !self.has_gaps { ", not used" }
                        }
                        div.chips { @for can in rest { (self.chip(row, can)) " " } }
                    }
                }
            }
        }
    }

    /// Shows an action, and links to its simulation.
    fn chip(&self, row: &Row<'_>, can: &AllowedAction) -> Html {
        let action = can.action.as_str();
        let (class, state) = match can.unused == Some(true) {
            _ if !self.has_did => ("", "allowed"),
            true if can.group == "use" => ("unused", "no recorded use"),
            true => ("unused minor", "no recorded use"),
            false => ("used", "used"),
        };
        let is_conditional = can.conditional;
        let conditions = if is_conditional { ", only under conditions" } else { "" };
        let name = action.trim_start_matches("kms:");
        let label = format!("{name}: {state}{conditions}");
        // The principals of another account can appear as that account.
        let simulation = (!row.arn.ends_with(":root") && name != "RetireGrant").then(|| {
            let link = Link::to("/simulator").with("principal", row.arn).with("action", action);
            link.with("key", &self.key.reference)
        });
        html! {
            a.chip.(class) href=[simulation] title=(label) aria-label=(label) {
                (name) @if is_conditional { "*" }
            }
        }
    }

    /// Shortens a reason, and links it to the statement or the grant that it begins with.
    fn reason(&self, row: &Row<'_>, at: usize) -> Html {
        let reason = &row.reasons[at];
        let Some(mut ground) = row.grounds.get(at).filter(|it| it.part == Part::Allows).cloned()
        else {
            return verbatim(reason);
        };
        let (name, link) = self.source(&ground.label);
        ground.detail = ground.detail.replace(&format!(" (actual value: {UNKNOWN_VALUE})"), "");
        if ground.grantee == row.arn {
            ground.grantee.clear();
        }
        html! {
            span title=(reason) {
                @if let Some(link) = link { a href=(link) { (verbatim(&name)) } }
                @else { (verbatim(&name)) }
                // A single reason allows all actions of its row.
                @if row.reasons.len() > 1 { " allows " (verbatim(ground.scope().trim_start_matches("kms:"))) }
                @else if !ground.detail.is_empty() {
                    ", if " (verbatim(&ground.detail))
                }
            }
        }
    }

    fn source(&self, label: &str) -> (String, Option<Link>) {
        let (name, number) = match Label::parse(label) {
            Some(Label::Grant(id)) => {
                return (format!("Grant {id:.12}…"), Some(self.key.tab(Tab::Grants)));
            }
            Some(Label::Statement { policy: PolicyName::Key, number, sid: "", .. }) => {
                (format!("Key policy, statement {number}"), number)
            }
            Some(Label::Statement { policy: PolicyName::Key, number, sid, .. }) => {
                (format!("Key policy: {sid}"), number)
            }
            _ => return (label.replace(&format!("arn:aws:iam::{}:", self.key.account), ""), None),
        };
        (name, Some(self.key.tab(Tab::Policy).with("statement", number)))
    }

    fn did(&self, row: &Row<'_>) -> Html {
        let shown = if row.did.len() <= SHOWN + 1 { row.did.len() } else { SHOWN };
        let (first, rest) = row.did.split_at(shown);
        html! {
            @if first.is_empty() {
                span.muted { (if self.has_gaps { "No recorded call" } else { "No calls" }) }
            } @else if let Some(whole) = row.calls_of {
                div.muted.small { "Calls of the whole " (whole) }
            }
            @for calls in first { (self.calls(row, calls)) }
            @if !rest.is_empty() {
                details {
                    summary { (plural(rest.len() as u64, "more operation")) }
                    @for calls in rest { (self.calls(row, calls)) }
                }
            }
        }
    }

    /// Shows the denied and the other calls of an operation, and links to their audit records.
    fn calls(&self, row: &Row<'_>, calls: &MadeCalls) -> Html {
        let operation = calls.operation.as_str();
        let records = Link::to("/audit")
            .with("key", &self.key.reference)
            .optional("principal", row.calls_of.is_none().then_some(row.arn))
            .with("operation", operation)
            .with("since", times::rfc3339(self.since));
        let line = |count: u64, last: Option<&str>, outcome: Option<&str>| {
            let link = records.clone().optional("outcome", outcome);
            html! {
                @if count > 0 {
                    div.calls.denied[outcome.is_some()] {
                        span { (operation) } " "
                        a href=[self.visit.operator().is_ok().then_some(link)] {
                            @if outcome.is_some() { (number(count)) " denied" }
                            @else { (plural(count, "call")) }
                        }
                        @if let Some(start) = times::parse(last) {
                            (times::hour(start, self.visit.now()))
                        }
                    }
                }
            }
        };
        html! {
            (line(calls.denied, calls.last_denied_hour.as_deref(), Some("denied")))
            (line(allowed(calls), calls.last_hour.as_deref(), None))
        }
    }
}
