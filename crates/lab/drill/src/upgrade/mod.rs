//! The steps of an upgrade: nodes change between two binaries, and Regions are finalized.
//! `binaries.rs` checks the binaries, and `versions.rs` judges what the nodes ran.

mod binaries;
mod versions;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_dev::{DevRegion, DevRegions, http_get};
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use self::binaries::Binary;
pub use self::binaries::{Binaries, BinaryArgs};
pub use self::versions::UpgradeReport;
use self::versions::{NodeVersion, RegionVersions};
use super::deployment::Deployment;

/// How long a node may take to serve again, or to report a new Region version.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The action of a step that belongs to an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeAction {
    /// Stops or kills a node, and starts it with the new binary.
    Upgrade { node: u16, kill: bool },
    /// Stops or kills a node, and starts it with the old binary.
    Downgrade { node: u16, kill: bool },
    /// Finalizes the upgrade of the Region.
    Finalize,
}

impl UpgradeAction {
    /// Returns the action as the report shows it.
    pub fn describe(self, region: &str) -> String {
        let suffix = |kill| if kill { " after kill -9" } else { "" };
        match self {
            Self::Upgrade { node, kill } => format!("upgrade {region}/{node}{}", suffix(kill)),
            Self::Downgrade { node, kill } => format!("downgrade {region}/{node}{}", suffix(kill)),
            Self::Finalize => format!("finalize {region}"),
        }
    }
}

/// The upgrade of the Regions that a drill has started.
pub struct Upgrade {
    binaries: Binaries,
    /// The directory of the Regions.
    dir: PathBuf,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    versions: Vec<RegionVersions>,
    /// The versions that the current step has waited for.
    awaited: Option<RegionVersions>,
    /// The Regions in which a `finalize` step has begun.
    finalized: BTreeSet<String>,
    /// Whether a node did not come back. Then no other node is stopped.
    is_halted: bool,
}

impl Upgrade {
    /// Chooses the old binary for all nodes of the stopped Regions in `dir`.
    pub fn new(binaries: &Binaries, dir: &Path) -> Result<Self, Failure> {
        let dir = dir.canonicalize().map_err(Failure::from_error)?;
        let upgrade = Self { binaries: binaries.clone(), dir, progress: Mutex::default() };
        for binary in [&binaries.old, &binaries.new] {
            std::os::unix::fs::symlink(&binary.path, upgrade.link(binary))
                .map_err(Failure::from_error)?;
        }
        let regions = DevRegions::open(&upgrade.dir)?;
        for name in &regions.regions {
            let region = regions.region(&upgrade.dir, name)?;
            for node in 1..=regions.nodes {
                region.choose_binary(node, &upgrade.link(&binaries.old))?;
            }
        }
        Ok(upgrade)
    }

    /// Returns the link to a binary. The two links differ even if the binaries are the same file.
    fn link(&self, binary: &Binary) -> PathBuf {
        self.dir.join(format!("keyward-{}", binary.name))
    }

    fn region(&self, name: &str) -> Result<DevRegion, String> {
        DevRegion::open(&self.dir.join(name)).map_err(|e| e.to_string())
    }

    /// Records the versions before the first step.
    pub async fn record_start(&self, name: &str) -> Result<(), String> {
        let region = self.region(name)?;
        let all = |now: &RegionVersions| {
            now.nodes.iter().filter(|one| one.serving).count() == usize::from(region.config.nodes)
        };
        if self.wait_until(&region, all).await.is_none() {
            return Err(format!("not all nodes of {name} serve with the old binary"));
        }
        self.record(name, 0).await;
        Ok(())
    }

    /// Records the versions after a step, unless the Region does not respond.
    pub async fn record(&self, name: &str, step: usize) {
        let Ok(region) = self.region(name) else { return };
        let mut versions = self.progress.lock().awaited.take();
        if versions.is_none() {
            versions = self.observe(&region).await;
        }
        if let Some(versions) = versions {
            self.progress.lock().versions.push(RegionVersions { step, ..versions });
        }
    }

    /// Returns the binaries, and the versions that were recorded.
    pub fn report(&self) -> UpgradeReport {
        let versions = self.progress.lock().versions.clone();
        UpgradeReport { binaries: self.binaries.clone(), versions }
    }

    /// Runs the action of a step. Returns what it did.
    pub async fn run(
        &self,
        deployment: &Deployment,
        name: &str,
        action: UpgradeAction,
    ) -> Result<String, String> {
        if self.progress.lock().is_halted {
            return Err("skipped, because an earlier node did not come back".to_owned());
        }
        let region = self.region(name)?;
        let (node, binary, kill) = match action {
            UpgradeAction::Upgrade { node, kill } => (node, &self.binaries.new, kill),
            UpgradeAction::Downgrade { node, kill } => (node, &self.binaries.old, kill),
            UpgradeAction::Finalize => return self.finalize(deployment, &region).await,
        };
        let signal = if kill { Signal::KILL } else { Signal::TERM };
        let result = self.replace(&region, node, binary, signal).await;
        self.progress.lock().is_halted = result.is_err();
        result
    }

