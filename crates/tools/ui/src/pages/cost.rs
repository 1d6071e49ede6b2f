//! What AWS would charge for the keys and calls of this Region.

mod ranking;
pub(crate) mod usage;

use maud::{Html, html};

use super::overview::part::{self, Part};
use crate::html::charts::Unit;
use crate::html::{Follow, Page, Section, Tone, card, dollars, notice, plural, stat};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;
use ranking::Ranking;
use usage::{Period, Usage};

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let back = part::check(visit, &["total", "ranking"])?;
    let period = Period::of(visit, Period::MONTH)?;
    let ranking = Ranking::of(visit, period)?;
    let page = Page::new(Section::Cost, "Cost")
        .subtitle("What AWS KMS would charge for the same keys and calls.")
        .command(period.command(visit.now(), ranking.by));
    let permission = async { usage::check_permission(visit.analyst()?).await };
    if let Err(problem) = part::within(10, permission).await {
        return Ok(page.status(problem.status).body(html! { (problem) }).into());
    }
    let total = Part::new(visit, "total", "Over time");
    let list = Part::new(visit, "ranking", ranking::HEADING);
    let (list, total) =
        tokio::join!(list.show(ranking.show(&list)), total.show(over_time(visit, period)));
    let actions = html! { (back) (period.chooser(visit)) };
    Ok(page.actions(actions).body(html! { (total) (list) }).into())
}

async fn over_time(visit: &Visit, period: Period) -> Result<(Html, Follow), Problem> {
    let usage = Usage::load(visit.analyst()?, period, visit.now(), None).await?;
    let (report, total) = (&usage.report, &usage.report.total);
    let caches = [
        ("S3 Bucket Keys", total.bucket_key_saved_calls, total.bucket_key_savings),
        ("Caching data keys for 5 minutes", total.caching_saved_calls, total.caching_savings),
    ];
    let chart = html! {
        (usage.cost_chart())
        (usage.gaps())
        @for (cache, calls, savings) in caches { @if calls > 0 {
            (notice(Tone::Info, format!(
                "{cache} would save up to {} ({}).", plural(calls, "call"), Unit::Dollars.text(savings)
            )))
        } }
    };
    let content = html! {
        div.stats {
            (stat("Total", dollars(total.cost), format!("in the last {}", period.name)))
            (stat("For keys", dollars(total.key_cost), "and their rotations"))
            (stat("For calls", dollars(total.request_cost), plural(total.calls, "call")))
            (stat("Free tier", dollars(report.free_tier), "at most; not subtracted"))
        }
        (card("Over time", format!("Prices: {}", report.prices_as_of), chart))
    };
    Ok((content, Follow::Nothing))
}
