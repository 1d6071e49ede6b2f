//! `keyward cluster upgrade`: shows the versions of a Region and its nodes, and finalizes upgrades.

use std::io::IsTerminal;

use clap::Subcommand;
use keyward_client::{Client, Retry};
use keyward_model::RegionVersion;
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, outln, print_json, print_list};
use keyward_terminal::{Failure, fields, row};

use crate::trust_findings::TrustFindings;

const PAUSED: &str = "At this Region version, nodes of this release are paused: they serve no calls \
                      until the upgrade is finalized.";

/// The commands of `keyward cluster upgrade`.
#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Show the Region's version and that of each node, and what to do next
    #[command(after_help = "Example:\n  keyward cluster upgrade status")]
    Status,
    /// Raise the Region's version once all nodes run the new binary. This switches on new features,
    /// and cannot be undone: the earlier binary no longer starts
    #[command(after_help = "Example:
  keyward snapshot save before-upgrade.snapshot
  keyward cluster upgrade finalize")]
    Finalize {
        /// Do not ask for confirmation on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// The versions in the status of a cluster.
pub struct Versions<'a>(pub &'a v1::ClusterStatusResponse);

impl Versions<'_> {
    pub fn region(&self) -> u32 {
        self.0.region_version
    }

    /// Returns the newest Region version that some node can run.
    fn available(&self) -> u32 {
        self.0
            .nodes
            .iter()
            .filter_map(|node| node.newest_region_version)
            .fold(self.region(), u32::max)
    }

    pub fn is_pending(&self) -> bool {
        self.available() > self.region()
    }

    /// Returns whether the nodes of this release serve no calls at the Region's version.
    pub fn is_paused(&self) -> bool {
        self.region() < RegionVersion::OLDEST_SERVED.number().into()
    }

    /// Returns what keeps the Region from its available version.
    fn obstacles(&self) -> Vec<String> {
        let obstacle = |node: &v1::NodeStatus| {
            let name = format!("node {} at {}", node.node_id, node.address);
            match node.newest_region_version {
                _ if !node.reachable => Some(format!("{name} does not respond")),
                Some(newest) if newest < self.available() => Some(format!(
                    "{name} runs {}, which supports only Region version {newest}",
                    node.version
                )),
                _ => None,
            }
        };
        self.0.nodes.iter().filter_map(obstacle).collect()
    }

    /// Returns the Region's version and the next step, for people.
    pub fn summary(&self) -> String {
        let (region, available) = (self.region(), self.available());
        let obstacles = self.obstacles();
        let summary = if !self.is_pending() {
            format!("Region version {region}. No upgrade waits to be finalized.")
        } else if obstacles.is_empty() {
            format!(
                "Region version {region}. The upgrade to {available} waits to be finalized: keyward \
                 cluster upgrade finalize"
            )
        } else {
            format!(
                "Region version {region}. The upgrade to {available} cannot be finalized yet: {}.",
                obstacles.join("; ")
            )
        };
        if self.is_paused() { format!("{summary}\n{PAUSED}") } else { summary }
    }

    fn print(&self, format: Format) {
        let row = |node: &v1::NodeStatus| {
            row![
                Node = node.node_id,
                Address = node.address,
                Up = node.reachable,
                Version = node.version,
                NewestRegionVersion = node.newest_region_version
            ]
        };
        let rows: Vec<_> = self.0.nodes.iter().map(row).collect();
        match format {
            Format::Table => {
                outln!("{}\n", self.summary());
                print_list(format, "Nodes", &rows);
            }
            Format::Json => print_json(fields![
                RegionVersion = self.region(),
                AvailableRegionVersion = self.available(),
                UpgradePending = self.is_pending(),
                Nodes = rows
            ]),
        }
    }
}

pub async fn upgrade(
    client: &Client,
    format: Format,
    command: UpgradeCommand,
) -> Result<(), Failure> {
    let request = v1::ClusterStatusRequest {};
    let mut status = client.call(request).await?;
    if let UpgradeCommand::Finalize { yes } = command {
        let before = Versions(&status).region();
        status.region_version = finalize(client, &Versions(&status), yes).await?;
        if status.region_version > before && format == Format::Table {
            outln!("The upgrade is finalized. Save a new snapshot: keyward snapshot save FILE\n");
        }
    }
    Versions(&status).print(format);
    Ok(())
}

/// Returns the version that the Region has afterwards.
async fn finalize(client: &Client, versions: &Versions<'_>, yes: bool) -> Result<u32, Failure> {
    let (current, available) = (versions.region(), versions.available());
    let own = u32::from(RegionVersion::NEWEST.number());
    // The Region checks this too, but only after a second person may have approved the call.
    let mut obstacles = versions.obstacles();
    if available == current && current < own && obstacles.is_empty() {
        let nodes = versions.0.nodes.iter();
        obstacles.extend(nodes.map(|node| format!("node {} runs {}", node.node_id, node.version)));
    }
    if current < available.max(own) && !obstacles.is_empty() {
        return Err(Failure::new(format!(
            "the upgrade cannot be finalized, and nothing was changed: {}",
            obstacles.join("; ")
        ))
        .next("start every node with the new binary, or remove it (`keyward cluster remove`)"));
    }
    if available == current {
        return Ok(current);
    }
    if versions.is_paused() {
        list_changing_roles(client).await?;
    }
    if !yes && std::io::stdin().is_terminal() {
        errln!(
            "This raises {} from version {current} to {available}. That cannot be undone: earlier \
             binaries no longer run it. Type yes to continue.",
            versions.0.region
        );
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).map_err(Failure::from_error)?;
        if line.trim() != "yes" {
            return Err(Failure::new("not confirmed, and nothing was changed"));
        }
    }
    let request = v1::FinalizeUpgradeRequest { region_version: available };
    let finalized = client.call_with(Retry::Safe, request).await?;
    Ok(finalized.region_version)
}

/// Fails if a role that admits nobody today could then admit every customer of its issuer.
async fn list_changing_roles(client: &Client) -> Result<(), Failure> {
    let TrustFindings { open, changing } = TrustFindings::fetch(client).await?;
    for role in &changing {
        errln!(
            "warning: {role} will decide differently: its trust policy tests a claim that was ignored so far"
        );
    }
    let Some(role) = open.intersection(&changing).next() else { return Ok(()) };
    Err(Failure::new(format!(
        "{role} could then admit every customer of its issuer, so nothing was changed"
    ))
    .next(
        "add the condition that `keyward policy lint --account ID` names, with `keyward role \
         set-trust`. For a role of a linked Region, go back to the earlier binary, and correct it there",
    ))
}
