//! The Regions in a directory of `keyward dev up`, and their ports.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use keyward_model::{AccountId, Region};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use super::baseline::Baseline;
use super::{DevRegion, DevRegionConfig, directory, io_failure};

/// The maximum number of Regions on one machine.
pub const REGIONS_MAX: usize = 5;
/// The number of ports for the nodes of a Region.
const PORTS_PER_REGION: u16 = 20;
/// The distance from the first port to the ports of the proxies.
const PROXY_OFFSET: u16 = 200;
/// The number of ports for the proxies of a link.
const PORTS_PER_LINK: u16 = 10;

/// Several development Regions, as saved in `regions.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevRegions {
    /// The names of the Regions.
    pub regions: Vec<String>,
    /// The account of the principals.
    pub account: String,
    /// The number of nodes in each Region.
    pub nodes: u16,
    /// Node N of the first Region listens on this port + N.
    pub port_base: u16,
    /// Whether changes from other Regions are delayed roughly as with AWS KMS.
    #[serde(default)]
    pub aws_like_delays: bool,
    /// How long nodes can use unsealed keys after their roots became unavailable, in seconds.
    #[serde(default)]
    pub root_grace_seconds: Option<u64>,
    /// The keys that narrow links name, for the account of the principals. `None` for wide links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust_keys: Option<String>,
    /// Whether the Regions are complete: created and linked.
    pub ready: bool,
    /// Whether this is one Region, whose files are directly in the directory. It has no `regions.json`.
    #[serde(skip)]
    pub is_single: bool,
}

impl DevRegions {
    fn path(directory: &Path) -> PathBuf {
        directory.join("regions.json")
    }

    /// Reads the configuration in a directory.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        Self::find(directory)?.ok_or_else(|| {
            Failure::new(format!("{} holds no development Region", directory.display()))
                .next(format!("keyward dev up --data {}", directory.display()))
        })
    }

    pub(crate) fn find(directory: &Path) -> Result<Option<Self>, Failure> {
        let path = Self::path(directory);
        let found: Self = if path.exists() {
            let text = fs::read_to_string(&path).map_err(io_failure("read", &path))?;
            serde_json::from_str(&text)
                .map_err(|e| Failure::new(format!("{}: {e}", path.display())))?
        } else if directory.join("dev.json").exists() {
            let one = DevRegion::read(directory)?.config;
            Self {
                ready: one.ready,
                is_single: true,
                ..configure(&[one.region], one.account, one.nodes, one.port_base)?
            }
        } else {
            return Ok(None);
        };
        Ok(Some(Self { ready: found.ready && !Baseline::of(directory).is_promised(), ..found }))
    }

    /// Returns where the files of one Region are.
    pub(crate) fn directory_of(&self, directory: &Path, region: &str) -> PathBuf {
        if self.is_single { directory.to_owned() } else { directory.join(region) }
    }

    /// Opens all Regions.
    pub fn all(&self, directory: &Path) -> Result<Vec<DevRegion>, Failure> {
        self.regions.iter().map(|name| self.region(directory, name)).collect()
    }

    pub(crate) fn save(&self, directory: &Path) -> Result<(), Failure> {
        if self.is_single {
            return Ok(());
        }
        let path = Self::path(directory);
        let text = serde_json::to_string_pretty(self).map_err(|e| Failure::new(e.to_string()))?;
        keyward_terminal::replace_file(&path, text.as_bytes()).map_err(io_failure("write", &path))
    }

    /// Opens one of the Regions.
    pub fn region(&self, directory: &Path, region: &str) -> Result<DevRegion, Failure> {
        if self.regions.iter().all(|known| known != region) {
            return Err(Failure::usage(format!(
                "{} has no Region {region}: its Regions are {}",
                directory.display(),
                self.regions.join(", ")
            )));
        }
        if !self.ready {
            return Err(directory::incomplete(directory));
        }
        DevRegion::open(&self.directory_of(directory, region))
    }

    pub(crate) fn region_config(&self, at: usize) -> Result<DevRegionConfig, Failure> {
        let parse = |e: keyward_model::ParseIdError| Failure::new(e.to_string());
        Ok(DevRegionConfig {
            region: self.regions[at].parse().map_err(parse)?,
            account: self.account.parse().map_err(parse)?,
            nodes: self.nodes,
            port_base: self.port_base + PORTS_PER_REGION * u16::try_from(at).unwrap_or(0),
            aws_like_delays: self.aws_like_delays,
            root_grace_seconds: self.root_grace_seconds,
            ready: false,
        })
    }

    /// Returns the ports on which Region `from` reaches the nodes of Region `to`.
    pub(crate) fn proxy_ports(&self, from: usize, to: usize) -> Vec<u16> {
        let link = u16::try_from(from * REGIONS_MAX + to).unwrap_or(0);
        let first = self.port_base + PROXY_OFFSET + PORTS_PER_LINK * link;
        (1..=self.nodes).map(|node| first + node).collect()
    }
}

/// Returns new Regions with these options.
pub fn configure(
    regions: &[Region],
    account: AccountId,
    nodes: u16,
    port_base: u16,
) -> Result<DevRegions, Failure> {
    let names: BTreeSet<&Region> = regions.iter().collect();
    if names.len() < regions.len() {
        return Err(Failure::usage(
            "--regions names a Region twice: Regions of the same name cannot be linked",
        ));
    }
    if !(1..=REGIONS_MAX).contains(&regions.len()) {
        return Err(Failure::usage(format!(
            "--regions names {} Regions, but one machine runs 1 to {REGIONS_MAX}",
            regions.len()
        )));
    }
    Ok(DevRegions {
        regions: regions.iter().map(ToString::to_string).collect(),
        account: account.to_string(),
        nodes,
        port_base,
        aws_like_delays: false,
        root_grace_seconds: None,
        trust_keys: None,
        is_single: false,
        ready: false,
    })
}
