//! The calls and the cost of a key, over time and by operation.

use keyward_api::actions::parameters as p;
use keyward_usage::{Report, Row};
use maud::{Html, html};

use super::{Key, Tab};
use crate::html::charts::{Colour, bar};
use crate::html::{Link, card, dollars, number, or_why, stat, table};
use crate::pages::cost::usage::{Period, Usage, check_permission};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let period = Period::of(visit, Period::MONTH)?;
    let key = Key::load(visit, name).await?;
    let now = visit.now();
    let body = or_why(content(visit, &key, period, now).await);
    let command = |by| period.command(now, by).option("--key-id", Some(&key.reference));
    let page = key.page(visit, Tab::Usage).body(body);
    Ok(page.command(command("hour")).command(command("operation")).into())
}

async fn content(visit: &Visit, key: &Key, period: Period, now: i64) -> Result<Html, Problem> {
    let analyst = visit.analyst()?;
    check_permission(analyst).await?;
    let (usage, operations) = tokio::join!(
        Usage::load(analyst, period, now, Some(&key.arn)),
        analyst.call(period.request(now, "operation").with(p::KeyId, &key.arn)),
    );
    let usage = usage?;

    let total = &usage.report.total;
    let records = Link::to("/audit").with("key", &key.arn);
    let records = html! { @if visit.operator().is_ok() { a href=(records) { "Audit records" } } };
    Ok(html! {
        div { (period.chooser(visit)) }
        (usage.gaps())
        div.stats {
            (stat("Calls", number(total.calls), "with any outcome"))
            (stat("Denied", number(total.denied), "for lack of permission"))
            (stat("Throttled", number(total.throttled), "by a quota"))
            (stat("AWS would charge", dollars(total.cost), "for the key and its calls"))
        }
        div.columns {
            (card("Calls", "", usage.calls_chart()))
            (card("What AWS would charge", "", usage.cost_chart()))
        }
        @if total.calls > 0 { (card("By operation", records, or_why(operations.map(by_operation)))) }
    })
}

fn by_operation(report: Report) -> Html {
    let mut rows: Vec<_> = report.rows.into_iter().filter(|row| row.figures.calls > 0).collect();
    rows.sort_by_key(|row| std::cmp::Reverse(row.figures.calls));
    let row = |Row { name, figures, .. }: Row| {
        let counts = [figures.calls, figures.denied, figures.throttled, figures.failed];
        let counts = counts.map(|count| html! { span.muted[count == 0] { (number(count)) } });
        let share = bar(figures.calls as f64 / report.total.calls as f64, Colour::Main);
        let first = [html! { span.name { (name) } }, share];
        first.into_iter().chain(counts).chain([html! { (dollars(figures.cost)) }]).collect()
    };
    let columns =
        ["Operation", "Share", ">Calls", ">Denied", ">Throttled", ">Other errors", ">Cost"];
    table(&columns, rows.into_iter().map(row))
}
