//! Reports: the totals of a period, grouped and priced.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use keyward_api::responses::{Figures, Report, Row};
use keyward_model::{AccountId, KeyId, PrincipalArn, Region, key_arn};
use serde::{Deserialize, Serialize};

use crate::prices::{self, RequestKind};
use crate::{Cache, Counts, Hour, KeyLifetime, OwnedKey, Series};

/// The most rows on a page, which is then under 4 MB as JSON.
const PAGE_ROWS: usize = 5000;
/// The calls that remain in an hour if a cache keeps each key for five minutes.
const CALLS_WITH_CACHE: u64 = 12;
/// The row of calls whose principal and key were not stored.
const OTHER: &str = "(other)";

/// The property that the rows of a report stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Grouping {
    Key,
    Principal,
    Account,
    Operation,
    Kind,
    Month,
    Hour,
}

/// The selection of a report.
#[derive(Clone, Debug)]
pub struct Query {
    /// The Region, for the ARNs of keys.
    pub region: Region,
    /// The period.
    pub hours: Range<Hour>,
    /// The property that the rows stand for.
    pub by: Grouping,
    /// Selects what this account may see: its calls, its keys, and the calls on its keys.
    pub account: Option<AccountId>,
    /// Selects one key.
    pub key: Option<KeyId>,
    /// Leaves out all other keys, and the calls on them.
    pub reached_keys: Option<BTreeSet<KeyId>>,
    /// Selects the calls of one principal.
    pub principal: Option<PrincipalArn>,
    /// The name of the last row on the previous page. Empty for the first page.
    pub after: String,
}

/// Computes the derived figures, and rounds.
fn finished(sums: Figures) -> Figures {
    Figures {
        key_months: round(sums.key_months),
        key_cost: round(sums.key_cost),
        request_cost: round(sums.request_cost),
        cost: round(sums.key_cost + sums.request_cost),
        bucket_key_savings: round(RequestKind::Standard.price(sums.bucket_key_saved_calls)),
        caching_savings: round(RequestKind::Standard.price(sums.caching_saved_calls)),
        ..sums
    }
}

/// Rounds to six decimals, which the price of a single request has.
fn round(value: f64) -> f64 {
    (value * 1e6).round() / 1e6
}

/// Adds up a page of a report. Its memory does not grow with the number of rows.
pub struct ReportBuilder {
    query: Query,
    rows: BTreeMap<String, Figures>,
    is_truncated: bool,
    total: Figures,
    /// The requests that count for the free tier, by account and by the first hour of the month.
    standard_requests: BTreeMap<(AccountId, Hour), u64>,
    calls_without_details: u64,
    /// For reports by time: how the number of keys and their monthly price change in each hour.
    key_changes: BTreeMap<Hour, (f64, f64)>,
}

impl ReportBuilder {
    /// Begins a report.
    #[must_use]
    pub fn new(query: Query) -> Self {
        Self {
            query,
            rows: BTreeMap::new(),
            is_truncated: false,
            total: Figures::default(),
            standard_requests: BTreeMap::new(),
            calls_without_details: 0,
            key_changes: BTreeMap::new(),
        }
    }

    /// Returns whether the period contains an hour.
    #[must_use]
    pub fn covers(&self, hour: Hour) -> bool {
        self.query.hours.contains(&hour)
    }

    fn sees(&self, account: AccountId) -> bool {
        self.query.account.is_none_or(|viewer| viewer == account)
    }

    fn arn(&self, (key, owner): OwnedKey) -> String {
        key_arn(&self.query.region, owner, key)
    }

    fn add(&mut self, name: String, change: impl Fn(&mut Figures)) {
        change(&mut self.total);
        if name > self.query.after {
            change(self.rows.entry(name).or_default());
        }
        if self.rows.len() > PAGE_ROWS {
            self.rows.pop_last();
            self.is_truncated = true;
        }
    }

