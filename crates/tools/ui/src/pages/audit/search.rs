//! Merges the trails of all nodes, newest first, for a limited time.
//!
//! **Invariant:** a [`Cursor`] is past only records that were shown, or are not wanted. It counts in
//! sequence numbers, so new records and equal times move nothing between pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_audit::{Filter, Order};
use keyward_commands::audit::coverage::time_of;
use keyward_commands::audit::remote::{RegionHeads, about_node, query_request};
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_proto::v1::QueryAuditTrailResponse;

use super::criteria::Criteria;
use super::row::{Row, is_metadata_read};
use crate::actor::Actor;
use crate::detached::detached;
use crate::problem::Problem;

/// After this time, a response begins no further calls.
const WORK_TIME: Duration = Duration::from_millis(400);
/// The first response of a search does not wait longer for a node.
const FIRST_RESPONSE_TIME: Duration = Duration::from_millis(600);
/// The most records in a node's page while reads are hidden.
const RECORDS_MAX: usize = 1000;
const NODES_MAX: usize = 200;
const PROBLEMS_MAX: usize = 20;

/// For each node, the sequence number before which the list goes on. A node that is absent begins
/// with its newest record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor(pub BTreeMap<NodeId, u64>);

impl Cursor {
    pub fn parse(text: Option<&str>) -> Result<Self, Problem> {
        let Some(text) = text else { return Ok(Self::default()) };
        let parts = text.split('_').map(|part| place(part).filter(|_| text.len() < NODES_MAX * 42));
        parts.collect::<Option<_>>().map(Self).ok_or_else(|| {
            Problem::invalid("The position in this address is damaged.")
                .next("Search again, to begin with the newest record.")
        })
    }

    pub fn text(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.to_string())
    }

    /// Returns the share of the records before `start` that lie behind this cursor.
    pub fn progress(&self, start: &Self, heads: &RegionHeads) -> f64 {
        let (mut left, mut all) = (0.0, 0.0);
        for (node, chain) in heads.chains.iter().filter(|(node, _)| heads.members.contains(node)) {
            let newest = chain.heads.last().map_or(0, |head| head.sequence);
            let began = start.0.get(node).map_or(newest, |end| newest.min(*end));
            let reached = self.0.get(node).map_or(began, |end| began.min(*end));
            all += began.saturating_sub(chain.first) as f64;
            left += reached.saturating_sub(chain.first) as f64;
        }
        if all > 0.0 { 1.0 - left / all } else { 0.0 }
    }
}

impl Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.0.iter().map(|(node, end)| format!("{node}-{end}")).collect();
        f.write_str(&parts.join("_"))
    }
}

/// Reads `NODE-SEQUENCE`.
pub(super) fn place(text: &str) -> Option<(NodeId, u64)> {
    let (node, sequence) = text.split_once('-')?;
    node.parse().ok().zip(sequence.parse().ok())
}

/// The time that one response may spend on searching.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    began: Duration,
    is_first: bool,
    has_worked: bool,
}

impl Budget {
    pub fn new(is_first: bool) -> Self {
        Self { began: RealEnv.boot_now(), is_first, has_worked: false }
    }

    /// Runs one round of calls, if there is time. A later response always completes its first round,
    /// so a search advances however slow the nodes are.
    pub async fn spend(&mut self, round: impl Future<Output = ()> + Send) -> bool {
        let spent = RealEnv.boot_now().saturating_sub(self.began);
        if std::mem::replace(&mut self.has_worked, true) && spent >= WORK_TIME {
            return false;
        }
        if self.is_first {
            return RealEnv
                .timeout(FIRST_RESPONSE_TIME.saturating_sub(spent), round)
                .await
                .is_some();
        }
        round.await;
        true
    }
}

/// Why records of a node may be missing.
#[derive(Clone, Default)]
pub(super) struct Trouble {
    pub messages: BTreeSet<String>,
    /// Whether a call has failed. The node is then left out until the next page.
    pub has_failed: bool,
}

