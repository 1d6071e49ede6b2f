//! The objects of the audit trails in a store (`docs/reference/backups.md`).
//!
//! A trail has *files*, which never overlap. Between two runs, a job that follows adds small *pieces*, and the next run
//! joins these into files. A file's *label* is an empty object whose name says which records and times the file has. A
//! piece has that in its own name.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use keyward_audit::{ChainHash, ChainHead, CopyContent, SegmentCopy, event_time};
use keyward_commands::audit::parse_date_or_time;
use keyward_env::{Env, RealEnv};
use keyward_model::{NodeId, Timestamp};
use keyward_terminal::Failure;

use super::FILE_BYTES_MAX;
use crate::layout::{AUDIT, TrailName, scan_trails};
use crate::store::{Object, Store};

/// The folders of the three kinds of object.
#[derive(Clone, Copy)]
pub struct Folders {
    pub files: &'static str,
    pub labels: &'static str,
    pub pieces: &'static str,
}

impl Folders {
    pub const OF_STORE: Self =
        Self { files: AUDIT, labels: "audit-labels", pieces: "audit-recent" };
    /// Those of a directory that `keyward backup fetch --audit` has filled. It gets no pieces.
    pub const FETCHED: Self = Self { files: ".", labels: ".labels", pieces: ".recent" };
}

/// The first and the last record of an object, and the earliest and the latest time. Clocks can go back, so any record
/// can have those times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: u64,
    pub last: u64,
    pub since: Timestamp,
    pub until: Timestamp,
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:020}-{}-{}-{}",
            self.first,
            self.last,
            self.since.0.max(0),
            self.until.0.max(0)
        )
    }
}

impl Span {
    /// Returns the span at the start of a name, and the rest.
    fn parse(name: &str) -> Option<(Self, &str)> {
        let [first, last, since, until, rest] = Vec::from_iter(name.split('-'))[..] else {
            return None;
        };
        let [since, until] = [since, until].map(|ms| ms.parse().ok().map(Timestamp));
        let span = Self {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            since: since?,
            until: until?,
        };
        let is_valid = 0 < span.first && span.first <= span.last && span.last < u64::MAX;
        is_valid.then_some((span, rest))
    }

    /// Returns the span of an intact object.
    pub fn of(content: &CopyContent) -> Option<Self> {
        let mut extent = Extent::default();
        for (sequence, line) in content.records(0..u64::MAX) {
            extent.add(sequence, &String::from_utf8_lossy(line));
        }
        extent.span().filter(|_| content.is_intact)
    }

    pub const fn sequences(&self) -> Range<u64> {
        self.first..self.last.saturating_add(1)
    }

    /// Returns the name of the label for a file of this size.
    pub fn label(&self, folders: Folders, trail: TrailName, bytes: u64) -> String {
        format!("{}/{trail}/{self}-{bytes}", folders.labels)
    }
}

/// A span that grows. The order of the times' texts is the order of the times.
#[derive(Default)]
struct Extent {
    sequences: Option<(u64, u64)>,
    times: Option<[String; 2]>,
}

impl Extent {
    fn add(&mut self, sequence: u64, line: &str) {
        self.sequences.get_or_insert((sequence, sequence)).1 = sequence;
        let Some(time) = event_time(line) else { return };
        let [since, until] = self.times.get_or_insert_with(|| [time.to_owned(), time.to_owned()]);
        if time < since.as_str() {
            time.clone_into(since);
        } else if time > until.as_str() {
            time.clone_into(until);
        }
    }

    fn span(&self) -> Option<Span> {
        let (first, last) = self.sequences?;
        let [since, until] = self.times.as_ref()?.each_ref().map(|it| parse_date_or_time(it).ok());
        Some(Span { first, last, since: since?, until: until? })
    }
}

/// A new file or piece.
pub struct Finished {
    /// The first record that its name and its header claim.
    pub first: u64,
    /// `None` if no record has a time.
    pub span: Option<Span>,
    pub records: u64,
    pub last: ChainHead,
    pub bytes: Vec<u8>,
}

/// Turns records into objects. It compresses, so it belongs on a blocking thread.
pub struct Writer {
    node: NodeId,
    /// The last record so far.
    pub last: ChainHead,
    open: Option<(SegmentCopy, u64, Extent, u64)>,
    finished: Vec<Finished>,
}

impl Writer {
    pub const fn after(node: NodeId, last: ChainHead) -> Self {
        Self { node, last, open: None, finished: Vec::new() }
    }

    /// Returns whether a record is the next one of the chain that ends at `last`.
    pub fn continues(last: ChainHead, sequence: u64, line: &[u8]) -> bool {
        Some(sequence) == last.sequence.checked_add(1) && last.hash.follow(line).is_some()
    }

    pub fn push(&mut self, sequence: u64, line: &str) -> Result<(), Failure> {
        let (segment, _, extent, records) = match &mut self.open {
            Some(open) => open,
            none => {
                let segment =
                    SegmentCopy::after(self.node, self.last).map_err(Failure::from_error)?;
                none.insert((segment, self.last.sequence.saturating_add(1), Extent::default(), 0))
            }
        };
        segment.push(line).map_err(Failure::from_error)?;
        extent.add(sequence, line);
        *records += 1;
        self.last = ChainHead { sequence, hash: ChainHash::stated_in(line.as_bytes()) };
        if segment.is_full() { self.close() } else { Ok(()) }
    }

