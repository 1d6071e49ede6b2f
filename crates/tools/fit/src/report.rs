//! The results, for programs and as tables.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use keyward_quota::{Pool, Profile};
use keyward_usage::prices::{self, RequestKind};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::limiter::{Bucket, Limiter, Peak};
use crate::page::{self, Plot};
use crate::verdict::{Verdict, judge, percent};
use crate::{FitError, Log, Quotas, Source, Traffic, WhatIf};

const MONTH_SECONDS: f64 = 30.0 * 86_400.0;

/// All results. Except for the scenarios, they are those of all assumptions together.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "docs/test/quota-planning.md explains them")]
pub struct FitReport {
    pub verdict: Verdict,
    pub summary: String,
    pub since: String,
    pub until: String,
    pub calls: u64,
    pub throttled: u64,
    scenarios: Vec<Scenario>,
    quotas: Vec<QuotaUse>,
    principals: Vec<Suggestion>,
    skipped: Vec<Skipped>,
    unreadable: Vec<String>,
    pub notes: Vec<String>,
    #[serde(skip)]
    pub(crate) plots: Vec<Plot>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Scenario {
    name: String,
    calls: u64,
    throttled: u64,
    dollars: f64,
    dollars_per_month: f64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct QuotaUse {
    region: String,
    holder: String,
    covers: String,
    limit: u64,
    window: String,
    peak: u64,
    peak_at: String,
    headroom_percent: f64,
    growth: f64,
    throttled: Vec<Throttled>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Throttled {
    principal: String,
    calls: u64,
    first: String,
    last: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Suggestion {
    region: String,
    principal: String,
    calls: u64,
    peak: u64,
    suggested_per_second: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Skipped {
    reason: &'static str,
    count: u64,
}

/// A table of the report, with the most important row first.
#[expect(missing_docs, reason = "the parts of a table")]
pub struct Section {
    pub title: String,
    pub columns: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
}

fn date(second: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(second.cast_signed()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

impl Scenario {
    fn new(name: String, log: &Log, limiter: &Limiter<'_>) -> Self {
        let kind = |pool| match pool {
            Pool::SymmetricCrypto | Pool::Operation(_) => RequestKind::Standard,
            Pool::DataKeyPair(spec) => RequestKind::of_pair(spec),
            Pool::RsaCrypto | Pool::EccCrypto | Pool::MlDsaCrypto | Pool::MlKemCrypto => {
                RequestKind::Asymmetric
            }
        };
        let dollars: f64 = log
            .sources
            .iter()
            .zip(&limiter.calls)
            .map(|(source, calls)| kind(source.pool).price(*calls))
            .sum();
        let dollars_per_month = dollars * MONTH_SECONDS / log.seconds().count().max(1) as f64;
        Self {
            name,
            calls: limiter.calls.iter().sum(),
            throttled: limiter.throttled,
            dollars,
            dollars_per_month,
        }
    }
}

impl QuotaUse {
    /// Returns the limit as `200/s` or `1/10s`.
    fn rate(&self) -> String {
        let (count, unit) = self.window.split_once(' ').unwrap_or(("", &self.window));
        format!("{}/{count}{unit:.1}", self.limit)
    }

    fn new(bucket: &Bucket<'_>, growth: f64) -> Self {
        let throttled = bucket.refusals.iter().map(|(principal, it)| {
            let [first, last] = it.seconds.map(date);
            Throttled { principal: (*principal).to_owned(), calls: it.calls, first, last }
        });
        Self {
            region: bucket.region.to_owned(),
            holder: bucket.holder.clone(),
            covers: bucket.covers.to_string(),
            limit: bucket.limit.limit,
            window: bucket.window(),
            peak: bucket.demand.calls,
            peak_at: date(bucket.demand.at),
            headroom_percent: 100.0 - percent(bucket.demand.calls, bucket.limit.limit),
            growth,
            throttled: throttled.collect(),
        }
    }
}

/// Suggests a limit for each principal. Twice the calls of its busiest second is enough to admit
/// all calls, wherever within each second they arrive.
fn suggestions(traffic: &Traffic<'_>) -> Vec<Suggestion> {
    let mut principals = BTreeMap::new();
    let indexes: Vec<usize> = traffic
        .log
        .sources
        .iter()
        .map(|source| {
            let next = principals.len();
            *principals
                .entry((traffic.what_if.serving_region(&source.region), &source.principal))
                .or_insert(next)
        })
        .collect();
    let mut peaks = vec![Peak::default(); principals.len()];
    for arrival in traffic.arrivals() {
        peaks[indexes[arrival.source]].add(1, arrival.at, arrival.calls);
    }
    let all = principals.into_iter().map(|((region, principal), index)| Suggestion {
        region: region.to_owned(),
        principal: principal.clone(),
        calls: peaks[index].total,
        peak: peaks[index].calls,
        suggested_per_second: (2 * peaks[index].calls).next_multiple_of(10),
    });
    let mut all: Vec<_> = all.filter(|it| it.calls > 0).collect();
    all.sort_by_key(|it| Reverse(it.peak));
    all
}

/// Returns notes that explain how the results were computed.
fn notes(
    Traffic { log, what_if, .. }: &Traffic<'_>,
    limiter: &Limiter<'_>,
    quotas: &Quotas,
) -> Vec<String> {
    let unused = quotas.unused(log);
    let regions: BTreeSet<_> =
        log.sources.iter().map(|it| what_if.serving_region(&it.region)).collect();
    let unknown: Vec<_> = regions.into_iter().filter(|it| !Profile::of_region(it).1).collect();
    let idle = what_if.take_overs.iter().map(|(_, other)| other.as_str());
    let idle: Vec<_> =
        idle.filter(|other| log.sources.iter().all(|it| it.region != *other)).collect();
    let count = |is: fn(&Source) -> bool| {
        log.calls.iter().filter(|call| is(&log.sources[call.source as usize])).count()
    };
    let (guessed, throttled) = (count(|it| it.is_pool_guessed), count(|it| it.was_throttled));
    let free: u64 = limiter
        .routes
        .iter()
        .zip(&limiter.calls)
        .filter(|(route, _)| route.is_empty())
        .map(|(_, calls)| calls)
        .sum();
    let is_above =
        limiter.buckets.iter().any(|it| it.refusals.is_empty() && it.demand.calls > it.limit.limit);
    [
        (!idle.is_empty(), format!("The logs have no call in {}, so it counts as idle before it takes over. Check its name.", idle.join(", "))),
        (!unused.is_empty(), format!("{} quotas name a holder without a call, such as {}.", unused.len(), unused[..unused.len().min(3)].join("; "))),
        (quotas.has_aws_defaults && !unknown.is_empty(), format!("These Regions have AWS's default quotas, since they are not known: {:.200}.", unknown.join(", "))),
        (is_above, "A peak is above a limit that throttles nothing: its burst, or another quota, absorbs it.".to_owned()),
        (log.has_whole_seconds, "The log has whole seconds, so calls were spread evenly over them.".to_owned()),
        (guessed > 0, format!("{guessed} calls lack their parameters. They count like their principal's other calls, or else as symmetric, with RSA for signatures and key pairs. No cache saves them.")),
        (throttled > 0, format!("{throttled} calls were throttled when they were logged. They count, and so do their retries.")),
        (free > 0, format!("No quota applies to {free} calls.")),
        (limiter.throttled > 0, "Retries of the throttled calls would add to the traffic.".to_owned()),
        (what_if.data_key_cache.or(what_if.bucket_keys).is_some(), "Each session has one cache, in which a Decrypt finds the data key of its time and context.".to_owned()),
        (true, format!("Costs are AWS's prices for requests ({}), without keys and the free tier. A month repeats this log for 30 days.", prices::AS_OF)),
    ].into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
}

impl FitReport {
    /// Judges the traffic. It fits if at most `percent_max` of its calls are throttled.
    pub fn new(
        log: &Log,
        quotas: &Quotas,
        what_if: &WhatIf,
        percent_max: f64,
    ) -> Result<Self, FitError> {
        if let Some((lost, _)) = what_if
            .take_overs
            .iter()
            .find(|(lost, _)| log.sources.iter().all(|it| it.region != *lost))
        {
            return Err(FitError(format!(
                "the logs have no call in {lost}, so there is nothing to take over: add its logs"
            )));
        }
        let (mut parts, mut scenarios) = (what_if.scenarios(), Vec::new());
        let (name, _) = parts.pop().unwrap_or_default();
        for (name, part) in parts {
            scenarios.push(Scenario::new(name, log, &Limiter::run(&part.traffic(log), quotas)));
        }
        let traffic = what_if.traffic(log);
        let limiter = Limiter::run(&traffic, quotas);
        let (whole, growths) = (Scenario::new(name, log, &limiter), limiter.growths());
        let mut order: Vec<_> =
            (0..growths.len()).filter(|at| limiter.buckets[*at].demand.total > 0).collect();
        order.sort_by(|a, b| growths[*a].total_cmp(&growths[*b]));
        let growth = order.first().map(|at| growths[*at]);
        let (verdict, summary) = judge(&traffic, quotas, &limiter, growth, percent_max);
        Ok(Self {
            verdict,
            summary,
            since: date(log.seconds().start),
            until: date(log.seconds().end),
            calls: whole.calls,
            throttled: whole.throttled,
            scenarios: scenarios.into_iter().chain([whole]).collect(),
            quotas: order
                .iter()
                .map(|at| QuotaUse::new(&limiter.buckets[*at], growths[*at]))
                .collect(),
            principals: suggestions(&traffic),
            skipped: log
                .skipped
                .iter()
                .map(|(reason, count)| Skipped { reason, count: *count })
                .collect(),
            unreadable: log.unreadable.clone(),
            notes: notes(&traffic, &limiter, quotas),
            plots: page::plots(&limiter, &order, log.seconds()),
        })
    }

    /// Returns the tables that have rows, each with at most `rows_max`.
    #[must_use]
    pub fn sections(&self, rows_max: usize) -> Vec<Section> {
        let mut all = Vec::new();
        let mut add = |title: &str,
                       columns: &'static [&'static str],
                       rows: &mut dyn ExactSizeIterator<Item = Vec<String>>| {
            let title = match rows.len() {
                0 => return,
                count if count > rows_max => {
                    format!("{title} ({rows_max} of {count}; the JSON has all)")
                }
                _ => title.to_owned(),
            };
            all.push(Section { title, columns, rows: rows.take(rows_max).collect() });
        };
        add(
            &format!("Traffic from {} to {}", self.since, self.until),
            &["Scenario", "Calls", "Throttled", "USD", "USD a month"],
            &mut self.scenarios.iter().map(|it| {
                vec![
                    it.name.clone(),
                    it.calls.to_string(),
                    it.throttled.to_string(),
                    format!("{:.2}", it.dollars),
                    format!("{:.2}", it.dollars_per_month),
                ]
            }),
        );
        add(
            "Quotas",
            &["Region", "Holder", "Covers", "Limit", "Peak", "At", "Headroom", "Throttles at"],
            &mut self.quotas.iter().map(|it| {
                vec![
                    it.region.clone(),
                    it.holder.clone(),
                    it.covers.clone(),
                    it.rate(),
                    it.peak.to_string(),
                    it.peak_at.clone(),
                    format!("{} %", it.headroom_percent.floor()),
                    format!("{:.2} x", it.growth),
                ]
            }),
        );
        let mut throttled: Vec<_> = self
            .quotas
            .iter()
            .flat_map(|quota| quota.throttled.iter().map(move |it| (quota, it)))
            .collect();
        throttled.sort_by_key(|(_, it)| Reverse(it.calls));
        add(
            "Who would be throttled",
            &["Region", "Principal", "By", "Calls", "First", "Last"],
            &mut throttled.iter().map(|(by, it)| {
                vec![
                    by.region.clone(),
                    it.principal.clone(),
                    format!("{} {}", by.covers, by.rate()),
                    it.calls.to_string(),
                    it.first.clone(),
                    it.last.clone(),
                ]
            }),
        );
        add(
            "Suggested quotas",
            &["Region", "Principal", "Calls", "Peak", "Suggested"],
            &mut self.principals.iter().map(|it| {
                vec![
                    it.region.clone(),
                    it.principal.clone(),
                    it.calls.to_string(),
                    format!("{}/s", it.peak),
                    format!("{}/s", it.suggested_per_second),
                ]
            }),
        );
        add(
            "Skipped",
            &["What", "Count"],
            &mut self.skipped.iter().map(|it| vec![it.reason.to_owned(), it.count.to_string()]),
        );
        add(
            "Not read completely",
            &["File"],
            &mut self.unreadable.iter().map(|it| vec![it.clone()]),
        );
        all
    }
}