impl Trouble {
    /// Returns a page of a node's records, and notes what went wrong.
    pub async fn query(
        &mut self,
        operator: &Arc<Actor>,
        node: NodeId,
        filter: Filter,
    ) -> Option<QueryAuditTrailResponse> {
        let (operator, request) = (Arc::clone(operator), query_request(node, filter));
        let call = async move { operator.rpc(request).await };
        let result = detached(call).await;
        let messages = match &result {
            Ok(page) => page.damage.clone(),
            Err(problem) => vec![problem.message().to_owned()],
        };
        self.has_failed |= result.is_err();
        if self.has_failed || self.messages.len() < PROBLEMS_MAX {
            self.messages.extend(messages.iter().map(|why| about_node(node, why)));
        }
        result.ok()
    }
}

/// The search in one node's trail.
#[derive(Default)]
struct Trail {
    node: NodeId,
    /// The rows that were found, but not shown yet.
    rows: VecDeque<Row>,
    /// The end of the records that were not read. `None` before the first page, and 0 after the last.
    unread: Option<u64>,
    /// The time back to which the trail was read.
    reached: Option<i64>,
    trouble: Trouble,
}

impl Trail {
    fn needs_page(&self) -> bool {
        self.rows.is_empty() && self.unread != Some(0) && !self.trouble.has_failed
    }

    /// Takes a page, and keeps at most `wanted` rows of it.
    fn accept(&mut self, page: &QueryAuditTrailResponse, hides_reads: bool, wanted: usize) {
        self.unread = Some(page.remaining.as_ref().map_or(0, |range| range.end));
        for record in &page.records {
            if hides_reads && is_metadata_read(&record.json) {
                continue;
            }
            if self.rows.len() == wanted {
                self.unread = Some(record.sequence + 1);
                self.reached = time_of(&record.json).map(|time| time.0);
                return;
            }
            self.rows.push_back(Row::new(self.node, record));
        }
        let last = page.records.last().and_then(|record| time_of(&record.json));
        self.reached = last.map(|time| time.0).or(self.reached);
    }

    async fn read(&mut self, operator: &Arc<Actor>, criteria: &Criteria, wanted: usize) {
        let limit = Some(if criteria.hides_reads { RECORDS_MAX } else { wanted + 1 });
        let sequences = self.unread.map(|end| 0..end);
        let filter = Filter { sequences, limit, ..criteria.filter.clone() };
        let Some(page) = self.trouble.query(operator, self.node, filter).await else { return };
        self.accept(&page, criteria.hides_reads, wanted);
        // Other nodes' rows wait until this node has nothing newer. A page without records ends at
        // the start of a segment, where the time of one record is cheap.
        if let Some(end) = self.unread.filter(|_| page.records.is_empty() && self.needs_page()) {
            let (sequences, order) = (Some(end..end.saturating_add(1)), Order::OldestFirst);
            let filter = Filter { sequences, order, limit: Some(1), ..Filter::default() };
            let page = self.trouble.query(operator, self.node, filter).await;
            let time = page.and_then(|page| time_of(&page.records.first()?.json));
            self.reached = time.map(|time| time.0).or(self.reached);
        }
    }
}

/// Moves rows to `shown`, as long as no node can have a newer one.
fn merge(trails: &mut [Trail], shown: &mut Vec<Row>, wanted: usize) {
    while shown.len() < wanted {
        let fronts = trails.iter().enumerate();
        let newest = fronts.filter_map(|(at, it)| Some((it.rows.front()?.time, at))).max();
        let Some((time, at)) = newest else { return };
        if trails.iter().any(|it| it.needs_page() && it.reached.is_none_or(|back| back > time)) {
            return;
        }
        shown.extend(trails[at].rows.pop_front());
    }
}

