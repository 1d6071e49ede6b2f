//! The audit trails of all nodes, as one list.
//!
//! * `criteria.rs` reads the filters, `search.rs` finds the records, and `gaps.rs` what is missing.
//!   `calls.rs` keeps their calls from being cancelled.
//! * `row.rs` shows a record in the list, with `aliases.rs`. `record.rs` shows all of it.
//! * `verifier.rs` verifies the trails, and `verification.rs` shows the result.
//! * `account.rs` is the page of an auditor, who sees the events of one account.

mod account;
mod aliases;
mod calls;
mod criteria;
mod gaps;
mod record;
mod row;
mod search;
mod verification;
mod verifier;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use account::export;
use keyward_commands::audit::remote::RegionHeads;
use keyward_proto::v1;
use maud::{Html, ToHtml, html};
pub(crate) use record::indented;
pub(crate) use verification::{verification, verify};

use self::criteria::{Criteria, READS, can_hide_reads, first_page, has_filters};
use self::gaps::{Notes, not_covered};
use self::search::{Budget, Cursor};
use crate::actor::Actor;
use crate::html::{AFTER, Follow, Link, Page, Section, Shell, account_of, card, empty, input};
use crate::html::{live, progress, table, times};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const ROWS: usize = 50;
/// How long the list waits for aliases.
const ALIAS_TIME: Duration = Duration::from_millis(150);
/// Other pages wait longer: an approver must recognize the key, also over a slow link.
const OTHER_PAGES_ALIAS_TIME: Duration = Duration::from_secs(3);

/// The parameters that resume a search: its cursor, the number of rows still needed, and its notes.
const FROM: &str = "_from";
const WANTED: &str = "_rows";
const NOTES: &str = "_search";

/// What the console remembers between requests.
#[derive(Default)]
pub(crate) struct Memory {
    aliases: aliases::Aliases,
    notebook: gaps::Notebook,
    verifier: verifier::Verifier,
}

/// Returns aliases of these keys, as far as they are at hand. Only an operator may see every key.
pub(crate) async fn aliases_of(visit: &Visit, keys: BTreeSet<&str>) -> aliases::Names {
    match (visit.operator(), calls::operator(&visit.console).await) {
        (Ok(_), Ok(operator)) => {
            visit.console.audit.aliases.of(&operator, keys, OTHER_PAGES_ALIAS_TIME).await
        }
        _ => aliases::Names::new(),
    }
}

async fn heads(operator: &Actor) -> Result<RegionHeads, Problem> {
    let response = operator.rpc(v1::GetAuditHeadsRequest::default()).await?;
    RegionHeads::of(response).map_err(Problem::unreadable)
}

pub(crate) async fn list(visit: &Visit) -> Outcome {
    if let Some(name) = visit.param(record::RECORD) {
        return record::show(visit, name).await;
    }
    let page =
        Page::new(Section::Audit, "Audit").subtitle("Every call on every node, newest first");
    let operator = match visit.operator() {
        Ok(operator) => operator,
        Err(_) if account::is_auditor(visit).await => return account::list(visit).await,
        Err(problem) => return Ok(without_operator(page, &problem).into()),
    };
    let (verifier, mut budget) =
        (&visit.console.audit.verifier, Budget::new(visit.param(WANTED).is_none()));
    let _searching = verifier.searching();
    let (heads, criteria) = tokio::join!(heads(operator), Criteria::of(visit));
    let (heads, operator) = (Arc::new(heads?), &calls::operator(&visit.console).await?);
    let found = match &criteria {
        Ok(criteria) => records(visit, operator, criteria, &heads, &mut budget).await,
        Err(problem) => Err(problem.clone()),
    };
    let page = match (&found, &criteria) {
        (Err(problem), _) => page.status(problem.status),
        (_, Ok(criteria)) => {
            page.command(criteria.command(Shell::new("audit query --newest --limit 50")))
        }
        _ => page,
    };
    let state = verifier.state(visit, |state| matches!(state, verifier::State::Failed(_)));
    let body = html! {
        (verification::summary(visit, &state))
        div.audit-filters { (criteria::form(visit)) }
        @if let Ok(criteria) = &criteria { (remarks(visit, criteria)) }
        (found.unwrap_or_else(|problem| problem.to_html()))
    };
    let lookup = html! { a.button href="/audit/requests" { "Look up a request id" } };
    Ok(page.actions(lookup).body(body).into())
}

fn without_operator(page: Page, problem: &Problem) -> Page {
    let lookup = html! {
        p.muted {
            "Each error names its request id. With it, you can see why a call was denied, if your \
             policies allow " code { "keyward:ExplainRequest" } "."
        }
        form.filters method="get" action="/audit/requests" role="search" {
            (input("Request id", "id", None, "1234abcd-12ab-34cd-56ef-1234567890ab"))
            button.primary { "Explain" }
        }
    };
    let auditors = html! { p.muted { "With the managed policy KeywardAuditor, this page shows the events of your account." } };
    let body = html! { div.stack.narrow { (problem) (auditors) (card("Look up one request", "", lookup)) } };
    page.body(body).command(Shell::new("explain").arg("REQUEST_ID"))
}

