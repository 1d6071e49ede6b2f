//! Chooses a snapshot in a store, and joins it with the parts that follow it, into one file.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::Path;

use futures_util::{StreamExt, stream};
use keyward_backup::catalog::{Snapshot, StoreCatalog};
use keyward_backup::layout::StoredSnapshot;
use keyward_backup::parts::StoredPart;
use keyward_backup::store::{HiddenScan, Store, file_failure};
use keyward_backup::{layout, parts, snapshots};
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_snapshot::Header;
use keyward_terminal::output::errln;
use keyward_terminal::output::format_time;
use keyward_terminal::{AtomicFile, Failure};

use super::contents::nothing_in;

/// How far the time of a snapshot may be ahead of this machine's clock.
const CLOCK_SKEW_MAX_MS: i64 = 5 * 60_000;
/// How many parts are downloaded at once.
const DOWNLOADS: usize = 8;

/// Which state of a store is wanted. By default, the newest.
#[derive(Clone, Copy, Default)]
pub struct Choice<'a> {
    /// The snapshot to begin with.
    pub name: Option<&'a str>,
    /// The point in time up to which changes are wanted.
    pub at: Option<Timestamp>,
}

/// How to treat the parts that follow a missing or unusable one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Gaps {
    Stop,
    Skip,
}

/// A downloaded snapshot, and the parts that should continue it.
pub struct Chain<'a> {
    store: &'a Store,
    pub snapshot: &'a Snapshot,
    pub header: Header,
    file: File,
    parts: Vec<StoredPart>,
    /// A part of a later history, which has no snapshot.
    orphan: Option<&'a StoredPart>,
}

/// The result of applying a store's parts to a snapshot.
pub struct Joined {
    /// Describes the state that was reached.
    pub header: Header,
    /// Why the store has later changes that this state lacks.
    pub gap: Option<String>,
    /// Unusable parts whose changes other parts have too.
    pub replaced: Vec<String>,
}

impl<'a> Chain<'a> {
    /// Downloads the snapshot to the disk of `target`, which must not exist.
    pub async fn find(
        (store, catalog): (&'a Store, &'a StoreCatalog),
        choice: Choice<'_>,
        target: &Path,
    ) -> Result<Self, Failure> {
        if target.symlink_metadata().is_ok() {
            return Err(Failure::new(format!("{} already exists", target.display()))
                .next("pass --snapshot a new file"));
        }
        if let Some(at) = choice.at.filter(|at| at.0 > RealEnv.wall_now_ms() + CLOCK_SKEW_MAX_MS) {
            return Err(Failure::usage(format!("--at {} is in the future", format_time(at.0)))
                .next("correct it, or omit it for the newest state"));
        }
        let is_in_time = |taken_ms| choice.at.is_none_or(|at| taken_ms <= at.0);
        let snapshot = choose(store, catalog, choice);
        if choice.name.is_none() {
            let last = snapshot.as_ref().ok().map(|it| it.taken_ms);
            let is_newer = |it: StoredSnapshot| is_in_time(it.taken_ms) && Some(it.taken_ms) > last;
            check_hidden(store, layout::SNAPSHOTS, |it| {
                StoredSnapshot::parse(it).is_some_and(is_newer)
            })
            .await?;
        }
        let snapshot = snapshot?;
        let stored = &snapshot.object;
        let directory = target.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
        let file = tempfile::tempfile_in(directory).map_err(file_failure("write", target))?;
        store.download(&stored.object.name, &file).await?;
        // An older snapshot loses changes, so only a person may choose one.
        let checked =
            snapshots::check(&file).and_then(|(it, _)| stored.check_name(&it).map(|()| it));
        let header = checked.map_err(|failure| {
            failure.about(store.url(&stored.object.name)).next(
                "`keyward backup verify` shows which snapshots are intact: choose one with --name, or for a \
                 restore with --snapshot-name",
            )
        })?;
        let history = header.standing().history;
        // What follows the next snapshot is later than `at`.
        let next = choice.at.and(catalog.successor(snapshot)).filter(|it| !is_in_time(it.taken_ms));
        let last = next.map_or(u64::MAX, Snapshot::number);
        let is_wanted = |part: &StoredPart| part.follows(&header) && part.end.number <= last;
        let mut parts = parts::select(store, Some(&history), is_wanted).await?;
        // An earlier part with a later time was made while the clocks were ahead.
        parts.truncate(parts.iter().rposition(|it| is_in_time(it.taken_ms)).map_or(0, |at| at + 1));
        check_hidden(store, &parts::folder(Some(&history)), |it| {
            StoredPart::parse(it).is_some_and(|it| is_wanted(&it) && is_in_time(it.taken_ms))
        })
        .await?;
        if let Some((count, next)) = restart_after(&header, &parts, catalog)
            // Otherwise only the later parts have their keys, and a person must decide about the gap.
            && snapshots::read(store, next).await?.is_ok()
        {
            parts.truncate(count);
            let (own, next) = (stored.name(), next.name());
            errln!("warning: the changes of {own} end before {next}, which continues them");
        }
        let orphan = match (choice.name, choice.at) {
            (None, None) => catalog.later_orphan(store).await,
            _ => None,
        };
        Ok(Self { store, snapshot, header, file, parts, orphan })
    }

