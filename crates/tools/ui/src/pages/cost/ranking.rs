//! The keys, principals, operations or accounts that cost most. The Region sorts a report by name, so
//! a ranking has to read all its pages.

use keyward_api::actions::parameters as p;
use keyward_usage::Row;
use maud::{Html, html};

use super::usage::Period;
use crate::html::charts::{Colour, Unit, bar};
use crate::html::{AFTER, Follow, Link, account_of, card, choices, empty, key_name, number};
use crate::html::{principal, progress, table, verbatim};
use crate::pages::overview::part::{self, Part};
use crate::problem::Problem;
use crate::visit::Visit;

pub(super) const HEADING: &str = "What costs most";
const GROUPINGS: [(&str, &str); 4] = [
    ("key", "Key"),
    ("principal", "Principal"),
    ("operation", "Operation"),
    ("account", "Account"),
];
const ROWS: usize = 50;
/// The last rank that can be shown. It bounds the memory.
const RANK_MAX: usize = 5000;

pub(super) struct Ranking<'a> {
    visit: &'a Visit,
    period: Period,
    pub by: &'static str,
    column: &'static str,
    skipped: usize,
}

/// The most expensive rows among those that were read.
#[derive(Default)]
struct Leaders {
    entries: Vec<Row>,
    seen: usize,
}

impl Leaders {
    fn add(&mut self, entries: Vec<Row>, kept: usize) {
        self.seen += entries.len();
        self.entries.extend(entries);
        // The sort is stable, so equal rows stay in the order of their names.
        self.entries.sort_by(|a, b| b.figures.cost.total_cmp(&a.figures.cost));
        self.entries.truncate(kept);
    }
}

impl<'a> Ranking<'a> {
    pub fn of(visit: &'a Visit, period: Period) -> Result<Self, Problem> {
        let invalid =
            |message: &str| Problem::invalid(message).link("Show the cost", Link::to("/cost"));
        let by = visit.param("by").unwrap_or("key");
        let (by, column) = (GROUPINGS.into_iter().find(|(id, _)| *id == by))
            .ok_or_else(|| invalid("The grouping must be key, principal, operation or account."))?;
        let skipped =
            visit.param(AFTER).unwrap_or("0").parse().ok().filter(|rows| *rows < RANK_MAX);
        let skipped = skipped
            .ok_or_else(|| invalid(&format!("The page must begin at a rank below {RANK_MAX}.")))?;
        Ok(Self { visit, period, by, column, skipped })
    }

    /// Shows the ranking. As part of a whole page, it ranks only the report's first page, and the
    /// script fetches the rest.
    pub async fn show(&self, part: &Part<'_>) -> Result<(Html, Follow), Problem> {
        let request = self.period.request(self.visit.now(), self.by);
        let (mut leaders, mut marker) = (Leaders::default(), None);
        loop {
            let page =
                self.visit.analyst()?.call(request.clone().optional(p::Marker, marker)).await?;

            // What keys cost belongs to no principal and no operation.
            let rows = page.rows.into_iter().filter(|row| row.name != "(key cost)");

            leaders.add(rows.collect(), self.skipped + ROWS);
            marker = page.marker.clone();
            if marker.is_none() || !part.is_alone() {
                break;
            }
        }
        let unfinished = html! {
            "This ranks only the first " (number(leaders.seen as u64)) " names. "
            a href=(part.link()) { "Ranking all of them…" }
        };
        let content = html! {
            @if marker.is_some() { (progress(None, unfinished)) }
            (self.table(&leaders))
            (self.pager(leaders.seen))
        };
        let follow = marker.map_or(Follow::Nothing, |_| Follow::Refresh(part.link(), 0));
        let here = part::whole(self.visit).without(AFTER);
        let views = GROUPINGS.map(|(by, name)| (name, here.clone().with("by", by), by == self.by));
        Ok((card(HEADING, choices("segments", "Group by", views), content), follow))
    }

    fn table(&self, leaders: &Leaders) -> Html {
        let shown = leaders.entries.get(self.skipped..).unwrap_or_default();
        if shown.is_empty() {
            return empty("Nothing to rank", "Keys and calls of the period appear here.");
        }
        let has_keys = matches!(self.by, "key" | "account");
        let highest = leaders.entries[0].figures.cost;
        let own_account = self.visit.actors().find_map(|(actor, _)| account_of(actor.arn()));
        let row = |Row { name, figures, alias }: &Row| {
            let name = match self.by {
                _ if name.starts_with('(') => html! { span.muted { (name) } },
                "key" => key_name(name, alias.as_deref()),
                "principal" => principal(name, own_account),
                _ => verbatim(name),
            };
            let mut cells = vec![name, html! { (number(figures.calls)) }];
            if has_keys {
                let parts = [figures.request_cost, figures.key_cost];
                cells.extend(parts.map(|cost| html! { (Unit::Dollars.text(cost)) }));
            }
            cells.push(html! { strong { (Unit::Dollars.text(figures.cost)) } });
            cells.push(bar(figures.cost / highest, Colour::Main));
            cells
        };
        let columns: &[&str] = match has_keys {
            true => &[self.column, ">Calls", ">For calls", ">For keys", ">Total", "Compared"],
            false => &[self.column, ">Calls", ">For calls", "Compared"],
        };
        table(columns, shown.iter().map(row))
    }

    fn pager(&self, rows: usize) -> Html {
        html! {
            (part::pager(self.visit, self.skipped..self.skipped + ROWS, rows.min(RANK_MAX)))
            @if rows > RANK_MAX && self.skipped + ROWS >= RANK_MAX {
                p.muted { "The command below has all " (number(rows as u64)) " rows." }
            }
        }
    }
}