/// Says how the filters were understood, and what the list leaves out.
fn remarks(visit: &Visit, criteria: &Criteria) -> Html {
    let first = first_page(visit);
    html! {
        p.muted.small #remarks {
            @for meaning in &criteria.meaning { (meaning) " " }
            @if criteria.hides_reads {
                "Successful calls that only read metadata, like this console's, are hidden. "
                a href=(first.with(READS, "shown")) { "Show them" }
            } @else if can_hide_reads(&criteria.filter) {
                "Calls that only read metadata are included. "
                a href=(first.without(READS)) { "Hide them" }
            }
        }
    }
}

/// Searches for a while, and shows what it has found.
async fn records(
    visit: &Visit,
    operator: &Arc<Actor>,
    criteria: &Criteria,
    heads: &Arc<RegionHeads>,
    budget: &mut Budget,
) -> Result<Html, Problem> {
    let notebook = &visit.console.audit.notebook;
    let start = Cursor::parse(visit.param(AFTER))?;
    let from = Cursor::parse(visit.param(FROM).or(visit.param(AFTER)))?;
    let wanted = visit.param(WANTED).map_or(Some(ROWS), |rows| rows.parse().ok());
    let wanted = wanted.filter(|wanted| *wanted <= ROWS).ok_or_else(|| {
        Problem::invalid(format!("The parameter {WANTED} must be a number from 0 to {ROWS}."))
    })?;
    let mut notes: Notes = visit.param(NOTES).and_then(|id| notebook.find(id)).unwrap_or_default();
    for node in &heads.members {
        notes.troubles.entry(*node).or_default();
    }
    let found = search::search(operator, criteria, from, wanted, &mut notes.troubles, budget).await;
    notes.oldest = found.rows.last().map(|row| row.time).or(notes.oldest);
    let lacking = wanted - found.rows.len();
    let has_all_rows = lacking == 0 || !found.has_more;

    let keys = found.rows.iter().filter_map(|row| row.key.as_deref()).collect();
    let page = [&start, &found.cursor];
    let names = visit.console.audit.aliases.of(operator, keys, ALIAS_TIME);
    let (names, is_done) = tokio::join!(names, async {
        has_all_rows && notes.check(operator, heads, &criteria.filter, page, budget).await
    });
    let gaps = notes.gaps(heads, &criteria.filter, !found.has_more);
    let further = (!is_done).then(|| {
        // An alias is resolved once, so that all rows of a page are of one key.
        let here = first_page(visit).optional("key", criteria.filter.key.as_ref());
        here.optional(AFTER, start.text())
            .optional(FROM, found.cursor.text())
            .with(WANTED, lacking)
            .with(NOTES, notebook.keep(notes))
    });

    let account = visit.actors().find_map(|(actor, _)| account_of(actor.arn()));
    let is_later = visit.param(AFTER).is_some();
    let next = found.cursor.text().filter(|_| has_all_rows && found.has_more);
    let content = html! {
        (not_covered(&gaps))
        @if lacking < ROWS {
            section.card { (table(&row::COLUMNS, found.rows.iter().map(|row| row.cells(account, &names)))) }
        } @else if is_done {
            section.card { (nothing(visit, criteria, !gaps.is_empty())) }
        }
        @if let Some(link) = &further {
            div.line {
                @if has_all_rows {
                    (progress(None, "Checking whether records are missing…"))
                } @else {
                    (progress(Some(found.cursor.progress(&start, heads)), html! {
                        "Searching…"
                        @if let Some(time) = found.reached { " back to " (times::exact(time)) }
                    }))
                }
                noscript { a.button href=(link) { "Search further" } }
            }
        }
        @if is_later || next.is_some() {
            nav.pager aria-label="Pages" {
                @if is_later { a.button href=(first_page(visit)) { "Newest" } }
                @if let Some(next) = next {
                    a.button rel="next" href=(first_page(visit).with(AFTER, next)) { "Older" }
                }
            }
        }
    };
    Ok(live("records", &further.map_or(Follow::Nothing, Follow::MoreRows), content))
}

fn nothing(visit: &Visit, criteria: &Criteria, has_gaps: bool) -> Html {
    let heading = match (visit.param(AFTER), has_gaps) {
        (Some(_), _) => "No older records match",
        (None, true) => "No records match among those that could be searched",
        (None, false) => "No records match",
    };
    let help = html! {
        @if let Err(error) = criteria.filter.check_unmatched() { p { strong { (&*error.message) } } }
        @if has_filters(visit) {
            "A filter needs a whole value, such as " code { "Decrypt" } " or " code { "user/alice" } ". "
        }
        @if criteria.hides_reads { "Reads of metadata are hidden." }
        @if has_filters(visit) { div { a.button href=(Link::to("/audit")) { "Clear the filters" } } }
    };
    empty(heading, help)
}
