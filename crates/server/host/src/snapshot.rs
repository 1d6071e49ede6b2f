//! `keyward snapshot`. The node's crate has these commands, but knows no backup store.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_node::{RestoreArgs, SnapshotFileCommand};
use keyward_object_store::S3Options;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use crate::backup::restore::{Restore, Wanted};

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
      --merge /var/lib/keyward.lost --store /mnt/backups/eu-west-1 --dry-run
  keyward snapshot restore eu-west-1.snapshot --roots-of /media/node-2/keyward.toml
  keyward snapshot restore eu-west-1.snapshot --merge later.snapshot --resurrect KEY
  keyward snapshot restore eu-west-1.snapshot --rehearsal --recovery-key recovery.key \\
      --config test/keyward.toml --data test/data --address 127.0.0.1:7900 --listen 127.0.0.1:7900")]
    Restore(Box<RestoreWithStore>),
}

#[derive(Args)]
pub struct RestoreWithStore {
    /// The snapshot
    file: PathBuf,
    #[command(flatten)]
    restore: RestoreArgs,
    /// The store of `keyward backup run`: a directory, or s3://BUCKET/PREFIX. The restore then merges
    /// the last state of each history in it, and shows the losses that its audit records reveal
    #[arg(long, value_name = "STORE")]
    store: Option<String>,
    #[command(flatten)]
    s3: S3Options,
}

pub async fn snapshot(
    connect: &ConnectArgs,
    format: Format,
    command: SnapshotCommand,
) -> Result<(), Failure> {
    match command {
        SnapshotCommand::File(command) => keyward_node::snapshot(connect, format, command).await,
        SnapshotCommand::Restore(args) => Box::pin(restore(connect, format, *args)).await,
    }
}

async fn restore(
    connect: &ConnectArgs,
    format: Format,
    mut args: RestoreWithStore,
) -> Result<(), Failure> {
    args.restore.file = args.file;
    let stores = args.store.iter().map(|location| crate::backup::open(connect, location, &args.s3));
    let stores = stores.collect::<Result<_, _>>()?;
    let restore = Restore { args: args.restore, stores, wanted: Wanted::default() };
    restore.run(connect, Some(format), &std::env::temp_dir()).await.map(drop)
}
