//! Reads where each snapshot of a store stands, and where each history ends. Only headers and names say so,
//! and nothing has verified them: whoever uses an object checks its content.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use keyward_backup_file::{Catalog, HEADER_BYTES_MAX, Header, Listed, SnapshotError, Standing};
use keyward_model::lineage::{HistoryId, JournalPosition, Place};
use keyward_terminal::Failure;

use crate::labels::Labels;
use crate::layout::StoredSnapshot;
use crate::parts::StoredPart;
use crate::store::Store;
use crate::{layout, parts};

/// How many bytes of an object are read to get its header: first enough for nearly all headers,
/// then enough for the largest.
const START_BYTES: [u64; 2] = [64 << 10, HEADER_BYTES_MAX as u64 + 1024];
/// How many headers are read at once.
const READS: usize = 8;

pub type Snapshot = Listed<StoredSnapshot>;

/// The source from which the catalog takes a snapshot's position in the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// The snapshot's label, if it has one.
    Labels,
    /// The snapshot's header, if it is readable. An attacker who can only add objects then cannot
    /// hide anything from a restore.
    Headers,
}

/// The snapshots of a store, and the last part of each history.
pub struct StoreCatalog {
    pub order: Catalog<StoredSnapshot>,
    pub labels: Labels,
    /// The snapshots whose position is unknown: the reason, by the snapshot's name.
    pub unreadable: BTreeMap<String, String>,
    last_parts: BTreeMap<HistoryId, StoredPart>,
}

/// The last state that a store has of one history.
pub struct End<'a> {
    pub snapshot: &'a Snapshot,
    /// Where its parts end. Absent before Region version 11, and if the snapshot has no standing.
    pub place: Option<Place>,
    /// A later position that the store once had.
    pub former: Option<JournalPosition>,
}

impl End<'_> {
    /// Returns the places of this end. A state that includes any of them has all of the end's
    /// changes.
    pub fn places(&self) -> Vec<Place> {
        let former = self.place.zip(self.former);
        let former = former.map(|(place, position)| Place { position, stretch: None, ..place });
        self.place.into_iter().chain(former).collect()
    }
}

impl StoreCatalog {
    pub async fn read(store: &Store, trust: Trust) -> Result<Self, Failure> {
        Self::read_with(store, trust, &BTreeMap::new()).await
    }

    /// Lists the store again, and reads only the new headers.
    pub async fn refresh(&mut self, store: &Store) -> Result<(), Failure> {
        let known = self.snapshots().iter().filter_map(|it| Some((it.object.name(), it.standing?)));
        let fresh = Self::read_with(store, Trust::Labels, &known.collect()).await?;
        *self = fresh;
        Ok(())
    }

    async fn read_with(
        store: &Store,
        trust: Trust,
        known: &BTreeMap<&str, Standing>,
    ) -> Result<Self, Failure> {
        let (objects, labels) = (layout::snapshots(store).await?, Labels::read(store).await?);
        let standing_of = async |object: &StoredSnapshot| {
            let label = known.get(object.name()).copied().or_else(|| labels.of(object.name()));
            if let Some(label) = label.filter(|_| trust == Trust::Labels) {
                return Ok(label);
            }
            let header = read_header(store, &object.object.name).await;
            let read = header.and_then(|it| object.check_name(&it).map(|()| it.standing()));
            read.or_else(|why| label.ok_or(why))
        };
        let total = objects.iter().map(|it| it.object.bytes.min(START_BYTES[0])).sum();
        let (mut progress, mut bytes) = (keyward_terminal::progress(Some(total), "listing"), 0);
        let (mut listed, mut unreadable) = (Vec::new(), BTreeMap::new());
        let mut reads = stream::iter(&objects).map(standing_of).buffered(READS);
        for object in &objects {
            let Some(read) = reads.next().await else { break };
            bytes += object.object.bytes.min(START_BYTES[0]);
            progress(bytes);
            if let Err(why) = &read {
                unreadable.insert(object.name().to_owned(), why.message().to_owned());
            }
            let (object, taken_ms) = (object.clone(), object.taken_ms);
            listed.push(Listed { object, taken_ms, standing: read.ok() });
        }
        drop(reads);
        let (mut order, mut last_parts) = (Catalog::new(listed), BTreeMap::<_, StoredPart>::new());
        parts::scan(store, None, |part| {
            order.note_change(&part.history, part.end.number, part.taken_ms);
            if last_parts.get(&part.history).is_none_or(|it| it.end.number < part.end.number) {
                last_parts.insert(part.history, part);
            }
        })
        .await?;
        Ok(Self { order, labels, unreadable, last_parts })
    }

