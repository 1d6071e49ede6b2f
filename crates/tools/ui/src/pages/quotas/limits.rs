//! The limits that have counted calls, the fullest first.

use keyward_env::{Env, RealEnv};
use keyward_proto::v1::{self, BucketUsage};
use maud::{Html, html};

use super::samples::{Rate, STEP_MS, Samples, is_rate};
use crate::actor::Actor;
use crate::html::charts::{Chart, Colour, Series, Slot, Unit, meter};
use crate::html::{AFTER, Follow, Link, Shell, Tone, account_of, card, empty, notice, number};
use crate::html::{plural, principal, prose, table, times, verbatim};
use crate::pages::overview::part;
use crate::problem::Problem;
use crate::visit::Visit;

pub(super) const HEADING: &str = "Use against limit";
const ROWS: usize = 50;
const CHARTS: usize = 2;
const SEARCH_BYTES_MAX: usize = 2048;
/// The second sample follows early, so that rates appear soon.
const FIRST_REFRESH_MS: u32 = 1500;

/// The rows that the address asks for.
pub(super) struct Selection {
    /// The search words, in lower case. A row must contain all of them.
    words: Vec<String>,
    skipped: usize,
}

impl Selection {
    pub fn of(visit: &Visit) -> Result<Self, Problem> {
        let invalid =
            |text: &str| Problem::invalid(text).link("Show all quotas", Link::to("/quotas"));
        let search = visit.param("search").unwrap_or_default();
        if search.len() > SEARCH_BYTES_MAX {
            return Err(invalid(&format!("A search has at most {SEARCH_BYTES_MAX} bytes.")));
        }
        let skipped = visit.param(AFTER).unwrap_or("0").parse::<u32>();
        let skipped =
            skipped.map_err(|_| invalid("The page must begin at the number of a row."))?;
        let words = search.split_whitespace().map(str::to_lowercase).collect();
        Ok(Self { words, skipped: skipped as usize })
    }

    /// Returns the id of an account, if the search has one.
    pub fn account(&self) -> Option<String> {
        self.words.iter().find(|word| word.parse::<keyward_model::AccountId>().is_ok()).cloned()
    }

    fn has(&self, bucket: &BucketUsage) -> bool {
        let text = format!("{} {}", bucket.holder, covers(bucket)).to_lowercase();
        self.words.iter().all(|word| text.contains(word))
    }
}

/// One limit of one holder.
struct Line<'a> {
    bucket: &'a BucketUsage,
    /// The calls of this window, or per second. Unknown until there are two samples.
    used: Option<f64>,
    limit: f64,
    throttled: u64,
    admitted: u64,
}

fn covers(bucket: &BucketUsage) -> &str {
    bucket.quota.as_ref().map_or("", |quota| &quota.covers)
}

pub(super) async fn show(
    visit: &Visit,
    selection: &Selection,
    again: Link,
) -> Result<(Html, Follow), Problem> {
    let operator = visit.operator()?;
    let usage = operator.rpc(v1::GetQuotaUsageRequest {}).await?;
    let missing = html! { @for node in &usage.missing_nodes {
        (notice(Tone::Warning, format!("Node {node} did not respond, so its calls are missing here.")))
    } };
    if usage.buckets.is_empty() {
        let (content, has_quotas) = unused(operator).await?;
        let follow =
            if has_quotas { Follow::Refresh(again, STEP_MS as u32) } else { Follow::Nothing };
        return Ok((html! { (missing) (card(HEADING, "", content)) }, follow));
    }
    let mut samples = visit.console.quotas.0.lock();
    samples.add(RealEnv.boot_now().as_millis() as i64, &usage);
    let selected = usage.buckets.iter().filter(|bucket| selection.has(bucket));
    let mut lines: Vec<_> = selected.map(|bucket| Line::of(bucket, &samples)).collect();
    lines.sort_by(|a, b| {
        let by_calls = (b.throttled, b.admitted).cmp(&(a.throttled, a.admitted));
        b.share().total_cmp(&a.share()).then(by_calls)
    });
    let page = selection.skipped..selection.skipped + ROWS;
    let shown = lines.get(page.start..page.end.min(lines.len())).unwrap_or_default();
    let rates: Vec<_> = shown.iter().filter(|line| is_rate(line.bucket)).take(CHARTS).collect();
    let account = visit.actors().find_map(|(actor, _)| account_of(actor.arn()));
    let list = html! {
        @if shown.is_empty() {
            (empty("No limit matches", "A limit appears here once it has counted a call."))
        } @else {
            (table(
                &["Holder", "Operations", ">Calls", ">Limit", "Used", ">Throttled"],
                shown.iter().map(|line| line.row(account)),
            ))
            p.muted.small {
                "Rates are measured only while this page is open. Minutes and days are those of UTC. \
                 A node's count of throttled calls begins again when it restarts."
            }
        }
        (part::pager(visit, page, lines.len()))
    };
    let content = html! {
        (missing)
        @if !rates.is_empty() {
            div.rates { @for line in &rates { (line.chart(&samples, account, visit.now())) } }
        }
        (card(HEADING, format!("{} in use, the fullest first", plural(lines.len() as u64, "limit")), list))
    };
    let is_measuring = shown.iter().any(|line| line.used.is_none());
    let delay = if is_measuring { FIRST_REFRESH_MS } else { STEP_MS as u32 };
    Ok((content, Follow::Refresh(again, delay)))
}