    /// Adds the calls of a series in an hour, if the query selects them.
    pub fn add_calls(&mut self, hour: Hour, series: &Series, counts: Counts) {
        if !self.covers(hour) || series.key.is_some_and(|(id, _)| !self.reaches(id)) {
            return;
        }
        let charged = counts.succeeded + counts.denied + counts.failed;
        // Even the calls of another account may have used a key of the viewer.
        if series.principal.is_none() {
            self.calls_without_details += charged + counts.throttled;
        }
        let sees_key = series.key.is_some_and(|(_, owner)| self.sees(owner));
        // A rejected call must not reveal that another account's key exists.
        let key = series.key.filter(|_| sees_key || counts.succeeded > 0);
        let is_selected = (sees_key || self.sees(series.account))
            && (self.query.key.is_none() || self.query.key == key.map(|(id, _)| id))
            && (self.query.principal.is_none() || self.query.principal == series.principal);
        if !is_selected {
            return;
        }
        if series.kind == RequestKind::Standard {
            *self.standard_requests.entry((series.account, hour.month().start)).or_default() +=
                charged;
        }
        let name = match (self.query.by, &series.principal) {
            (Grouping::Key | Grouping::Principal, None) => OTHER.to_owned(),
            (Grouping::Key, _) => key.map_or_else(|| "(no key)".to_owned(), |key| self.arn(key)),
            (Grouping::Principal, Some(principal)) => principal.to_string(),
            (Grouping::Account, _) => series.account.to_string(),
            (Grouping::Operation, _) => series.operation.name().to_owned(),
            (Grouping::Kind, _) => series.kind.name().to_owned(),
            (Grouping::Month, _) => hour.month_name(),
            (Grouping::Hour, _) => hour.to_string(),
        };
        let avoidable = counts.succeeded.saturating_sub(CALLS_WITH_CACHE);
        self.add(name, |figures| {
            figures.calls += charged + counts.throttled;
            figures.denied += counts.denied;
            figures.throttled += counts.throttled;
            figures.failed += counts.failed;
            figures.request_cost += series.kind.price(charged);
            match series.cache {
                Some(Cache::BucketKeys) => figures.bucket_key_saved_calls += avoidable,
                Some(Cache::DataKeys) => figures.caching_saved_calls += avoidable,
                None => {}
            }
        });
    }

    fn reaches(&self, key: KeyId) -> bool {
        self.query.reached_keys.as_ref().is_none_or(|all| all.contains(&key))
    }

    /// Adds a key, if the query selects it. Each hour that has begun counts in full.
    pub fn add_key(&mut self, lifetime: &KeyLifetime) {
        let (key, owner) = lifetime.key;
        if !self.sees(owner)
            || !self.reaches(key)
            || self.query.principal.is_some()
            || self.query.key.is_some_and(|wanted| wanted != key)
        {
            return;
        }
        let period = self.query.hours.clone();
        let end = lifetime.ended.map_or(period.end, |time| Hour::of(time).next().min(period.end));
        let rotations = lifetime.rotations.iter().take(prices::ROTATIONS_CHARGED);
        let charges = rotations.map(|time| (*time, 0.0, prices::ROTATION_MONTH));
        for (since, keys, price) in charges.chain([(lifetime.created, 1.0, prices::KEY_MONTH)]) {
            let start = Hour::of(since.max(lifetime.created)).max(period.start);
            let name = match self.query.by {
                _ if start >= end => continue,
                Grouping::Key => self.arn(lifetime.key),
                Grouping::Account => owner.to_string(),
                Grouping::Principal | Grouping::Operation | Grouping::Kind => {
                    "(key cost)".to_owned()
                }
                // Adding each key to each of its hours would take too long.
                Grouping::Month | Grouping::Hour => {
                    for (hour, sign) in [(start, 1.0), (end, -1.0)] {
                        let change = self.key_changes.entry(hour).or_default();
                        *change = (change.0 + sign * keys, change.1 + sign * price);
                    }
                    continue;
                }
            };
            self.add_key_hours(name, start..end, (keys, price));
        }
    }

    fn add_key_hours(&mut self, name: String, mut hours: Range<Hour>, (keys, price): (f64, f64)) {
        let mut months = 0.0;
        while !hours.is_empty() {
            let month = hours.start.month();
            months += f64::from(month.end.min(hours.end).0 - hours.start.0)
                / f64::from(month.end.0 - month.start.0);
            hours.start = month.end;
        }
        self.add(name, |figures| {
            figures.key_months += keys * months;
            figures.key_cost += price * months;
        });
    }

    /// Returns the page.
    #[must_use]
    pub fn finish(mut self) -> Report {
        let (period, mut keys, mut price) = (self.query.hours.clone(), 0.0, 0.0);
        for hour in (period.start.0..period.end.0).map(Hour) {
            let change = self.key_changes.remove(&hour).unwrap_or_default();
            (keys, price) = (keys + change.0, price + change.1);
            if keys > 0.0 {
                let name = if self.query.by == Grouping::Month {
                    hour.month_name()
                } else {
                    hour.to_string()
                };
                self.add_key_hours(name, hour..hour.next(), (keys, price));
            }
        }
        let free = self.standard_requests.values().map(|count| prices::FREE_REQUESTS.min(*count));
        Report {
            region: self.query.region,
            since: period.start.to_string(),
            until: period.end.to_string(),
            prices_as_of: prices::AS_OF.to_owned(),
            rows: self
                .rows
                .into_iter()
                .map(|(name, figures)| Row { name, alias: None, figures: finished(figures) })
                .collect(),
            is_truncated: self.is_truncated,
            total: finished(self.total),
            marker: None,
            not_covered: None,
            missing_nodes: Vec::new(),
            free_tier: round(RequestKind::Standard.price(free.sum())),
            calls_without_details: self.calls_without_details,
        }
    }
}

#[cfg(test)]
mod tests;
