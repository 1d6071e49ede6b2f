//! One principal in the table of a key's access.

use std::cmp::Reverse;

use maud::{Markup, html};
use serde_json::Value;

use crate::html::{Link, Tone, badge, items, number, plural, principal, table};
use crate::html::{text, times, verbatim};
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
    can: &'a [Value],
    reasons: &'a [Value],
    /// The principals and the tokens that can assume it.
    assumers: Vec<&'a Value>,
    can_change_policy: bool,
    has_more_assumers: bool,
    /// `role` or `account`, if usage does not tell this principal's calls from those of others.
    calls_of: Option<&'a str>,
    /// Denials first, and then by the number of calls.
    did: Vec<&'a Value>,
}

fn denied(calls: &Value) -> u64 {
    calls["Denied"].as_u64().unwrap_or(0)
}

fn allowed(calls: &Value) -> u64 {
    calls["Calls"].as_u64().unwrap_or(0).saturating_sub(denied(calls))
}

impl<'a> Row<'a> {
    pub fn of(found: &'a Value) -> Self {
        let mut did: Vec<_> = items(&found["Did"]).iter().collect();
        did.sort_by_key(|it| Reverse((denied(it) > 0, it["Group"] == "use", allowed(it))));
        let (can, reasons) = (items(&found["Can"]), items(&found["Reasons"]));
        Self {
            arn: text(&found["Arn"]),
            can,
            reasons,
            assumers: items(&found["AssumableBy"])
                .iter()
                .chain(items(&found["TrustedTokens"]))
                .collect(),
            has_more_assumers: found["HasMoreAssumers"] == true,
            can_change_policy: found["CanChangePolicy"] == true,
            calls_of: found["CallsOf"].as_str(),
            did,
        }
    }

