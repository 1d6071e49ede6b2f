//! Tells the Region of a backup. The store remembers that, and so is a witness if the Region returns
//! to older state.

use keyward_client::{Client, Retry};
use keyward_console::Failure;
use keyward_object_store::Store;
use keyward_proto::v1;
use keyward_state::RegionVersion;

use super::layout::{self, Manifest, RecordedSnapshot};
use super::run::{Report, Stored};

/// Tells the Region that the snapshot is stored.
pub async fn record(
    (client, store): (&Client, &Store),
    stored: &Stored,
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<(), Failure> {
    let Stored { name, header, bytes } = stored;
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
        return Ok(());
    }
    let request = v1::RecordBackupRequest {
        taken_ms: header.taken_ms,
        location: store.url(name),
        bytes: *bytes,
        has_recovery_key: header.has_recovery_key(),
        has_audit: report.problems.is_empty(),
    };
    // The new record would hide that the last one is missing.
    if version >= RegionVersion::HISTORIES {
        check_last((client, store), stored, manifest, report).await?;
    }
    let call =
        client.snapshot(Retry::Safe, request, |mut c, r| async move { c.record_backup(r).await });
    let stored_ms = call.await?.stored_ms;
    manifest.recorded = (stored_ms > 0).then(|| RecordedSnapshot { name: name.clone(), stored_ms });
    manifest.write(store).await
}

/// Keeps the end of the store from retention, if the Region has returned to older state since.
async fn check_last(
    (client, store): (&Client, &Store),
    new: &Stored,
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<(), Failure> {
    let Some(last) = &manifest.recorded else { return Ok(()) };
    let request = v1::CheckLastBackupRequest { stored_ms: last.stored_ms };
    let call = client
        .snapshot(Retry::Safe, request, |mut c, r| async move { c.check_last_backup(r).await });
    let checked = call.await?;
    if !checked.has_returned {
        return Ok(());
    }
    // A run may have stored a later snapshot just before the Region was lost. Names sort by time.
    let names = layout::snapshots(store).await?.into_iter().map(|it| it.object.name);
    let kept: Vec<String> = names.filter(|name| *name >= last.name && *name != new.name).collect();
    report.warnings.extend(kept.iter().map(|name| {
        format!(
            "{} is from before a return to older state, so retention keeps it. Delete it once you \
             have restored or merged it",
            store.url(name)
        )
    }));
    if checked.began_history {
        report.problems.push(format!(
            "the Region runs on disks that are older than its last backup, and has begun a new \
             history. Merge {}, which has the keys and revocations since: see docs/operate/histories.md",
            store.url(&last.name)
        ));
    }
    manifest.kept.extend(kept);
    manifest.write(store).await
}
