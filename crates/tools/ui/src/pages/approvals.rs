//! The two-person rule, and the requests that wait for a second person.
//!
//! `request.rs` is the page of one request, with its `parameters.rs` and its `deciders.rs`.

mod deciders;
mod parameters;
mod request;
mod review;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{OpenRequest, TwoPersonRule};
use keyward_commands::Request;
use maud::{Html, html};
pub(crate) use request::{decide, show};

use crate::actor::Actor;
use crate::html::{AFTER, Link, Page, Section, Shell, Tone, account_of, badge, card, empty, facts};
use crate::html::{key_name, pager, principal, table, times, verbatim};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

/// The maximum number of calls for one page. The Region returns five requests per call.
const CALLS_PER_PAGE: usize = 10;
const CALLS_FOR_OVERVIEW: usize = 4;
const ROWS_IN_OVERVIEW: usize = 5;

/// The parameters that say what a request is about, if it has no key.
const SUBJECTS: [&str; 9] = [
    "aliasName",
    "arn",
    "policyArn",
    "userName",
    "roleName",
    "groupName",
    "policyName",
    "name",
    "nodeId",
];

struct Approval {
    /// The request, as ListApprovals returns it.
    open: OpenRequest,
    /// The present alias of its key.
    alias: Option<String>,
}

impl Approval {
    fn parameter(&self, name: &str) -> Option<&str> {
        self.open.parameters.get(name).map(String::as_str)
    }

    fn is_pending(&self) -> bool {
        self.open.status == "Pending"
    }

    fn link(&self) -> Link {
        Link::to("/approvals").then(self.open.approval_id.as_str())
    }

    /// Returns the waiting period if this is the user's own request to delete a key, in the form
    /// that the console would send.
    fn own_deletion(&self, user: &Actor) -> Option<&str> {
        let is_own = self.open.operation == "ScheduleKeyDeletion"
            && self.open.requester == user.arn()
            && self.parameter("keyId").is_some_and(|id| !id.starts_with("arn:"));
        self.parameter("pendingWindowInDays").filter(|_| is_own)
    }

    fn badge(&self) -> Html {
        match self.open.status.as_str() {
            "Pending" => badge(Tone::Warning, "Waiting"),
            "Approved" => badge(Tone::Good, "Approved"),
            "Denied" => badge(Tone::Bad, "Denied"),
            other => badge(Tone::Neutral, other),
        }
    }

    fn expiry(&self, visit: &Visit) -> Html {
        let time = times::parse(self.open.expiration.as_deref());
        time.map(|time| times::relative(time, visit.now())).unwrap_or_default()
    }

    fn subject(&self) -> Option<Html> {
        let alias = self.parameter("keyId").filter(|name| name.starts_with("alias/"));
        let other = SUBJECTS.iter().find_map(|name| self.parameter(name));
        // A request to move an alias is about the alias, and not about its new key.
        match self.parameter("keyArn").filter(|_| self.parameter("aliasName").is_none()) {
            Some(key) => Some(key_name(key, alias.or(self.alias.as_deref()))),
            None => other.map(|it| verbatim(&format!("{it:.160}"))),
        }
    }
}

/// Some requests, in the order in which they expire. Those that wait come first.
struct Listing {
    rule: Option<TwoPersonRule>,
    approvals: Vec<Approval>,
    marker: Option<String>,
}

/// If the user has asked to delete this key: returns the waiting period, and the request's state.
pub(crate) async fn asked_deletion(visit: &Visit, key_arn: &str) -> Option<(String, Html)> {
    let user = visit.user().ok()?;
    let all = fetch(user, None, CALLS_PER_PAGE).await.ok()?.approvals;
    let of_key = all.iter().filter(|one| one.parameter("keyArn") == Some(key_arn));
    let (approval, days) = of_key
        .filter_map(|one| Some((one, one.own_deletion(user)?)))
        .max_by_key(|(one, _)| (one.open.status == "Approved", one.is_pending()))?;
    let state = html! {
        p #asked {
            a href=(approval.link()) { "Your request" } " for " (days) " days: " (approval.badge())
        }
    };
    Some((days.to_owned(), state))
}

async fn fetch(actor: &Actor, marker: Option<&str>, calls: usize) -> Result<Listing, Problem> {
    let mut all = Listing { rule: None, approvals: Vec::new(), marker: marker.map(str::to_owned) };
    for _ in 0..calls {
        let page = actor
            .call(Request::new(calls::ListApprovals).optional(p::Marker, all.marker.take()))
            .await?;
        all.rule = page.rule;
        all.marker = page.marker.clone();
        all.approvals.extend(page.approvals.into_iter().map(|open| Approval { open, alias: None }));
        if all.marker.is_none() {
            break;
        }
    }
    Ok(all)
}

async fn name_keys(visit: &Visit, approvals: &mut [Approval]) {
    let keys = approvals.iter().filter_map(|one| one.parameter("keyArn")).collect();
    let names = super::audit::aliases_of(visit, keys).await;
    for one in approvals {
        one.alias = one.parameter("keyArn").and_then(|key| names.get(key)).cloned();
    }
}

