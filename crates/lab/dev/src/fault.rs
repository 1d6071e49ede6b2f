//! `keyward dev fault`: injects faults into development Regions. The command writes the requested
//! faults to a file. The supervisor of `dev up`, which owns the processes and the
//! proxies, applies them, and confirms that in another file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use clap::Subcommand;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use super::baseline::Baseline;
use super::directory::{self, is_running};
use super::regions::DevRegions;
use super::{READY_TIMEOUT, io_failure};

/// Locked while a command changes the requested faults.
const LOCK: &str = "faults.lock";
/// How long the command waits for the supervisor, and how often it looks.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The commands of `keyward dev fault`.
#[derive(Subcommand)]
pub enum FaultCommand {
    /// Kill a node or a whole Region, as a power failure would; it is started again after 3 s
    #[command(after_help = "Example:\n  keyward dev fault kill us-east-1/2")]
    Kill {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Kill a node or a whole Region, and keep it down until `heal`
    Down {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Kill a node or a whole Region, take its disk away, and keep it down until `heal`
    #[command(after_help = "Example:
  keyward dev fault lose us-east-1
  keyward snapshot restore us-east-1.snapshot --config DIR/us-east-1/node-1/keyward.toml
  keyward dev fault heal us-east-1/1

The data directory is moved to DIR/REGION/node-N/data.lost-1. The root key stays, as it would in an HSM.")]
    Lose {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Like `lose`, but delete the disk, the root key and the private key. Only a recovery key helps then
    #[command(after_help = "Example:
  keyward dev fault destroy us-east-1
  keyward snapshot restore us-east-1.snapshot --recovery-key recovery.key --config DIR/us-east-1/node-1/keyward.toml
  keyward dev fault heal us-east-1/1")]
    Destroy {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Stop a node or a whole Region gracefully; it is started again after 3 s
    Restart {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Freeze a node or a whole Region until `heal`
    Pause {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Cut the link between two Regions until `heal`: data is lost without an error
    #[command(after_help = "Example:\n  keyward dev fault cut us-east-1 eu-west-1 --one-way")]
    Cut {
        /// First Region
        from: String,
        /// Second Region
        to: String,
        /// Only cut the direction from the first Region to the second
        #[arg(long)]
        one_way: bool,
    },
    /// Add latency to the link between two Regions until `heal`
    #[command(after_help = "Example:\n  keyward dev fault slow us-east-1 ap-southeast-2 --ms 150")]
    Slow {
        /// First Region
        from: String,
        /// Second Region
        to: String,
        /// Additional latency in each direction, in milliseconds (1 to 60000)
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=60_000))]
        ms: u64,
    },
    /// Let every disk write of a node or a whole Region fail until `heal`, as on a full disk
    #[command(after_help = "Example:\n  keyward dev fault fill us-east-1/2

The kernel enforces this: the maximum file size of the process (RLIMIT_FSIZE) becomes 0 bytes. Its writes fail with
EFBIG, where a full disk returns ENOSPC.")]
    Fill {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Cut a node off from the other nodes of its Region until `heal`; clients can still reach it
    #[command(after_help = "Example:\n  keyward dev fault isolate us-east-1/2")]
    Isolate {
        /// Node, or a whole Region to cut off all of its nodes from each other
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Make the root key of a node or a whole Region unavailable until `heal`, like an unplugged
    /// HSM
    #[command(after_help = "Example:\n  keyward dev fault root-unavailable us-east-1/2

Unsealed keys stay usable for an hour, or for as long as `dev up --root-grace` says. A node that starts without its
root waits for it.")]
    RootUnavailable {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
    },
    /// Set the wall clock of a node or a whole Region wrong until `heal`
    #[command(
        after_help = "Example:\n  keyward dev fault skew us-east-1/2 --by 1h\n  keyward dev fault \
                      skew us-east-1/2 --by=-90s"
    )]
    Skew {
        /// Node or whole Region
        #[arg(value_name = "REGION[/NODE]")]
        target: String,
        /// Offset, such as 90s, 30m, 12h or 365d; a minus sets the clock back
        #[arg(long, allow_hyphen_values = true, value_parser = parse_offset)]
        by: i64,
    },
    /// End all faults, or those of one node or Region
    Heal {
        /// Node or whole Region [default: all]
        #[arg(value_name = "REGION[/NODE]")]
        target: Option<String>,
        /// Return only once the Regions serve again
        #[arg(long, conflicts_with = "target")]
        wait: bool,
    },
    /// Show the active faults
    List,
}

/// A node of a development Region, written as `REGION/NODE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FaultTarget {
    region: String,
    node: u16,
}

impl FaultTarget {
    pub fn node(region: &str, node: u16) -> Self {
        Self { region: region.to_owned(), node }
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.node)
    }
}

/// The faults of a link in one direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFault {
    pub from: String,
    pub to: String,
    pub cut: bool,
    pub delay_ms: u64,
}