/// The result of one response's part of a search.
pub(super) struct Found {
    pub rows: Vec<Row>,
    pub cursor: Cursor,
    /// Whether a node that responds has records that were not shown or not read.
    pub has_more: bool,
    /// The time back to which all nodes have searched.
    pub reached: Option<i64>,
}

pub(super) async fn search(
    operator: &Arc<Actor>,
    criteria: &Criteria,
    from: Cursor,
    wanted: usize,
    troubles: &mut BTreeMap<NodeId, Trouble>,
    budget: &mut Budget,
) -> Found {
    let mut trails: Vec<_> = std::mem::take(troubles)
        .into_iter()
        .map(|(node, trouble)| Trail {
            node,
            unread: from.0.get(&node).copied(),
            trouble,
            ..Trail::default()
        })
        .collect();
    let (mut rows, mut has_time) = (Vec::new(), true);
    while has_time && rows.len() < wanted && trails.iter().any(Trail::needs_page) {
        let mut reads = Vec::new();
        for trail in trails.iter_mut().filter(|trail| trail.needs_page()) {
            reads.push(trail.read(operator, criteria, wanted - rows.len()));
        }
        has_time = budget.spend(async { drop(join_all(reads).await) }).await;
        merge(&mut trails, &mut rows, wanted);
    }
    let mut cursor = Cursor::default();
    for trail in &trails {
        let end = trail.rows.front().map(|row| row.sequence + 1).or(trail.unread);
        cursor.0.extend(end.map(|end| (trail.node, end)));
    }
    let has_more = trails.iter().any(|trail| trail.needs_page() || !trail.rows.is_empty());
    let searching = trails.iter().filter(|trail| trail.needs_page());
    let reached = searching.map(|trail| trail.reached.unwrap_or(i64::MAX)).max();
    troubles.extend(trails.into_iter().map(|trail| (trail.node, trail.trouble)));
    Found { rows, cursor, has_more, reached: reached.filter(|time| *time < i64::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trail(times: &[i64], unread: u64, reached: Option<i64>) -> Trail {
        let rows = times.iter().map(|time| {
            let mut row = Row::default();
            row.time = *time;
            row
        });
        Trail { rows: rows.collect(), unread: Some(unread), reached, ..Trail::default() }
    }

    fn merged(mut trails: Vec<Trail>) -> Vec<i64> {
        let mut shown = Vec::new();
        merge(&mut trails, &mut shown, 4);
        shown.iter().map(|row| row.time).collect()
    }

    #[test]
    fn a_row_waits_for_nodes_that_can_have_a_newer_one() {
        let found = || trail(&[9, 6, 3], 0, None);
        assert_eq!(merged(vec![found(), trail(&[8, 7], 0, None)]), [9, 8, 7, 6]);
        assert_eq!(merged(vec![found(), trail(&[], 100, Some(5))]), [9, 6]);
        assert_eq!(merged(vec![found(), trail(&[8], 100, Some(8))]), [9, 8]);
        assert!(merged(vec![found(), trail(&[], 100, None)]).is_empty());
        let mut down = trail(&[], 100, None);
        down.trouble.has_failed = true;
        assert_eq!(merged(vec![found(), down]), [9, 6, 3]);
    }

    #[test]
    fn a_cursor_survives_its_address() {
        let cursor = Cursor([(1, 5210), (3, 0)].into());
        assert_eq!(Cursor::parse(cursor.text().as_deref()).unwrap(), cursor);
        assert!(
            ["1", "1-", "1-2_", "a-1", "1--2"].iter().all(|it| Cursor::parse(Some(it)).is_err())
        );
    }

    #[test]
    fn fuzz_console_cursors() {
        crate::fuzz::fuzz(&["1-20_2-18446744073709551615"], |bytes| {
            let Ok(cursor) = Cursor::parse(Some(&String::from_utf8_lossy(bytes))) else {
                return false;
            };
            assert_eq!(Cursor::parse(cursor.text().as_deref()).unwrap(), cursor);
            true
        });
    }
}
