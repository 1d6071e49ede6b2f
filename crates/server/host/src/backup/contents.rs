//! `keyward backup list` and `keyward backup fetch`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use keyward_audit::SegmentCopy;
use keyward_backup::catalog::{StoreCatalog, Trust};
use keyward_backup::layout::{TrailName, Trails};
use keyward_backup::manifest::Manifest;
use keyward_backup::store::{Object, Store, file_failure};
use keyward_backup::trails::joining::{self, Joined};
use keyward_backup::trails::objects::{self, Finished, Folders, TrailObjects};
use keyward_backup::{layout, parts};
use keyward_terminal::output::format_time;
use keyward_terminal::output::{Format, errln, outln, print_fields, print_json, print_rows};
use keyward_terminal::{AtomicFile, Columns, ConnectArgs, Exit, Failure, Fields, Row, fields, row};

use super::StoreArgs;
use super::chain::{Chain, Choice};

/// How often a trail is listed while runs change it.
const LISTINGS_MAX: usize = 3;

/// The options of `keyward backup fetch`.
#[derive(Args)]
#[command(group = ArgGroup::new("what").args(["snapshot", "audit"]).required(true).multiple(true))]
pub struct FetchArgs {
    /// Write the newest snapshot, with the changes that follow it, to this new file
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Fetch this snapshot of `keyward backup list` instead of the newest
    #[arg(long, requires = "snapshot")]
    name: Option<String>,
    /// Fetch the state at this time, such as 2026-11-25T12:00:00Z, without any later key or revocation
    #[arg(long, value_name = "TIME", requires = "snapshot", value_parser = keyward_commands::usage::parse_time)]
    at: Option<keyward_model::Timestamp>,
    /// Write the audit trails to this directory, one directory for each node. Skips the files that it has
    #[arg(long, value_name = "DIR")]
    audit: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

/// The contents of a backup store: its manifest, catalog and audit trails.
pub struct Contents {
    pub manifest: Option<Manifest>,
    pub catalog: StoreCatalog,
    pub trails: Trails,
}

impl Contents {
    /// A damaged manifest is only a warning, because it must not keep anybody from a snapshot.
    pub async fn read(store: &Store, trust: Trust) -> Result<Self, Failure> {
        let catalog = StoreCatalog::read(store, trust).await?;
        let manifest =
            Manifest::read(store).await.inspect_err(|failure| errln!("warning: {failure}"));
        let manifest = manifest.unwrap_or(None);
        let trails = layout::trails(store, manifest.as_ref()).await?;
        Ok(Self { manifest, catalog, trails })
    }
}

pub fn nothing_in(store: &Store, what: &str) -> Failure {
    Failure::new(format!("{} has no {what}", store.url("")))
        .next("pass --from what `keyward backup run` had as --to")
}

/// Prints a list of snapshots and one of trails.
pub fn print_lists(format: Format, snapshots: &[Row<impl Columns>], trails: &[Row<impl Columns>]) {
    if format == Format::Json {
        return print_json(fields![Snapshots = snapshots, Trails = trails]);
    }
    print_rows(snapshots);
    outln!("");
    print_rows(trails);
}

pub async fn list(connect: &ConnectArgs, args: &StoreArgs) -> Result<(), Failure> {
    let store = args.open(connect)?;
    let contents = Contents::read(&store, Trust::Labels).await?;
    let (catalog, kept) = (&contents.catalog, contents.manifest.as_ref().map(|it| &it.kept));
    // For each snapshot, the number of its parts, and the number and time of the last change.
    let mut changes: Vec<_> = catalog.snapshots().iter().map(|it| (0, (0, it.taken_ms))).collect();
    parts::scan(&store, None, |part| {
        if let Some(at) = catalog.order.index_before(&part.history, part.end.number) {
            changes[at] = (changes[at].0 + 1, changes[at].1.max((part.end.number, part.taken_ms)));
        }
    })
    .await?;
    let newest = catalog.snapshots().iter().rposition(|it| it.standing.is_some());
    let snapshots = catalog.snapshots().iter().zip(changes).enumerate();
    let snapshots = snapshots.map(|(at, (snapshot, (parts, (_, last_ms))))| {
        let stored = &snapshot.object;
        let is_kept = catalog.is_end(snapshot) && Some(at) != newest
            || kept.is_some_and(|kept| kept.contains(&stored.object.name));
        row![
            Name = stored.name(),
            Taken = format_time(snapshot.taken_ms),
            Bytes = stored.object.bytes,
            Parts = parts,
            Until = format_time(last_ms),
            Kept = is_kept
        ]
    });
    let mut listing = objects::list(&store, Folders::OF_STORE).await?;
    for name in contents.trails.keys() {
        listing.entry(*name).or_default();
    }
    let trails = listing.iter().map(|(name, TrailObjects { files, pieces, .. })| {
        let all = || files.values().chain(pieces.iter().map(|(_, piece)| piece));
        let copied = all().map(|file| file.modified.0).max().map(format_time);
        let bytes: u64 = all().map(|file| file.bytes).sum();
        row![
            Name = name.to_string(),
            Node = name.node,
            Files = all().count(),
            Bytes = bytes,
            Copied = copied
        ]
    });
    print_lists(connect.output, &Vec::from_iter(snapshots), &Vec::from_iter(trails));
    Ok(())
}

pub async fn fetch(connect: &ConnectArgs, args: &FetchArgs) -> Result<(), Failure> {
    let (store, mut fields) = (args.store.open(connect)?, Fields::default());
    if let Some(path) = &args.snapshot {
        let catalog = StoreCatalog::read(&store, Trust::Headers).await?;
        let choice = Choice { name: args.name.as_deref(), at: args.at };
        let chain = Chain::find((&store, &catalog), choice, path).await?;
        let (header, snapshot) = (chain.write_whole(path).await?, chain.snapshot);
        let taken = format_time(snapshot.taken_ms);
        fields.add(fields![
            File = path,
            Name = snapshot.object.name(),
            Taken = taken,
            Reached = format_time(header.taken_ms)
        ]);
    }
    let mut flaws = Vec::new();
    if let Some(directory) = &args.audit {
        let mut written = Vec::new();
        for (name, mut objects) in objects::list(&store, Folders::OF_STORE).await? {
            if objects.files.is_empty() && objects.pieces.is_empty() {
                continue;
            }
            let target = directory.join(name.to_string());
            flaws.extend(fetch_pieces(&store, (name, &mut objects), &target).await?);
            fetch_trail(&store, &objects.files, &target).await?;
            let fetched = Store::in_directory(directory)?;
            for (span, file) in
                objects.spans.values().filter_map(|it| Some((it, objects.files.get(&it.first)?)))
            {
                let label = span.label(Folders::FETCHED, name, file.bytes);
                if !fetched.has(&label).await? {
                    fetched.add(&label, b"").await?;
                }
            }
            written.push(target);
        }
        if written.is_empty() {
            return Err(nothing_in(&store, "audit trail"));
        }
        fields.add(fields![AuditDirectories = written]);
    }
    print_fields(connect.output, &fields);
    match flaws.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(format!(
            "the newest audit records were not all fetched: {}",
            flaws.join("; ")
        ))
        .with_exit(Exit::Incomplete)
        .next("`keyward backup search` also reads the records after a gap")),
    }
}

/// Writes the files that the next run will make of a trail's pieces. Returns why that leaves some out. If a run is
/// faster, `objects` gets the files that it has made, so fetch those afterwards.
pub async fn fetch_pieces(
    store: &Store,
    (name, objects): (TrailName, &mut TrailObjects),
    directory: &Path,
) -> Result<Option<String>, Failure> {
    std::fs::create_dir_all(directory).map_err(file_failure("create", directory))?;
    let write = async |file: Finished| {
        let path = directory.join(SegmentCopy::name(file.first));
        let target = AtomicFile::with_mode(&path, 0o600).map_err(file_failure("write", &path))?;
        target.draft().0.write_all(&file.bytes).map_err(file_failure("write", &path))?;
        target.commit().map_err(file_failure("write", &path))
    };
    for _ in 0..LISTINGS_MAX {
        match joining::join(store, (name, objects), &write).await? {
            Joined::All => return Ok(None),
            Joined::Some(flaw) => return Ok(Some(flaw)),
            Joined::Outdated => {
                *objects = objects::list(store, Folders::OF_STORE)
                    .await?
                    .remove(&name)
                    .unwrap_or_default();
            }
        }
    }
    Ok(Some(format!("the newest objects of {name} keep vanishing")))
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
