//! The commands that open a node's files, roots, shares or snapshots. [`Command`] lists them
//! together with those of `keyward-commands`, which are ordinary clients.
//!
//! # Files
//! Each file has one command of `keyward`. A directory of the same name has its parts.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "the help texts document the options")]

mod backup;
mod break_glass;
mod ca_file;
mod certificates;
mod cluster;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod kubernetes_plugin;
mod local_node;
mod root_probe;
mod roots;
mod setup;
mod shares;
mod snapshot;

use clap::Subcommand;
use keyward_commands::access::InAccount;
use keyward_commands::faults::FaultRuleCommand;
use keyward_commands::{
    AccessCommand, AccessKeyCommand, AliasCommand, AuditCommand, AuthorityCommand, BenchCommand,
    DiagnoseArgs, FileCommand, GrantCommand, HsmCommand, KeyCommand, KeyStoreCommand,
    PrincipalCommand, QuotaCommand, RegionCommand, SecretsCommand, UsageCommand, access_keys,
    audit, authorities, bench, diagnose, file, keys, principals, quotas, regions,
};
use keyward_env::LocalBoxFuture;
use keyward_node::recovery_key::{RecoveryKeyCommand, recovery_key};
use keyward_terminal::{ConnectArgs, Failure};

pub use backup::BackupCommand;
pub use certificates::CertificateCommand;
pub use cluster::ClusterCommand;
pub use kubernetes_plugin::KubernetesPluginArgs;
use local_node::ThisMachine;
pub use roots::RootCommand;
pub use setup::SetupCommand;
pub use snapshot::SnapshotCommand;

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
    /// Prepare and use emergency access to an account
    BreakGlass(InAccount<break_glass::BreakGlassCommand>),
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
    /// Set up a Region and replace its machines, from one description
    #[command(subcommand)]
    Setup(SetupCommand),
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
    /// Make calls fail on purpose, to test applications (operators only)
    #[command(subcommand)]
    Fault(FaultRuleCommand),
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
            Self::BreakGlass(_) => "keyward break-glass status",
            Self::Principal(_) => "keyward principal list",
            Self::AccessKey(_) => "keyward access-key list, keyward principal list",
            Self::Authority(_) => "keyward authority list",
            Self::Quota(_) => "keyward quota list",
            Self::Cluster(_) | Self::Setup(_) => "keyward cluster status",
            Self::Region(_) => "keyward region status, keyward region report",
            Self::Fault(_) => "keyward fault list, keyward key list",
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
            Self::BreakGlass(args) => args.command.run(connect, args.account).await,
            Self::Principal(command) => principals::principal(connect, format, command).await,
            Self::AccessKey(command) => {
                access_keys::access_key(&connect.operator()?, format, command).await
            }
            Self::Certificate(command) => certificates::certificate(connect, format, command).await,
            Self::Authority(command) => {
                authorities::authority(&connect.operator()?, format, command).await
            }
            Self::Quota(command) => quotas::quota(connect, format, command).await,
            Self::Setup(command) => Box::pin(setup::setup(connect, command)).await,
            Self::Cluster(command) => cluster::cluster(connect, format, command).await,
            Self::Region(command) => regions::region(&connect.operator()?, format, command).await,
            Self::Root(command) => roots::root(connect, format, command).await,
            Self::Fault(command) => command.run(&connect.operator()?, format).await,
            Self::Hsm(command) => command.run(&connect.operator()?, format).await,
            Self::Snapshot(command) => snapshot::snapshot(connect, format, command).await,
            Self::RecoveryKey(command) => recovery_key(connect, command).await,
            Self::Secrets(command) => command.run(&connect.operator()?, format).await,
            Self::Diagnose(args) => diagnose::diagnose(connect, &ThisMachine, args).await,
            Self::Backup(command) => Box::pin(backup::backup(connect, command)).await,
            Self::KubernetesPlugin(args) => Box::pin(kubernetes_plugin::run(connect, *args)).await,
            Self::Usage(command) => command.run(connect).await,
            Self::Bench(command) => bench::bench(connect, format, *command).await,
            Self::Audit(command) => audit::audit(connect, &ThisMachine, command).await,
        }
    }
}
