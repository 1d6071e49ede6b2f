//! Quotas and budgets: their use against their limits.

mod budgets;
mod limits;
mod samples;

use maud::{Html, html};

use super::cost::usage::{self, Period, Usage};
use super::overview::part::{self, PART, Part};
use crate::html::{Follow, Link, Page, Section, Shell, card, filters, input, times};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;
use limits::Selection;
pub(crate) use samples::Memory;

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let back = part::check(visit, &["limits", "throttled", "budgets"])?;
    let period = Period::of(visit, Period::DAY)?;
    let selection = Selection::of(visit)?;
    let limits = Part::new(visit, "limits", limits::HEADING);
    let throttled = Part::new(visit, "throttled", "Throttled calls");
    let budgets = Part::new(visit, "budgets", budgets::HEADING);
    let (limits, throttled, budgets) = tokio::join!(
        limits.show(part::within(15, limits::show(visit, &selection, limits.link()))),
        throttled.show(part::within(30, throttled_calls(visit, period, throttled.link()))),
        budgets.show(part::within(15, budgets::show(visit, &selection))),
    );
    let is_operator = visit.operator().is_ok();
    let search =
        input("Principal, account or operations", "search", visit.param("search"), "user/orders");
    let body = html! {
        @if visit.param(PART).is_some() {
            (limits) (throttled) (budgets)
        } @else if is_operator {
            (filters(&Link::to("/quotas"), search))
            (limits)
            div.columns { (throttled) (budgets) }
        } @else {
            (throttled) (limits)
        }
    };
    let mut page = Page::new(Section::Quotas, "Quotas")
        .subtitle("How much of each limit is used.")
        .actions(back)
        .body(body);
    if is_operator {
        for words in ["quota usage", "quota list", "quota budget list"] {
            page = page.command(Shell::new(words));
        }
    }
    Ok(page.command(period.command(visit.now(), "hour")).into())
}

async fn throttled_calls(
    visit: &Visit,
    period: Period,
    again: Link,
) -> Result<(Html, Follow), Problem> {
    let analyst = visit.analyst()?;
    usage::check_permission(analyst).await?;
    let usage = Usage::load(analyst, period, visit.now(), None).await?;
    let content = html! { (usage.throttled_chart()) (usage.gaps()) };
    Ok((
        card("Throttled calls", period.chooser(visit), content),
        Follow::Refresh(again, times::MINUTE as u32),
    ))
}
