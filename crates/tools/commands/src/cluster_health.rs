//! Judges the status of a cluster: `keyward cluster status --check`.

use keyward_client::{Client, DetailedError};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::{ConnectArgs, Exit, Failure};

use crate::checks::{Condition, list};

/// How long the check waits for a second opinion.
const OTHERS_TIMEOUT_SECONDS: u64 = 2;

/// How well a Region works, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Healthy,
    /// The Region serves calls, but something has failed.
    Degraded,
    NotServing,
}

impl Health {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::NotServing => "not serving",
        }
    }
}

/// The health of a Region, as the node that reported the status sees it.
#[derive(Debug)]
pub struct Verdict {
    pub health: Health,
    /// What is wrong. Empty if the Region is healthy.
    pub reasons: Vec<String>,
}

impl Verdict {
    /// Fails unless the Region is healthy.
    pub fn into_result(self) -> Result<(), Failure> {
        let exit = match self.health {
            Health::Healthy => return Ok(()),
            Health::Degraded => Exit::Degraded,
            Health::NotServing => Exit::NotServing,
        };
        let message = format!("the Region is {}: {}", self.health.name(), self.reasons.join("; "));
        Err(Failure::new(message)
            .with_exit(exit)
            .next("do what each reason says, or read the logs of these nodes"))
    }
}

/// Like [`judge`], and also fails for risks, which no caller notices. It compares the Region's time with this
/// machine's clock too: if the clocks of all nodes are wrong, only an outsider can tell.
pub fn judge_from_here(status: &v1::ClusterStatusResponse, voters_expected: usize) -> Verdict {
    verdict(status, conditions_from_here(status, voters_expected))
}

/// Judges what the nodes report.
pub fn judge(status: &v1::ClusterStatusResponse, voters_expected: usize) -> Verdict {
    verdict(status, conditions(status, voters_expected))
}

fn verdict(status: &v1::ClusterStatusResponse, found: Vec<(Condition, String)>) -> Verdict {
    debug_assert!(found.iter().all(|(condition, _)| condition.in_status));
    let has_no_majority = found.iter().any(|(condition, _)| *condition == list::NO_MAJORITY);
    let health = if has_no_majority || status.nodes.iter().all(|node| outage(node).is_some()) {
        Health::NotServing
    } else if found.is_empty() {
        Health::Healthy
    } else {
        Health::Degraded
    };
    Verdict { health, reasons: found.into_iter().map(|(_, reason)| reason).collect() }
}

/// Returns the conditions that [`judge_from_here`] finds, each with its reason.
pub(crate) fn conditions_from_here(
    status: &v1::ClusterStatusResponse,
    voters_expected: usize,
) -> Vec<(Condition, String)> {
    let mut found = conditions(status, voters_expected);
    let here = RealEnv.wall_now_ms().saturating_add(status.clock_offset_ms) / 1000;
    let lead = status.time.map_or(0, |time| time.seconds.saturating_sub(here));
    if lead.unsigned_abs() >= list::CALLER_SKEW_SECONDS.into() {
        let side = if lead > 0 { "ahead of" } else { "behind" };
        let reason = format!(
            "its time is {} min {side} this machine's clock, and SDKs fail from 5 min on: correct the clocks that are wrong",
            lead.unsigned_abs() / 60
        );
        found.push((list::CALLER_SKEW, reason));
    }
    let open = status.risks.iter().filter(|it| it.fault);
    found.extend(open.map(|it| (list::RISK_OPEN, crate::risks::describe(it))));
    found
}

fn conditions(
    status: &v1::ClusterStatusResponse,
    voters_expected: usize,
) -> Vec<(Condition, String)> {
    let voters = || status.nodes.iter().filter(|node| node.role == "voter");
    let (count, up) = (voters().count(), voters().filter(|node| node.reachable).count());
    let has_majority = up > count / 2;
    let mut found = Vec::new();
    if !has_majority {
        found.push((
            list::NO_MAJORITY,
            format!("only {up} of {count} voters respond, which is no majority"),
        ));
    } else if status.leader_id.is_none() {
        found.push((list::NO_LEADER, "there is no leader".to_owned()));
    }
    if count < voters_expected {
        found.push((
            list::VOTERS_MISSING,
            format!("it has {count} voters instead of {voters_expected}"),
        ));
    }
    if status.voters_change {
        found.push((list::VOTERS_CHANGE, "a change of the voters is not finished".to_owned()));
    }
    found.extend(status.nodes.iter().flat_map(conditions_of_node));
    let mut findings = std::collections::BTreeMap::<(&str, &str), Vec<String>>::new();
    for node in &status.nodes {
        for it in node.findings.iter().filter(|it| node.outage.as_ref() != Some(&it.text)) {
            findings
                .entry((&it.text, &it.name))
                .or_default()
                .push(format!("node {}", node.node_id));
        }
    }
    for ((text, name), nodes) in findings {
        found.push((Condition::of_finding(name), format!("{}: {text}", nodes.join(", "))));
    }
    for rule in status.fault_rules.iter().map(crate::faults::describe) {
        found.push((list::FAULT_RULE, format!("{rule} (`keyward fault clear` ends it)")));
    }
    if has_majority && up > 1 && voters().all(|node| !node.reachable || node.lease == "none") {
        let why = "a majority responds, but has no working leader: if that lasts, check the links between \
                   the nodes, whose round trips must be under 50 ms";
        found.push((list::NO_LEADER, why.to_owned()));
    }
    found
}

