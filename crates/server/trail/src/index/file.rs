//! The index of a segment on disk: a MAC, the Bloom filter, and the two times with a space between them.
//!
//! A forged index would hide records from searches, and verification would not notice. So the MAC binds the
//! index to the node and to that version of the segment's file. Whatever goes wrong with an index, the node just
//! reads the segment again. That is also why the file is never synced.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyward_audit::{FileVersion, segment};
use ring::digest::{Context, SHA256};
use subtle::ConstantTimeEq;

use super::{Bounds, Names, SegmentIndex};
use crate::trail::TrailInner;

/// See [`crate::Trail::set_index_mac`].
pub(crate) type IndexMac = Arc<dyn Fn(&[u8]) -> Option<[u8; 32]> + Send + Sync>;

const PREFIX: &str = "index-";
/// The extension of index files. `keyward quota fit` would mistake a file without one for a log.
const SUFFIX: &str = ".bin";
/// Another number makes every index invalid. Raise it when the layout or the choice of names changes.
const FORMAT: u64 = 1;
const FILE_BYTES_MAX: usize = 32 + size_of::<Names>() + 128;
/// A smaller segment is read so quickly that its index is not worth the space.
const SEGMENT_BYTES_MIN: u64 = 64 * 1024;

fn path(trail: &TrailInner, first: u64) -> PathBuf {
    trail.config.dir.join(format!("{PREFIX}{first:020}{SUFFIX}"))
}

fn mac(trail: &TrailInner, bounds: Bounds, version: FileVersion, body: &[u8]) -> Option<[u8; 32]> {
    let mac = trail.index_mac.lock().clone()?;
    // The number of the device can change at each boot.
    let FileVersion { id: (_, inode), changed: (seconds, nanoseconds) } = version;
    let changed = [seconds, nanoseconds].map(i64::cast_unsigned);
    let mut digest = Context::new(&SHA256);
    for number in [FORMAT, trail.config.node, bounds.0, bounds.1, inode, changed[0], changed[1]] {
        digest.update(&number.to_be_bytes());
    }
    digest.update(body);
    mac(digest.finish().as_ref())
}

/// Returns the index that this node has saved for this version of the segment.
pub(super) fn load(
    trail: &TrailInner,
    bounds: Bounds,
    version: FileVersion,
) -> Option<SegmentIndex> {
    let mut bytes = vec![0; FILE_BYTES_MAX];
    let file = trail.files.open(&path(trail, bounds.0), false).ok()?;
    let length = file.read_at(0, &mut bytes).ok()?;
    let (stored, body) = bytes[..length].split_at_checked(32)?;
    if !bool::from(mac(trail, bounds, version, body)?.ct_eq(stored)) {
        return None;
    }
    let (words, times) = body.split_at_checked(size_of::<Names>())?;
    let (earliest, latest) = std::str::from_utf8(times).ok()?.split_once(' ')?;
    Some(SegmentIndex {
        version,
        times: [earliest.to_owned(), latest.to_owned()],
        names: Names(std::array::from_fn(|at| u64::from_be_bytes(words.as_chunks().0[at]))),
        is_unsaved: false.into(),
    })
}

/// Writes an index, unless that was tried before. Without the key for the MAC, it waits for the next occasion.
pub(super) fn save(trail: &TrailInner, bounds: Bounds, index: &SegmentIndex) {
    if !index.is_unsaved.swap(false, Ordering::Relaxed) {
        return;
    }
    let write = || -> io::Result<()> {
        let (_, segment) = segment::open(&*trail.files, &trail.config.dir, bounds.0)?;
        if segment.length()? < SEGMENT_BYTES_MIN {
            return Ok(());
        }
        let mut body: Vec<u8> = index.names.0.iter().flat_map(|word| word.to_be_bytes()).collect();
        body.extend(index.times.join(" ").bytes());
        let Some(mac) = mac(trail, bounds, index.version, &body) else {
            index.is_unsaved.store(true, Ordering::Relaxed);
            return Ok(());
        };
        trail.files.create(&path(trail, bounds.0))?.write_at(0, &[&mac, &body[..]].concat())
    };
    if let Err(error) = write() {
        tracing::debug!(%error, first = bounds.0, "cannot save the index of an audit segment");
    }
}

/// Saves the new indexes, and removes each whose segment is not among `names`, the files of the directory.
pub(crate) fn update_files(trail: &TrailInner, names: &[String]) {
    let all = trail.indexes.lock().clone();
    all.iter().for_each(|(bounds, index)| save(trail, *bounds, index));
    let segments = segment::first_sequences(names);
    let indexed =
        names.iter().filter_map(|name| name.strip_circumfix(PREFIX, SUFFIX)?.parse().ok());
    for first in indexed.filter(|first| segments.binary_search(first).is_err()) {
        // The next round tries again.
        let _ = trail.files.remove(&path(trail, first));
    }
}
