//! What a restore does with backups from before Region version 18, which have no lineage. All of it
//! goes by times, and so can be wrong if clocks were.

use keyward_backup_file::Header;

use crate::catalog::{Snapshot, StoreCatalog};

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
