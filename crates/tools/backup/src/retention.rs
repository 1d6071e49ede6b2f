//! Deletes old snapshots, their parts, and audit files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, value_parser};
use keyward_backup_file::Header;
use keyward_client::{Client, Retry};
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::catalog::{Snapshot, StoreCatalog};
use crate::layout::newest_trail;
use crate::manifest::Manifest;
use crate::run::{Report, Stored};
use crate::store::{Object, Store, is_archived};
use crate::trails::objects::{self, Folders, Span};
use crate::{layout, parts, snapshots};

const DAY_MS: i64 = 86_400_000;
/// The most parts that one run deletes.
const PARTS_MAX: usize = 100_000;
/// A longer retention counts as one without an end.
const KEPT_MS_MAX: i64 = 36_500 * DAY_MS;

/// What a store keeps.
#[derive(Args)]
pub struct Retention {
    /// Keep this many snapshots [default: all]
    #[arg(long, env = "KEYWARD_BACKUP_KEEP_SNAPSHOTS", value_name = "COUNT")]
    #[arg(help_heading = "Retention", value_parser = value_parser!(u32).range(1..))]
    keep_snapshots: Option<u32>,
    /// Keep snapshots this long. With both options, a snapshot stays while one of them keeps it
    #[arg(long, env = "KEYWARD_BACKUP_KEEP_SNAPSHOT_DAYS", value_name = "DAYS")]
    #[arg(help_heading = "Retention", value_parser = value_parser!(u32).range(1..))]
    keep_snapshot_days: Option<u32>,
    /// Keep audit records this long after they were copied [default: forever]
    #[arg(long, env = "KEYWARD_BACKUP_KEEP_AUDIT_DAYS", value_name = "DAYS")]
    #[arg(help_heading = "Retention", value_parser = value_parser!(u32).range(1..))]
    keep_audit_days: Option<u32>,
}

impl Retention {
    /// Only snapshots from before `new`, which this run has stored, count and are deleted. S3 has
    /// no lock, so two runs would otherwise delete each other's.
    pub async fn delete_snapshots(
        &self,
        (store, catalog): (&Store, &mut StoreCatalog),
        manifest: &Manifest,
        (new, now_ms): (&Stored, i64),
        report: &mut Report,
    ) -> Result<(), Failure> {
        if self.keep_snapshots.is_none() && self.keep_snapshot_days.is_none() {
            return Ok(());
        }
        catalog.refresh(store).await?;
        let own: Vec<_> = snapshots_of(catalog, manifest).collect();
        // Another run has deleted this one's snapshot, and applies the retention.
        let Some(at) = own.iter().position(|it| it.object.object.name == new.name) else {
            return Ok(());
        };
        if let Some(later) = own[at..].iter().find(|it| it.standing.is_none()) {
            report.warnings.push(format!(
                "{} cannot be used, but counts as the newest snapshot, because of its time: move it away",
                store.url(&later.object.object.name)
            ));
        }
        let is_protected = |it: &Snapshot| manifest.protects(catalog, it, &new.header);
        let (protected, mut expired): (Vec<&Snapshot>, Vec<_>) =
            own[..at].iter().copied().partition(|it| is_protected(it));
        let is_recoverable =
            |it: &&Snapshot| manifest.recoverable.as_ref() == Some(&it.object.object.name);
        if protected.iter().any(is_recoverable) {
            let warning = "retention keeps the last snapshot that a recovery key opens, until there is a later one";
            report.warnings.push(warning.to_owned());
        }
        let kept = self.keep_snapshots.map_or(0, |count| count as usize - 1);
        let since =
            self.keep_snapshot_days.map_or(i64::MAX, |days| now_ms - i64::from(days) * DAY_MS);
        expired.truncate(expired.len().saturating_sub(kept));
        expired.retain(|it| it.taken_ms < since);
        // The others go only once the store has given the new snapshot back intact.
        if !expired.is_empty()
            && let Err(why) = snapshots::read(store, &own[at].object).await.flatten()
        {
            return if store.has(&new.name).await? { Err(why) } else { Ok(()) };
        }
        for snapshot in &expired {
            store.delete(&snapshot.object.object.name).await?;
            report.deleted_snapshots += 1;
        }
        catalog.refresh(store).await?;
        report.deleted_parts += delete_parts((store, catalog, manifest), &new.header).await?;
        catalog.delete_labels(store).await
    }

    /// Tells the Region how far back the store reaches, and how long a snapshot stays in it.
    pub async fn record(
        &self,
        (client, store): (&Client, &Store),
        (catalog, manifest, new): (&StoreCatalog, &Manifest, &Header),
        interval: Option<Duration>,
    ) -> Result<(), Failure> {
        let mut listed: Vec<_> = snapshots_of(catalog, manifest).collect();
        listed.sort_by_key(|snapshot| snapshot.taken_ms);
        // Without --every, the runs so far show how often a timer starts them.
        let pauses = listed.windows(2).map(|pair| pair[1].taken_ms - pair[0].taken_ms);
        let pause_ms = interval.and_then(|it| i64::try_from(it.as_millis()).ok()).or(pauses.max());
        let kept_ms = pause_ms.and_then(|pause_ms| {
            let by_count = self.keep_snapshots.map(|count| pause_ms.saturating_mul(count.into()));
            by_count.max(self.keep_snapshot_days.map(|days| i64::from(days) * DAY_MS + pause_ms))
        });
        let is_open = listed.iter().any(|snapshot| manifest.protects(catalog, snapshot, new));
        let request = v1::RecordRetentionRequest {
            store: store.url(""),
            oldest_ms: listed.first().map_or(new.taken_ms, |oldest| oldest.taken_ms),
            kept_ms: kept_ms.filter(|ms| !is_open && (1..=KEPT_MS_MAX).contains(ms)),
        };
        client.call_with(Retry::Safe, request).await?;
        Ok(())
    }

