//! The commands of `keyward cluster` that only call a Region. `keyward_host` adds those that open a node's files.

pub mod ca_file;
pub mod invite;

use std::path::PathBuf;

use clap::Subcommand;
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, outln, print_done, print_fields, print_json, print_list,
};
use keyward_terminal::{ConnectArgs, Failure, fields, row};

use self::ca_file::{AFTER_REMOVAL, current_authority};
use crate::cluster_health::{Health, Verdict, fetch_status, judge_from_here, status_to_judge};
use crate::upgrade::{UpgradeCommand, Versions, upgrade};

#[derive(Subcommand)]
pub enum MembersCommand {
    /// Invite a new node: print a secret token that is valid once, for a short time
    #[command(after_help = "Example:\n  keyward cluster invite | ssh kms-2 keyward cluster join \
                            --address kms-2.example.com:7100")]
    Invite {
        /// How long the token is valid, in seconds (1 to 86400)
        #[arg(long, default_value_t = 900)]
        valid: u32,
    },
    /// Show the nodes, their versions, their leases, their clocks and their roots
    #[command(after_help = "Examples:
  keyward cluster status
  keyward cluster status --check > /dev/null && systemctl restart keyward")]
    Status {
        /// Exit with status 5 if the Region is degraded, and 6 if it does not serve, and say why
        #[arg(long)]
        check: bool,
        /// With --check: count the Region as degraded if it has fewer voters
        #[arg(long, value_name = "COUNT", requires = "check")]
        voters: Option<usize>,
    },
    /// Print the certificate of the Region's current authority: the CA file of clients
    #[command(after_help = "Examples:
  keyward cluster ca
  keyward cluster ca --out /etc/app/ca.pem

Removing a node replaces the authority. Every principal with a certificate may run this command, also with an earlier
CA file.")]
    Ca {
        /// Replace this file with the certificate, and print its fingerprint. It may be the file of
        /// --ca
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Add a running node that is not a member yet
    #[command(after_help = "Example:\n  keyward cluster add 4 10.0.0.4:7100 --timeout 60")]
    Add {
        /// Id of the node, never used before in this Region
        node: u64,
        /// Address of the node's gRPC server
        #[arg(value_name = "HOST:PORT")]
        address: String,
        /// Add the node as a learner: it serves calls, but does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Take a running node out of the Region for good. It erases its data, and the CA file stays valid
    ///
    /// For a node that is lost, or that you distrust, use `cluster remove`.
    #[command(after_help = "Example:\n  keyward cluster retire 3")]
    Retire {
        /// Id of the node
        node: u64,
    },
    /// Remove a node from the Region permanently, and replace the Region's certificate authority
    #[command(
        after_help = "Examples:\n  keyward cluster remove 3\n  keyward cluster remove 3 --lost"
    )]
    Remove {
        /// Id of the node
        node: u64,
        /// Go on although this locks out the callers whose certificates are from the oldest former CA
        #[arg(long)]
        end_old_certificates: bool,
        /// The node has failed, and nobody has broken into it. If its disk opens nothing, the authority stays
        #[arg(long, conflicts_with = "end_old_certificates")]
        lost: bool,
    },
    /// Transfer leadership to another node
    Transfer {
        /// Id of the new leader [default: any voter]
        #[arg(long, value_name = "NODE")]
        to: Option<u64>,
    },
    /// Set Region time back to the nodes' clocks
    ///
    /// Use this if `cluster status --check` keeps saying that Region time is ahead. Check the clocks
    /// first: whatever has expired between the two times is valid again.
    #[command(after_help = "Example:\n  keyward cluster reset-time")]
    ResetTime,
    /// Create a new domain key and make it the active one
    RotateDomainKey,
    /// Show the versions of the Region and its nodes, or finalize an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
}

