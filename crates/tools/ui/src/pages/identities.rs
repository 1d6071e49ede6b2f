//! The list of principals.

mod certificate_uses;
pub(crate) mod iam;
mod identity;
mod reach;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::FoundIdentity;
use keyward_commands::Request;
use maud::{Html, html};

use self::iam::Reader;
pub(crate) use self::identity::show;
use crate::html::{AFTER, Follow, Link, Page, Section, Shell, Tone, account_of, badge, empty};
use crate::html::{filters, input, live, notice, pager, principal, progress, select, table};
use crate::html::{times, verbatim};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const ROWS: usize = 50;
/// The parameter that says how many rows a page still lacks.
const WANTED: &str = "_rows";
/// A certificate that expires within this time stands out.
const EXPIRES_SOON: i64 = 14 * times::DAY;
const KINDS: [(&str, &str); 5] = [
    ("", "All"),
    ("user", "Users"),
    ("role", "Roles"),
    ("service", "Services"),
    ("operator", "Operators"),
];

pub(crate) async fn list(visit: &Visit) -> Outcome {
    let (search, kind) = (visit.param("search"), visit.param("kind"));
    let command = search.iter().fold(Shell::new("principal search"), Shell::arg);
    let page = Page::new(Section::Identities, "Identities")
        .subtitle("The users, roles, services and operators that can call this Region.")
        .command(command.option("--kind", kind));
    let reader = Reader::new(visit).await?;
    if let Err(problem) = reader.require("keyward:SearchIdentities") {
        let problem = problem.link("Show your own identity", Link::identity(reader.arn()));
        return Ok(page.status(problem.status).body(html! { (problem) }).into());
    }
    let fields = html! {
        (input("Name", "search", search, "A part of a name or an ARN"))
        (select("Kind", "kind", kind, &KINDS))
    };
    let (page, rows) = match rows(visit).await {
        Ok(rows) => (page, rows),
        Err(problem) => (page.status(problem.status), html! { (problem) }),
    };
    Ok(page.body(html! { (filters(&Link::to("/identities"), fields)) (rows) }).into())
}

async fn rows(visit: &Visit) -> Result<Html, Problem> {
    let wanted = visit.param(WANTED).and_then(|wanted| wanted.parse().ok());
    let wanted = wanted.unwrap_or(ROWS).clamp(1, ROWS);
    let request = Request::new(calls::SearchIdentities)
        .optional(p::Text, visit.param("search"))
        .optional(p::IdentityKind, visit.param("kind"))
        .optional(p::Marker, visit.param(AFTER))
        .optional(p::MaxItems, Some(wanted));
    let analyst = visit.analyst()?;
    let found = analyst.call(request).await?;
    let (all, marker) = (found.identities.as_slice(), found.marker.as_deref());
    let more = marker.filter(|_| all.len() < wanted);
    let more = more.map(|marker| visit.here().with(AFTER, marker).with(WANTED, wanted - all.len()));
    let has_certificates = analyst.profile.is_operator == Some(true);
    let columns = ["Name", "Kind", "State", "Created", "Certificate expires"];
    let own_account = account_of(visit.user().unwrap_or(analyst).arn());
    let row = |row: &FoundIdentity| {
        vec![
            html! {
                (principal(&row.arn, own_account))
                @if let Some(description) = row.description.as_deref().filter(|it| !it.is_empty()) {
                    div.muted.small { (verbatim(description)) }
                }
            },
            html! {
                (kind_of(row))
                @if let Some(home) = row.home_region.as_deref().filter(|it| Some(*it) != visit.region()) { span.muted { " of " (verbatim(home)) } }
            },
            state(row),
            html! { @if let Some(time) = times::parse(row.creation_date.as_deref()) { (times::relative(time, visit.now())) } },
            expiry(visit, row.certificate_expiry.as_deref()),
        ]
    };
    let content = html! {
        @for gap in &found.not_covered { (notice(Tone::Neutral, verbatim(gap))) }
        section.card {
            @if all.is_empty() && more.is_none() && visit.param(AFTER).is_none() {
                (empty("No identity matches", "Try a shorter part of the name, or another kind."))
            } @else {
                (table(&columns[..if has_certificates { 5 } else { 4 }], all.iter().map(row)))
            }
        }
        @match &more {
            Some(more) => (progress(Some(found.searched), html! { "Searching… " a href=(more) { "Continue" } })),
            None => (pager(visit, marker)),
        }
    };
    Ok(live("identities", &more.map_or(Follow::Nothing, Follow::MoreRows), content))
}

fn kind_of(row: &FoundIdentity) -> &str {
    match row.kind.as_str() {
        "user" => "User",
        "role" => "Role",
        "service" => "Service",
        "operator" => "Operator",
        "backup" => "Backup",
        other => other,
    }
}

fn state(row: &FoundIdentity) -> Html {
    match row.enabled {
        Some(true) => badge(Tone::Good, "Enabled"),
        Some(false) => badge(Tone::Warning, "Disabled"),
        None => {
            html! { span.muted title="To see this, you need keyward:SimulateRequest." { "Hidden" } }
        }
    }
}

fn expiry(visit: &Visit, time: Option<&str>) -> Html {
    match times::parse(time) {
        Some(time) if time - visit.now() < EXPIRES_SOON => {
            badge(Tone::Warning, times::relative(time, visit.now()))
        }
        Some(time) => times::relative(time, visit.now()),
        None => html! { span.muted { "None" } },
    }
}