/// The requested faults. Nodes are written as `REGION/NODE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedFaults {
    pub links: Vec<LinkFault>,
    down: BTreeSet<String>,
    paused: BTreeSet<String>,
    #[serde(default)]
    full: BTreeSet<String>,
    #[serde(default)]
    isolated: BTreeSet<String>,
    #[serde(default)]
    rootless: BTreeSet<String>,
    /// The offsets of wall clocks, in milliseconds.
    #[serde(default)]
    skewed: BTreeMap<String, i64>,
    /// How often each node was killed.
    kills: BTreeMap<String, u64>,
    /// How often each node lost its disk.
    #[serde(default)]
    losses: BTreeMap<String, u64>,
    /// The nodes whose last loss took the whole machine.
    #[serde(default)]
    destroyed: BTreeSet<String>,
    /// How often each node was restarted gracefully.
    #[serde(default)]
    restarts: BTreeMap<String, u64>,
    /// How often the Regions were reset.
    #[serde(default)]
    pub resets: u64,
}

impl RequestedFaults {
    /// Returns an empty set of faults with the given count of resets.
    pub fn after_resets(resets: u64) -> Self {
        Self { resets, ..Self::default() }
    }

    pub fn is_down(&self, target: &FaultTarget) -> bool {
        self.down.contains(&target.to_string())
    }

    pub fn is_paused(&self, target: &FaultTarget) -> bool {
        self.paused.contains(&target.to_string())
    }

    pub fn is_full(&self, target: &FaultTarget) -> bool {
        self.full.contains(&target.to_string())
    }

    /// Returns whether the node cannot reach the other nodes of its Region.
    pub fn is_isolated(&self, target: &FaultTarget) -> bool {
        self.isolated.contains(&target.to_string())
    }

    /// Returns whether the node's root is unavailable.
    pub fn is_root_unavailable(&self, target: &FaultTarget) -> bool {
        self.rootless.contains(&target.to_string())
    }

    pub fn losses_of(&self, target: &FaultTarget) -> u64 {
        self.losses.get(&target.to_string()).copied().unwrap_or(0)
    }

    pub fn is_destroyed(&self, target: &FaultTarget) -> bool {
        self.destroyed.contains(&target.to_string())
    }

    pub fn restarts_of(&self, target: &FaultTarget) -> u64 {
        self.restarts.get(&target.to_string()).copied().unwrap_or(0)
    }

    /// Returns the offset of the node's wall clock, in milliseconds.
    pub fn skew_of(&self, target: &FaultTarget) -> i64 {
        self.skewed.get(&target.to_string()).copied().unwrap_or(0)
    }

    pub fn kills_of(&self, target: &FaultTarget) -> u64 {
        self.kills.get(&target.to_string()).copied().unwrap_or(0)
    }

