//! `keyward snapshot`: saves, inspects, verifies and restores backups of a Region.

mod authorities;
mod content;
pub(crate) mod inspect;
pub(crate) mod offline_hsm;
pub(crate) mod operator;
mod recovery;
mod restore;
mod restore_error;
pub(crate) mod running_members;
mod verify;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_commands::snapshot_save;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use crate::backup::restore::RestoreFromStore;

pub use recovery::verify_signer;
pub use restore::{
    FetchedEnd, RestoreArgs, Restored, StoreContents, StoredEnd, StoredTrail, UnreadFile,
    data_directory, restore, snapshot_newest_directory,
};

/// The commands of `keyward snapshot` that write or read a file.
#[derive(Subcommand)]
pub enum SnapshotFileCommand {
    /// Save a snapshot of the Region, encrypted and signed, while the Region serves (operators
    /// only)
    #[command(after_help = "Examples:
  keyward snapshot save /backup/eu-west-1.snapshot
  keyward snapshot save - | ssh vault 'cat > eu-west-1.snapshot'")]
    Save(snapshot_save::SaveArgs),
    /// Show what a snapshot contains and what decrypts it; needs no root. With --ca (KEYWARD_CA) or
    /// --recovery-key, also check its signature
    #[command(after_help = "Example:\n  keyward snapshot show /backup/eu-west-1.snapshot --ca \
                            /etc/keyward/ca.pem")]
    #[command(name = "show")]
    Inspect {
        /// The snapshot; `-` reads it from standard input
        file: PathBuf,
        /// The recovery key, whose pin the signature must match
        #[command(flatten)]
        recovery: recovery::RecoveryKeyArgs,
    },
    /// Check that a snapshot can be restored: decrypt all of it, with every sealed token in it,
    /// using the recovery key or the roots of a node
    #[command(after_help = "Examples:
  keyward snapshot verify /backup/eu-west-1.snapshot --recovery-key recovery.key
  keyward snapshot verify /backup/eu-west-1.snapshot --config /etc/keyward/keyward.toml")]
    Verify(verify::VerifyArgs),
}

/// The options that name a node and further roots.
#[derive(Args, Clone, Debug)]
pub struct NodeRootsArgs {
    /// The node's configuration file
    #[arg(
        long,
        env = "KEYWARD_CONFIG",
        default_value = "/etc/keyward/keyward.toml",
        value_name = "FILE"
    )]
    pub config: PathBuf,
    #[command(flatten)]
    pub(crate) roots: RootsArgs,
}

/// The options that name further roots, and open roots.
#[derive(Args, Clone, Debug)]
pub struct RootsArgs {
    /// Another node's configuration file, or its roots.toml, to use its roots, too. Can be given
    /// several times
    #[arg(long, value_name = "FILE")]
    roots_of: Vec<PathBuf>,
    /// File with mode 0600 that holds a share of a Shamir root. Can be given several times; at a
    /// terminal, the command prompts for missing ones
    #[arg(long, value_name = "FILE")]
    share: Vec<PathBuf>,
}

/// Runs a command.
async fn run_on_file(
    connect: &ConnectArgs,
    format: Format,
    command: SnapshotFileCommand,
) -> Result<(), Failure> {
    match command {
        SnapshotFileCommand::Save(args) => snapshot_save::save(connect, format, args).await,
        SnapshotFileCommand::Inspect { file, recovery } => {
            inspect::inspect(connect, format, file, recovery.read(connect)?).await
        }
        SnapshotFileCommand::Verify(args) => verify::verify(connect, format, args).await,
    }
}

/// The commands of `keyward snapshot`.
#[derive(Subcommand)]
pub enum SnapshotCommand {
    #[command(flatten)]
    File(SnapshotFileCommand),
    /// Restore a Region from a snapshot after all of its nodes were lost. This machine becomes its
    /// first node. This is `keyward backup restore --from FILE`
    #[command(after_help = "Examples:
  keyward snapshot restore eu-west-1.snapshot --recovery-key recovery.key --address kms-1:7100
  keyward snapshot restore /backup/eu-west-1.snapshot --config /etc/keyward/keyward.toml \\
      --from /var/lib/keyward.lost --from /mnt/backups/eu-west-1 --dry-run
  keyward snapshot restore eu-west-1.snapshot --roots-of /media/node-2/keyward.toml
  keyward snapshot restore eu-west-1.snapshot --from later.snapshot --resurrect KEY
  keyward snapshot restore eu-west-1.snapshot --rehearsal --recovery-key recovery.key \\
      --config test/keyward.toml --data test/data --address 127.0.0.1:7900 --listen 127.0.0.1:7900")]
    // FILE is the source that is required, and so no variable adds a store.
    #[command(mut_arg("from", |from| {
        from.required(false).env(None).visible_alias("store").help(FURTHER_SOURCES)
    }))]
    Restore {
        /// The snapshot
        file: String,
        #[command(flatten)]
        options: Box<RestoreFromStore>,
    },
}

const FURTHER_SOURCES: &str = "A further source, whose keys and revocations are merged: a backup store \
    (a directory, or s3://BUCKET/PREFIX), a snapshot file, or the data directory of a lost node. Give it \
    once for each source";

pub async fn snapshot(
    connect: &ConnectArgs,
    format: Format,
    command: SnapshotCommand,
) -> Result<(), Failure> {
    match command {
        SnapshotCommand::File(command) => run_on_file(connect, format, command).await,
        SnapshotCommand::Restore { file, options } => {
            Box::pin(crate::backup::restore::restore(connect, options.with_first_source(file)))
                .await
        }
    }
}
