//! What a query, a verification or an export of audit trails does not cover.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use keyward_audit::{Filter, RealFiles, event_time, read};
use keyward_client::Client;
use keyward_model::{NodeId, Timestamp};
use keyward_usage::{Gap, GapKind, time_text};

use super::parse_time;
use super::remote::{NodeRecords, RegionHeads};

/// A removed node that reaches a member stops within this time.
const RUNS_AFTER_REMOVAL_MS: i64 = 15_000;
/// A crash loses nothing that is older than this.
const CRASH_MS: i64 = 1000;

pub fn time_of(line: &str) -> Option<Timestamp> {
    parse_time(event_time(line)?).ok()
}

/// Returns the former members, and the members that are not among `nodes`.
pub fn other_nodes(heads: &RegionHeads, nodes: &BTreeSet<NodeId>) -> Vec<Gap> {
    let gap = |node: &NodeId| {
        if heads.members.contains(node) {
            return Gap::new(GapKind::NotSelected, *node, format!("node {node} is not selected"));
        }
        let until = heads.member_until.get(node).map(|at| Timestamp(at.0 + RUNS_AFTER_REMOVAL_MS));
        let period = until.map_or(String::new(), |until| format!(" before {}", time_text(until)));
        let message = format!(
            "the records of former member {node}{period} are not included: `keyward audit query` \
             searches their backup, and --directory its files. If it ran on after its removal, they also have later calls that it rejected"
        );
        Gap::new(GapKind::FormerMember, *node, message).during(None, until)
    };
    heads.chains.keys().filter(|node| !nodes.contains(node)).map(gap).collect()
}

/// Returns the crashes of `nodes`.
pub fn crashes(heads: &RegionHeads, nodes: &BTreeSet<NodeId>) -> Vec<Gap> {
    let gap = |&(node, at): &(NodeId, Timestamp)| {
        let message = format!(
            "node {node} crashed or stopped without a majority after {}. A crash loses the summaries \
             of the last second, and a power cut the records that were not synced",
            time_text(at)
        );
        let [since, until] = [-CRASH_MS, CRASH_MS].map(|ms| Some(Timestamp(at.0 + ms)));
        Gap::new(GapKind::Crash, node, message).during(since, until)
    };
    heads.crashes.iter().filter(|(node, _)| nodes.contains(node)).map(gap).collect()
}

/// Returns what precedes a node's oldest record, if that is not its first.
fn before_oldest(node: NodeId, sequence: u64, line: &str, cause: &str) -> Option<Gap> {
    let (last, until) = (sequence.checked_sub(1).filter(|last| *last > 0)?, time_of(line));
    let period = until.map_or(String::new(), |until| format!(", from before {}", time_text(until)));
    let message = format!("{cause} records 1 to {last} of node {node}{period}");
    Some(Gap::new(GapKind::Retention, node, message).during(None, until))
}

/// Returns what retention has removed on a member. Fetch `heads` after the records, because retention
/// can run meanwhile.
pub async fn removed_on(client: &Client, heads: &RegionHeads, node: NodeId) -> Option<Gap> {
    let first = heads.chains.get(&node).map(|chain| chain.first).filter(|first| *first > 1)?;
    let mut records = NodeRecords::new(node, Filter { limit: Some(1), ..Filter::default() });
    records.fill(client).await;
    let oldest = records.page.front().map(|record| (record.sequence, &*record.json));
    let (sequence, line) = oldest.unwrap_or((first, ""));
    before_oldest(node, sequence, line, "retention has removed")
}

/// Returns the gap before the oldest record in a directory, if earlier records are missing.
pub fn removed_in(directory: &Path, node: NodeId) -> Option<Gap> {
    let oldest =
        read(Arc::new(RealFiles), directory, Filter::default()).ok()?.find_map(Result::ok)?;
    before_oldest(node, oldest.sequence, &oldest.line, "retention has removed, or this copy lacks,")
}

/// Returns the gap for calls that have only a summary.
pub fn summarized(node: NodeId) -> Gap {
    let message = format!(
        "node {node} only counted some calls of this period, without their keys and parameters: \
         see its SummarizeCalls records"
    );
    Gap::new(GapKind::Summarized, node, message)
}

/// Returns the gap for records of a version without the hash chain, if there are any.
pub fn unchained(node: NodeId, records: u64) -> Option<Gap> {
    let message = format!("{records} records of node {node} are older than its hash chain");
    (records > 0).then(|| Gap::new(GapKind::Unprotected, node, message))
}