    /// Writes the file, and returns its header. Fails if it would lack a part.
    pub async fn write_whole(&self, path: &Path) -> Result<Header, Failure> {
        let (file, joined) = self.draft(path, Gaps::Stop).await?;
        if let Some(gap) = joined.gap {
            return Err(Failure::new(gap).next(
                "use another copy of the store, or for a bucket --s3-versions. If the Region still runs, \
                 store a new snapshot. Otherwise `keyward backup restore --accept-gaps` restores all that is left",
            ));
        }
        file.commit().map(|()| joined.header).map_err(file_failure("write", path))
    }

    /// Writes the file with the parts that can be used.
    pub async fn write(&self, path: &Path, gaps: Gaps) -> Result<Joined, Failure> {
        let (file, joined) = self.draft(path, gaps).await?;
        file.commit().map(|()| joined).map_err(file_failure("write", path))
    }

    async fn draft(&self, path: &Path, gaps: Gaps) -> Result<(AtomicFile, Joined), Failure> {
        let file = AtomicFile::with_mode(path, 0o600).map_err(file_failure("write", path))?;
        let (mut out, mut snapshot) = (BufWriter::new(file.draft().0), &self.file);
        let parts = (&self.parts[..], self.orphan);
        let joined = join(self.store, self.header.clone(), parts, gaps, &mut out).await?;
        let copied = snapshot.rewind().and_then(|()| io::copy(&mut snapshot, &mut out));
        copied.and_then(|_| out.flush()).map_err(file_failure("write", path))?;
        drop(out);
        for why in joined.replaced.iter().filter(|_| gaps == Gaps::Stop) {
            errln!("warning: {why}. Other parts have its changes");
        }
        Ok((file, joined))
    }
}

/// Fails if a delete marker hides an object that is needed.
async fn check_hidden(
    store: &Store,
    folder: &str,
    is_needed: impl Fn(keyward_backup::store::Object) -> bool,
) -> Result<(), Failure> {
    let mut hidden = None;
    let note = &mut |object: keyward_backup::store::Object| {
        if is_needed(object.clone()) {
            hidden = Some(object.name);
        }
    };
    if store.scan_hidden(folder, note).await? == HiddenScan::Denied {
        errln!(
            "warning: {} was not checked for deleted objects: that needs s3:ListBucketVersions",
            store.url(folder)
        );
    }
    hidden.map_or(Ok(()), |name| {
        Err(Failure::new(format!(
            "{} was deleted, but the bucket still has it behind a delete marker",
            store.url(&name)
        ))
        .next("pass --s3-versions to read it"))
    })
}

