//! The parts of a continuous backup in a store. A name only says where to look: whoever uses a part
//! checks that its signed header has that name.

use keyward_backup_file::{Header, PART_BYTES_MAX, Part, SnapshotError};
use keyward_model::lineage::{HistoryId, JournalPosition};
use keyward_terminal::Failure;
use ring::digest::{SHA256, digest};

use crate::layout::{parse_time_in_name, time_in_name};
use crate::store::{Object, Store};

const CHANGES: &str = "changes";

/// A part in a store.
#[derive(Clone)]
pub struct StoredPart {
    pub name: String,
    pub history: HistoryId,
    /// The number of the last change before it.
    pub after: u64,
    pub end: JournalPosition,
    pub taken_ms: i64,
    pub bytes: u64,
}

impl StoredPart {
    /// The name has a hash of the content, so that two jobs never write to one object.
    pub fn object_name(part: &Part) -> Result<String, Failure> {
        let Header { history, taken_ms, journal, .. } = part.header();
        let range = journal.as_ref().and_then(|range| Some((range.after, range.end()?)));
        let (after, JournalPosition { number, mark }) =
            range.ok_or_else(|| Failure::new("it has no changes"))?;
        let (taken, hash) = (time_in_name(*taken_ms)?, hex::encode(digest(&SHA256, part.bytes())));
        Ok(format!("{CHANGES}/{history}/{number:020}-{after}-{taken}-{mark:016x}-{hash:.8}.part"))
    }

    pub fn parse(Object { name, bytes, .. }: Object) -> Option<Self> {
        let (history, file) = name.strip_prefix(CHANGES)?.strip_prefix('/')?.split_once('/')?;
        let fields: Vec<&str> = file.strip_suffix(".part")?.split('-').collect();
        let [number, after, taken, mark, hash] = fields[..] else { return None };
        hex::decode(hash).ok()?;
        let end = JournalPosition {
            number: number.parse().ok()?,
            mark: u64::from_str_radix(mark, 16).ok()?,
        };
        Some(Self {
            history: hex::decode(history).ok()?.try_into().ok()?,
            after: after.parse().ok()?,
            end,
            taken_ms: parse_time_in_name(taken)?,
            name,
            bytes,
        })
    }

    /// Returns whether the part has later changes of the history of a snapshot.
    pub fn follows(&self, header: &Header) -> bool {
        let standing = header.standing();
        self.history == standing.history && self.end.number > standing.number()
    }

    /// The outer error is that of the store, and the inner one that of the part.
    pub async fn read(&self, store: &Store) -> Result<Result<Part, Failure>, Failure> {
        if self.bytes > PART_BYTES_MAX as u64 {
            return Ok(Err(Failure::new("it is too long")));
        }
        let bytes = store.read(&self.name, PART_BYTES_MAX as u64).await?;
        let check = || {
            let bytes = bytes.ok_or_else(|| Failure::new("it was deleted meanwhile"))?;
            let part = Part::parse(bytes).map_err(|error| match error {
                SnapshotError::Truncated { bytes, .. } => {
                    Failure::new(format!("it is cut off after {bytes} bytes"))
                }
                SnapshotError::NewerFormat { .. }
                | SnapshotError::NewerSchema { .. }
                | SnapshotError::Unfit(_) => Failure::from_error(error),
                _ => Failure::new("it was altered after it was signed"),
            })?;
            match Self::object_name(&part)? {
                name if name == self.name => Ok(part),
                name => Err(Failure::new(format!(
                    "it was renamed or replaced: its content is that of {name}"
                ))),
            }
        };
        Ok(check())
    }
}

/// Returns the folder with the parts of one history, or of all.
pub fn folder(history: Option<&HistoryId>) -> String {
    history.map_or(CHANGES.to_owned(), |history| format!("{CHANGES}/{}", hex::encode(history)))
}

/// Visits the parts of one history or of all, in any order. A store can have millions.
pub async fn scan(
    store: &Store,
    history: Option<&HistoryId>,
    mut visit: impl FnMut(StoredPart),
) -> Result<(), Failure> {
    store
        .scan(&folder(history), &mut |it| StoredPart::parse(it).into_iter().for_each(&mut visit))
        .await
}

/// Returns the wanted parts, by their last change.
pub async fn select(
    store: &Store,
    history: Option<&HistoryId>,
    is_wanted: impl Fn(&StoredPart) -> bool,
) -> Result<Vec<StoredPart>, Failure> {
    let mut parts = Vec::new();
    scan(store, history, |part| parts.extend(is_wanted(&part).then_some(part))).await?;
    parts.sort_by_key(|part| (part.end.number, part.taken_ms));
    Ok(parts)
}

/// Returns how many of these sorted parts lead on from a change without a gap, as far as their names say.
pub fn connected(number: u64, parts: &[StoredPart]) -> usize {
    let (mut reached, mut count) = (number, 0);
    for (at, part) in parts.iter().enumerate() {
        if part.after <= reached {
            (reached, count) = (part.end.number, at + 1);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_of_parts() {
        let sample =
            format!("{CHANGES}/{}/042-40-20261102T120003.250Z-0f-1a2b3c4d.part", "a".repeat(32));
        crate::fuzz::fuzz(&[sample], |bytes| {
            let name = String::from_utf8_lossy(bytes).into_owned();
            let object = Object { name, bytes: 0, modified: keyward_model::Timestamp(0) };
            let Some(part) = StoredPart::parse(object) else { return false };
            assert!(part.name.to_lowercase().starts_with(&folder(Some(&part.history))));
            assert_eq!(part.name.split('/').count(), 3);
            true
        });
    }
}