/// Says why no limit has counted a call, and returns whether there are quotas.
async fn unused(operator: &Actor) -> Result<(Html, bool), Problem> {
    let quotas = operator.rpc(v1::ListQuotasRequest {}).await?.quotas;
    let content = match quotas.len() as u64 {
        0 => {
            let example = Shell::new("quota set --each-principal --limit 500/s");
            empty(
                "No quota is set",
                html! { "One caller can use up the whole Region. To limit each:" (example) },
            )
        }
        count => html! {
            p.muted {
                "No node has recent calls for " (plural(count, "quota")) ". The use of a limit appears \
                 with its next call."
            }
            (table(&["Applies to", "Operations", "Limits"], quotas.iter().take(ROWS).map(quota_row)))
            @if quotas.len() > ROWS { p.muted.small { (prose("`keyward quota list` has the others.")) } }
        },
    };
    Ok((content, !quotas.is_empty()))
}

fn limit_text(limit: &v1::QuotaLimit) -> String {
    format!("{} a {}", number(limit.limit), limit.window)
}

fn quota_row(quota: &v1::Quota) -> Vec<Html> {
    let name = quota.name.clone().unwrap_or_default();
    let limits: Vec<_> = quota.limits.iter().map(limit_text).collect();
    vec![
        principal(&name.holder.unwrap_or_else(|| name.scope.replace('-', " ")), None),
        html! { (name.covers) },
        html! { (limits.join(", ")) },
    ]
}

impl<'a> Line<'a> {
    fn of(bucket: &'a BucketUsage, samples: &Samples) -> Self {
        let used = match is_rate(bucket) {
            true => samples.current(bucket).map(|rate| rate.admitted),
            false => Some(bucket.used.unwrap_or(0) as f64),
        };
        Self {
            bucket,
            used,
            limit: bucket.limit.as_ref().map_or(0.0, |limit| limit.limit as f64),
            throttled: bucket.nodes.iter().map(|node| node.throttled).sum(),
            admitted: bucket.nodes.iter().map(|node| node.admitted).sum(),
        }
    }

    fn share(&self) -> f64 {
        self.used.unwrap_or(0.0) / self.limit.max(1.0)
    }

    fn holder(&self, usual_account: Option<&str>) -> Html {
        match self.bucket.holder.strip_prefix("principal ") {
            Some(arn) => principal(arn, usual_account),
            None => html! { span.name { (verbatim(&self.bucket.holder)) } },
        }
    }

    fn row(&self, account: Option<&str>) -> Vec<Html> {
        let limit = self.bucket.limit.clone().unwrap_or_default();
        let unit = if is_rate(self.bucket) { Unit::PerSecond } else { Unit::Count };
        vec![
            self.holder(account),
            html! { (covers(self.bucket)) },
            html! { @if let Some(used) = self.used { (unit.text(used)) } },
            html! { (limit_text(&limit)) },
            match self.used {
                Some(used) => meter(used, self.limit),
                None => html! { span.muted { "measuring…" } },
            },
            html! { (number(self.throttled)) },
        ]
    }

    fn chart(&self, samples: &Samples, account: Option<&str>, now: i64) -> Html {
        let course = samples.course(self.bucket);
        let slot = |back: usize| {
            let time = times::date_time(now - back as i64 * STEP_MS);
            let short = format!("{:02}:{:02}:{:02}", time.hour(), time.minute(), time.second());
            Slot { long: format!("{short} UTC"), short }
        };
        let slots: Vec<_> = (0..course.len()).rev().map(slot).collect();
        let values = |of: fn(Rate) -> f64| course.iter().map(|rate| rate.map(of)).collect();
        let series = [
            Series { name: "Admitted", colour: Colour::Main, values: values(|rate| rate.admitted) },
            Series {
                name: "Throttled",
                colour: Colour::Warning,
                values: values(|rate| rate.throttled),
            },
        ];
        let title = format!("Calls per second of {}, against the limit", self.bucket.holder);
        let chart = Chart { title: &title, unit: Unit::PerSecond, slots: &slots, series: &series };
        html! {
            section.card {
                header {
                    h2 { (self.holder(account)) }
                    div.aside { "Calls per second: " (covers(self.bucket)) }
                }
                (chart.lines(self.limit))
            }
        }
    }
}
