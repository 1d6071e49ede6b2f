//! `keyward cluster`: manages the nodes of a Region.

pub(crate) mod claim;
pub(crate) mod config_file;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod prepare;
pub(crate) mod readdress;
pub(crate) mod recover;
pub(crate) mod recover_operator;
pub(crate) mod release;
pub(crate) mod resume;
pub(crate) mod running;
pub(crate) mod stopped;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use keyward_commands::cluster_health::{
    Health, Verdict, fetch_status, judge_from_here, status_to_judge,
};
use keyward_commands::upgrade::{UpgradeCommand, Versions, upgrade};
use keyward_node::setup::invitation::invite;
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, outln, print_done, print_fields, print_json, print_list,
};
use keyward_terminal::{ConnectArgs, Failure, fields, row};

use self::claim::{ClaimArgs, claim};
use self::init::{InitArgs, init};
use self::join::{JoinArgs, join};
use self::prepare::{PrepareArgs, prepare};
use self::readdress::{ReaddressArgs, readdress};
use self::recover_operator::{RecoverOperatorArgs, recover_operator};
use self::resume::{ResumeArgs, resume};
use crate::backup::survivor::RecoverWithStore;
use crate::ca_file::{AFTER_REMOVAL, current_authority};

/// The commands of `keyward cluster`.
#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Create a Region on this machine, with its authority, first operator and first node
    #[command(after_help = "Example:\n  keyward cluster init --region eu-west-1 --address \
                            kms-1.example.com:7100")]
    Init(InitArgs),
    /// Create the secret and the keys with which nodes found a Region by themselves
    #[command(after_help = "Example:\n  keyward cluster prepare region-files")]
    Prepare(PrepareArgs),
    /// Fetch the CA file and the certificate for --key from a Region that has formed by itself
    #[command(after_help = "Example:
  keyward cluster claim --endpoint kms-1.example.com:7100 --secret-file bootstrap.secret \\
    --key operator.key --out .

