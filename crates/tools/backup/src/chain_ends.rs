//! Notices that a store was emptied, unmounted or rolled back while a job follows. A part is worth
//! nothing without the objects before it.

use keyward_backup_file::Header;
use keyward_terminal::Failure;

use crate::catalog::{StoreCatalog, Trust};
use crate::layout::StoredSnapshot;
use crate::store::Store;
use crate::{parts, snapshots};

/// The first and the last of the objects that restore a state.
pub struct ChainEnds {
    snapshot: String,
    pub last_part: Option<String>,
}

impl ChainEnds {
    pub fn of_snapshot(header: &Header) -> Result<Self, Failure> {
        Ok(Self { snapshot: StoredSnapshot::object_name(header)?, last_part: None })
    }

    /// Returns whether the store still has objects that lead to `reached`.
    pub async fn check(&mut self, store: &Store, reached: &Header) -> Result<bool, Failure> {
        let names = self.last_part.iter().chain([&self.snapshot]);
        let found = futures_util::future::try_join_all(names.map(|name| store.has(name))).await?;
        if !found.contains(&false) {
            return Ok(true);
        }
        if store.local_path("").is_some_and(|root| !root.exists()) {
            return Ok(false);
        }
        // Retention deletes them too, once there is a later snapshot.
        let (catalog, reached) =
            (StoreCatalog::read(store, Trust::Labels).await?, reached.standing());
        let Some(last) = catalog.order.of_history(&reached.history).last() else {
            return Ok(false);
        };
        let Ok((header, _)) = snapshots::read(store, &last.object).await? else { return Ok(false) };
        let mut parts =
            parts::select(store, Some(&reached.history), |it| it.follows(&header)).await?;
        parts.truncate(parts::connected(last.number(), &parts));
        let end = parts.last().map_or(last.number(), |part| part.end.number);
        let snapshot = last.object.object.name.clone();
        *self = Self { snapshot, last_part: parts.pop().map(|part| part.name) };
        Ok(end >= reached.number())
    }
}
