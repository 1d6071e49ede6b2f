//! Tells the Region of a backup. The store remembers that, and so is a witness if the Region returns
//! to older state.

use keyward_client::{Client, Retry};
use keyward_object_store::Store;
use keyward_proto::v1;
use keyward_snapshot::Header;
use keyward_state::{JournalPosition, RegionVersion};
use keyward_terminal::Failure;

use super::layout;
use super::manifest::{Manifest, RecordedSnapshot};
use super::parts::{self, StoredPart};
use super::run::{Report, Stored};

/// Tells the Region that the snapshot is stored.
/// Returns the time that has certainly passed, if the Region tells it.
pub async fn record(
    (client, store): (&Client, &Store),
    stored: &Stored,
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<Option<i64>, Failure> {
    let Stored { name, header, bytes, .. } = stored;
    if !header.has_recovery_key() {
        report.warnings.push(
            "the Region has no recovery key, so this snapshot is useless once the nodes' roots are \
             lost: see `keyward recovery-key --help`"
                .to_owned(),
        );
    }
    let version = RegionVersion::new(header.schema);
    if version < RegionVersion::RECOVERY_KEYS {
        let warning = "the Region's metrics do not show this backup until its upgrade is finalized";
        report.warnings.push(warning.to_owned());
        return Ok(None);
    }
    let request = v1::RecordBackupRequest {
        taken_ms: header.taken_ms,
        location: store.url(name),
        bytes: *bytes,
        has_recovery_key: header.has_recovery_key(),
        has_audit: report.problems.is_empty(),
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

/// Keeps the end of the store from retention, if the Region has returned to older state since. Returns
/// whether the Region has begun a new history for that. `new` is a snapshot that is not stored yet.
pub async fn check_last(
    (client, store): (&Client, &Store),
    new: &Header,
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<bool, Failure> {
    if RegionVersion::new(new.schema) < RegionVersion::HISTORIES {
        return Ok(false);
    }
    let (mut last_part, mut has_returned) = (None::<StoredPart>, false);
    parts::scan(store, |part| {
        if part.history() != new.history {
            // A job may have followed that history, and stopped before it recorded a snapshot.
            has_returned |= manifest.recorded.is_none();
        } else if last_part.as_ref().is_none_or(|last| last.end.number < part.end.number) {
            last_part = Some(part);
        }
    })
    .await?;
    let of_record = manifest.recorded.as_ref().map(|last| (last.stored_ms, None));
    let of_part = last_part.map(|part| (part.taken_ms, Some(message_of(part.end))));
    let mut began_history = false;
    for (stored_ms, position) in of_record.into_iter().chain(of_part) {
        let request = v1::CheckLastBackupRequest { stored_ms, position };
        let call = client.call_with(Retry::Safe, request);
        let checked = call.await?;
        has_returned |= checked.has_returned;
        began_history |= checked.began_history;
    }
    if !has_returned {
        return Ok(false);
    }
    // A run may have stored a later snapshot just before the Region was lost. Names sort by time.
    let first = manifest.recorded.as_ref().map_or("", |last| &last.name);
    let names = layout::snapshots(store).await?.into_iter().map(|it| it.object.name);
    let kept: Vec<String> = names.skip_while(|name| **name < *first).collect();
    report.warnings.extend(kept.iter().map(|name| {
        format!(
            "{} is from before a return to older state, so retention keeps it. Delete it once you \
             have restored or merged it",
            store.url(name)
        )
    }));
    if began_history {
        report.problems.push(format!(
            "the Region runs on disks that are older than its last backup, and has begun a new \
             history. Merge {}, which has the keys and revocations since: see docs/operate/histories.md",
            store.url(kept.last().map_or(first, |last| last))
        ));
    }
    manifest.kept.extend(kept);
    manifest.write(store).await.map(|()| began_history)
}
