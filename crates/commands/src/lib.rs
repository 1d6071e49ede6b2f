//! The commands for operators, key administrators and key users.
//!
//! **Invariant:** a command reads its options, calls the Region and prints the result. Only the
//! Region decides.
//!
//! # Files
//! * Each file has one command of `keyward`, such as `cluster.rs`, `roots.rs` or `quotas.rs`. A
//!   directory of the same name has its parts.
//! * `keys.rs` and `keys/`: keys, aliases, grants, key stores, and the commands that use keys.
//! * `access.rs` and `access/`: users, groups, roles, policies, approvals and break-glass.
//! * `all_regions.rs`: changes that a command makes in every Region.
//! * `signals.rs`: Ctrl-C and SIGTERM.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "the help texts document the options")]

mod access;
mod access_keys;
mod all_regions;
pub mod audit;
mod authorities;
mod backup;
mod bench;
mod budgets;
mod ca_file;
mod certificate_files;
mod certificates;
mod cluster;
mod cluster_health;
mod diagnose;
mod file;
#[cfg(test)]
#[path = "../../../tests/support/fuzz.rs"]
mod fuzz;
mod gaps;
mod hsms;
mod keys;
mod kubernetes_plugin;
mod pending;
mod principals;
mod quotas;
mod regions;
mod root_probe;
mod roots;
mod secrets;
mod signals;
mod snapshot;
mod upgrade;
mod usage;

use clap::Subcommand;
use keyward_env::LocalBoxFuture;
use keyward_node::recovery_key::{RecoveryKeyCommand, recovery_key};
use keyward_terminal::{ConnectArgs, Failure};

pub use access::{AccessCommand, Request};
pub use access_keys::AccessKeyCommand;
pub use audit::AuditCommand;
pub use authorities::AuthorityCommand;
pub use backup::BackupCommand;
pub use bench::BenchCommand;
pub use certificates::CertificateCommand;
pub use cluster::ClusterCommand;
pub use cluster_health::{Health, Verdict, fetch_status, judge, judge_from_here, outage};
pub use diagnose::{DiagnoseArgs, Finding, Severity, findings};
pub use file::FileCommand;
pub use hsms::HsmCommand;
pub use keys::{AliasCommand, GrantCommand, KeyCommand, KeyStoreCommand};
pub use kubernetes_plugin::KubernetesPluginArgs;
pub use principals::PrincipalCommand;
pub use quotas::{QuotaCommand, quota_usage};
pub use regions::{RegionCommand, add as add_region, peer_bundle};
pub use roots::RootCommand;
pub use secrets::SecretsCommand;
pub use signals::on_stop_signal;
pub use snapshot::SnapshotCommand;
pub use usage::UsageCommand;

/// A command.
#[derive(Subcommand)]
pub enum Command {
    /// Create, manage and use keys
    #[command(subcommand)]
    Key(KeyCommand),
    /// Create and manage aliases
    #[command(subcommand)]
    Alias(AliasCommand),
    /// Manage custom key stores, whose keys stay in an HSM or an external key manager
    #[command(subcommand)]
    KeyStore(KeyStoreCommand),
    /// Encrypt and decrypt files of any size (message format of the AWS Encryption SDK)
    #[command(subcommand)]
    File(FileCommand),
    /// Let principals use a key, without a change of any policy
    #[command(subcommand)]
    Grant(GrantCommand),
    #[command(flatten)]
    Access(AccessCommand),
    /// Manage principals and their certificates (operators only, except for search)
    #[command(subcommand)]
    Principal(PrincipalCommand),
    /// Manage access keys, with which principals use the AWS CLI and the AWS SDKs (operators only)
    #[command(subcommand)]
    AccessKey(AccessKeyCommand),
    /// Renew your own certificates
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Manage outside authorities, which certify principals (operators only)
    #[command(subcommand)]
    Authority(AuthorityCommand),
    /// Limit the calls of accounts, principals and key stores (operators only)
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Manage the nodes of a Region. For operators, but `init`, `join`, `readdress`, `recover` and
    /// `recover-operator` are for root on the host
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Link Regions, fail over, and reconcile lost changes (operators only)
    #[command(subcommand)]
    Region(RegionCommand),
    /// Manage the root keys that seal all other keys. For operators, but `probe` needs no Region
    #[command(subcommand)]
    Root(RootCommand),
    /// Offer HSMs to accounts for custom key stores, and watch all stores (operators only)
    #[command(subcommand)]
    Hsm(HsmCommand),
    /// Save, inspect, verify and restore backups
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Manage the offline key that opens backups after all machines are lost
    #[command(subcommand)]
    RecoveryKey(RecoveryKeyCommand),
    /// Replace the secrets that a stolen disk or an old snapshot opens (operators only)
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// Check a Region for what will hurt later (operators only)
    Diagnose(DiagnoseArgs),
    /// Copy snapshots and audit trails to a directory or S3, unattended, and read them back
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Encrypt the secrets of a Kubernetes cluster: serve KMS v2 to its API server
    KubernetesPlugin(Box<KubernetesPluginArgs>),
    /// Measure a deployment under load
    Bench(Box<BenchCommand>),
    /// Search, verify and export the audit trails
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Show who uses which keys, and what AWS would have charged
    #[command(subcommand)]
    Usage(UsageCommand),
}