    /// Returns the faults of a link in one direction. Adds the entry if it is missing.
    fn direction(&mut self, from: &str, to: &str) -> &mut LinkFault {
        let at = self.links.iter().position(|link| link.from == from && link.to == to);
        let at = at.unwrap_or_else(|| {
            self.links.push(LinkFault {
                from: from.to_owned(),
                to: to.to_owned(),
                cut: false,
                delay_ms: 0,
            });
            self.links.len() - 1
        });
        &mut self.links[at]
    }
}

/// Parses a period that may be negative. Returns milliseconds.
fn parse_offset(text: &str) -> Result<i64, String> {
    match text.strip_prefix('-') {
        Some(period) => super::parse_period(period).map(|ms| -ms),
        None => super::parse_period(text),
    }
}

fn path(directory: &Path) -> PathBuf {
    directory.join("faults.json")
}

/// Returns the requested faults of a directory. If there is no file, there are none.
pub fn requested(directory: &Path) -> RequestedFaults {
    read(&path(directory)).unwrap_or_default()
}

fn applied_path(directory: &Path) -> PathBuf {
    directory.join("applied-faults.json")
}

fn read(file: &Path) -> Option<RequestedFaults> {
    serde_json::from_str(&fs::read_to_string(file).ok()?).ok()
}

/// Replaces a file atomically, because the other side may read it at any time.
fn write(file: &Path, faults: &RequestedFaults) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(faults).map_err(|e| Failure::new(e.to_string()))?;
    keyward_terminal::replace_file(file, text.as_bytes()).map_err(io_failure("write", file))
}

/// Notes the faults that the supervisor has applied.
pub fn confirm(directory: &Path, applied: &RequestedFaults) -> Result<(), Failure> {
    write(&applied_path(directory), applied)
}

