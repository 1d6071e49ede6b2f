//! The parts of a continuous backup in a store. A name only says where to look: whoever uses a part
//! checks that its signed header has that name.

use keyward_object_store::{Object, Store};
use keyward_snapshot::{Header, PART_BYTES_MAX, Part, SnapshotError};
use keyward_state::JournalPosition;
use keyward_terminal::Failure;
use ring::digest::{SHA256, digest};

use super::layout::{parse_time_in_name, time_in_name};

pub const CHANGES: &str = "changes";
const HISTORY_DIGITS: usize = 32;

/// A part in a store.
#[derive(Clone)]
pub struct StoredPart {
    pub name: String,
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
        let is_id = history.len() == HISTORY_DIGITS && hex::decode(history).is_ok();
        let (after, JournalPosition { number, mark }) =
            range.filter(|_| is_id).ok_or_else(|| Failure::new("it has no changes"))?;
        let (taken, hash) = (time_in_name(*taken_ms)?, hex::encode(digest(&SHA256, part.bytes())));
        Ok(format!("{CHANGES}/{history}/{number:020}-{after}-{taken}-{mark:016x}-{hash:.8}.part"))
    }

    pub fn parse(Object { name, bytes, .. }: Object) -> Option<Self> {
        let (history, file) = name.strip_prefix(CHANGES)?.strip_prefix('/')?.split_once('/')?;
        let fields: Vec<&str> = file.strip_suffix(".part")?.split('-').collect();
        let [number, after, taken, mark, hash] = fields[..] else { return None };
        if history.len() != HISTORY_DIGITS
            || [history, hash].iter().any(|it| hex::decode(it).is_err())
        {
            return None;
        }
        let end = JournalPosition {
            number: number.parse().ok()?,
            mark: u64::from_str_radix(mark, 16).ok()?,
        };
        Some(Self {
            after: after.parse().ok()?,
            end,
            taken_ms: parse_time_in_name(taken)?,
            name,
            bytes,
        })
    }

    pub fn history(&self) -> &str {
        &self.name[CHANGES.len() + 1..][..HISTORY_DIGITS]
    }

    /// Returns whether the part has later changes of the history of a snapshot.
    pub fn follows(&self, header: &Header) -> bool {
        self.history() == header.history
            && header.position().is_none_or(|at| self.end.number > at.number)
    }

    /// Returns whether the part has changes, of any history, that were made after a snapshot.
    pub fn is_later_than(&self, header: &Header) -> bool {
        self.follows(header) || self.history() != header.history && self.taken_ms > header.taken_ms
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

/// Visits all parts, in any order. A store can have millions.
pub async fn scan(store: &Store, mut visit: impl FnMut(StoredPart)) -> Result<(), Failure> {
    let redated = super::redating::Redated::read(store).await;
    let part = |object| StoredPart::parse(object).map(|part| redated.part(part));
    store.scan(CHANGES, &mut |object| part(object).into_iter().for_each(&mut visit)).await
}

/// Returns the wanted parts, by their last change.
pub async fn select(
    store: &Store,
    is_wanted: impl Fn(&StoredPart) -> bool,
) -> Result<Vec<StoredPart>, Failure> {
    let mut parts = Vec::new();
    scan(store, |part| parts.extend(is_wanted(&part).then_some(part))).await?;
    parts.sort_by_key(|part| (part.end.number, part.taken_ms));
    Ok(parts)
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
            assert_eq!(part.name.split('/').nth(1), Some(part.history()));
            assert_eq!(part.name.split('/').count(), 3);
            true
        });
    }
}