impl MembersCommand {
    pub async fn run(self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        let operator = || connect.operator();
        match self {
            Self::Invite { valid } => invite::invite(&operator()?, format, valid).await?,
            Self::Upgrade(command) => upgrade(&operator()?, format, command).await?,
            Self::Status { check, voters } => {
                let status = match check {
                    true => status_to_judge(connect).await?,
                    false => fetch_status(&operator()?).await?,
                };
                let verdict = check.then(|| judge_from_here(&status, voters.unwrap_or(0)));
                print_status(format, &status, verdict.as_ref());
                verdict.map_or(Ok(()), Verdict::into_result)?;
            }
            Self::Ca { out } => {
                current_authority(&operator()?, format, out.as_deref()).await?;
            }
            Self::Add { node, address, learner } => {
                let request = v1::AddNodeRequest { node_id: node, address, learner };
                operator()?.call(request).await?;
                print_done(format, &format!("node {node} was added"));
            }
            Self::Retire { node } => {
                let request = v1::RetireNodeRequest { node_id: node, lost: None };
                operator()?.call(request).await?;
                print_done(
                    format,
                    &format!(
                        "node {node} has retired, and has erased its data. The CA stays. Replace its address in your balancer, and wherever clients name it.\nArchive its audit directory, and then erase its disk: see \"Retire\" in docs/operate/nodes.md"
                    ),
                );
            }
            Self::Remove { node, lost: true, .. } => {
                operator()?.call(v1::RetireNodeRequest { node_id: node, lost: Some(true) }).await?;
                let done = format!(
                    "node {node} was removed. Its disk opens nothing, so the CA and the recovery key stay"
                );
                print_done(format, &done);
            }
            Self::Remove { node, end_old_certificates, .. } => {
                let end_old_certificates = end_old_certificates.then_some(true);
                let request = v1::RemoveNodeRequest { node_id: node, end_old_certificates };
                operator()?.call(request).await?;
                match format {
                    Format::Table => {
                        outln!("node {node} was removed\n\n{}", AFTER_REMOVAL.join("\n"))
                    }
                    Format::Json => print_json(fields![Advice = AFTER_REMOVAL.join(" ")]),
                }
            }
            Self::Transfer { to } => {
                let request = v1::TransferLeadershipRequest { to };
                let response = operator()?.call(request).await?;
                print_done(format, &format!("node {} leads", response.leader_id));
            }
            Self::ResetTime => {
                let request = v1::ResetTimeRequest {};
                let response = operator()?.call(request).await?;
                print_fields(format, &fields![SetBackSeconds = response.milliseconds / 1000]);
            }
            Self::RotateDomainKey => {
                let request = v1::RotateDomainKeyRequest {};
                let response = operator()?.call(request).await?;
                print_fields(format, &fields![DomainKeyId = response.domain_key_id]);
            }
        }
        Ok(())
    }
}

fn print_status(format: Format, status: &v1::ClusterStatusResponse, verdict: Option<&Verdict>) {
    let rows: Vec<_> = status
        .nodes
        .iter()
        .map(|node| {
            row![
                Node = node.node_id,
                Address = node.address,
                Role = node.role,
                Leader = node.leader,
                Up = node.reachable,
                Term = node.term,
                Applied = node.applied,
                MemoryMb = node.resident_bytes >> 20,
                Lease = node.lease,
                LeaseMs = node.lease_ms,
                ClockOffMs = node.clock_off_ms,
                CertificateUntil = date(node.certificate_not_after.as_ref()),
                Roots = node.root_ids,
                Version = node.version
            ]
        })
        .collect();
    let versions = Versions(status);
    if format == Format::Table {
        let clock_offset = match status.clock_offset_ms {
            0 => String::new(),
            ms => format!(" (moved ahead by {} h)", ms / 3_600_000),
        };
        let leader = status.leader_id.map_or("none".to_owned(), |id| format!("node {id}"));
        for rule in &status.fault_rules {
            outln!("{}\n", crate::faults::describe(rule));
        }
        for node in status.nodes.iter().filter(|node| node.waits_for.is_some()) {
            outln!(
                "Node {} {}.\n",
                node.node_id,
                crate::cluster_health::outage(node).unwrap_or_default()
            );
        }
        if status.rehearsal {
            outln!(
                "This is a rehearsal: a copy that tests a backup. It has no contact with the real \
                 Region, and its changes are never backed up.\n"
            );
        }
        if status.voters_change {
            outln!(
                "The voters are changing: until that is done, the Region needs a majority of the \
                 old voters and of the new ones.\n"
            );
        }
        outln!(
            "Region {} ({}, {})  time: {}{clock_offset}  leader: {leader}  keys: {}  domain keys: {} \
             (active {})\n",
            status.region,
            status.region_id,
            status.purpose,
            date(status.time.as_ref()),
            status.keys,
            status.domain_keys,
            status.active_domain_key_id
        );
        if let Some(end) = status.operators_not_after {
            outln!("Operators' certificates: the last one expires at {}\n", date(Some(&end)));
        }
        outln!("{}\n", versions.summary());
        print_list(format, "Nodes", &rows);
        if verdict.is_some_and(|verdict| verdict.health == Health::Healthy) {
            outln!("\nThe Region is healthy.");
        }
    } else {
        let mut shown = fields![
            Nodes = rows,
            RegionVersion = versions.region(),
            UpgradePending = versions.is_pending(),
            FaultRules = status.fault_rules.iter().map(crate::faults::row).collect::<Vec<_>>(),
            Rehearsal = status.rehearsal,
            Time = date(status.time.as_ref())
        ];
        shown.extend(verdict.map(|it| fields![Health = it.health.name(), Reasons = it.reasons]));
        print_json(shown);
    }
}
