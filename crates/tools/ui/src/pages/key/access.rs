//! The first page of a key: who can use it and why, beside who did and when.

mod row;

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::KeyAccess;
use keyward_commands::Request;
use maud::{Html, ToHtml, html};

use self::row::{Row, Table};
use super::{Key, Tab};
use crate::actor::May;
use crate::html::{AFTER, Follow, Shell, Tone, choices, empty, live, notice, number};
use crate::html::{pager, plural, progress, times, verbatim};
use crate::pages::cost::usage::{PERIOD, Period};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const ROWS: usize = 50;
const SEARCH: &str = "search";
const SHOW: &str = "show";
/// The query parameters that say where the search resumes, and how many rows the page already has.
const FROM: &str = "_from";
const FOUND: &str = "_found";
const WHO_CAN: &str = "keyward:WhoCan";
const GET_USAGE: &str = "keyward:GetUsage";

/// The values of `Show`, and their names.
const VIEWS: [(Option<&str>, &str); 4] =
    [(None, "All"), (Some("used"), "Used"), (Some("unused"), "Unused"), (Some("denied"), "Denied")];

struct Query<'a> {
    search: Option<&'a str>,
    show: Option<&'a str>,
    period: Period,
    since: i64,
    found: usize,
}

impl<'a> Query<'a> {
    fn of(visit: &'a Visit, key: &Key) -> Result<Self, Problem> {
        let invalid = |message| Problem::invalid(message).link("Show all principals", key.link());
        let show = visit.param(SHOW).filter(|show| *show != "all");
        if VIEWS.iter().all(|(view, _)| *view != show) {
            return Err(invalid("The parameter show must be all, used, unused or denied."));
        }
        let found = visit.param(FOUND).unwrap_or("0").parse().ok().filter(|found| *found < ROWS);
        let found = found.ok_or_else(|| invalid("The parameter _found must be from 0 to 49."))?;
        let period = Period::of(visit, Period::QUARTER)?;
        let since = period.since(visit.now());
        Ok(Self { search: visit.param(SEARCH), show, period, since, found })
    }

    fn command(&self, key: &Key) -> Shell {
        let since = times::rfc3339(self.since);
        Shell::new("key access")
            .arg(&key.reference)
            .option("--search", self.search)
            .option("--show", self.show)
            .option("--since", Some(since.trim_end_matches("T00:00:00Z")))
    }
}

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = Key::load(visit, name).await?;
    let query = Query::of(visit, &key)?;
    let page = key.page(visit, Tab::Access).command(query.command(&key));
    let permissions = visit.analyst()?.permissions(Some(&key.arn), &[WHO_CAN, GET_USAGE]).await?;
    let (who_can, usage) = (permissions.of(WHO_CAN), permissions.of(GET_USAGE));
    if let (May::No(reason), May::No(_)) = (&who_can, &usage) {
        let why = Problem::not_allowed(reason)
            .next(
                "To see who can use this key and who did, ask an administrator for the managed \
                 policy `KeywardAccessAuditor`.",
            )
            .link("Show the key's details", key.tab(Tab::Details));
        return Ok(page.body(why.to_html()).into());
    }
    let found = match query.show {
        Some("unused") => require(&who_can).and(require(&usage)),
        Some(_) => require(&usage),
        None => Ok(()),
    };
    let found = match found {
        Ok(()) => search(visit, &key, &query).await,
        Err(problem) => Err(problem),
    };
    let body = html! {
        section.card.access {
            header { h2 { "Who can use this key, and who did" } (query.period.chooser(visit)) }
            (toolbar(visit, &key, &query, who_can.is_allowed(), usage.is_allowed()))
            @for (side, may) in [("Who can", &who_can), ("Who did", &usage)] {
                @if let (May::No(reason), Ok(_)) = (may, &found) {
                    (notice(Tone::Neutral, html! { strong { (side) " is not shown. " } (reason) }))
                }
            }
            @match &found {
                Ok(found) => (results(visit, &key, &query, found)),
                Err(problem) => (problem),
            }
        }
    };
    let status = found.map_or_else(|problem| problem.status, |_| http::StatusCode::OK);
    Ok(page.status(status).body(body).into())
}

fn require(may: &May) -> Result<(), Problem> {
    match may {
        May::No(reason) => Err(Problem::not_allowed(reason)),
        May::Yes | May::WithApproval => Ok(()),
    }
}

async fn search(visit: &Visit, key: &Key, query: &Query<'_>) -> Result<KeyAccess, Problem> {
    let request = Request::new(calls::ListKeyAccess)
        .with(p::KeyId, &key.arn)
        .optional(p::Text, query.search)
        .optional(p::Show, query.show)
        .with(p::Since, times::rfc3339(query.since))
        .optional(p::Marker, visit.param(FROM).or(visit.param(AFTER)))
        .optional(p::MaxItems, Some(ROWS - query.found));
    visit.analyst()?.call(request).await
}

