//! `keyward snapshot`. The node's crate has these commands, but knows no backup store. So this file
//! reads the store for a restore.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyward_node::{RestoreArgs, SnapshotFileCommand, StoreContents};
use keyward_object_store::{S3Options, Store, file_failure};
use keyward_snapshot::Header;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use crate::backup::contents::{Contents, fetch_trail};
use crate::backup::parts;

/// How far a store's clock may be behind that of the node which took the snapshot.
const STORE_CLOCK_BEHIND_MS: i64 = 3_600_000;

/// The commands of `keyward snapshot`.
#[derive(Subcommand)]
pub enum SnapshotCommand {
    #[command(flatten)]
    File(SnapshotFileCommand),
    /// Restore a Region from a snapshot after all of its nodes were lost. This machine becomes its
    /// first node. Shows first what is lost, returns or stays closed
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
    /// The store of `keyward backup run`: a directory, or s3://BUCKET/PREFIX. The plan then shows a
    /// newer snapshot in it, and the losses that its audit records reveal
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
    let Some(location) = &args.store else {
        return keyward_node::restore(connect, format, &args.restore, None).await;
    };
    let store = crate::backup::open(connect, location, &args.s3)?;
    let downloads = download_directory()?;
    let contents = read_store(&store, &args.restore.header()?, downloads.path()).await?;
    keyward_node::restore(connect, format, &args.restore, Some(&contents)).await
}

pub(crate) fn download_directory() -> Result<tempfile::TempDir, Failure> {
    tempfile::TempDir::with_prefix("keyward-restore-")
        .map_err(file_failure("create a directory in", &std::env::temp_dir()))
}

/// Lists a store. From S3, also downloads the end of each audit trail.
pub(crate) async fn read_store(
    store: &Store,
    header: &Header,
    downloads: &Path,
) -> Result<StoreContents, Failure> {
    let (contents, url) = (Contents::read(store).await?, store.url(""));
    let newest = contents.snapshots.iter().rfind(|snapshot| snapshot.is_of(&header.region_id));
    let is_foreign = match &contents.manifest {
        Some(manifest) => manifest.region_id != header.region_id,
        None => newest.is_none() && !contents.snapshots.is_empty(),
    };
    if is_foreign {
        return Err(Failure::new(format!("{url} has the backups of another Region"))
            .next("pass --store what this Region's `keyward backup run` had as --to"));
    }
    // Two jobs store a change at different times, and the earlier part is the one that is used.
    let mut ends = BTreeMap::new();
    parts::scan(store, |part| {
        let end = (part.end.number, Reverse(part.taken_ms));
        if part.is_later_than(header) {
            let last = ends.entry(part.history().to_owned()).or_insert(end);
            *last = end.max(*last);
        }
    })
    .await?;
    let until = |taken_ms| ends.values().map(|(_, Reverse(ms))| *ms).fold(taken_ms, i64::max);
    let newest_snapshot = newest.map(|it| (it.name().to_owned(), until(it.taken_ms)));
    let mut trails = Vec::new();
    for (name, mut files) in contents.trails {
        let Some(last) = files.keys().next_back().copied() else { continue };
        if let Some(directory) = store.local_path(&name.folder()) {
            trails.push(directory);
            continue;
        }
        let since_ms = header.taken_ms.saturating_sub(STORE_CLOCK_BEHIND_MS);
        let recent = files.iter().find(|(_, file)| file.modified.0 >= since_ms);
        let first = recent.map_or(last, |(first, _)| *first);
        let directory = downloads.join(name.to_string());
        fetch_trail(store, &files.split_off(&first), &directory).await?;
        trails.push(directory);
    }
    Ok(StoreContents { url, newest_snapshot, trails })
}