    /// Deletes the oldest files of each trail. A member keeps its newest, after which the next run
    /// continues.
    pub async fn delete_audit_files(
        &self,
        store: &Store,
        manifest: &mut Manifest,
        (members, now_ms): (&BTreeSet<NodeId>, i64),
        report: &mut Report,
    ) -> Result<(), Failure> {
        let Some(days) = self.keep_audit_days else { return Ok(()) };
        let since = now_ms - i64::from(days) * DAY_MS;
        let (trails, mut expired) = (layout::trails(store, Some(manifest)).await?, Vec::new());
        for (name, files) in &trails {
            let grows =
                members.contains(&name.node) && newest_trail(&trails, name.node) == Some(*name);
            let old = files.values().take(files.len().saturating_sub(grows.into()));
            let mut old: Vec<_> = old.take_while(|file| file.modified.0 < since).collect();
            old.truncate(with_old_records(store, &old, since, report).await?);
            if old.is_empty() {
                continue;
            }
            match (files.keys().nth(old.len()), manifest.trails.get_mut(&name.to_string())) {
                (Some(first), Some(record)) => record.heads.first = *first,
                _ => drop(manifest.trails.remove(&name.to_string())),
            }
            expired.extend(old);
        }
        // The manifest comes first, so that it never requires a deleted record.
        if !expired.is_empty() {
            manifest.write(store).await?;
        }
        for file in expired {
            store.delete(&file.name).await?;
            report.deleted_audit_files += 1;
        }
        // The pieces after a gap are never joined.
        let listing = objects::list(store, Folders::OF_STORE).await?;
        let unneeded = listing.values().flat_map(|objects| {
            let old =
                objects.pieces.iter().filter(|(span, it)| span.until.max(it.modified).0 < since);
            old.map(|(_, piece)| &piece.name).chain(&objects.stale_labels)
        });
        store.delete_all(unneeded).await
    }
}

/// Returns how many of the first files have only records from before `since_ms`. The time of a file is
/// no proof of that, since one clock has set it. A damaged or archived file goes with the next
/// intact one.
async fn with_old_records(
    store: &Store,
    files: &[&Object],
    since_ms: i64,
    report: &mut Report,
) -> Result<usize, Failure> {
    let mut count = 0;
    for (at, file) in files.iter().enumerate() {
        let content = match objects::read(store, &file.name).await {
            Err(failure) if is_archived(&failure) => None,
            read => read?,
        };
        let Some(span) = content.as_ref().and_then(Span::of) else {
            continue;
        };
        if span.until.0 < since_ms {
            count = at + 1;
            continue;
        }
        report.warnings.push(format!(
            "retention keeps {} and the later files, because it has records that are younger than \
             the file: check the clocks of the store and the nodes",
            store.url(&file.name)
        ));
        break;
    }
    Ok(count)
}

fn snapshots_of<'a>(
    catalog: &'a StoreCatalog,
    manifest: &Manifest,
) -> impl Iterator<Item = &'a Snapshot> {
    catalog.snapshots().iter().filter(|snapshot| snapshot.object.is_of(&manifest.region_id))
}

impl Manifest {
    /// Returns whether a snapshot stays whatever its age. `new` is the one of this run.
    fn protects(&self, catalog: &StoreCatalog, snapshot: &Snapshot, new: &Header) -> bool {
        let name = &snapshot.object.object.name;
        let is_end = snapshot.standing.is_some_and(|it| it.history != new.standing().history)
            && catalog.is_end(snapshot);
        is_end
            || self.kept.contains(name)
            || !new.has_recovery_key() && self.recoverable.as_ref() == Some(name)
    }
}

/// Deletes the parts that continue no snapshot, and returns their number.
async fn delete_parts(
    (store, catalog, manifest): (&Store, &StoreCatalog, &Manifest),
    new: &Header,
) -> Result<u64, Failure> {
    let is_protected = |it: &Snapshot| manifest.protects(catalog, it, new);
    let oldest_ms = |wanted: &dyn Fn(&Snapshot) -> bool| {
        snapshots_of(catalog, manifest).filter(|it| wanted(it)).map(|it| it.taken_ms).min()
    };
    // Any later part may continue a snapshot that cannot be read.
    let unknown_ms = oldest_ms(&|it| it.standing.is_none()).unwrap_or(i64::MAX);
    let retained_ms = oldest_ms(&|it| !is_protected(it)).unwrap_or(i64::MIN);
    let (mut expired, mut after_protected) = (Vec::new(), BTreeMap::<usize, Vec<_>>::new());
    parts::scan(store, None, |part| {
        let before = catalog.order.index_before(&part.history, part.end.number);
        let is_orphan = catalog.order.of_history(&part.history).is_empty();
        match before.map(|at| (at, &catalog.snapshots()[at])) {
            _ if part.taken_ms >= unknown_ms || expired.len() >= PARTS_MAX => {}
            None if is_orphan && part.taken_ms >= retained_ms => {}
            None => expired.push(part.name),
            Some((at, snapshot)) if is_protected(snapshot) && !catalog.is_end(snapshot) => {
                after_protected.entry(at).or_default().push(part);
            }
            Some(_) => {}
        }
    })
    .await?;
    // The parts after a gap have continued a snapshot that is gone, and a later one has their changes.
    for (at, mut parts) in after_protected {
        parts.sort_by_key(|part| part.end.number);
        let count = parts::connected(catalog.snapshots()[at].number(), &parts);
        expired.extend(parts.drain(count..).map(|part| part.name));
    }
    expired.truncate(PARTS_MAX);
    store.delete_all(&expired).await?;
    Ok(expired.len() as u64)
}