    /// Returns the snapshots, oldest first.
    pub fn snapshots(&self) -> &[Snapshot] {
        self.order.snapshots()
    }

    /// Returns the next snapshot of the same history.
    pub fn successor(&self, snapshot: &Snapshot) -> Option<&Snapshot> {
        let mut history = self.order.of_history(&snapshot.standing?.history).iter();
        history.find(|it| std::ptr::eq(*it, snapshot))?;
        history.next()
    }

    /// Returns whether a snapshot is the last one of its history.
    pub fn is_end(&self, snapshot: &Snapshot) -> bool {
        let last = snapshot.standing.and_then(|it| self.order.of_history(&it.history).last());
        last.is_some_and(|last| std::ptr::eq(last, snapshot))
    }

    pub fn last_parts(&self) -> impl Iterator<Item = &StoredPart> {
        self.last_parts.values()
    }

    /// Returns the ends of the Region `region_id`, newest first.
    pub async fn ends(&self, store: &Store, region_id: &str) -> Vec<End<'_>> {
        let own = self.order.ends().filter(|snapshot| snapshot.object.is_of(region_id));
        let end = async |snapshot| {
            let mut end = End { snapshot, place: None, former: None };
            let Some(standing) = end.snapshot.standing else { return end };
            end.place = match self.last_parts.get(&standing.history) {
                Some(part) if part.end.number > standing.number() => {
                    let stretch = standing_of(store, part).await.and_then(|it| it.place()?.stretch);
                    Some(Place { history: standing.history, position: part.end, stretch })
                }
                _ => standing.place(),
            };
            let last = self.labels.last_of(&standing.history);
            end.former = last.filter(|it| Some(it.number) > end.place.map(|at| at.position.number));
            end
        };
        stream::iter(own).map(end).buffered(READS).collect().await
    }

    /// Returns the last part of a history that is newer than all snapshots. Older histories without a
    /// snapshot are left from those that a person has deleted.
    pub async fn later_orphan(&self, store: &Store) -> Option<&StoredPart> {
        let newest = self.snapshots().last()?;
        for part in self.last_parts().filter(|it| self.order.of_history(&it.history).is_empty()) {
            let ranks = standing_of(store, part).await.and_then(|it| it.rank().zip(newest.rank()));
            // With the same rank, neither history has merged the other.
            if ranks.map_or(part.taken_ms > newest.taken_ms, |(own, other)| own >= other) {
                return Some(part);
            }
        }
        None
    }
}

async fn standing_of(store: &Store, part: &StoredPart) -> Option<Standing> {
    let standing = read_header(store, &part.name).await.ok()?.standing();
    ((standing.history, standing.position) == (part.history, Some(part.end))).then_some(standing)
}

async fn read_header(store: &Store, name: &str) -> Result<Header, Failure> {
    let [usual, most] = START_BYTES;
    let header = match Header::read(&store.read_start(name, usual).await?) {
        Err(SnapshotError::Truncated { .. }) => Header::read(&store.read_start(name, most).await?),
        header => header,
    };
    header.map_err(|error| Failure::from_error(error).about(store.url(name)))
}
