//! `keyward backup list` and `keyward backup fetch`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use keyward_audit::SegmentCopy;
use keyward_console::output::{
    Format, errln, objects, outln, print_fields, print_json, print_list,
};
use keyward_console::{AtomicFile, ConnectArgs, Failure};
use keyward_env::{Env, RealEnv};
use keyward_object_store::{Object, Store, file_failure};
use keyward_snapshot::Header;
use serde_json::{Value, json};

use super::layout::{self, Manifest, StoredSnapshot, Trails};
use super::{StoreArgs, format_time, snapshots};

/// How far the time of a snapshot may be ahead of this machine's clock.
const CLOCK_SKEW_MAX_MS: i64 = 5 * 60_000;

/// The options of `keyward backup fetch`.
#[derive(Args)]
#[command(group = ArgGroup::new("what").args(["snapshot", "audit"]).required(true).multiple(true))]
pub struct FetchArgs {
    /// Write the newest snapshot to this new file
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Fetch this snapshot of `keyward backup list` instead of the newest
    #[arg(long, requires = "snapshot")]
    name: Option<String>,
    /// Write the audit trails to this directory, one directory for each node. Skips the files that it has
    #[arg(long, value_name = "DIR")]
    audit: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

/// All that a store has.
pub struct Contents {
    pub manifest: Option<Manifest>,
    pub snapshots: Vec<StoredSnapshot>,
    pub trails: Trails,
}

impl Contents {
    /// A damaged manifest is only a warning, because it must not keep anybody from a snapshot.
    pub async fn read(store: &Store) -> Result<Self, Failure> {
        let snapshots = layout::snapshots(store).await?;
        let manifest =
            Manifest::read(store).await.inspect_err(|failure| errln!("warning: {failure}"));
        let manifest = manifest.unwrap_or(None);
        let trails = layout::trails(store, manifest.as_ref()).await?;
        Ok(Self { manifest, snapshots, trails })
    }
}

pub fn nothing_in(store: &Store, what: &str) -> Failure {
    Failure::new(format!("{} has no {what}", store.url("")))
        .next("pass --from what `keyward backup run` had as --to")
}

/// Prints a list of snapshots and one of trails, each with its columns.
pub fn print_lists(
    format: Format,
    snapshots: (&[&str], &[Vec<Value>]),
    trails: (&[&str], &[Vec<Value>]),
) {
    if format == Format::Json {
        let [snapshots, trails] = [snapshots, trails].map(|(columns, rows)| objects(columns, rows));
        return print_json(json!({"Snapshots": snapshots, "Trails": trails}));
    }
    print_list(format, "Snapshots", snapshots.0, snapshots.1);
    outln!("");
    print_list(format, "Trails", trails.0, trails.1);
}

pub async fn list(connect: &ConnectArgs, args: &StoreArgs) -> Result<(), Failure> {
    let contents = Contents::read(&args.open(connect)?).await?;
    let snapshots = contents.snapshots.iter().map(|snapshot| {
        vec![
            json!(snapshot.name()),
            json!(format_time(snapshot.taken_ms)),
            json!(snapshot.object.bytes),
        ]
    });
    let trails = contents.trails.iter().map(|(name, files)| {
        let copied = files.values().map(|file| file.modified.0).max().map(format_time);
        let bytes: u64 = files.values().map(|file| file.bytes).sum();
        vec![
            json!(name.to_string()),
            json!(name.node),
            json!(files.len()),
            json!(bytes),
            json!(copied),
        ]
    });
    print_lists(
        connect.output,
        (&["Name", "Taken", "Bytes"], &snapshots.collect::<Vec<_>>()),
        (&["Name", "Node", "Files", "Bytes", "Copied"], &trails.collect::<Vec<_>>()),
    );
    Ok(())
}

pub async fn fetch(connect: &ConnectArgs, args: &FetchArgs) -> Result<(), Failure> {
    let (store, mut fields) = (args.store.open(connect)?, Vec::new());
    if let Some(path) = &args.snapshot {
        let (snapshot, _) = fetch_snapshot(&store, args.name.as_deref(), path).await?;
        let taken = format_time(snapshot.taken_ms);
        fields.extend([
            ("File", json!(path)),
            ("Name", json!(snapshot.name())),
            ("Taken", json!(taken)),
        ]);
    }
    if let Some(directory) = &args.audit {
        let mut written = Vec::new();
        for (name, files) in layout::trails(&store, None).await? {
            let target = directory.join(name.to_string());
            fetch_trail(&store, &files, &target).await?;
            written.push(target);
        }
        if written.is_empty() {
            return Err(nothing_in(&store, "audit trail"));
        }
        fields.push(("AuditDirectories", json!(written)));
    }
    print_fields(connect.output, &fields);
    Ok(())
}

/// A snapshot from the future would hide every one that was taken after it.
fn newest(
    store: &Store,
    mut listed: impl DoubleEndedIterator<Item = StoredSnapshot>,
) -> Result<StoredSnapshot, Failure> {
    let last = listed.next_back().ok_or_else(|| nothing_in(store, "snapshot"))?;
    let now_ms = RealEnv.wall_now_ms();
    if last.taken_ms <= now_ms + CLOCK_SKEW_MAX_MS {
        return Ok(last);
    }
    Err(Failure::new(format!(
        "{} is dated after this machine's clock ({}), so it may not be the newest snapshot",
        last.name(),
        format_time(now_ms)
    ))
    .next("correct this machine's clock, or pass --name a snapshot of `keyward backup list`"))
}

/// Copies the named snapshot, or else the newest, to a new file, and checks that it is complete.
pub async fn fetch_snapshot(
    store: &Store,
    name: Option<&str>,
    path: &Path,
) -> Result<(StoredSnapshot, Header), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(Failure::new(format!("{} already exists", path.display()))
            .next("pass --snapshot a new file"));
    }
    let mut listed = layout::snapshots(store).await?.into_iter();
    let snapshot = match name {
        None => newest(store, listed)?,
        Some(name) => listed.find(|one| one.name() == name).ok_or_else(|| {
            nothing_in(store, &format!("snapshot {name}"))
                .next("`keyward backup list` has the names")
        })?,
    };
    let file = AtomicFile::with_mode(path, 0o600).map_err(file_failure("write", path))?;
    store.download(&snapshot.object.name, file.draft().0).await?;
    let written = std::fs::File::open(file.draft().1).map_err(file_failure("read", path))?;
    // An older snapshot loses changes, so only a person may choose one.
    let checked = snapshots::check(&written)
        .and_then(|(header, _)| snapshot.check_name(&header).map(|()| header));
    let header = checked.map_err(|failure| {
        failure
            .about(store.url(&snapshot.object.name))
            .next("`keyward backup verify` shows which snapshots are intact: fetch one with --name")
    })?;
    file.commit().map_err(file_failure("write", path))?;
    Ok((snapshot, header))
}

pub async fn fetch_trail(
    store: &Store,
    files: &BTreeMap<u64, Object>,
    directory: &Path,
) -> Result<(), Failure> {
    std::fs::create_dir_all(directory).map_err(file_failure("create", directory))?;
    for (first, object) in files {
        let path = directory.join(SegmentCopy::name(*first));
        if path.metadata().is_ok_and(|file| file.len() == object.bytes) {
            continue;
        }
        let file = AtomicFile::with_mode(&path, 0o600).map_err(file_failure("write", &path))?;
        store.download(&object.name, file.draft().0).await?;
        file.commit().map_err(file_failure("write", &path))?;
    }
    Ok(())
}