The command waits while the Region forms, and prints the variables to set. It keeps files that fit the key, until half
of the certificate's lifetime is over. Then it renews the certificate.")]
    Claim(ClaimArgs),
    /// Invite a new node: print a secret token that is valid once, for a short time
    #[command(after_help = "Example:\n  keyward cluster invite | ssh kms-2 keyward cluster join \
                            --address kms-2.example.com:7100")]
    Invite {
        /// How long the token is valid, in seconds (1 to 86400)
        #[arg(long, default_value_t = 900)]
        valid: u32,
    },
    /// Add this machine as a node to the Region that invited it
    #[command(after_help = "Example:\n  keyward cluster join --address kms-2.example.com:7100")]
    Join(JoinArgs),
    /// Recover a Region that has lost its majority permanently, with this node as the only member. Run
    /// this on the survivor, with its node stopped. Without --lost, it only shows what would be
    /// lost
    #[command(
        after_help = "Example:\n  keyward cluster recover --config /etc/keyward/keyward.toml \
                      --lost 2,3 --store /mnt/backups/eu-west-1"
    )]
    Recover(Box<RecoverWithStore>),
    /// Let a node take part again that is suspended because the Region was recovered or restored
    /// without it. Run this as root on its host, with the node stopped
    #[command(after_help = "Example:
  keyward cluster resume --config /etc/keyward/keyward.toml --yes
  systemctl start keyward")]
    Resume(ResumeArgs),
    /// Issue an operator certificate when no existing one is accepted any more. Run this as root on
    /// the host of a member, with its node stopped
    #[command(after_help = "Example:
  systemctl stop keyward
  keyward cluster recover-operator --config /etc/keyward/keyward.toml --out /root/keyward-operator
  systemctl start keyward")]
    RecoverOperator(RecoverOperatorArgs),
    /// Set the addresses of the nodes after all of them have changed. Run this on each host, with
    /// all nodes stopped. If only one node has moved, it reports its new address by itself
    #[command(after_help = "Example:
  keyward cluster readdress 1=10.1.0.1:7100 2=10.1.0.2:7100 3=10.1.0.3:7100")]
    Readdress(ReaddressArgs),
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
    #[command(after_help = "Example:\n  keyward cluster remove 3")]
    Remove {
        /// Id of the node
        node: u64,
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

pub async fn cluster(
    connect: &ConnectArgs,
    format: Format,
    command: ClusterCommand,
) -> Result<(), Failure> {
    let operator = || connect.operator();
    match command {
        ClusterCommand::Init(args) => init(args, format).await?,
        ClusterCommand::Prepare(args) => prepare(&args, format)?,
        ClusterCommand::Claim(args) => claim(args, connect, format).await?,
        ClusterCommand::Recover(args) => Box::pin(args.run(connect, format)).await?,
        ClusterCommand::Resume(args) => resume(args, format).await?,
        ClusterCommand::Readdress(args) => readdress(args, format).await?,
        ClusterCommand::RecoverOperator(args) => recover_operator(args, format).await?,
        ClusterCommand::Join(args) => join(args, format).await?,
        ClusterCommand::Invite { valid } => invite(&operator()?, format, valid).await?,
        ClusterCommand::Upgrade(command) => upgrade(&operator()?, format, command).await?,
        ClusterCommand::Status { check, voters } => {
            let status = match check {
                true => status_to_judge(connect).await?,
                false => fetch_status(&operator()?).await?,
            };
            let verdict = check.then(|| judge_from_here(&status, voters.unwrap_or(0)));
            print_status(format, &status, verdict.as_ref());
            verdict.map_or(Ok(()), Verdict::into_result)?;
        }
        ClusterCommand::Ca { out } => {
            current_authority(&operator()?, format, out.as_deref()).await?;
        }
        ClusterCommand::Add { node, address, learner } => {
            let request = v1::AddNodeRequest { node_id: node, address, learner };
            operator()?.call(request).await?;
            print_done(format, &format!("node {node} was added"));
        }
        ClusterCommand::Retire { node } => {
            let request = v1::RetireNodeRequest { node_id: node };
            operator()?.call(request).await?;
            print_done(
                format,
                &format!(
                    "node {node} has retired, and has erased its data. The CA stays. Replace its address in your balancer, and wherever clients name it.\nArchive its audit directory, and then erase its disk: see \"Retire\" in docs/operate/nodes.md"
                ),
            );
        }
        ClusterCommand::Remove { node } => {
            let request = v1::RemoveNodeRequest { node_id: node };
            operator()?.call(request).await?;
            match format {
                Format::Table => outln!("node {node} was removed\n\n{}", AFTER_REMOVAL.join("\n")),
                Format::Json => print_json(fields![Advice = AFTER_REMOVAL.join(" ")]),
            }
        }
        ClusterCommand::Transfer { to } => {
            let request = v1::TransferLeadershipRequest { to };
            let response = operator()?.call(request).await?;
            print_done(format, &format!("node {} leads", response.leader_id));
        }
        ClusterCommand::ResetTime => {
            let request = v1::ResetTimeRequest {};
            let response = operator()?.call(request).await?;
            print_fields(format, &fields![SetBackSeconds = response.milliseconds / 1000]);
        }
        ClusterCommand::RotateDomainKey => {
            let request = v1::RotateDomainKeyRequest {};
            let response = operator()?.call(request).await?;
            print_fields(format, &fields![DomainKeyId = response.domain_key_id]);
        }
    }
    Ok(())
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
            outln!("{}\n", keyward_commands::faults::describe(rule));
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
            FaultRules =
                status.fault_rules.iter().map(keyward_commands::faults::row).collect::<Vec<_>>(),
            Rehearsal = status.rehearsal,
            Time = date(status.time.as_ref())
        ];
        shown.extend(verdict.map(|it| fields![Health = it.health.name(), Reasons = it.reasons]));
        print_json(shown);
    }
}

/// The default of `--timeout`, for commands that wait for a Region, in seconds.
pub(crate) const WAIT_SECONDS: u64 = 600;

/// Returns `--timeout` if it is on the command line. The option that all commands have shares its
/// name, so clap also supplies `KEYWARD_TIMEOUT`, which is meant for single calls.
pub(crate) fn given_timeout(seconds: u64) -> Option<Duration> {
    let is_timeout = |argument: std::ffi::OsString| {
        matches!(argument.to_string_lossy().split('=').next(), Some("--timeout" | "--patience"))
    };
    // Clocks can add this much without an overflow.
    std::env::args_os().any(is_timeout).then(|| Duration::from_secs(seconds.min(u32::MAX.into())))
}