fn person(visit: &Visit, arn: &str) -> Html {
    principal(arn, visit.actors().find_map(|(actor, _)| account_of(actor.arn())))
}

fn people(visit: &Visit, arns: &[String]) -> Html {
    html! {
        @for (index, arn) in arns.iter().enumerate() {
            @if index > 0 { ", " }
            (person(visit, arn))
        }
    }
}

fn waiting<'a>(visit: &Visit, approvals: impl Iterator<Item = &'a Approval>) -> Html {
    let row = |one: &Approval| {
        let mut cells = leading_cells(visit, one);
        cells.push(one.expiry(visit));
        cells
    };
    table(&["Request", "For", "Asked by", "Expires"], approvals.map(row))
}

fn leading_cells(visit: &Visit, one: &Approval) -> Vec<Html> {
    // With the list's position, the request's page need not search from the start.
    let link = one.link().optional(AFTER, visit.param(AFTER));
    vec![
        html! { a.name.operation href=(link) { (verbatim(&one.open.operation)) } },
        one.subject().unwrap_or_default(),
        person(visit, one.open.requester.as_str()),
    ]
}

fn nothing_waits(actor: &Actor) -> Html {
    let help = match actor.profile.is_operator {
        Some(true) => "A call that needs a second person appears here.",
        _ => "You see your own requests, and those that you may decide.",
    };
    empty("No request is waiting", help)
}

/// Shows the requests that expire first.
pub(crate) async fn open_requests(visit: &Visit) -> Result<Html, Problem> {
    let actor = visit.analyst()?;
    let mut found = fetch(actor, None, CALLS_FOR_OVERVIEW).await?;
    name_keys(visit, &mut found.approvals).await;
    let pending: Vec<_> = found.approvals.iter().filter(|one| one.is_pending()).collect();
    let has_more = found.marker.is_some() || pending.len() > ROWS_IN_OVERVIEW;
    Ok(html! {
        @if found.rule.is_none() {
            (empty("The two-person rule is off", "No call waits for a second person."))
        } @else if pending.is_empty() && !has_more {
            (nothing_waits(actor))
        } @else {
            @if !pending.is_empty() { (waiting(visit, pending.into_iter().take(ROWS_IN_OVERVIEW))) }
            @if has_more { p { a href="/approvals" { "There are further requests" } } }
        }
    })
}

pub(crate) async fn list(visit: &Visit) -> Outcome {
    let actor = visit.analyst()?;
    visit.check_filters(&[AFTER])?;
    let mut found = fetch(actor, visit.param(AFTER), CALLS_PER_PAGE).await?;
    name_keys(visit, &mut found.approvals).await;
    let page = Page::new(Section::Approvals, "Approvals")
        .subtitle("Calls that need a second person")
        .command(Shell::new("approval list"));
    let Some(in_force) = &found.rule else {
        let help = html! {
            "With it, a deletion or a new policy waits here until a second person approves. An "
            "operator turns it on. The Region needs two operators for that."
            (Shell::new("approval require"))
        };
        return Ok(page
            .body(html! { section.card { (empty("The two-person rule is off", help)) } })
            .into());
    };
    let (pending, decided): (Vec<_>, Vec<_>) =
        found.approvals.iter().partition(|one| one.is_pending());
    let is_whole = found.marker.is_none() && visit.param(AFTER).is_none();
    let decided_row = |one: &&Approval| {
        let mut cells = leading_cells(visit, one);
        cells.push(html! { (one.badge()) @if let Some(by) = &one.open.decided_by { " by " (person(visit, by)) } });
        cells.push(one.expiry(visit));
        cells
    };
    let used = Link::to("/audit").with("operation", "UseApproval");
    let history = html! { @if visit.operator().is_ok() { a href=(used) { "Used approvals" } } };
    let body = html! {
        @if !pending.is_empty() {
            (card("Waiting for a decision", "The oldest first", waiting(visit, pending.into_iter())))
        } @else if is_whole {
            section.card { (nothing_waits(actor)) }
        } @else {
            p.muted { "No request on this page is waiting." }
        }
        @if !decided.is_empty() {
            @let columns = ["Request", "For", "Asked by", "Decision", "Expires"];
            (card("Decided", "Listed until the requester repeats the call", table(&columns, decided.iter().map(decided_row))))
        }
        (pager(visit, found.marker.as_deref()))
        (card("The rule", history, rule(visit, in_force)))
    };
    Ok(page.body(body).into())
}

fn rule(visit: &Visit, rule: &TwoPersonRule) -> Html {
    let operations = html! {
        div.line { @for name in &rule.operations { (badge(Tone::Neutral, verbatim(name))) } }
        p.muted.small { "Also the calls with which an operator could become a second person, such as creating a principal." }
    };
    let approvers = html! {
        "Operators"
        @if !rule.approvers.is_empty() { ". For their own account also " (people(visit, &rule.approvers)) }
    };
    let valid = times::period(i64::from(rule.valid_seconds) * 1000);
    facts([
        ("Applies to", operations),
        ("Who decides", approvers),
        (
            "An approval allows",
            html! { "One attempt of the same call, within " (valid) " of the request" },
        ),
    ])
}
