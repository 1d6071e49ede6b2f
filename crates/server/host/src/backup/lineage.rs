//! Which history each snapshot of a store belongs to, and where each history ends. Only headers and the
//! names of parts say so, and nothing has verified them: whoever uses an end checks its content.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use keyward_object_store::Store;
use keyward_snapshot::{HEADER_BYTES_MAX, Header, Reader, SnapshotError};
use keyward_state::JournalPosition;
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use super::layout::{self, StoredSnapshot};
use super::parts::{self, StoredPart};

/// How much of a snapshot is read for its header: first what nearly all need, and then the most.
const START_BYTES: [u64; 2] = [64 << 10, HEADER_BYTES_MAX as u64 + 1024];
/// How many headers are read at once.
const READS: usize = 8;

/// The number and the mark of a change, as the manifest has them.
type Position = (u64, u64);

/// Where a snapshot stands.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Place {
    history: String,
    /// Absent before Region version 11.
    position: Option<Position>,
}

impl Place {
    pub fn of(header: &Header) -> Self {
        let position = header.position().map(|it| (it.number, it.mark));
        Self { history: header.history.clone(), position }
    }

    /// Returns whether a part has later changes of the same history.
    pub fn precedes(&self, part: &StoredPart) -> bool {
        part.history() == self.history && self.position.is_none_or(|at| part.end.number > at.0)
    }
}

/// What the manifest remembers, so that each header is read once, and before it is archived.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Remembered {
    /// By the name of the snapshot.
    snapshots: BTreeMap<String, Place>,
    /// The last position that the store has ever had of each of its histories.
    ends: BTreeMap<String, Position>,
}

impl Remembered {
    /// Returns where a snapshot stands. Reads its header, unless that is remembered.
    pub async fn place_of(
        &self,
        store: &Store,
        snapshot: &StoredSnapshot,
    ) -> Result<Place, Failure> {
        match self.snapshots.get(snapshot.name()) {
            Some(place) => Ok(place.clone()),
            None => read_place(store, snapshot).await,
        }
    }
}

/// The last state that a store has of one history.
pub struct End {
    pub history: String,
    pub snapshot: StoredSnapshot,
    /// The number of the snapshot's last change.
    pub snapshot_number: u64,
    /// Where its parts end, and then any later position that the store once had. A state that includes
    /// one of them needs nothing of this end. Empty before Region version 11.
    pub positions: Vec<JournalPosition>,
}

/// The histories in a store.
pub struct Lineage {
    /// The newest first, by the times of their snapshots.
    pub ends: Vec<End>,
    /// The snapshots whose headers cannot be read.
    pub unplaced: Vec<(StoredSnapshot, Failure)>,
    /// The last part of each history that has no snapshot.
    pub orphans: Vec<StoredPart>,
}

impl Lineage {
    /// Reads the histories of the Region `region_id`, and brings `known` up to date.
    pub async fn read(
        store: &Store,
        region_id: &str,
        known: &mut Remembered,
    ) -> Result<Self, Failure> {
        let mut listed = layout::snapshots(store).await?;
        listed.retain(|snapshot| snapshot.is_of(region_id));
        let reads = stream::iter(&listed).map(|snapshot| known.place_of(store, snapshot));
        let places: Vec<_> = reads.buffered(READS).collect().await;
        known.snapshots.clear();
        let (mut last, mut unplaced) = (BTreeMap::<_, (Place, StoredSnapshot)>::new(), Vec::new());
        for (snapshot, place) in listed.into_iter().zip(places) {
            match place {
                Ok(place) => {
                    known.snapshots.insert(snapshot.name().to_owned(), place.clone());
                    if last.get(&place.history).is_none_or(|(it, _)| it.position <= place.position)
                    {
                        last.insert(place.history.clone(), (place, snapshot));
                    }
                }
                Err(why) => unplaced.push((snapshot, why)),
            }
        }
        let mut last_parts = BTreeMap::<String, StoredPart>::new();
        parts::scan(store, |part| {
            if last_parts.get(part.history()).is_none_or(|it| it.end.number < part.end.number) {
                last_parts.insert(part.history().to_owned(), part);
            }
        })
        .await?;
        known.ends.retain(|history, _| last.contains_key(history));
        let ends = last.into_iter().map(|(history, (place, snapshot))| {
            let part = last_parts.remove(&history).filter(|part| place.precedes(part));
            let present = part.map(|it| (it.end.number, it.end.mark)).or(place.position);
            let mut positions = Vec::from_iter(present);
            if let Some(present) = present {
                let ever = known.ends.entry(history.clone()).or_insert(present);
                if ever.0 > present.0 {
                    positions.push(*ever);
                } else {
                    *ever = present;
                }
            }
            let positions = positions.into_iter();
            let positions = positions.map(|(number, mark)| JournalPosition { number, mark });
            let snapshot_number = place.position.map_or(0, |(number, _)| number);
            End { history, snapshot, snapshot_number, positions: positions.collect() }
        });
        let mut ends: Vec<_> = ends.collect();
        ends.sort_by_key(|end| std::cmp::Reverse(end.snapshot.taken_ms));
        Ok(Self { ends, unplaced, orphans: last_parts.into_values().collect() })
    }
}

async fn read_place(store: &Store, snapshot: &StoredSnapshot) -> Result<Place, Failure> {
    let (name, [usual, most]) = (&snapshot.object.name, START_BYTES);
    let place_in = |start: Vec<u8>| Reader::open(&start[..]).map(|it| Place::of(it.header()));
    let place = match place_in(store.read_start(name, usual).await?) {
        Err(SnapshotError::Truncated { .. }) => place_in(store.read_start(name, most).await?),
        place => place,
    };
    place.map_err(|error| Failure::from_error(error).about(store.url(name)))
}
