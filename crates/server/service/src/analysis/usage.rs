//! GetUsage, which returns a page of a usage report.

use std::ops::Range;
use std::time::Duration;

use keyward_api::ActionResponse;
use keyward_api::KeyName;
use keyward_api::actions::parameters as p;
use keyward_model::{KeyId, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_usage::Report;
use keyward_usage::{Gap, GapKind, Hour, Query, RETENTION_MONTHS};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Analyses;
use crate::identities::context::ActionContext;
use crate::resolve;
use crate::resolve::KeyResolver;
use crate::searches::Searcher;

/// How long a report waits for the newest calls of the nodes. A change takes up to 2.5 s after a
/// node has failed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn get_usage(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let request = ctx.request;
        let by = serde_json::from_value(request.get(p::GroupBy).unwrap_or("key").into());
        let this_month = self
            .usage
            .usage_query(by.map_err(|error| KmsError::validation(format!("GroupBy: {error}")))?)?;
        let principal = request.get(p::Principal).map(|text| {
            text.parse().map_err(|error| KmsError::validation(format!("'{text}' is {error}")))
        });
        let sees_all = ctx.requester.identity.is_operator() && request.get(p::Account).is_none();
        let (hours, removed) = ctx.period(&this_month.hours)?;
        let (reach, shared) =
            (ctx.requester.key_reach(), ctx.state.multi_region_keys().map(|row| row.key));
        let query = Query {
            hours: hours.clone(),
            account: (!sees_all).then_some(ctx.account),
            key: request.get(p::KeyId).map(|text| ctx.reported_key(text)).transpose()?,
            reached_keys: reach
                .is_limited()
                .then(|| shared.filter(|id| reach.includes(ctx.state, id)).collect()),
            principal: principal.transpose()?,
            after: resolve::marker('u', request.get(p::Marker))?.unwrap_or_default(),
            ..this_month
        };
        let searcher = Searcher::of(&ctx.requester);
        let missing = self.flush_all_nodes(ctx, FLUSH_TIMEOUT).await?;
        let mut report = self.usage.report_for(searcher, query, ctx.deadline).await?;
        let last = report.rows.last().filter(|_| report.is_truncated);
        report.marker = last.map(|row| resolve::marker_of('u', &row.name));
        for row in &mut report.rows {
            row.alias = ctx.alias_of(&row.name).map(str::to_owned);
        }
        let gaps = self.usage_gaps((&hours, removed), &missing, report.calls_without_details);
        let report = Report { not_covered: Some(gaps), missing_nodes: missing, ..report };
        // A page has thousands of rows.
        Ok(self.host.env().blocking(move || report.into()).await)
    }

    /// Brings the newest calls into this node's totals. Returns the nodes that did not send theirs.
    pub(super) async fn flush_all_nodes(
        &self,
        ctx: &ActionContext<'_>,
        timeout: Duration,
    ) -> Result<Vec<NodeId>, KmsError> {
        let turn = self.searches.turn_of(Searcher::of(&ctx.requester), ctx.deadline).await?;
        let timeout = timeout.min(self.host.remaining(ctx.deadline) / 2);
        let missing = self.usage.flush_usage_of_all_nodes(timeout).await;
        drop(turn);
        // Waits until this node has applied the flushed calls.
        self.host.admit(ctx.deadline).await?;
        Ok(missing)
    }

    /// Returns what the totals of a [period](ActionContext::period) lack.
    pub(super) fn usage_gaps(
        &self,
        (hours, removed): (&Range<Hour>, Option<Gap>),
        missing: &[NodeId],
        calls_without_details: u64,
    ) -> Vec<Gap> {
        let mut gaps = self.usage.gaps(hours);
        gaps.extend(removed);
        gaps.extend(missing.iter().map(|node| {
            let why = format!("node {node} did not respond, so its last calls may be missing");
            Gap::new(GapKind::Unavailable, *node, why)
        }));
        if let calls @ 1.. = calls_without_details {
            let why = format!(
                "{calls} calls were counted without their key and principal, because an account \
                 had too many combinations of them. Search the audit trail for them"
            );
            gaps.push(Gap::new(GapKind::Summarized, None, why));
        }
        gaps
    }
}

impl ActionContext<'_> {
    pub(super) fn time(
        &self,
        parameter: impl p::Parameter<p::Single>,
    ) -> Result<Option<Timestamp>, KmsError> {
        let parse = |text| match OffsetDateTime::parse(text, &Rfc3339) {
            Ok(time) => Ok(Timestamp(time.unix_timestamp() * 1000)),
            Err(_) => Err(KmsError::validation(format!(
                "'{text}' is not a time: use RFC 3339, as in 2026-11-25T12:00:00Z"
            ))),
        };
        self.request.get(parameter).map(parse).transpose()
    }

    /// Returns the retained hours that overlap the requested period, and its part before them.
    /// `default` ends with the current hour.
    pub(super) fn period(
        &self,
        default: &Range<Hour>,
    ) -> Result<(Range<Hour>, Option<Gap>), KmsError> {
        let retained = Hour(default.end.0.saturating_sub(1)).oldest_retained()..default.end;
        let start = self.time(p::Since)?.map_or(default.start, Hour::of);
        let end = self.time(p::Until)?.map_or(retained.end, Hour::at_or_after);
        let hours = start.max(retained.start)..end.min(retained.end);
        if hours.is_empty() {
            return Err(KmsError::validation(format!(
                "no totals exist from {start} to {end}: choose a period between {} and {}",
                retained.start, retained.end
            )));
        }
        let removed = (start < hours.start).then(|| {
            let why = format!(
                "retention keeps the totals of {RETENTION_MONTHS} earlier months, so there are none \
                 from {start} to {}",
                hours.start
            );
            Gap::new(GapKind::Retention, None, why).during(Some(start.time()), Some(hours.start.time()))
        });
        Ok((hours, removed))
    }

    /// Returns the first alias of the key with this ARN, unless the key belongs to another account.
    fn alias_of(&self, arn: &str) -> Option<&str> {
        let key = self.state.key(&arn.rsplit_once(":key/")?.1.parse().ok()?)?;
        let alias = self.state.alias_names(key.id).next()?;
        (key.account == self.account || self.requester.identity.is_operator())
            .then_some(alias.as_str())
    }

    /// Resolves a key, which may be deleted. A mistyped id must not look like an unused key.
    pub(super) fn reported_key(&self, text: &str) -> Result<KeyId, KmsError> {
        let (state, region) = (&**self.state, self.requester.region);
        if let Ok(id) = text.rsplit_once(":key/").map_or(text, |(_, id)| id).parse()
            && let Some(owner) = state
                .key(&id)
                .map(|key| key.account)
                .or(state.tombstone(&id).map(|key| key.account))
            && (owner == self.account || self.requester.identity.is_operator())
            && (!text.starts_with("arn:") || text == keyward_model::key_arn(region, owner, id))
        {
            return Ok(id);
        }
        let resolver = KeyResolver { state, region, account: self.account };
        Ok(resolver.own_key(&KeyName { text, member: "keyId", alias: true })?.id)
    }
}
