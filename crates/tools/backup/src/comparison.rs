//! Lets the Region compare a store with what it knows. Either of the two may have lost something.

use keyward_backup_file::Header;
use keyward_client::{Client, Retry};
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::catalog::StoreCatalog;
use crate::manifest::Manifest;
use crate::record::message_of;
use crate::run::Report;
use crate::store::Store;

pub const HOW_TO_MERGE: &str = "merge it: see docs/operate/restore.md#merge-a-source-afterwards";
/// Another run may store and report a snapshot between a listing and its report.
const ATTEMPTS: u32 = 3;
/// The most histories that a report can have. The newest are reported.
const HISTORIES_MAX: usize = 256;

pub fn lost_backups(store: &str) -> Failure {
    Failure::new(format!("{store} has lost backups that the Region has recorded, so nothing is stored there"))
        .next(format!(
            "mount its volume again, or undelete its objects. If they are gone for good, an operator runs: keyward backup adopt {store}"
        ))
}

pub fn old_disks(snapshot: &str) -> String {
    format!(
        "the Region runs on disks that are older than its last backup, and has begun a new history. \
         {snapshot} has the keys and revocations since, so {HOW_TO_MERGE}"
    )
}

/// Reports the histories of the catalog. Fails if the store has lost its backups. Returns whether the Region
/// now knows more than the snapshot `new` does.
pub async fn compare(
    (client, store): (&Client, &Store),
    (new, catalog): (&Header, &mut StoreCatalog),
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<bool, Failure> {
    let mut has_noted_history = false;
    for _ in 0..ATTEMPTS {
        let histories = catalog.ends(store, &new.region_id).await.into_iter().filter_map(|end| {
            let place = end.place?;
            Some(v1::StoredHistory {
                history: hex::encode(place.history),
                snapshot: end.snapshot.object.name().to_owned(),
                snapshot_number: end.snapshot.number(),
                ends: end.places().into_iter().map(|it| message_of(it.position)).collect(),
                stretch: place.stretch,
                rank: end.snapshot.rank(),
            })
        });
        let histories = histories.take(HISTORIES_MAX).collect();
        let request = v1::ReportStoreRequest { store: store.url(""), histories };
        let compared = client.call_with(Retry::Safe, request).await?;
        has_noted_history |= compared.has_noted_history;
        if compared.began_history {
            let lacked = compared.unmerged_snapshots.first();
            report.problems.push(old_disks(lacked.map_or("The store", |name| name)));
        }
        if !compared.has_lost_backups {
            manifest.unmerged = compared.unmerged_snapshots;
            return Ok(has_noted_history);
        }
        catalog.refresh(store).await?;
    }
    Err(lost_backups(&store.url("")))
}