    /// Finishes the present object, although it is not full.
    pub fn close(&mut self) -> Result<(), Failure> {
        if let Some((segment, first, extent, records)) = self.open.take() {
            let bytes = segment.finish().map_err(Failure::from_error)?;
            let span = extent.span().map(|span| Span { first, ..span });
            self.finished.push(Finished { first, span, records, last: self.last, bytes });
        }
        Ok(())
    }

    /// Returns the objects that were finished since the last call.
    pub fn take(&mut self) -> Vec<Finished> {
        std::mem::take(&mut self.finished)
    }

    /// Runs `work` on a blocking thread, so that it delays no change that the job must store.
    pub async fn with<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut own = std::mem::replace(self, Self::after(self.node, self.last));
        let result;
        (result, *self) = RealEnv.blocking(move || (work(&mut own), own)).await;
        result
    }
}

/// Reads a file or a piece, if it still exists.
pub async fn read(store: &Store, name: &str) -> Result<Option<CopyContent>, Failure> {
    let Some(bytes) = store.read(name, FILE_BYTES_MAX).await? else { return Ok(None) };
    Ok(Some(RealEnv.blocking(move || CopyContent::new(&bytes)).await))
}

/// The objects of one trail.
#[derive(Clone, Default)]
pub struct TrailObjects {
    /// By their first records.
    pub files: BTreeMap<u64, Object>,
    /// The spans of the files that have a label.
    pub spans: BTreeMap<u64, Span>,
    /// The names of the labels that fit no file.
    pub stale_labels: Vec<String>,
    /// By their first records. Those of two jobs can overlap.
    pub pieces: Vec<(Span, Object)>,
}

impl TrailObjects {
    /// Returns the span of the last file. `None` if there is none, or if it has no label.
    pub fn last_file(&self) -> Option<Span> {
        self.spans.get(self.files.keys().next_back()?).copied()
    }

    /// Returns the last object up to which no record is missing after the files.
    pub fn end(&self) -> Option<(Span, &Object)> {
        let mut end = match self.files.values().next_back() {
            Some(file) => (self.last_file()?, file),
            None => self.pieces.first().filter(|it| it.0.first == 1).map(|it| (it.0, &it.1))?,
        };
        for (span, piece) in &self.pieces {
            if span.sequences().contains(&(end.0.last.saturating_add(1))) {
                end = (*span, piece);
            }
        }
        Some(end)
    }
}

/// The objects of all trails.
pub type Listing = BTreeMap<TrailName, TrailObjects>;

/// Lists the trails. The pieces come first: a run deletes them only once a file has their records.
pub async fn list(store: &Store, folders: Folders) -> Result<Listing, Failure> {
    let (mut all, mut labels) = (Listing::new(), Vec::new());
    scan_trails(store, folders.pieces, |trail, name, object| {
        if let Some((span, _)) = name.strip_suffix(".jsonl.gz").and_then(Span::parse) {
            all.entry(trail).or_default().pieces.push((span, object.clone()));
        }
    })
    .await?;
    // A label is written after its file.
    scan_trails(store, folders.labels, |trail, name, object| {
        let label =
            Span::parse(name).and_then(|(span, bytes)| Some((span, bytes.parse::<u64>().ok()?)));
        labels.extend(label.map(|label| (trail, label, object.name.clone())));
    })
    .await?;
    scan_trails(store, folders.files, |trail, name, object| {
        if let Some(first) = SegmentCopy::first_in_name(name) {
            all.entry(trail).or_default().files.insert(first, object.clone());
        }
    })
    .await?;
    for (trail, (span, bytes), name) in labels {
        let objects = all.entry(trail).or_default();
        match objects.files.get(&span.first).is_some_and(|file| file.bytes == bytes) {
            true => drop(objects.spans.insert(span.first, span)),
            false => objects.stale_labels.push(name),
        }
    }
    all.values_mut().for_each(|it| it.pieces.sort_by_key(|(span, _)| (span.first, span.last)));
    Ok(all)
}

/// Returns the newest trail of each node.
pub fn newest(listing: &Listing) -> BTreeMap<NodeId, (TrailName, &TrailObjects)> {
    let used = listing.iter().filter(|(_, it)| !it.files.is_empty() || !it.pieces.is_empty());
    used.map(|(name, objects)| (name.node, (*name, objects))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_of_audit_pieces() {
        crate::fuzz::fuzz(
            &["00000000000000000042-77-1793620800120-1793620802000-1a2b3c4d"],
            |bytes| {
                let name = String::from_utf8_lossy(bytes);
                let Some((span, rest)) = Span::parse(&name) else { return false };
                assert!(!span.sequences().is_empty());
                assert_eq!(Span::parse(&format!("{span}-{rest}")), Some((span, rest)));
                true
            },
        );
    }
}
