//! Tells the Region of a backup.

use keyward_backup_file::Header;
use keyward_client::{Client, Retry};
use keyward_model::lineage::JournalPosition;
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::manifest::{Manifest, RecordedSnapshot};
use crate::run::{Report, Stored};
use crate::store::Store;

/// Tells the Region that the snapshot is stored.
/// Returns the time that has certainly passed, if the Region tells it.
pub async fn record(
    (client, store): (&Client, &Store),
    stored: &Stored,
    (depends_on_region, keys_may_be_lost): (Option<bool>, bool),
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<Option<i64>, Failure> {
    let Stored { name, header, bytes, .. } = stored;
    let request = v1::RecordBackupRequest {
        taken_ms: header.taken_ms,
        location: store.url(name),
        bytes: *bytes,
        has_recovery_key: header.has_recovery_key(),
        has_audit: report.problems.is_empty(),
        depends_on_region,
        keys_may_be_lost,
    };
    let call = client.call_with(Retry::Safe, request);
    let v1::RecordBackupResponse { stored_ms, witnessed_ms } = call.await?;
    manifest.recorded = (stored_ms > 0).then(|| RecordedSnapshot { name: name.clone(), stored_ms });
    manifest.write(store).await.map(|()| witnessed_ms)
}

pub const fn message_of(JournalPosition { number, mark }: JournalPosition) -> v1::JournalPosition {
    v1::JournalPosition { number, mark }
}

/// Tells the Region that the store can restore the state that a header describes.
pub async fn confirm(client: &Client, header: &Header) -> Result<(), Failure> {
    let Some(position) = header.position().map(message_of) else { return Ok(()) };
    let request = v1::ConfirmBackupRequest { position: Some(position) };
    client.call_with(Retry::Safe, request).await?;
    Ok(())
}