/// Waits until a running supervisor has applied all requested faults, including later ones.
async fn wait_until_applied(directory: &Path) -> Result<(), Failure> {
    let end = RealEnv.boot_now() + CONFIRM_TIMEOUT;
    let is_behind = || read(&applied_path(directory)).is_some_and(|it| it != requested(directory));
    while is_running(directory) && is_behind() {
        if RealEnv.boot_now() >= end {
            return Err(Failure::new("`keyward dev up` has not applied the fault yet").next(
                "check that it is not frozen; `keyward dev fault heal` withdraws the fault",
            ));
        }
        RealEnv.sleep(CONFIRM_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Ends all faults.
pub fn clear(directory: &Path) {
    // The files may not exist.
    let _ = [path(directory), applied_path(directory)].map(fs::remove_file);
}

/// Ends the faults of a supervisor that was killed. Those that were requested after a stop stay.
pub(crate) fn clear_leftovers(directory: &Path) {
    if applied_path(directory).exists() {
        clear(directory);
    }
}

/// Returns the nodes that an argument names.
fn target_nodes(config: &DevRegions, target: &str) -> Result<Vec<String>, Failure> {
    let (region, node) = match target.split_once('/') {
        Some((region, node)) => (region, Some(node)),
        None => (target, None),
    };
    if config.regions.iter().all(|known| known != region) {
        return Err(Failure::usage(format!(
            "there is no Region {region} here: the Regions are {}",
            config.regions.join(", ")
        )));
    }
    let all = 1..=config.nodes;
    match node {
        None => Ok(all.map(|node| FaultTarget::node(region, node).to_string()).collect()),
        Some(node) => match node.parse::<u16>() {
            Ok(node) if all.contains(&node) => {
                Ok(vec![FaultTarget::node(region, node).to_string()])
            }
            _ => Err(Failure::usage(format!(
                "{region} has no node {node}: its nodes are 1 to {}",
                config.nodes
            ))),
        },
    }
}

/// Checks that a fault names existing nodes and Regions.
pub fn check(regions: &[String], nodes: u16, command: &FaultCommand) -> Result<(), Failure> {
    let config = DevRegions {
        regions: regions.to_vec(),
        account: String::new(),
        nodes,
        port_base: 0,
        aws_like_delays: false,
        root_grace_seconds: None,
        trust_keys: None,
        is_single: false,
        ready: true,
    };
    match command {
        FaultCommand::Kill { target }
        | FaultCommand::Down { target }
        | FaultCommand::Lose { target }
        | FaultCommand::Destroy { target }
        | FaultCommand::Restart { target }
        | FaultCommand::Pause { target }
        | FaultCommand::Fill { target }
        | FaultCommand::Isolate { target }
        | FaultCommand::RootUnavailable { target }
        | FaultCommand::Skew { target, .. }
        | FaultCommand::Heal { target: Some(target), .. } => {
            target_nodes(&config, target).map(drop)
        }
        FaultCommand::Cut { from, to, .. } | FaultCommand::Slow { from, to, .. } => {
            check_link(&config, from, to)
        }
        FaultCommand::Heal { target: None, .. } | FaultCommand::List => Ok(()),
    }
}

/// Checks that the arguments are two different Regions.
fn check_link(config: &DevRegions, from: &str, to: &str) -> Result<(), Failure> {
    target_nodes(config, from)?;
    target_nodes(config, to)?;
    if from.contains('/') || to.contains('/') || from == to {
        return Err(Failure::usage(format!("'{from}' and '{to}' are not two Regions")));
    }
    Ok(())
}

pub fn list(directory: &Path) -> Result<serde_json::Value, Failure> {
    DevRegions::open(directory)?;
    serde_json::to_value(requested(directory)).map_err(Failure::from_error)
}

/// Has the supervisor reset the Regions, and waits until they serve.
pub async fn reset(directory: &Path) -> Result<String, Failure> {
    directory::wait_for_start(directory).await;
    directory::require_running(directory)?;
    if !Baseline::of(directory).exists() {
        return Err(Failure::new(format!("{} has no state to return to", directory.display()))
            .next("start a new directory with --seed or --control"));
    }
    let lock = directory::lock(directory, LOCK).await?;
    write(&path(directory), &RequestedFaults::after_resets(requested(directory).resets + 1))?;
    drop(lock);
    wait_until_applied(directory).await?;
    match applied_path(directory).exists() && is_running(directory) {
        true => Ok("the Regions are as after their first start".to_owned()),
        false => {
            Err(Failure::new("`keyward dev up` has ended during the reset").next("read its output"))
        }
    }
}

/// Requests a fault, and returns what has happened.
pub async fn run(directory: &Path, command: FaultCommand) -> Result<String, Failure> {
    let config = DevRegions::open(directory)?;
    // These happen once, to running nodes. The other faults last, and can wait for the next start.
    let is_event = matches!(
        command,
        FaultCommand::Kill { .. }
            | FaultCommand::Lose { .. }
            | FaultCommand::Destroy { .. }
            | FaultCommand::Restart { .. }
    );
    if config.is_single || is_event {
        directory::wait_for_start(directory).await;
        directory::require_running(directory)?;
    }
    let waits = matches!(command, FaultCommand::Heal { wait: true, .. });
    let lock = directory::lock(directory, LOCK).await?;
    if !is_running(directory) {
        clear_leftovers(directory);
    }
    let mut faults = requested(directory);
    let message = match command {
        FaultCommand::Kill { target } => {
            for name in target_nodes(&config, &target)? {
                *faults.kills.entry(name).or_default() += 1;
            }
            format!("killed {target}; it is started again after 3 s")
        }
        FaultCommand::Down { target } => {
            faults.down.extend(target_nodes(&config, &target)?);
            format!("{target} is down until `keyward dev fault heal`")
        }
        FaultCommand::Lose { target } => {
            for name in target_nodes(&config, &target)? {
                *faults.losses.entry(name.clone()).or_default() += 1;
                faults.destroyed.remove(&name);
                faults.down.insert(name);
            }
            format!("{target} has lost its disk, and is down until `keyward dev fault heal`")
        }
        FaultCommand::Destroy { target } => {
            for name in target_nodes(&config, &target)? {
                *faults.losses.entry(name.clone()).or_default() += 1;
                faults.destroyed.insert(name.clone());
                faults.down.insert(name);
            }
            format!(
                "{target} has lost its disk and its root, and is down until `keyward dev fault heal`"
            )
        }
        FaultCommand::Restart { target } => {
            for name in target_nodes(&config, &target)? {
                *faults.restarts.entry(name).or_default() += 1;
            }
            format!("stopped {target} gracefully; it is started again after 3 s")
        }
        FaultCommand::Pause { target } => {
            faults.paused.extend(target_nodes(&config, &target)?);
            format!("{target} is frozen until `keyward dev fault heal`")
        }
        FaultCommand::Cut { from, to, one_way } => {
            check_link(&config, &from, &to)?;
            faults.direction(&from, &to).cut = true;
            if !one_way {
                faults.direction(&to, &from).cut = true;
            }
            let ways = if one_way { "in one direction" } else { "in both directions" };
            format!(
                "the link between {from} and {to} is cut {ways}, until `keyward dev fault heal`"
            )
        }
        FaultCommand::Slow { from, to, ms } => {
            check_link(&config, &from, &to)?;
            faults.direction(&from, &to).delay_ms = ms;
            faults.direction(&to, &from).delay_ms = ms;
            format!("the link between {from} and {to} has {ms} ms more latency in each direction")
        }
        FaultCommand::Fill { target } => {
            faults.full.extend(target_nodes(&config, &target)?);
            format!("every disk write of {target} fails until `keyward dev fault heal`")
        }
        FaultCommand::Isolate { target } => {
            faults.isolated.extend(target_nodes(&config, &target)?);
            format!("{target} is cut off from the other nodes until `keyward dev fault heal`")
        }
        FaultCommand::RootUnavailable { target } => {
            faults.rootless.extend(target_nodes(&config, &target)?);
            format!("the root of {target} is unavailable until `keyward dev fault heal`")
        }
        FaultCommand::Skew { target, by } => {
            for name in target_nodes(&config, &target)? {
                faults.skewed.insert(name, by);
            }
            let seconds = by.unsigned_abs() / 1000;
            let way = if by < 0 { "behind" } else { "ahead" };
            format!("the clock of {target} is {seconds} s {way} until `keyward dev fault heal`")
        }
        FaultCommand::Heal { target: None, .. } => {
            // The counters stay: they count what has happened.
            let (kills, losses, restarts) = (faults.kills, faults.losses, faults.restarts);
            faults = RequestedFaults {
                kills,
                losses,
                restarts,
                ..RequestedFaults::after_resets(faults.resets)
            };
            "all faults have ended".to_owned()
        }
        FaultCommand::Heal { target: Some(target), .. } => {
            for name in target_nodes(&config, &target)? {
                faults.down.remove(&name);
                faults.paused.remove(&name);
                faults.full.remove(&name);
                faults.isolated.remove(&name);
                faults.rootless.remove(&name);
                faults.skewed.remove(&name);
            }
            faults.links.retain(|link| link.from != target && link.to != target);
            format!("the faults of {target} have ended")
        }
        FaultCommand::List => return Ok(list(directory)?.to_string()),
    };
    write(&path(directory), &faults)?;
    drop(lock);
    wait_until_applied(directory).await?;
    if waits {
        directory::require_running(directory)?;
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        for region in config.all(directory)? {
            region.wait_serving(end).await?;
            if config.regions.len() > 1 {
                region.wait_admitted(end).await?;
            }
        }
    }
    Ok(match is_running(directory) {
        true => message,
        false => format!("no `keyward dev up` runs; from its next start on, {message}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_can_be_negative_and_longer_than_any_load() {
        for (text, ms) in
            [("+90s", 90_000), ("-30m", -1_800_000), ("0h", 0), ("36500d", 3_153_600_000_000)]
        {
            assert_eq!(parse_offset(text), Ok(ms));
        }
        for text in ["", "8", "--1s", "NaNs", "9999999999999999d"] {
            assert!(parse_offset(text).is_err(), "{text}");
        }
    }
}
