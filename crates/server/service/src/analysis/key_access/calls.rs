//! The calls on keys, by principal and operation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use keyward_api::actions::parameters as p;
use keyward_api::responses::MadeCalls;
use keyward_api::{Operation, Plane};
use keyward_model::{KeyId, KmsError, PrincipalArn};
use keyward_raft::NodeEnv;
use keyward_usage::{Counts, Grouping, Hour, Series};

use super::group_of;
use crate::analysis::Analyses;
use crate::identities::context::ActionContext;
use crate::searches::Searcher;

/// The period, unless the request has `Since`.
const DEFAULT_HOURS: u32 = 90 * 24;
/// How long a page waits for the newest calls of the nodes. A slower node is reported as a gap.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(600);

/// The calls of one operation.
#[derive(Clone, Copy, Default)]
struct Total {
    counts: Counts,
    /// The last hour with a call that was not denied.
    last: Option<Hour>,
    last_denied: Option<Hour>,
}

/// The calls of a principal.
#[derive(Clone, Default)]
pub(in crate::analysis) struct Calls(BTreeMap<Operation, Total>);

impl Calls {
    fn add(&mut self, operation: Operation, more: Total) {
        let total = self.0.entry(operation).or_default();
        total.counts += more.counts;
        total.last = total.last.max(more.last);
        total.last_denied = total.last_denied.max(more.last_denied);
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(operation, total)| self.add(*operation, *total));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the last hour with a call of the operation that was not denied.
    pub(in crate::analysis) fn last(&self, operation: Operation) -> Option<Hour> {
        self.0.get(&operation)?.last
    }

    fn uses(&self) -> impl Iterator<Item = &Total> {
        self.0.iter().filter(|(operation, _)| operation.plane() == Plane::Use).map(|(_, one)| one)
    }

    /// Like [`Self::last`], for all cryptographic operations.
    pub(super) fn last_use(&self) -> Option<Hour> {
        self.uses().filter_map(|total| total.last).max()
    }

    pub(super) fn has_successful_use(&self) -> bool {
        self.uses().any(|total| total.counts.succeeded > 0)
    }

    pub(super) fn has_denial(&self) -> bool {
        self.0.values().any(|total| total.counts.denied > 0)
    }

    /// Returns the operations with a call that was not denied.
    pub(in crate::analysis) fn operations(&self) -> impl Iterator<Item = Operation> {
        self.0.iter().filter_map(|(operation, total)| total.last.and(Some(*operation)))
    }

    /// Returns the numbers of all calls and of the denied ones, and the hour of the last.
    pub(in crate::analysis) fn sum(&self) -> (u64, u64, Option<Hour>) {
        let mut counts = Counts::default();
        self.0.values().for_each(|total| counts += total.counts);
        (
            all_of(counts),
            counts.denied,
            self.0.values().filter_map(|it| it.last.max(it.last_denied)).max(),
        )
    }

    pub(super) fn by_operation(&self) -> Vec<MadeCalls> {
        let show =
            |(operation, Total { counts, last, last_denied }): (&Operation, &Total)| MadeCalls {
                operation: operation.name().to_owned(),
                group: group_of(*operation).to_owned(),
                calls: all_of(*counts),
                succeeded: counts.succeeded,
                denied: counts.denied,
                last_hour: last.map(|hour| hour.to_string()),
                last_denied_hour: last_denied.map(|hour| hour.to_string()),
            };
        self.0.iter().map(show).collect()
    }
}

fn all_of(Counts { succeeded, denied, throttled, failed }: Counts) -> u64 {
    [succeeded, denied, throttled, failed].into_iter().fold(0, u64::saturating_add)
}

/// The calls on some keys in a period.
pub(in crate::analysis) struct KeyCalls {
    pub(in crate::analysis) hours: Range<Hour>,
    pub(in crate::analysis) by_key: BTreeMap<KeyId, BTreeMap<PrincipalArn, Calls>>,
    /// Calls that may have been on these keys.
    without_details: u64,
    not_covered: Vec<String>,
}

impl KeyCalls {
    fn add(&mut self, hour: Hour, series: Series, counts: Counts) {
        let Some(principal) = series.principal else {
            self.without_details = self.without_details.saturating_add(all_of(counts));
            return;
        };
        if let Some(callers) = series.key.and_then(|(key, _)| self.by_key.get_mut(&key)) {
            let last = (all_of(counts) > counts.denied).then_some(hour);
            let total = Total { counts, last, last_denied: (counts.denied > 0).then_some(hour) };
            callers.entry(principal).or_default().add(series.operation, total);
        }
    }

    /// Returns the start of the period, and what its calls lack.
    pub(in crate::analysis) fn coverage(calls: Option<&Self>) -> (Option<String>, Vec<String>) {
        calls
            .map(|calls| (Some(calls.hours.start.to_string()), calls.not_covered.clone()))
            .unwrap_or_default()
    }
}

impl<E: NodeEnv> Analyses<E> {
    /// Returns the calls on some keys of an account that the caller sees. `None` if the caller may not
    /// read usage.
    pub(in crate::analysis) async fn calls_on(
        &self,
        ctx: &ActionContext<'_>,
        keys: &[KeyId],
    ) -> Result<Option<KeyCalls>, KmsError> {
        self.calls_if(ctx, keys, self.permits(ctx, "keyward:GetUsage").await?).await
    }

    /// The period must be valid, also for a caller who may not see the calls.
    pub(in crate::analysis) async fn calls_if(
        &self,
        ctx: &ActionContext<'_>,
        keys: &[KeyId],
        is_allowed: bool,
    ) -> Result<Option<KeyCalls>, KmsError> {
        let end = self.usage.usage_query(Grouping::Principal)?.hours.end;
        let until = ctx.time(p::Until)?.map_or(end, Hour::at_or_after).min(end);
        let (hours, removed) =
            ctx.period(&(Hour(until.0.saturating_sub(DEFAULT_HOURS + 1))..end))?;
        if !is_allowed {
            return Ok(None);
        }
        let missing = self.flush_all_nodes(ctx, FLUSH_TIMEOUT).await?;
        let none = KeyCalls {
            hours: hours.clone(),
            by_key: keys.iter().map(|key| (*key, BTreeMap::new())).collect(),
            without_details: 0,
            not_covered: Vec::new(),
        };
        let search = (Searcher::of(&ctx.requester), ctx.deadline);
        let calls = self.usage.sum_calls(search, hours.clone(), none, KeyCalls::add).await?;
        let gaps = self.usage_gaps((&hours, removed), &missing, calls.without_details);
        Ok(Some(KeyCalls {
            not_covered: gaps.into_iter().map(|gap| gap.message).collect(),
            ..calls
        }))
    }
}