fn toolbar(visit: &Visit, key: &Key, query: &Query<'_>, has_can: bool, has_did: bool) -> Html {
    let here = visit.here().without(AFTER);
    let views = VIEWS.into_iter().filter(|(view, _)| match view {
        None => true,
        Some("unused") => has_can && has_did,
        Some(_) => has_did,
    });
    let views =
        views.map(|(view, name)| (name, here.clone().optional(SHOW, view), view == query.show));
    html! {
        div.toolbar {
            (choices("segments", "Principals", views))
            form method="get" action=(key.link()) role="search" {
                input type="text" name=(SEARCH) value=[query.search] maxlength="256"
                    aria-label="Principal" placeholder="Search principals" autocomplete="off"
                    spellcheck="false";
                @for name in [SHOW, PERIOD] {
                    @if let Some(value) = visit.param(name) {
                        input type="hidden" name=(name) value=(value);
                    }
                }
                button { "Search" }
            }
        }
    }
}

fn results(visit: &Visit, key: &Key, query: &Query<'_>, found: &KeyAccess) -> Html {
    let table = Table {
        visit,
        key,
        since: query.since,
        has_can: !found.access_hidden,
        has_did: !found.usage_hidden,
        has_gaps: !found.not_covered.is_empty(),
    };
    let rows: Vec<_> = found.principals.iter().map(Row::of).collect();
    let (count, marker) = (query.found + rows.len(), found.marker.as_deref());
    let more = marker.filter(|_| count < ROWS);
    let more = more.map(|marker| visit.here().with(FROM, marker).with(FOUND, count));
    let is_whole = marker.or(visit.param(AFTER)).or(visit.param(FROM)).is_none();
    let content = html! {
        @if is_whole && count > 0 && query.show.is_none() && query.search.is_none() {
            (summary(&table, &rows, query.period))
        }
        (gaps(&found.not_covered))
        @if count > 0 || more.is_some() {
            (table.render(&rows, query.period))
        } @else {
            (nobody(visit, key, query))
        }
        @if let Some(more) = &more {
            (progress(Some(found.searched), html! {
                "Checking more principals. " a href=(more) { "Continue" }
            }))
        } @else {
            (pager(visit, marker))
        }
        @if count > 0 && table.has_can {
            (table.legend())
            p.muted.small { (found.not_included.as_deref().unwrap_or_default()) }
        }
    };
    live("principals", &more.map_or(Follow::Nothing, Follow::MoreRows), content)
}

/// Counts the principals. `rows` are all of them.
fn summary(table: &Table<'_>, rows: &[Row<'_>], period: Period) -> Html {
    let count = |is: fn(&Row<'_>) -> bool| rows.iter().filter(|row| is(row)).count() as u64;
    let (can, did) = (table.has_can, table.has_did);
    let used = format!("used it in the last {}", period.name);
    let unused = if table.has_gaps { "can, with no recorded use" } else { "can, but did not" };
    let figures = [
        (can, count(|row| row.can_use()), "can use the key", Tone::Neutral),
        (did, count(|row| row.has_used()), &*used, Tone::Good),
        (can && did, count(|row| row.is_unused()), unused, Tone::Warning),
        (did, count(|row| row.was_denied()), "had calls denied", Tone::Bad),
    ];
    html! {
        ul.figures aria-label="Numbers of principals" {
            @for (_, count, what, tone) in figures.into_iter().filter(|(is_known, ..)| *is_known) {
                li.(if count == 0 { Tone::Neutral } else { tone }.class()) {
                    strong { (number(count)) } " " (what)
                }
            }
        }
    }
}

/// Says what the usage of a response lacks, from its member `NotCovered`.
pub(super) fn gaps(gaps: &[String]) -> Html {
    let list = html! {
        details {
            summary {
                "Some calls may be missing, so access can be in use although no call is shown ("
                (plural(gaps.len() as u64, "reason")) ")"
            }
            ul { @for gap in gaps { li { (verbatim(gap)) } } }
        }
    };
    html! { @if !gaps.is_empty() { (notice(Tone::Warning, list)) } }
}

fn nobody(visit: &Visit, key: &Key, query: &Query<'_>) -> Html {
    let last = query.period.name;
    let all = html! { a.button href=(key.link()) { "Show all principals" } };
    match (query.search, query.show) {
        _ if visit.param(AFTER).is_some() => empty("There are no more principals", all),
        (Some(search), _) => empty(
            "No principal matches",
            html! { p { "None in this view has “" (verbatim(search)) "” in its ARN." } (all) },
        ),
        (None, Some("used")) => empty(&format!("No use was recorded in the last {last}"), all),
        (None, Some("denied")) => empty(&format!("No denial was recorded in the last {last}"), all),
        (None, Some(_)) => empty(&format!("No access went unused in the last {last}"), all),
        (None, None) => empty(
            "No principal was found",
            html! {
                p { "Principals appear here once a policy or a grant allows them, or once they call." }
                a.button href=(key.tab(Tab::Policy)) { "Show the key policy" }
            },
        ),
    }
}
