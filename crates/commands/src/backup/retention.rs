//! Deletes old snapshots and audit files.

use std::collections::BTreeSet;

use clap::{Args, value_parser};
use keyward_console::Failure;
use keyward_model::NodeId;
use keyward_object_store::Store;

use super::layout::{self, Manifest, newest_trail};
use super::run::Report;

const DAY_MS: i64 = 86_400_000;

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
    /// Only snapshots from before `taken_ms`, the time of this run's, count and are deleted. S3 has
    /// no lock, so two runs would otherwise delete each other's.
    pub async fn delete_snapshots(
        &self,
        store: &Store,
        manifest: &Manifest,
        (taken_ms, now_ms): (i64, i64),
        report: &mut Report,
    ) -> Result<(), Failure> {
        if self.keep_snapshots.is_none() && self.keep_snapshot_days.is_none() {
            return Ok(());
        }
        let mut others = layout::snapshots(store).await?;
        others.retain(|other| other.is_of(&manifest.region_id));
        if let Some(later) = others.last().filter(|newest| newest.taken_ms > taken_ms) {
            report.warnings.push(format!(
                "{} has a later time than this run's snapshot, so it counts as the newest. \
                 Unless another run has just stored it, a clock was wrong: move it away",
                store.url(&later.object.name)
            ));
        }
        others.retain(|other| {
            other.taken_ms < taken_ms && !manifest.kept.contains(&other.object.name)
        });
        let kept = self.keep_snapshots.map_or(0, |count| count as usize - 1);
        others.truncate(others.len().saturating_sub(kept));
        let since =
            self.keep_snapshot_days.map_or(i64::MAX, |days| now_ms - i64::from(days) * DAY_MS);
        for snapshot in others.iter().filter(|snapshot| snapshot.taken_ms < since) {
            store.delete(&snapshot.object.name).await?;
            report.deleted_snapshots += 1;
        }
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
            let old: Vec<_> = old.take_while(|file| file.modified.0 < since).collect();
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