fn choose<'a>(
    store: &Store,
    catalog: &'a StoreCatalog,
    choice: Choice<'_>,
) -> Result<&'a Snapshot, Failure> {
    let until =
        choice.at.map_or(String::new(), |at| format!(" from {} or earlier", format_time(at.0)));
    let missing = |name: &str| {
        nothing_in(store, &format!("snapshot{name}{until}"))
            .next("`keyward backup list` has the names and times")
    };
    let last = match (choice.name, choice.at) {
        (Some(name), at) => {
            let named = catalog.snapshots().iter().find(|it| it.object.name() == name);
            let named = named.filter(|it| at.is_none_or(|at| it.taken_ms <= at.0));
            return named.ok_or_else(|| missing(&format!(" {name}")));
        }
        (None, Some(at)) => return catalog.order.at(at.0).ok_or_else(|| missing("")),
        (None, None) => catalog.snapshots().last().ok_or_else(|| nothing_in(store, "snapshot"))?,
    };
    let now_ms = RealEnv.wall_now_ms();
    if catalog.order.is_guessed() && last.taken_ms > now_ms + CLOCK_SKEW_MAX_MS {
        return Err(Failure::new(format!(
            "{} is dated after this machine's clock ({}), so it may not be the newest snapshot",
            last.object.name(),
            format_time(now_ms)
        ))
        .next(
            "correct this machine's clock, or pass --name a snapshot of `keyward backup list` \
             (for a restore, --snapshot-name)",
        ));
    }
    Ok(last)
}

/// A job that starts again begins with a snapshot, and stores no part for the changes before it. Returns
/// the number of parts before such a snapshot, and the snapshot.
fn restart_after<'a>(
    header: &Header,
    parts: &[StoredPart],
    catalog: &'a StoreCatalog,
) -> Option<(usize, &'a StoredSnapshot)> {
    let standing = header.standing();
    let count = parts::connected(standing.number(), parts);
    let reached = parts[..count].last().map_or(standing.number(), |part| part.end.number);
    let gap = reached + 1..parts.get(count)?.end.number;
    let mut history = catalog.order.of_history(&standing.history).iter();
    history.find(|it| gap.contains(&it.number())).map(|between| (count, &between.object))
}

/// Checks the parts, which are sorted by their last change, and writes those that continue `header`.
/// `orphan` is a part of a later history without a snapshot.
pub async fn join(
    store: &Store,
    mut header: Header,
    (parts, orphan): (&[StoredPart], Option<&StoredPart>),
    gaps: Gaps,
    out: &mut impl Write,
) -> Result<Joined, Failure> {
    let reached = |header: &Header| header.position().map_or(0, |it| it.number);
    let reads = stream::iter(parts).map(|stored| async move { (stored, stored.read(store).await) });
    let (mut reads, mut unusable) = (reads.buffered(DOWNLOADS), Vec::new());
    let total = parts.iter().map(|part| part.bytes).sum();
    let (mut progress, mut bytes) =
        (keyward_terminal::progress(Some(total), "reading the changes"), 0);
    while let Some((stored, read)) = reads.next().await {
        bytes += stored.bytes;
        progress(bytes);
        // A longer part of another job may still cover what is missing before this one.
        let is_next =
            stored.follows(&header) && (stored.after <= reached(&header) || gaps == Gaps::Skip);
        let step = if stored.after <= reached(&header) { Header::advance } else { Header::jump };
        let used = read?.and_then(|part| match is_next {
            true => step(&mut header, &part).map(|()| Some(part)).map_err(Failure::from_error),
            false => Ok(None),
        });
        match used {
            Ok(Some(part)) => part.enclose(out).map_err(Failure::from_error)?,
            Ok(None) => {}
            Err(why) => unusable
                .push((stored, format!("{} cannot be used: {why}", store.url(&stored.name)))),
        }
    }
    let gap = parts.iter().find(|part| part.follows(&header)).or(orphan).map(|part| {
        let (url, first) = (store.url(&part.name), reached(&header) + 1);
        let why = match unusable.iter().find(|(it, _)| it.name == part.name) {
            _ if !part.follows(&header) => {
                format!("{url} is from a later history of the Region, whose snapshot is missing")
            }
            Some((_, why)) if part.after < first => why.clone(),
            _ => format!(
                "the part with the changes {first} to {} is missing before {url}",
                part.after
            ),
        };
        format!(
            "{why}. The last time that can be restored whole is {}",
            format_time(header.taken_ms)
        )
    });
    let replaced = unusable.into_iter().filter(|(part, _)| !part.follows(&header));
    Ok(Joined { replaced: replaced.map(|(_, why)| why).collect(), header, gap })
}