    /// Returns the actions of a group, those in use first.
    fn group(&self, group: &str) -> Vec<&'a Value> {
        let mut actions: Vec<_> = self.can.iter().filter(|can| can["Group"] == group).collect();
        actions.sort_by_key(|can| can["Unused"] == true);
        actions
    }

    pub fn can_use(&self) -> bool {
        self.can.iter().any(|can| can["Group"] == "use")
    }

    fn uses(&self) -> impl Iterator<Item = &&'a Value> {
        self.did.iter().filter(|calls| calls["Group"] == "use")
    }

    pub fn has_used(&self) -> bool {
        self.calls_of.is_none() && self.uses().any(|calls| calls["Succeeded"] != 0)
    }

    pub fn is_unused(&self) -> bool {
        self.can_use() && self.uses().all(|calls| allowed(calls) == 0)
    }

    pub fn was_denied(&self) -> bool {
        self.calls_of.is_none() && self.did.iter().any(|calls| denied(calls) > 0)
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
    pub fn render(&self, rows: &[Row<'_>], period: Period) -> Markup {
        let did = format!("Did, in {}", period.name);
        let columns =
            [Some("Principal"), self.has_can.then_some("Can"), self.has_did.then_some(&did)];
        let cells = |row| {
            let sides = [self.has_can.then(|| self.can(row)), self.has_did.then(|| self.did(row))];
            [self.name(row)].into_iter().chain(sides.into_iter().flatten()).collect()
        };
        table(&Vec::from_iter(columns.into_iter().flatten()), rows.iter().map(cells))
    }

    pub fn legend(&self) -> Markup {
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

    fn name(&self, row: &Row<'_>) -> Markup {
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

    fn can(&self, row: &Row<'_>) -> Markup {
        let groups = GROUPS.map(|(group, name)| (name, row.group(group)));
        let groups: Vec<_> = groups.into_iter().filter(|(_, all)| !all.is_empty()).collect();
        html! {
            @if groups.is_empty() {
                span.muted { "Nothing now" }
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
                            @for other in &row.assumers { div.mono { (verbatim(text(other))) } }
                            @if row.has_more_assumers { div { "And more. The access review has all." } }
                        }
                    }
                    @if let Some((first, rest)) = row.reasons.split_first() {
                        span.label { "Why" }
                        div.reasons {
                            div { (self.reason(row, first)) }
                            @if !rest.is_empty() {
                                details {
                                    summary { (plural(rest.len() as u64, "more reason")) }
                                    @for reason in rest { div { (self.reason(row, reason)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn actions(&self, row: &Row<'_>, actions: &[&Value]) -> Markup {
        let is_use = actions.iter().any(|can| can["Group"] == "use");
        let used = actions.iter().filter(|can| self.has_did && can["Unused"] != true).count();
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
    fn chip(&self, row: &Row<'_>, can: &Value) -> Markup {
        let action = text(&can["Action"]);
        let (class, state) = match can["Unused"] == true {
            _ if !self.has_did => ("", "allowed"),
            true if can["Group"] == "use" => ("unused", "no recorded use"),
            true => ("unused minor", "no recorded use"),
            false => ("used", "used"),
        };
        let is_conditional = can["Conditional"] == true;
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
    fn reason(&self, row: &Row<'_>, reason: &Value) -> Markup {
        let reason = text(reason);
        // A Sid or a condition can contain these words too.
        let [source, rest] = Vec::from_iter(reason.split(" allows kms:"))[..] else {
            return verbatim(reason);
        };
        let (name, link) = self.source(source);
        let rest = rest.replace(" (actual value: depends on the request)", "");
        let rest = rest.replacen(&format!(" for {}", row.arn), "", 1);
        let rest = rest.trim_end_matches('.');
        html! {
            span title=(reason) {
                @if let Some(link) = link { a href=(link) { (verbatim(&name)) } }
                @else { (verbatim(&name)) }
                // A single reason allows all actions of its row.
                @if row.reasons.len() > 1 { " allows " (verbatim(rest)) }
                @else if let Some((_, conditions)) = rest.split_once(" if ") {
                    ", if " (verbatim(conditions))
                }
            }
        }
    }

    fn source(&self, label: &str) -> (String, Option<Link>) {
        if let Some(id) = label.strip_prefix("grant ") {
            return (format!("Grant {id:.12}…"), Some(self.key.tab(Tab::Grants)));
        }
        let Some(rest) = label.strip_prefix("key policy, statement ") else {
            return (label.replace(&format!("arn:aws:iam::{}:", self.key.account), ""), None);
        };
        let number = rest.split([' ', ',']).next().unwrap_or_default();
        let name = match rest.split_once(" (Sid ").and_then(|(_, sid)| sid.rsplit_once("), line "))
        {
            Some((sid, _)) => format!("Key policy: {sid}"),
            None => format!("Key policy, statement {number}"),
        };
        (name, Some(self.key.tab(Tab::Policy).with("statement", number)))
    }

    fn did(&self, row: &Row<'_>) -> Markup {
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
    fn calls(&self, row: &Row<'_>, calls: &Value) -> Markup {
        let operation = text(&calls["Operation"]);
        let records = Link::to("/audit")
            .with("key", &self.key.reference)
            .optional("principal", row.calls_of.is_none().then_some(row.arn))
            .with("operation", operation)
            .with("since", times::rfc3339(self.since));
        let line = |count: u64, last: &str, outcome: Option<&str>| {
            let link = records.clone().optional("outcome", outcome);
            html! {
                @if count > 0 {
                    div.calls.denied[outcome.is_some()] {
                        span { (operation) } " "
                        a href=[self.visit.operator().is_ok().then_some(link)] {
                            @if outcome.is_some() { (number(count)) " denied" }
                            @else { (plural(count, "call")) }
                        }
                        @if let Some(start) = times::parse(&calls[last]) {
                            (times::hour(start, self.visit.now()))
                        }
                    }
                }
            }
        };
        html! {
            (line(denied(calls), "LastDeniedHour", Some("denied")))
            (line(allowed(calls), "LastHour", None))
        }
    }
}
