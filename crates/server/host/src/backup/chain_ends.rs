//! Notices that a store was emptied, unmounted or rolled back while a job follows. A part is worth
//! nothing without the objects before it.

use keyward_object_store::Store;
use keyward_snapshot::Header;
use keyward_terminal::Failure;

use super::layout::{self, StoredSnapshot};
use super::{parts, snapshots};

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
        // Retention deletes them too, once there is a later snapshot.
        let Some(newest) = layout::snapshots(store).await?.pop() else { return Ok(false) };
        let Ok((header, _)) = snapshots::read(store, &newest).await? else { return Ok(false) };
        let number = |header: &Header| header.position().map_or(0, |it| it.number);
        let (mut end, mut last_part) = (number(&header), None);
        for part in parts::select(store, |part| part.follows(&header)).await? {
            if part.after <= end {
                (end, last_part) = (part.end.number, Some(part.name));
            }
        }
        *self = Self { snapshot: newest.object.name, last_part };
        Ok(header.history == reached.history && end >= number(reached))
    }
}

/// Fails if a store to which this job has written has no snapshot. That may be the bare directory
/// under a lost mount, so only a person begins again there.
pub async fn newest_snapshot(store: &Store) -> Result<StoredSnapshot, Failure> {
    layout::snapshots(store).await?.pop().ok_or_else(|| {
        Failure::new(format!("{} has lost all its snapshots", store.url("")))
            .next("mount its volume again. If they are gone for good, restart this job")
    })
}