fn conditions_of_node(node: &v1::NodeStatus) -> Vec<(Condition, String)> {
    let (id, mut found) = (node.node_id, Vec::new());
    let out = if node.reachable { list::NODE_NOT_SERVING } else { list::NODE_DOWN };
    found.extend(outage(node).map(|why| (out, format!("node {id} {why}"))));
    for root in &node.failing_root_ids {
        found.push((list::ROOT_FAILING, format!("root {root} of node {id} fails")));
    }
    let is_off = |ms: &i64| ms.unsigned_abs() > 1000 * u64::from(list::CLOCK_OFF_SECONDS);
    if let Some(ms) = node.clock_off_ms.filter(is_off) {
        found.push((list::CLOCK_OFF, format!("the clock of node {id} is off by {} s", ms / 1000)));
    }
    for disk in node.disks.iter().filter(|it| space_of(it) == Some(list::DISK_FULL)) {
        found.push((list::DISK_FULL, describe_disk(id, disk)));
    }
    found
}

/// Returns whether a disk is full, or low.
pub(crate) fn space_of(disk: &v1::NodeDisk) -> Option<Condition> {
    let is_below = |percent: u32| disk.free_bytes < disk.size_bytes / 100 * u64::from(percent);
    // These limits are a node's default reserve. With less free space, it serves no calls.
    let is_in_reserve =
        is_below(list::DISK_RESERVE_PERCENT) && disk.free_bytes >> 20 < list::DISK_FULL_MIB.into();
    match is_in_reserve || is_below(list::DISK_FULL_PERCENT) {
        true => Some(list::DISK_FULL),
        false => is_below(list::DISK_LOW_PERCENT).then_some(list::DISK_LOW),
    }
}

pub(crate) fn describe_disk(node: u64, disk: &v1::NodeDisk) -> String {
    let (free, size) = (disk.free_bytes >> 20, disk.size_bytes >> 20);
    format!("the {} disk of node {node} has {free} of {size} MiB free", disk.directory)
}

/// Returns why a node serves no calls.
pub fn outage(node: &v1::NodeStatus) -> Option<String> {
    if let Some(helpers) = &node.waits_for {
        Some(format!("is locked, and waits for {helpers}"))
    } else if !node.reachable {
        Some(format!("does not respond at {}", node.address))
    } else if let Some(why) = &node.outage {
        Some(format!("serves no calls: {why}"))
    } else {
        (node.lease == "none").then(|| "has no serving lease".to_owned())
    }
}

/// Asks for the status of the cluster.
pub async fn fetch_status(client: &Client) -> Result<v1::ClusterStatusResponse, DetailedError> {
    let request = v1::ClusterStatusRequest {};
    client.call(request).await
}

/// Returns the status to judge. A node that is cut off sees no majority, although the others may
/// serve. So before the verdict is "not serving", each endpoint is asked.
pub async fn status_to_judge(connect: &ConnectArgs) -> Result<v1::ClusterStatusResponse, Failure> {
    let serves = |status: &v1::ClusterStatusResponse| judge(status, 0).health != Health::NotServing;
    let first = fetch_status(&connect.operator()?).await.map_err(without_status)?;
    if serves(&first) || first.nodes.iter().all(|node| node.reachable) {
        return Ok(first);
    }
    let others = connect.endpoint.iter().map(|endpoint| async {
        let one = ConnectArgs {
            endpoint: vec![endpoint.clone()],
            timeout: OTHERS_TIMEOUT_SECONDS,
            ..connect.clone()
        };
        fetch_status(&one.operator().ok()?).await.ok()
    });
    let mut others = futures_util::future::join_all(others).await.into_iter().flatten();
    // Whoever calls it healthy does not know the first node, and is a restored copy.
    let is_degraded = |it: &v1::ClusterStatusResponse| {
        it.region_id == first.region_id && judge(it, 0).health == Health::Degraded
    };
    Ok(others.find(is_degraded).unwrap_or(first))
}

