//! Snapshots and parts that were stored while Region time was ahead. Their names would sort after all
//! newer ones, and a locked bucket renames nothing. So the manifest gives them other times.

use std::collections::BTreeMap;

use keyward_object_store::Store;
use keyward_snapshot::{Header, Part};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use super::layout::{self, StoredSnapshot};
use super::manifest::Manifest;
use super::parts::{self, StoredPart};
use super::snapshots::{self, SAME_MOMENT_MS};

/// The times that replace those in the names of objects.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Redated {
    snapshots: BTreeMap<String, i64>,
    /// A history, a change, and a time. No part up to that change is later.
    parts: Vec<(String, u64, i64)>,
}

impl Redated {
    /// A restore must also work without a manifest.
    pub async fn read(store: &Store) -> Self {
        Manifest::read(store).await.ok().flatten().map(|it| it.redated).unwrap_or_default()
    }

    pub fn snapshot(&self, mut snapshot: StoredSnapshot) -> StoredSnapshot {
        if let Some(ms) = self.snapshots.get(&snapshot.object.name) {
            (snapshot.taken_ms, snapshot.is_redated) = (snapshot.taken_ms.min(*ms), true);
        }
        snapshot
    }

    pub fn part(&self, mut part: StoredPart) -> StoredPart {
        for (history, number, ms) in &self.parts {
            if part.history() == history && part.end.number <= *number {
                part.taken_ms = part.taken_ms.min(*ms);
            }
        }
        part
    }
}

/// Gives earlier times to the objects that are older than the snapshot `new`, but have later names.
pub async fn redate(store: &Store, new: &Header, manifest: &mut Manifest) -> Result<(), Failure> {
    let is_future = |ms| ms > new.taken_ms + SAME_MOMENT_MS;
    let Some(end) = new.position() else { return Ok(()) };
    // A restore may have begun another history since the jump.
    let is_candidate =
        |part: &StoredPart| part.history() != new.history || part.end.number <= end.number;
    let mut last_parts = BTreeMap::<String, StoredPart>::new();
    parts::scan(store, |part| {
        let is_last =
            last_parts.get(part.history()).is_none_or(|it| it.end.number < part.end.number);
        if is_last && is_candidate(&part) && is_future(part.taken_ms) {
            last_parts.insert(part.history().to_owned(), part);
        }
    })
    .await?;
    // After a return of Region time, the stamps of changes are still ahead.
    if last_parts.is_empty() && !is_future(new.region_time_ms) {
        return Ok(());
    }
    let mut earliest_ms = new.taken_ms - 1;
    for (history, last) in last_parts {
        let (mut ms, mut has_returned) = (new.taken_ms - 1, history == new.history);
        parts::scan(store, |part| {
            if part.history() == history && is_candidate(&part) && part.end.number > last.end.number
            {
                (ms, has_returned) = (ms.min(part.taken_ms - 1), true);
            }
        })
        .await?;
        let is_older = |part: Part| part.header().region_time_ms <= new.region_time_ms;
        if has_returned || last.read(store).await?.is_ok_and(is_older) {
            manifest.redated.parts.push((history, last.end.number, ms));
            earliest_ms = earliest_ms.min(ms);
        }
    }
    let listed = layout::snapshots(store).await?;
    let redated = &mut manifest.redated.snapshots;
    redated.retain(|name, _| listed.iter().any(|it| it.object.name == *name));
    for snapshot in listed.iter().filter(|it| is_future(it.taken_ms)) {
        if is_older(store, snapshot, new).await? {
            redated.insert(snapshot.object.name.clone(), earliest_ms);
        }
    }
    manifest.write(store).await
}

/// Fails if the manifest, which nobody signs, hides a snapshot that is newer than `newest`.
pub async fn check(
    store: &Store,
    listed: &[StoredSnapshot],
    newest: &Header,
) -> Result<(), Failure> {
    for snapshot in listed.iter().filter(|it| it.is_redated) {
        if !is_older(store, snapshot, newest).await? {
            return Err(Failure::new(format!(
                "the store's manifest calls {} old, but its content does not confirm that",
                snapshot.name()
            ))
            .next("see `keyward backup verify`, and choose a snapshot with --name, or for a restore with --snapshot-name"));
        }
    }
    Ok(())
}

async fn is_older(
    store: &Store,
    snapshot: &StoredSnapshot,
    than: &Header,
) -> Result<bool, Failure> {
    let read = snapshots::read(store, snapshot).await?;
    Ok(read.is_ok_and(|(header, _)| header.region_time_ms <= than.region_time_ms))
}