impl Command {
    /// Returns the commands that list what this command can refer to.
    fn list_commands(&self) -> &'static str {
        match self {
            Self::Grant(_) => "keyward key list, keyward grant list KEY",
            Self::Access(command) => command.list_commands(),
            Self::Principal(_) => "keyward principal list",
            Self::AccessKey(_) => "keyward access-key list, keyward principal list",
            Self::Authority(_) => "keyward authority list",
            Self::Quota(_) => "keyward quota list",
            Self::Cluster(_) => "keyward cluster status",
            Self::Region(_) => "keyward region status, keyward region report",
            Self::Hsm(_) => "keyward hsm list",
            Self::Root(_) => "keyward root list",
            Self::RecoveryKey(_) => "keyward recovery-key show",
            _ => "keyward key list, keyward alias list",
        }
    }

    /// Runs the command.
    pub fn run(self, connect: &ConnectArgs) -> LocalBoxFuture<'_, Result<(), Failure>> {
        let list_commands = self.list_commands();
        let policy_file = match &self {
            Self::Key(command) => command.policy_file().cloned(),
            Self::Access(command) => command.policy_file().cloned(),
            _ => None,
        };
        Box::pin(async move {
            self.dispatch(connect).await.map_err(|failure| {
                // The Region's message has the position in the policy, but not its file.
                let is_malformed =
                    failure.code().is_some_and(|code| code.starts_with("MalformedPolicy"));
                match policy_file.filter(|file| is_malformed && file.as_os_str() != "-") {
                    Some(file) => failure.about(file.display()),
                    None => failure.with_list_hint(list_commands),
                }
            })
        })
    }

    async fn dispatch(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let format = connect.output;
        match self {
            Self::Key(command) => keys::key(connect, format, command).await,
            Self::Alias(command) => keys::alias(&connect.client()?, format, command).await,
            Self::KeyStore(command) => command.run(&connect.client()?, format).await,
            Self::File(command) => file::file(connect, format, command).await,
            Self::Grant(command) => command.run(&connect.client()?, format).await,
            Self::Access(command) => command.run(connect).await,
            Self::Principal(command) => principals::principal(connect, format, command).await,
            Self::AccessKey(command) => {
                access_keys::access_key(&connect.operator()?, format, command).await
            }
            Self::Certificate(command) => certificates::certificate(connect, format, command).await,
            Self::Authority(command) => {
                authorities::authority(&connect.operator()?, format, command).await
            }
            Self::Quota(command) => quotas::quota(&connect.operator()?, format, command).await,
            Self::Cluster(command) => cluster::cluster(connect, format, command).await,
            Self::Region(command) => regions::region(&connect.operator()?, format, command).await,
            Self::Root(command) => roots::root(connect, format, command).await,
            Self::Hsm(command) => command.run(&connect.operator()?, format).await,
            Self::Snapshot(command) => snapshot::snapshot(connect, format, command).await,
            Self::RecoveryKey(command) => recovery_key(connect, command).await,
            Self::Secrets(command) => command.run(&connect.operator()?, format).await,
            Self::Diagnose(args) => diagnose::diagnose(connect, args).await,
            Self::Backup(command) => Box::pin(backup::backup(connect, command)).await,
            Self::KubernetesPlugin(args) => Box::pin(kubernetes_plugin::run(connect, *args)).await,
            Self::Usage(command) => command.run(connect).await,
            Self::Bench(command) => bench::bench(connect, format, *command).await,
            Self::Audit(command) => audit::audit(connect, command).await,
        }
    }
}