/// Returns the failure of a check that got no status. If no node responds, none serves this caller.
fn without_status(error: DetailedError) -> Failure {
    let is_unavailable = (error.retryable || error.outcome_unknown)
        && matches!(error.code.as_deref(), None | Some("DependencyTimeoutException"));
    match is_unavailable {
        true => Failure::from(error).about("no node reports a status").with_exit(Exit::NotServing),
        false => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges three voters and a learner, after a change.
    fn judged(change: impl FnOnce(&mut v1::ClusterStatusResponse)) -> (Health, String) {
        let node = |node_id| v1::NodeStatus {
            node_id,
            address: format!("kms-{node_id}:7100"),
            role: if node_id < 4 { "voter" } else { "learner" }.to_owned(),
            reachable: true,
            lease: "follower".to_owned(),
            clock_off_ms: Some(-keyward_model::limits::CLOCK_OFFSET_WARNING_MS),
            ..Default::default()
        };
        let nodes = (1..=4).map(node).collect();
        let mut status =
            v1::ClusterStatusResponse { leader_id: Some(1), nodes, ..Default::default() };
        change(&mut status);
        let verdict = judge(&status, 3);
        (verdict.health, verdict.reasons.join("; "))
    }

    #[test]
    fn a_majority_that_cannot_replace_its_leader_points_to_its_links() {
        let (health, reasons) = judged(|it| {
            it.nodes[0].reachable = false;
            it.nodes[1..].iter_mut().for_each(|node| node.lease = "none".into());
        });
        assert!(health == Health::NotServing && reasons.contains("no working leader"), "{reasons}");
    }

    #[test]
    fn each_fault_degrades_a_region_that_still_serves() {
        type Change = fn(&mut v1::ClusterStatusResponse);
        assert_eq!(judged(|_| {}), (Health::Healthy, String::new()));
        let cases: [(Change, &str); 9] = [
            (|it| it.nodes[2].reachable = false, "node 3 does not respond at kms-3:7100"),
            (|it| it.nodes[3].reachable = false, "node 4 does not respond at kms-4:7100"),
            (|it| it.nodes[1].lease = "none".into(), "node 2 has no serving lease"),
            (|it| it.nodes[1].outage = Some("full".into()), "node 2 serves no calls: full"),
            (|it| it.nodes[0].failing_root_ids.push("r".into()), "root r of node 1 fails"),
            (|it| it.nodes[0].clock_off_ms = Some(-6000), "the clock of node 1 is off by -6 s"),
            (|it| it.nodes[2].role = "learner".into(), "it has 2 voters instead of 3"),
            (|it| it.leader_id = None, "there is no leader"),
            (|it| it.voters_change = true, "a change of the voters is not finished"),
        ];
        for (change, reason) in cases {
            assert_eq!(judged(change), (Health::Degraded, reason.to_owned()));
        }
    }

    #[test]
    fn a_full_disk_degrades_a_region_and_a_low_one_does_not() {
        let (low, full) = (Some(list::DISK_LOW), Some(list::DISK_FULL));
        for (free, size, space) in [
            (7_000, 100_000, low),
            (1_900, 100_000, full),
            (400, 5_000, full),
            (62, 512, full),
            (400, 1_000, None),
        ] {
            let disk = v1::NodeDisk {
                directory: "data".into(),
                free_bytes: free << 20,
                size_bytes: size << 20,
            };
            assert_eq!(space_of(&disk), space);
            let (health, _) = judged(|it| it.nodes[0].disks.push(disk));
            assert_eq!(health == Health::Degraded, space == full);
        }
    }

    #[test]
    fn a_region_without_a_majority_or_a_working_node_does_not_serve() {
        let (health, why) =
            judged(|it| it.nodes[1..3].iter_mut().for_each(|one| one.reachable = false));
        assert_eq!(health, Health::NotServing);
        assert!(why.starts_with("only 1 of 3 voters respond"), "{why}");
        let (health, _) = judged(|it| {
            it.nodes[0].lease = "none".into();
            it.nodes[1..].iter_mut().for_each(|one| one.outage = Some("no root".into()));
        });
        assert_eq!(health, Health::NotServing);
    }
}
