//! The first page: how the Region is, what it has served, and what needs a person.

mod checks;
pub(crate) mod part;
mod picture;
mod region;

use std::sync::atomic::{AtomicBool, Ordering};

use maud::{Html, html};

use super::approvals;
use super::cost::usage::{self, PERIOD, Period, Usage};
use crate::html::{Follow, Link, Page, Section, Shell, card, dollars, number, stat, times};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;
use part::{PART, Part};

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let back = part::check(visit, &["region", "calls", "checks", "approvals"])?;
    let period = Period::of(visit, Period::DAY)?;
    let is_operator = visit.operator().is_ok();
    let region = Part::new(visit, "region", "Region");
    let calls = Part::new(visit, "calls", "Calls");
    let approvals = Part::new(visit, "approvals", "Open approvals");
    let is_down = AtomicBool::new(false);
    let (region, calls, approvals, checks) = tokio::join!(
        region.show(region::show(visit, region.link(), &is_down)),
        calls.show(part::within(30, recent_calls(visit, period))),
        approvals.show(part::within(30, open_approvals(visit))),
        checks::show(visit),
    );
    let body = html! {
        @if is_down.load(Ordering::Relaxed) {
            (region)
            p.muted {
                "Calls, checks and approvals need a Region that serves. Once it does, "
                a href=(part::whole(visit)) { "reload this page" } "."
            }
        } @else if visit.param(PART).is_some() {
            (region) (calls) (checks) (approvals)
        } @else {
            (question())
            @if is_operator {
                (region) (calls) div.columns { (checks) (approvals) }
            } @else {
                div.columns { (region) (approvals) } (calls)
            }
        }
    };
    let mut page = Page::new(Section::Overview, "Overview").actions(back).body(body);
    if is_operator {
        for words in ["cluster status", "region status", "diagnose"] {
            page = page.command(Shell::new(words));
        }
    }
    Ok(page.command(period.command(visit.now(), "hour")).into())
}

fn question() -> Html {
    html! {
        form.question method="get" action="/keys" role="search" {
            label for="question" {
                strong { "Who can use this key?" }
                span { "And who did, and what breaks if you delete it." }
            }
            input #question type="text" name="search" placeholder="Alias, id or description of a key"
                autocomplete="off" spellcheck="false";
            button.primary { "Find the key" }
        }
    }
}

async fn recent_calls(visit: &Visit, period: Period) -> Result<(Html, Follow), Problem> {
    let (analyst, now) = (visit.analyst()?, visit.now());
    usage::check_permission(analyst).await?;
    let usage = Usage::load(analyst, period, now, None).await?;
    let total = &usage.report.total;
    let denials = Link::to("/audit")
        .with("outcome", "denied")
        .with("since", times::rfc3339(period.since(now)));
    let link = |to: Link, text: &str| html! { a href=(to) { (text) } };
    let with_period = |path| Link::to(path).with(PERIOD, period.id);
    let content = html! {
        div.stats {
            (stat("Calls", number(total.calls), format!("in the last {}", period.name)))
            (stat("Denied", number(total.denied), link(denials, "See why")))
            (stat("Throttled", number(total.throttled), link(with_period("/quotas"), "See the quotas")))
            (stat("AWS would charge", dollars(total.cost), link(with_period("/cost"), "See for what")))
        }
        (card("Calls", period.chooser(visit), html! { (usage.calls_chart()) (usage.gaps()) }))
    };
    Ok((content, Follow::Nothing))
}

async fn open_approvals(visit: &Visit) -> Result<(Html, Follow), Problem> {
    let all = html! { a href="/approvals" { "All approvals" } };
    Ok((card("Open approvals", all, approvals::open_requests(visit).await?), Follow::Nothing))
}
