//! Lets the Region compare a store with what it knows. Either of the two may have lost something.

use keyward_client::{Client, Retry};
use keyward_object_store::Store;
use keyward_proto::v1;
use keyward_snapshot::Header;
use keyward_state::RegionVersion;
use keyward_terminal::Failure;

use super::layout::SNAPSHOTS;
use super::lineage::Lineage;
use super::manifest::Manifest;
use super::record::message_of;

pub const HOW_TO_MERGE: &str =
    "merge it: see docs/operate/continuous-backup.md#if-the-region-and-its-store-differ";
/// Another run may store and report a snapshot between a listing and its report.
const ATTEMPTS: u32 = 3;
/// The most histories that a report can have. The newest are reported.
const HISTORIES_MAX: usize = 256;

/// Returns whether the Region of a snapshot remembers its stores.
pub fn is_possible(header: &Header) -> bool {
    RegionVersion::new(header.schema) >= RegionVersion::STORE_RECORDS
}

pub fn lost_backups(store: &str) -> Failure {
    Failure::new(format!("{store} has lost backups that the Region has recorded, so nothing is stored there"))
        .next(format!(
            "mount its volume again. If they are gone for good, an operator runs: keyward backup adopt {store}"
        ))
}

/// Reports the store's histories, and keeps those that the Region lacks from retention. Fails if the
/// store has lost its backups. Returns whether the Region now knows more than the snapshot `new` does.
pub async fn compare(
    (client, store): (&Client, &Store),
    new: &Header,
    manifest: &mut Manifest,
) -> Result<bool, Failure> {
    if !is_possible(new) {
        return Ok(false);
    }
    let mut has_noted_history = false;
    for _ in 0..ATTEMPTS {
        let lineage = Lineage::read(store, &new.region_id, &mut manifest.lineage).await?;
        let ends = lineage.ends.into_iter().filter(|end| !end.positions.is_empty());
        let histories = ends.take(HISTORIES_MAX).map(|end| v1::StoredHistory {
            snapshot: end.snapshot.name().to_owned(),
            history: end.history,
            snapshot_number: end.snapshot_number,
            ends: end.positions.into_iter().map(message_of).collect(),
        });
        let request =
            v1::ReportStoreRequest { store: store.url(""), histories: histories.collect() };
        let compared = client.call_with(Retry::Safe, request).await?;
        has_noted_history |= compared.has_noted_history;
        if !compared.has_lost_backups {
            manifest.unmerged = compared.unmerged_snapshots;
            manifest
                .kept
                .extend(manifest.unmerged.iter().map(|name| format!("{SNAPSHOTS}/{name}")));
            return Ok(has_noted_history);
        }
    }
    Err(lost_backups(&store.url("")))
}
