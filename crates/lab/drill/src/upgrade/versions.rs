//! What the nodes ran after each step of an upgrade, and the invariants about it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

use super::binaries::Binaries;
use crate::history::DrillHistory;
use crate::invariants::verdict;
use crate::load_generator::micros;
use crate::verdict::Verdict;

/// What a node ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeVersion {
    pub node: u16,
    /// The binary that the drill chose: `old` or `new`.
    pub binary: &'static str,
    /// The file that the process ran, according to the kernel.
    pub executable: PathBuf,
    /// The version that the node reported.
    pub version: String,
    pub leader: bool,
    /// Whether the node was ready, and had a serving lease.
    pub serving: bool,
    pub region_version: u8,
    /// The newest Region version that the node supports.
    pub newest_region_version: u8,
}

/// The reachable nodes of a Region after a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RegionVersions {
    /// The number of the step, from 1. It is 0 before the first step.
    pub step: usize,
    pub region: String,
    /// Whether a `finalize` step has run in the Region.
    pub finalized: bool,
    pub nodes: Vec<NodeVersion>,
}

/// The part of a report that is about an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpgradeReport {
    pub binaries: Binaries,
    pub versions: Vec<RegionVersions>,
}

/// Returns the Region version with which a Region began.
pub fn first_version(versions: &[RegionVersions], region: &str) -> u8 {
    let first = versions.iter().find(|one| one.region == region);
    first.and_then(|first| first.nodes.first()).map_or(0, |node| node.region_version)
}

/// Describes the effect of finalizing, from the Region versions before and after it.
pub fn describe_finalizing(before: u8, after: u8) -> String {
    match before == after {
        true => format!("finalizing had nothing to do: the Region version is still {before}"),
        false => format!("finalizing raised the Region version from {before} to {after}"),
    }
}

impl UpgradeReport {
    /// Checks the invariants of an upgrade.
    pub fn verdicts(&self, history: &DrillHistory) -> [Verdict; 3] {
        [self.check_binaries(), self.check_region_versions(), check_load(history)]
    }

    fn nodes(&self) -> impl Iterator<Item = (&RegionVersions, &NodeVersion)> {
        self.versions.iter().flat_map(|at| at.nodes.iter().map(move |node| (at, node)))
    }

    fn check_binaries(&self) -> Verdict {
        let Binaries { old, new } = &self.binaries;
        let mut violations = Vec::new();
        for (at, node) in self.nodes() {
            let chosen = if node.binary == new.name { new } else { old };
            if (&node.executable, &node.version) != (&chosen.path, &chosen.version) {
                let (place, path) = (place(at, node), node.executable.display());
                violations.push(format!("{place} ran {path} ({})", node.version));
            }
        }
        let count = self.nodes().count();
        verdict(
            "every node runs the chosen binary",
            "the kernel names that file, and the node reports its version",
            &format!("in all {count} samples; old is {}, new is {}", old.version, new.version),
            &violations,
        )
    }

    fn check_region_versions(&self) -> Verdict {
        let (mut results, mut violations) = (BTreeMap::new(), Vec::new());
        for (at, node) in self.nodes() {
            let (first, now) = (first_version(&self.versions, &at.region), node.region_version);
            if !at.finalized && now != first {
                violations
                    .push(format!("{} had Region version {now}, not {first}", place(at, node)));
            }
            let result = match at.finalized {
                true => describe_finalizing(first, now),
                false => format!("the Region version is still {first}"),
            };
            results.insert(&at.region, format!("{}: {result}", at.region));
        }
        verdict(
            "only finalizing changes the Region version",
            "every node reports the first Region version until a finalize step",
            &results.into_values().collect::<Vec<_>>().join("; "),
            &violations,
        )
    }

    /// Returns the columns of the table of versions.
    pub fn columns(&self) -> Vec<String> {
        let nodes = (1..=self.node_count()).map(|node| format!("node {node}"));
        ["after step", "Region", "Region version"]
            .map(str::to_owned)
            .into_iter()
            .chain(nodes)
            .collect()
    }

    fn node_count(&self) -> u16 {
        self.nodes().map(|(_, node)| node.node).max().unwrap_or(0)
    }

    /// Returns the rows of the table of versions: one for each change.
    pub fn rows(&self) -> Vec<Vec<String>> {
        let row = |at: &RegionVersions| {
            let cell = |number: u16| match at.nodes.iter().find(|node| node.node == number) {
                Some(node) if node.leader => format!("{} {}, leader", node.binary, node.version),
                Some(node) => format!("{} {}", node.binary, node.version),
                None => "unreachable".to_owned(),
            };
            let version = at.nodes.iter().map(|node| node.region_version).max();
            let version = version.map(|version| version.to_string()).unwrap_or_default();
            let nodes = (1..=self.node_count()).map(cell);
            [at.step.to_string(), at.region.clone(), version].into_iter().chain(nodes).collect()
        };
        let mut rows: Vec<Vec<String>> = self.versions.iter().map(row).collect();
        rows.sort_by(|a, b| a[1].cmp(&b[1]));
        rows.dedup_by(|a, b| a[1..] == b[1..]);
        rows
    }
}

fn place(at: &RegionVersions, node: &NodeVersion) -> String {
    format!("after step {}, {}/{}", at.step, at.region, node.node)
}

/// Steps of an upgrade wait for nodes, so on a slow machine they can outlast the loads.
fn check_load(history: &DrillHistory) -> Verdict {
    let late = history.steps.iter().filter(|step| step.ended_us > micros(history.duration));
    let late = late.map(|step| format!("{} ended too late: raise duration", step.command));
    verdict(
        "the upgrade runs under load",
        "every step ends before the loads do",
        &format!("{0} of {0} did", history.steps.len()),
        &late.collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::super::binaries::Binary;
    use super::*;

    /// Returns the broken invariants, after a change to a node that was upgraded and is not
    /// finalized.
    fn broken(change: fn(&mut RegionVersions)) -> Vec<String> {
        let binary = |name: &'static str, version: &str| Binary {
            name,
            path: name.into(),
            version: version.to_owned(),
        };
        let running = |step, binary: &Binary| RegionVersions {
            step,
            region: "us-east-1".to_owned(),
            finalized: false,
            nodes: vec![NodeVersion {
                node: 1,
                binary: binary.name,
                executable: binary.path.clone(),
                version: binary.version.clone(),
                leader: true,
                serving: true,
                region_version: 3,
                newest_region_version: 4,
            }],
        };
        let binaries = Binaries { old: binary("old", "0.1.0"), new: binary("new", "0.2.0") };
        let mut versions = vec![running(0, &binaries.old), running(1, &binaries.new)];
        change(&mut versions[1]);
        let verdicts = UpgradeReport { binaries, versions }.verdicts(&DrillHistory::default());
        verdicts.into_iter().filter(|one| !one.held).map(|one| one.measured).collect()
    }

    #[test]
    fn finds_a_wrong_binary_and_a_region_version_that_changes_early() {
        let violation = |text: &str| [format!("1 violations: after step 1, us-east-1/1 {text}")];
        assert!(broken(|_| {}).is_empty());
        assert_eq!(
            broken(|at| at.nodes[0].executable = "old".into()),
            violation("ran old (0.2.0)")
        );
        assert_eq!(broken(|at| at.nodes[0].version = "0.1.0".into()), violation("ran new (0.1.0)"));
        assert_eq!(
            broken(|at| at.nodes[0].region_version = 4),
            violation("had Region version 4, not 3")
        );
        assert!(broken(|at| (at.finalized, at.nodes[0].region_version) = (true, 4)).is_empty());
    }
}