    /// Ends the process of a node, and waits until the node serves with this binary.
    async fn replace(
        &self,
        region: &DevRegion,
        node: u16,
        binary: &Binary,
        signal: Signal,
    ) -> Result<String, String> {
        // The id of a process that has exited may belong to another program by now.
        let ours = [&self.binaries.old.path, &self.binaries.new.path];
        let is_running = executable(region, node).is_some_and(|path| ours.contains(&&path));
        let before = region.pid(node);
        let pid = before.and_then(Pid::from_raw);
        let (Some(pid), true) = (pid, is_running) else {
            return Err(format!("node {node} is not running"));
        };
        region.choose_binary(node, &self.link(binary)).map_err(|e| e.to_string())?;
        kill_process(pid, signal).map_err(|e| format!("cannot stop node {node}: {e}"))?;
        let end = RealEnv.boot_now() + SETTLE_TIMEOUT;
        while region.pid(node).is_none_or(|now| Some(now) == before) {
            if RealEnv.boot_now() >= end {
                return Err(format!("node {node} did not stop in time"));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        let serves =
            |now: &RegionVersions| now.nodes.iter().any(|one| one.node == node && one.serving);
        if self.wait_until(region, serves).await.is_none() {
            let log = std::fs::read_to_string(region.node_directory(node).join("node.log"));
            let log = log.unwrap_or_default();
            let last = log.lines().rfind(|line| line.starts_with("error:"));
            let last = last.or(log.lines().last()).unwrap_or_default();
            return Err(format!("node {node} does not serve; its log says: {last}"));
        }
        Ok(format!("node {node} serves with the {} binary, {}", binary.name, binary.version))
    }

    /// Finalizes with the new binary, and waits until all nodes report its newest Region version.
    async fn finalize(
        &self,
        deployment: &Deployment,
        region: &DevRegion,
    ) -> Result<String, String> {
        let name = region.config.region.to_string();
        let first = {
            let mut progress = self.progress.lock();
            progress.finalized.insert(name.clone());
            versions::first_version(&progress.versions, &name)
        };
        let mut command = Command::new(&self.binaries.new.path);
        command.args(["cluster", "upgrade", "finalize", "--yes"]);
        let output = deployment.execute(&name, command).await.map_err(|e| e.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        let is_newest = |one: &NodeVersion| one.region_version == one.newest_region_version;
        let done = |now: &RegionVersions| !now.nodes.is_empty() && now.nodes.iter().all(is_newest);
        let now = self.wait_until(region, done).await;
        let now = now.ok_or("not all nodes report the newest Region version")?;
        Ok(versions::describe_finalizing(first, now.nodes[0].region_version))
    }

    /// Waits until the Region has a leader, and its versions meet a condition.
    async fn wait_until(
        &self,
        region: &DevRegion,
        condition: impl Fn(&RegionVersions) -> bool,
    ) -> Option<RegionVersions> {
        let end = RealEnv.boot_now() + SETTLE_TIMEOUT;
        while RealEnv.boot_now() < end {
            if let Some(now) = self.observe(region).await
                && now.nodes.iter().any(|node| node.leader)
                && condition(&now)
            {
                self.progress.lock().awaited = Some(now.clone());
                return Some(now);
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns what the reachable nodes of a Region run now.
    async fn observe(&self, region: &DevRegion) -> Option<RegionVersions> {
        let status = region.status(STATUS_TIMEOUT).await.ok()?;
        let mut nodes = Vec::new();
        for status in status.nodes.iter().filter(|node| node.reachable) {
            nodes.extend(self.observe_node(region, status).await);
        }
        let region = region.config.region.to_string();
        let finalized = self.progress.lock().finalized.contains(&region);
        Some(RegionVersions { step: 0, region, finalized, nodes })
    }

    async fn observe_node(
        &self,
        region: &DevRegion,
        status: &keyward_proto::v1::NodeStatus,
    ) -> Option<NodeVersion> {
        let node = u16::try_from(status.node_id).ok()?;
        let Binaries { old, new } = &self.binaries;
        let binary = if region.chosen_binary(node)? == self.link(new) { new } else { old };
        let endpoint = region.observe_endpoint(node);
        let readiness = http_get(&endpoint, "/readyz?once").await.ok()?;
        let is_ready = readiness.status == 200;
        let metrics = http_get(&endpoint, "/metrics").await.ok()?.text;
        Some(NodeVersion {
            node,
            binary: binary.name,
            executable: executable(region, node)?,
            version: status.version.clone(),
            leader: status.leader,
            serving: is_ready && status.lease != "none",
            region_version: gauge(&metrics, "keyward_region_version")?,
            newest_region_version: gauge(&metrics, "keyward_region_version_supported")?,
        })
    }
}

/// Returns the file that the process of a node runs, according to the kernel.
fn executable(region: &DevRegion, node: u16) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{}/exe", region.pid(node)?)).ok()
}

/// Returns a gauge without labels from a page of metrics.
fn gauge(metrics: &str, name: &str) -> Option<u8> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
