//! The events of an auditor's own account, as a list and as a file.

use keyward_commands::audit::account_events::AccountEvents;
use keyward_proto::v1::AuditRecord;
use maud::{Html, ToHtml, html};

use super::aliases::Names;
use super::criteria::{self, Criteria, with_filters};
use super::gaps::not_covered;
use super::row::{COLUMNS, Row, is_metadata_read};
use super::{nothing, remarks};
use crate::html::{Link, Page, Section, Shell, account_of, table, times, verbatim};
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const ACTION: &str = "keyward:LookupEvents";
const ROWS_MAX: usize = 200;
/// The list reads no more events than this, including those that it hides.
const EVENTS_MAX: usize = 5000;
/// A file is held in memory until it is sent.
const FILE_BYTES_MAX: usize = 32 << 20;

pub(super) async fn is_auditor(visit: &Visit) -> bool {
    let Ok(user) = visit.user() else { return false };
    user.permissions(None, &[ACTION]).await.is_ok_and(|may| may.of(ACTION).is_allowed())
}

pub(super) async fn list(visit: &Visit) -> Outcome {
    let mut page =
        Page::new(Section::Audit, "Audit").subtitle("The events of your account, newest first");
    let found = match Criteria::of(visit).await {
        Ok(criteria) => {
            page = page.command(criteria.command(Shell::new("audit events --newest")));
            events(visit, &criteria).await
        }
        Err(problem) => Err(problem),
    };
    if let Err(problem) = &found {
        page = page.status(problem.status);
    }
    let actions = html! {
        a.button href="/audit/requests" { "Look up a request id" }
        (visit.form(&with_filters(visit, Link::to("/audit/export")), html! { button { "Export" } }))
    };
    let body = html! {
        div.audit-filters { (criteria::form(visit)) }
        (found.unwrap_or_else(|problem| problem.to_html()))
    };
    Ok(page.actions(actions).body(body).into())
}

async fn events(visit: &Visit, criteria: &Criteria) -> Result<Html, Problem> {
    let user = visit.user()?;
    let mut search = AccountEvents::new(user.client()?, criteria.lookup(), true, EVENTS_MAX + 1);
    let (mut rows, mut read, mut older) = (Vec::new(), 0, None);
    while let Some(json) = search.next().await? {
        let is_hidden = criteria.hides_reads && is_metadata_read(&json);
        let row = Row::new(0, &AuditRecord { json, ..AuditRecord::default() });
        if rows.len() == ROWS_MAX || read == EVENTS_MAX {
            older = Some(row.time);
            break;
        }
        read += 1;
        rows.extend((!is_hidden).then_some(row));
    }
    let cells = |row: &Row| {
        let operation = verbatim(&row.operation);
        vec![
            times::exact(row.time),
            html! {
                @match row.explanation() {
                    Some(link) => a.name.operation href=(link) { (operation) },
                    None => (operation),
                }
            },
            row.who(account_of(user.arn())),
            row.what(&Names::new()),
            row.outcome(),
        ]
    };
    Ok(html! {
        (remarks(visit, criteria))
        (not_covered(&search.gaps()))
        @if !rows.is_empty() {
            section.card #records { (table(&COLUMNS[..5], rows.iter().map(cells))) }
        } @else if older.is_none() {
            section.card { (nothing(visit, criteria, !search.gaps().is_empty())) }
        }
        @if let Some(time) = older {
            p.muted {
                "This list is partial: there are more events at " (times::exact(time)) " and before. "
                "Narrow the filters, or export all of them."
            }
        }
    })
}

/// Sends all events that match, or none. If some are gone for good, the file's name says so.
pub(crate) async fn export(visit: &Visit) -> Outcome {
    let criteria = Criteria::of(visit).await?;
    let mut search =
        AccountEvents::new(visit.user()?.client()?, criteria.lookup(), false, usize::MAX);
    let mut content = String::new();
    while let Some(event) = search.next().await? {
        content.extend([&event, "\n"]);
        if content.len() > FILE_BYTES_MAX {
            let why = format!("These events take more than {} MiB.", FILE_BYTES_MAX >> 20);
            return Err(Problem::invalid(why)
                .next("Choose a shorter period, or use `keyward audit events --output json`."));
        }
    }
    if let (true, Err(error)) = (content.is_empty(), criteria.filter.check_unmatched()) {
        return Err(Problem::invalid(error.message.to_string()));
    }
    let disposition = match search.gaps().is_empty() {
        true => "attachment; filename=events.jsonl",
        false => "attachment; filename=events-partial.jsonl",
    };
    match search.outage() {
        None => Ok(Reply::File { disposition, content }),
        Some(gap) => Err(Problem::new(
            http::StatusCode::SERVICE_UNAVAILABLE,
            "The export would be incomplete",
            &gap.message,
        )),
    }
}
