//! Searches all records that a node has ever made: on that node as far as it has them, and else in the backup store.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use keyward_audit::cloudtrail::account::event_for;
use keyward_audit::stored::{StoreQuery, StoredPage};
use keyward_audit::{Filter, Order, TrailEntry};
use keyward_model::{ErrorCode, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{RegionVersion, State};
use keyward_trail::RecordPage;
use keyward_usage::{Gap, GapKind, time_text};

use super::Trails;
use crate::errors::internal_error;
use crate::messages::StoreRequest;

/// A removed node that reaches a member stops within this time. It only rejects calls meanwhile.
const RUNS_AFTER_REMOVAL_MS: i64 = 15_000;

/// A page of a search, and what it does not cover.
#[derive(Default)]
pub struct HistoryPage {
    /// The records, or the events if the filter names an account.
    pub page: RecordPage,
    /// What the page does not cover.
    pub gaps: Vec<Gap>,
}

/// Why a node does not give records itself.
enum Absence {
    /// Retention has removed them. They are from before this time, if that is known.
    Removed(Option<Timestamp>),
    /// It has left the Region, before this time if that is known.
    Left(Option<Timestamp>),
    /// It is a member, and does not respond.
    Silent(KmsError),
}

impl Absence {
    fn until(&self) -> Option<Timestamp> {
        match self {
            Self::Removed(until) | Self::Left(until) => *until,
            Self::Silent(_) => None,
        }
    }

    /// Describes the records that follow `last`, the last one that a store has given. `why` is what keeps them away.
    fn gap(
        &self,
        node: NodeId,
        last: Option<(u64, Timestamp)>,
        why: &str,
        is_operator: bool,
    ) -> Gap {
        let after =
            last.map(|(sequence, at)| format!(" after record {sequence} of {}", time_text(at)));
        let before = self.until().map(|at| format!(" before {}", time_text(at)));
        let period = Vec::from_iter(after.into_iter().chain(before)).join(" and");
        let (kind, cause) = match self {
            Self::Removed(_) => {
                (GapKind::Retention, format!("retention has removed old records of node {node}"))
            }
            Self::Left(_) => (GapKind::FormerMember, format!("node {node} is a former member")),
            // The error names addresses and files.
            Self::Silent(error) if is_operator => (GapKind::Unavailable, error.message.to_string()),
            Self::Silent(_) => (GapKind::Unavailable, format!("node {node} does not respond")),
        };
        let message = format!("{cause}. Its records{period} are missing, because {why}");
        Gap::new(kind, node, message).during(last.map(|(_, at)| at), self.until())
    }
}

/// Returns a time by which a node had made all records that retention has removed.
pub(crate) fn removed_until(state: &State, node: NodeId) -> Option<Timestamp> {
    let chain = state.audit_chains().get(&node)?;
    chain.heads.iter().find(|head| head.sequence >= chain.first).map(|head| head.committed)
}

impl<E: NodeEnv> Trails<E> {
    /// Returns the members, and the former ones that the Region knows.
    pub(crate) fn all_nodes(&self, state: &State) -> BTreeSet<NodeId> {
        let members = self.host.node.members().into_iter().map(|member| member.node);
        let known = state
            .audit_chains()
            .keys()
            .chain(state.lost.keys())
            .chain(state.stored_trails().keys());
        members.chain(known.copied()).collect()
    }

    /// Returns a page of the records of a member or a former one.
    pub async fn search_history(
        &self,
        state: &State,
        node: NodeId,
        filter: Filter,
        timeout: Duration,
    ) -> Result<HistoryPage, KmsError> {
        let (deadline, all) =
            (self.host.boot_now() + timeout, filter.sequences.clone().unwrap_or(1..u64::MAX));
        let part = |sequences: Range<u64>| Filter { sequences: Some(sequences), ..filter.clone() };
        if !self.host.node.has_member(node) {
            if !self.all_nodes(state).contains(&node) {
                let why = format!("the Region knows no node {node}: see `keyward cluster status`");
                return Err(KmsError::new(ErrorCode::NotFoundException, why));
            }
            let margin = if filter.account.is_none() { RUNS_AFTER_REMOVAL_MS } else { 0 };
            let left = state.removed_by(node).map(|at| Timestamp(at.0 + margin));
            return self.search_store(state, node, &part(all), Absence::Left(left), deadline).await;
        }
        let first = state.audit_chains().get(&node).map_or(1, |chain| chain.first.max(1));
        let (removed, kept) = (all.start.max(1)..all.end.min(first), all.start.max(first)..all.end);
        let is_newest_first = filter.order == Order::NewestFirst;
        if !removed.is_empty() && (kept.is_empty() || !is_newest_first) {
            let absence = Absence::Removed(removed_until(state, node));
            let mut found =
                self.search_store(state, node, &part(removed), absence, deadline).await?;
            if !kept.is_empty() {
                let start = found.page.remaining.map_or(kept.start, |rest| rest.start);
                found.page.remaining = Some(start..kept.end);
            }
            return Ok(found);
        }
        let mut page = match self.query_member(node, part(kept.clone()), timeout * 2 / 3).await {
            Ok(page) => page,
            Err(error) if error.code == ErrorCode::ThrottlingException => return Err(error),
            Err(error) => {
                return self
                    .search_store(state, node, &part(all), Absence::Silent(error), deadline)
                    .await;
            }
        };
        if !removed.is_empty() {
            page.remaining =
                Some(removed.start..page.remaining.map_or(removed.end, |rest| rest.end));
        }
        Ok(HistoryPage { page, gaps: Vec::new() })
    }

    async fn search_store(
        &self,
        state: &State,
        node: NodeId,
        filter: &Filter,
        absence: Absence,
        deadline: Duration,
    ) -> Result<HistoryPage, KmsError> {
        if filter.since.zip(absence.until()).is_some_and(|(since, until)| since >= until) {
            return Ok(HistoryPage::default());
        }
        let is_operator = filter.account.is_none();
        let whole = |why: &str| HistoryPage {
            gaps: vec![absence.gap(node, None, why, is_operator)],
            ..HistoryPage::default()
        };
        let reported = state.stored_trails().get(&node);
        if state.version() < RegionVersion::STORED_TRAILS || state.is_rehearsal() {
            return Ok(whole("this Region does not search its backup store"));
        }
        if state.last_backup().is_none() && state.stored_trails().is_empty() {
            return Ok(whole("no backup job has reported a copy"));
        }
        let query = serde_json::to_vec(&StoreQuery::new(node, filter));
        let query = query.map_err(|error| internal_error("failed to encode a search", &error))?;
        let asked =
            self.call_desk(StoreRequest::Ask(filter.account, query), self.host.remaining(deadline));
        let answer = match asked.await {
            Err(error) if error.code == ErrorCode::ThrottlingException => return Err(error),
            answer => answer.ok().flatten(),
        };
        let answer = answer.and_then(|(_, json)| serde_json::from_slice(&json).ok());
        let Some(StoredPage { mut records, remaining, missing, last }) = answer else {
            let known = reported.map(|it| {
                format!(
                    ". A job has stored them up to record {} of {}",
                    it.sequence,
                    time_text(it.time)
                )
            });
            let mut found =
                whole(&format!("no backup job with --follow answers{}", known.unwrap_or_default()));
            // Under the backup rule, a job will be back.
            if reported.is_some() && state.journal().is_required {
                found.gaps.iter_mut().for_each(|gap| gap.kind = GapKind::Unavailable);
            }
            return Ok(found);
        };
        // The job is not trusted to decide what an account may see.
        if let Some(account) = filter.account {
            let event = |it: TrailEntry| {
                Some(TrailEntry { line: event_for(account, &it.line, filter)?, ..it })
            };
            records = records.into_iter().filter_map(event).collect();
        }
        let mut gaps = Vec::from_iter(missing.iter().map(|it| it.gap(node, is_operator)));
        let end = filter.sequences.as_ref().map_or(u64::MAX, |it| it.end);
        if last.is_none_or(|(sequence, _)| sequence.saturating_add(1) < end) {
            gaps.push(absence.gap(node, last, "the backup store does not have them", is_operator));
        }
        Ok(HistoryPage { page: RecordPage { records, damage: Vec::new(), remaining }, gaps })
    }
}
