//! Deletes old snapshots, their parts, and audit files.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, value_parser};
use futures_util::{StreamExt, TryStreamExt, stream};
use keyward_audit::SegmentCopy;
use keyward_client::{Client, Retry};
use keyward_commands::audit::parse_date_or_time;
use keyward_model::NodeId;
use keyward_object_store::{Object, Store, is_archived};
use keyward_proto::v1;
use keyward_snapshot::Header;
use keyward_terminal::Failure;

use super::layout::{self, StoredSnapshot, newest_trail};
use super::lineage::Place;
use super::manifest::Manifest;
use super::run::Report;
use super::trails::FILE_BYTES_MAX;
use super::{parts, snapshots};

const DAY_MS: i64 = 86_400_000;
/// The most parts that one run deletes, and how many at once.
const PARTS_MAX: usize = 100_000;
const DELETIONS: usize = 8;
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
        store: &Store,
        manifest: &Manifest,
        (new, now_ms): (&Header, i64),
        report: &mut Report,
    ) -> Result<(), Failure> {
        if self.keep_snapshots.is_none() && self.keep_snapshot_days.is_none() {
            return Ok(());
        }
        let (mut others, taken_ms) = (layout::snapshots(store).await?, new.taken_ms);
        others.retain(|other| other.is_of(&manifest.region_id));
        if let Some(later) = others.last().filter(|newest| newest.taken_ms > taken_ms) {
            report.warnings.push(format!(
                "{} has a later time than this run's snapshot, so it counts as the newest. \
                 Unless another run has just stored it, a clock was wrong: move it away",
                store.url(&later.object.name)
            ));
        }
        let (protected, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|other| manifest.protects(other, new));
        if protected.iter().any(|it| manifest.recoverable.as_ref() == Some(&it.object.name)) {
            let warning = "retention keeps the last snapshot that a recovery key opens, until there is a later one";
            report.warnings.push(warning.to_owned());
        }
        let kept = self.keep_snapshots.map_or(0, |count| count as usize - 1);
        let since =
            self.keep_snapshot_days.map_or(i64::MAX, |days| now_ms - i64::from(days) * DAY_MS);
        let before = |ms| others.partition_point(|other| other.taken_ms < ms);
        let mut count = before(taken_ms).saturating_sub(kept).min(before(since));
        // Another run has deleted this one's snapshot, and applies the retention.
        let Some(next) = others.get(count) else { return Ok(()) };
        // What cannot be compared, perhaps because another run has just deleted it, stays for now.
        if count > 0
            && snapshots::has_overtaken(store, &others[count - 1], next).await.unwrap_or(true)
        {
            count -= 1;
        }
        for snapshot in &others[..count] {
            store.delete(&snapshot.object.name).await?;
            report.deleted_snapshots += 1;
        }
        report.deleted_parts +=
            delete_parts((store, manifest), (&others[count], &protected), new).await?;
        Ok(())
    }

    /// Tells the Region how far back the store reaches, and how long a snapshot stays in it.
    pub async fn record(
        &self,
        (client, store): (&Client, &Store),
        (manifest, new): (&Manifest, &Header),
        interval: Option<Duration>,
    ) -> Result<(), Failure> {
        let mut listed = layout::snapshots(store).await?;
        listed.retain(|snapshot| snapshot.is_of(&manifest.region_id));
        // Without --every, the runs so far show how often a timer starts them.
        let pauses = listed.windows(2).map(|pair| pair[1].taken_ms - pair[0].taken_ms);
        let pause_ms = interval.and_then(|it| i64::try_from(it.as_millis()).ok()).or(pauses.max());
        let kept_ms = pause_ms.and_then(|pause_ms| {
            let by_count = self.keep_snapshots.map(|count| pause_ms.saturating_mul(count.into()));
            by_count.max(self.keep_snapshot_days.map(|days| i64::from(days) * DAY_MS + pause_ms))
        });
        let is_open = listed.iter().any(|snapshot| manifest.protects(snapshot, new));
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
        Ok(())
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
        let content = match store.read(&file.name, FILE_BYTES_MAX).await {
            Err(failure) if is_archived(&failure) => None,
            read => read?,
        };
        let Some(latest) = content.as_deref().and_then(SegmentCopy::latest_time_in) else {
            continue;
        };
        if parse_date_or_time(&latest).is_ok_and(|time| time.0 < since_ms) {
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

impl Manifest {
    /// Returns whether a snapshot stays whatever its age. `new` is the one of this run.
    fn protects(&self, snapshot: &StoredSnapshot, new: &Header) -> bool {
        let name = &snapshot.object.name;
        self.kept.contains(name)
            || !new.has_recovery_key() && self.recoverable.as_ref() == Some(name)
    }
}

/// Deletes the parts that continue no remaining snapshot, and returns their number. Those snapshots are
/// the `protected` ones, `oldest`, and later ones up to `new`.
async fn delete_parts(
    (store, manifest): (&Store, &Manifest),
    (oldest, protected): (&StoredSnapshot, &[StoredSnapshot]),
    new: &Header,
) -> Result<u64, Failure> {
    let mut has_old = false;
    parts::scan(store, |part| has_old |= part.taken_ms < oldest.taken_ms).await?;
    if !has_old {
        return Ok(0);
    }
    // Times alone must not decide, because a clock may have been wrong.
    let mut places = vec![Place::of(new)];
    for snapshot in protected.iter().chain([oldest]) {
        let place = manifest.lineage.place_of(store, snapshot).await;
        // Another run has deleted the snapshot, and applies the retention.
        if place.is_err()
            && layout::snapshots(store).await?.iter().all(|it| it.name() != snapshot.name())
        {
            return Ok(0);
        }
        places.push(place?);
    }
    let mut expired = Vec::new();
    parts::scan(store, |part| {
        let is_needed = places.iter().any(|place| place.precedes(&part));
        if part.taken_ms < oldest.taken_ms && !is_needed && expired.len() < PARTS_MAX {
            expired.push(part.name);
        }
    })
    .await?;
    stream::iter(&expired)
        .map(Ok)
        .try_for_each_concurrent(DELETIONS, |name| store.delete(name))
        .await?;
    Ok(expired.len() as u64)
}
