//! Snapshots and parts that were stored while Region time was ahead. Their names would sort after all
//! newer ones, and a locked bucket renames nothing. So the manifest gives them other times.

use std::collections::BTreeMap;

use keyward_console::Failure;
use keyward_object_store::Store;
use keyward_snapshot::Header;
use serde::{Deserialize, Serialize};

use super::layout::{self, Manifest, StoredSnapshot};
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
    // After a return of Region time, the stamps of changes are still ahead.
    let Some(end) = new.position().filter(|_| is_future(new.region_time_ms)) else { return Ok(()) };
    let is_covered =
        |part: &StoredPart| part.history() == new.history && part.end.number <= end.number;
    let (mut last, mut ms) = (None, new.taken_ms - 1);
    parts::scan(store, |part| {
        last = last.max((is_covered(&part) && is_future(part.taken_ms)).then_some(part.end.number));
    })
    .await?;
    if let Some(last) = last {
        parts::scan(store, |part| {
            if is_covered(&part) && part.end.number > last {
                ms = ms.min(part.taken_ms - 1);
            }
        })
        .await?;
        manifest.redated.parts.push((new.history.clone(), last, ms));
    }
    let listed = layout::snapshots(store).await?;
    let redated = &mut manifest.redated.snapshots;
    redated.retain(|name, _| listed.iter().any(|it| it.object.name == *name));
    for snapshot in listed.iter().filter(|it| is_future(it.taken_ms)) {
        if is_older(store, snapshot, new).await? {
            redated.insert(snapshot.object.name.clone(), ms);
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
