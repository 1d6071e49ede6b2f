//! The memory that each account's keys, grants and policies take.

use keyward_proto::v1;
use maud::{Html, html};

use super::limits::Selection;
use crate::html::charts::meter;
use crate::html::{Follow, card, plural, table};
use crate::problem::Problem;
use crate::visit::Visit;

pub(super) const HEADING: &str = "Memory budgets";
const ROWS: usize = 10;

pub(super) async fn show(visit: &Visit, selection: &Selection) -> Result<(Html, Follow), Problem> {
    let request = v1::ListBudgetsRequest { account: selection.account() };
    let listed = visit.operator()?.rpc(request).await?;
    let budgets: Vec<_> = listed.budgets.iter().filter(|one| one.used_bytes.is_some()).collect();
    let omitted = listed.omitted_accounts + budgets.len().saturating_sub(ROWS) as u64;
    let row = |budget: &v1::Budget| {
        let (used, limit) = (budget.used_bytes.unwrap_or(0), budget.limit_bytes);
        vec![
            html! { span.nowrap { (budget.account.as_deref().unwrap_or("All accounts")) } },
            html! { (size(used)) " of " (size(limit)) },
            meter(used as f64, limit as f64),
        ]
    };
    let content = html! {
        (table(&["Account", ">Memory", "Used"], budgets.into_iter().take(ROWS).map(row)))
        @if omitted > 0 {
            p.muted.small { "Not shown: " (plural(omitted, "emptier account")) ". Search for its id to see one." }
        }
    };
    Ok((card(HEADING, "on each node", content), Follow::Nothing))
}

fn size(bytes: u64) -> String {
    let (shift, unit) = match bytes {
        0..0x10_0000 => (10, "KiB"),
        0x10_0000..0x4000_0000 => (20, "MiB"),
        _ => (30, "GiB"),
    };
    let amount = format!("{:.1}", bytes as f64 / f64::from(1 << shift));
    format!("{} {unit}", amount.trim_end_matches(".0"))
}
