//! The commands that open a node's files, roots, shares, recovery keys or snapshots. Where a command of the same
//! group only calls a Region, it is in `keyward_commands`.
//!
//! # Files
//! Each file has one command of `keyward`. A directory of the same name has its parts. `backup/` reads stores,
//! and `snapshot/` restores from them and from other sources. The job that writes a store is `keyward_backup`.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "the help texts document the options")]

mod backup;
mod break_glass;
mod cluster;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod local_node;
mod recovery_key;
mod root_probe;
mod roots;
mod setup;
mod shares;
mod snapshot;
mod unlock;

use clap::Subcommand;
use keyward_commands::access::InAccount;
use keyward_env::LocalBoxFuture;
use keyward_terminal::{ConnectArgs, Failure};

pub use backup::BackupCommand;
pub use cluster::ClusterCommand;
pub use local_node::ThisMachine;
use recovery_key::{RecoveryKeyCommand, recovery_key};
pub use roots::RootCommand;
pub use setup::SetupCommand;
pub use snapshot::SnapshotCommand;

/// A command that can open a node's files.
#[derive(Subcommand)]
pub enum Command {
    /// Prepare and use emergency access to an account
    BreakGlass(InAccount<break_glass::BreakGlassCommand>),
    /// Set up a Region and replace its machines, from one description
    #[command(subcommand)]
    Setup(SetupCommand),
    /// Check, add, remove and upgrade the nodes of a Region
    ///
    /// These commands are for operators, but `init`, `join`, `readdress`, `recover` and `recover-operator` are for root
    /// on the host.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage each node's root key, which seals all other keys (for operators, except `probe`)
    #[command(subcommand)]
    Root(RootCommand),
    /// Save or restore one snapshot file by hand. For regular backups, use `backup`
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Manage the offline key that opens backups after all machines are lost
    #[command(subcommand)]
    RecoveryKey(RecoveryKeyCommand),
    /// Back up to a directory or S3, rehearse a restore, and restore
    #[command(subcommand)]
    Backup(BackupCommand),
}

impl Command {
    /// Runs the command.
    pub fn run(self, connect: &ConnectArgs) -> LocalBoxFuture<'_, Result<(), Failure>> {
        // These commands list what this one can refer to.
        let list_commands = match self {
            Self::BreakGlass(_) => "keyward break-glass status",
            Self::Cluster(_) | Self::Setup(_) => "keyward cluster status",
            Self::Root(_) => "keyward root list",
            Self::RecoveryKey(_) => "keyward recovery-key show",
            _ => keyward_commands::LIST_KEYS,
        };
        Box::pin(async move {
            self.dispatch(connect).await.map_err(|failure| failure.with_list_hint(list_commands))
        })
    }

    async fn dispatch(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let format = connect.output;
        match self {
            Self::BreakGlass(args) => args.command.run(connect, args.account).await,
            Self::Setup(command) => Box::pin(setup::setup(connect, command)).await,
            Self::Cluster(command) => cluster::cluster(connect, format, command).await,
            Self::Root(command) => roots::root(connect, format, command).await,
            Self::Snapshot(command) => snapshot::snapshot(connect, format, command).await,
            Self::RecoveryKey(command) => recovery_key(connect, command).await,
            Self::Backup(command) => Box::pin(backup::backup(connect, command)).await,
        }
    }
}
