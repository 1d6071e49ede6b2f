//! What a closed segment contains, so that searches can skip it.
//!
//! The node reads a segment before it compresses it, or at its first search. The result holds until the file
//! changes, also across restarts (`index/file.rs`).

mod file;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use keyward_audit::compress::compress;
use keyward_audit::read::open_segment;
use keyward_audit::scan::{ScanItem, SegmentScanner};
use keyward_audit::wanted::{ARN_START, wanted_names, without_key_prefix};
use keyward_audit::{FileVersion, Filter, SUMMARY_EVENT, event_time, json};
use memchr::memmem::Finder;

use crate::trail::TrailInner;
pub(crate) use file::{IndexMac, update_files};

/// A Bloom filter of 8 KiB. With 3,000 names, it wrongly has one of a hundred others.
struct Names([u64; 1024]);

impl Names {
    fn bits(name: &str) -> [usize; 2] {
        let hash = crc32fast::hash(without_key_prefix(name).as_bytes()) as usize;
        [hash >> 16, hash & 0xffff]
    }

    fn insert(&mut self, name: &str) {
        Self::bits(name).iter().for_each(|bit| self.0[bit / 64] |= 1 << (bit % 64));
    }

    fn may_have(&self, name: &str) -> bool {
        Self::bits(name).iter().all(|bit| self.0[bit / 64] & (1 << (bit % 64)) != 0)
    }
}

pub(crate) struct SegmentIndex {
    version: FileVersion,
    /// The earliest and the latest time. Clocks can go back, so any record can have them.
    times: [String; 2],
    /// All ARNs and key ids, and the name of summaries.
    names: Names,
    /// Whether its file is still to be written.
    is_unsaved: AtomicBool,
}

/// The sequence numbers of a segment's first record, and of the next segment's.
type Bounds = (u64, u64);

/// Returns false if a closed segment has no matching record.
pub(crate) fn may_match(trail: &TrailInner, filter: &Filter, first: u64, next: u64) -> bool {
    if filter.since.is_none() && filter.until.is_none() && wanted_names(filter).next().is_none() {
        return true;
    }
    let Some(index) = index_of(trail, first, next) else { return true };
    file::save(trail, (first, next), &index);
    let [earliest, latest] = &index.times;
    filter.since.is_none_or(|since| *latest >= json::iso_8601_text(since))
        && filter.until.is_none_or(|until| *earliest < json::iso_8601_text(until))
        && wanted_names(filter).all(|name| index.names.may_have(name))
}

/// Returns a segment's index, from memory, from its file or by scanning. A damaged segment has
/// none, so that every search reports the damage.
fn index_of(trail: &TrailInner, first: u64, next: u64) -> Option<Arc<SegmentIndex>> {
    let scanner = open_segment(&*trail.files, &trail.config.dir, first, Some(next)).ok()??;
    let version = scanner.file().version().ok()?;
    let known = trail.indexes.lock().get(&(first, next)).cloned();
    known.filter(|known| known.version == version).or_else(|| {
        let index = file::load(trail, (first, next), version).or_else(|| scan(scanner, version));
        let index = Arc::new(index?);
        trail.indexes.lock().insert((first, next), Arc::clone(&index));
        Some(index)
    })
}

/// Compresses a closed segment, and gives the copy the index of the original, which is cheaper to read.
pub(crate) fn compress_indexed(trail: &TrailInner, first: u64, next: u64) -> io::Result<()> {
    let index = index_of(trail, first, next);
    let versions = compress(&*trail.files, &trail.config.dir, first, || trail.is_closed())?;
    if let (Some(index), Some([original, version])) = (index, versions)
        && index.version == original
    {
        let (times, names) = (index.times.clone(), Names(index.names.0));
        let index = SegmentIndex { version, times, names, is_unsaved: true.into() };
        trail.indexes.lock().insert((first, next), Arc::new(index));
    }
    Ok(())
}

/// Returns the rest of a JSON string, with its escapes.
fn up_to_quote(text: &str) -> &str {
    let backslashes = |at: usize| text[..at].bytes().rev().take_while(|it| *it == b'\\').count();
    let end = memchr::memchr_iter(b'"', text.as_bytes()).find(|at| backslashes(*at) % 2 == 0);
    &text[..end.unwrap_or(text.len())]
}

fn scan(mut scanner: SegmentScanner, version: FileVersion) -> Option<SegmentIndex> {
    // Each mark has the quote with which a name begins. `keyId` also ends longer names of members.
    let marks = [format!(":\"{ARN_START}"), format!(":\"{SUMMARY_EVENT}"), "eyId\":\"".to_owned()];
    let finders =
        marks.each_ref().map(|mark| (Finder::new(mark), mark.rfind('"').unwrap_or(0) + 1));
    let (mut times, mut names) = (None, Names([0; _]));
    loop {
        let line = match scanner.next(false).ok()? {
            ScanItem::Record(_) => std::str::from_utf8(scanner.line()).ok()?,
            ScanItem::Damage(_) => return None,
            ScanItem::End => {
                return Some(SegmentIndex {
                    version,
                    times: times?,
                    names,
                    is_unsaved: true.into(),
                });
            }
        };
        for (finder, before) in &finders {
            finder
                .find_iter(line.as_bytes())
                .for_each(|at| names.insert(up_to_quote(&line[at + before..])));
        }
        let time = event_time(line)?;
        let [earliest, latest] = times.get_or_insert_with(|| [time.to_owned(), time.to_owned()]);
        if time < earliest.as_str() {
            time.clone_into(earliest);
        } else if time > latest.as_str() {
            time.clone_into(latest);
        }
    }
}
