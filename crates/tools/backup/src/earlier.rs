//! What jobs and restores do instead while there is no lineage, which is before Region version 18. All of it
//! goes by times, and so can be wrong if clocks were.

use keyward_backup_file::Header;
use keyward_client::{Client, Retry};
use keyward_model::RegionVersion;
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::catalog::{Snapshot, StoreCatalog};
use crate::comparison::old_disks;
use crate::layout;
use crate::manifest::Manifest;
use crate::record::message_of;
use crate::run::Report;
use crate::store::Store;

/// Describes how the newest snapshot was chosen, if that was a guess.
pub fn guess_of_newest(catalog: &StoreCatalog) -> Option<String> {
    let newest = catalog.snapshots().last().filter(|_| catalog.order.is_guessed())?;
    Some(format!(
        "Only its time says that {} is the newest snapshot: the store has histories from before Region \
         version 18. Keys and revocations come from all of them, but principals and settings only from \
         the first source. --snapshot-name chooses another.",
        newest.object.name()
    ))
}

/// Guesses whether a restore needs an end from before Region version 11, which has no position. Returns a
/// warning instead if nothing says whether it was merged.
pub fn is_needed(end: &Snapshot, base: &Header, is_newest: bool) -> Result<bool, String> {
    let own = base.standing();
    match end.standing.filter(|it| it.history == own.history) {
        Some(standing) => Ok(standing.applied > own.applied),
        None if is_newest => Ok(end.taken_ms > base.taken_ms),
        None => Err(format!(
            "{} ends an earlier history from before Region version 11. Unless it was restored or merged, \
             it may have further keys and revocations: fetch it, and pass it as --merge.",
            end.object.name()
        )),
    }
}

/// Fails if a store to which this job has written has no snapshot. That may be the bare directory
/// under a lost mount, so only a person begins again there.
pub async fn check_not_emptied(store: &Store) -> Result<(), Failure> {
    match layout::snapshots(store).await?.is_empty() {
        false => Ok(()),
        true => Err(Failure::new(format!("{} has lost all its snapshots", store.url("")))
            .next("mount its volume again. If they are gone for good, restart this job")),
    }
}

/// Keeps the end of the store from retention, if the Region has returned to older state since. Returns
/// whether the Region has begun a new history for that. `new` is a snapshot that is not stored yet.
pub async fn check_last(
    (client, store): (&Client, &Store),
    (new, catalog): (&Header, &StoreCatalog),
    manifest: &mut Manifest,
    report: &mut Report,
) -> Result<bool, Failure> {
    if new.region_version() < RegionVersion::HISTORIES {
        return Ok(false);
    }
    let history = new.standing().history;
    let of_record = manifest.recorded.as_ref().map(|last| (last.stored_ms, None));
    let last_part = catalog.last_parts().find(|part| part.history == history);
    let of_part = last_part.map(|part| (part.taken_ms, Some(message_of(part.end))));
    let (mut has_returned, mut began_history) = (false, false);
    for (stored_ms, position) in of_record.into_iter().chain(of_part) {
        let request = v1::CheckLastBackupRequest { stored_ms, position };
        let checked = client.call_with(Retry::Safe, request).await?;
        has_returned |= checked.has_returned;
        began_history |= checked.began_history;
    }
    if !has_returned {
        return Ok(false);
    }
    // A run may have stored a later snapshot just before the Region was lost. Names sort by time.
    let first = manifest.recorded.as_ref().map_or("", |last| &last.name);
    let names = catalog.snapshots().iter().map(|it| it.object.object.name.clone());
    let kept: Vec<String> = names.filter(|name| **name >= *first).collect();
    report.warnings.extend(kept.iter().map(|name| {
        format!(
            "{} is from before a return to older state, so retention keeps it. Delete it once you \
             have restored or merged it",
            store.url(name)
        )
    }));
    if began_history {
        report.problems.push(old_disks(&store.url(kept.last().map_or(first, |last| last))));
    }
    manifest.kept.extend(kept);
    manifest.write(store).await.map(|()| began_history)
}
