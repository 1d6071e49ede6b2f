//! The file `audit.synced`, which says how far the current segment is on disk. With it, a start
//! tells what a power cut did to unsynced records from damage to synced ones.
//!
//! The mark is written after each sync of the segment, so it is never ahead of the disk. No call
//! waits for a sync of the mark. It has two copies in separate pages: one is being changed, and the
//! other one was synced a few seconds ago. The file exists until the trail is closed properly.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::{ChainHash, ChainHead, Files, SegmentFile};
use parking_lot::Mutex;

const FILE_NAME: &str = "audit.synced";
/// The file offsets of the two copies of the mark.
const COPIES: [u64; 2] = [0, 4096];
/// A copy has the segment's first sequence number, the head's number and hash, and a CRC-32.
const COPY_BYTES: usize = 8 + 8 + 32 + 4;

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join(FILE_NAME)
}

/// The mark of one segment.
pub(crate) struct SyncMark {
    file: Arc<dyn SegmentFile>,
    segment: u64,
    /// The copy that is being changed, and whether it has changed since the last sync.
    current: Mutex<(usize, bool)>,
}

impl SyncMark {
    /// Replaces the file, for the segment that begins with record `segment`, and syncs it.
    pub(crate) fn create(
        files: &dyn Files,
        dir: &Path,
        segment: u64,
        head: ChainHead,
    ) -> io::Result<Self> {
        let file = files.create(&path(dir))?;
        COPIES.iter().try_for_each(|at| file.write_at(*at, &encode(segment, head)))?;
        file.sync()?;
        Ok(Self { file, segment, current: Mutex::default() })
    }

    /// Notes that the records up to `head` are on disk.
    pub(crate) fn raise(&self, head: ChainHead) {
        let mut current = self.current.lock();
        current.1 = true;
        // The records are on disk even if this fails, and a lower mark is still true.
        let _ = self.file.write_at(COPIES[current.0], &encode(self.segment, head));
    }

    /// Syncs the current copy, and continues with the other one.
    pub(crate) fn sync(&self) {
        let mut current = self.current.lock();
        if current.1 {
            *current = (1 - current.0, false);
            drop(current);
            // The records are on disk even if this fails, and a lower mark is still true.
            let _ = self.file.sync();
        }
    }
}

fn encode(segment: u64, head: ChainHead) -> Vec<u8> {
    let fields = [&segment.to_be_bytes()[..], &head.sequence.to_be_bytes(), &head.hash.0].concat();
    [&fields[..], &crc32fast::hash(&fields).to_be_bytes()].concat()
}

/// Returns the last record that is known to have been synced in a segment. Returns `None` if the
/// segment has no mark, as when an earlier version wrote it.
pub(crate) fn read(files: &dyn Files, dir: &Path, segment: u64) -> Option<ChainHead> {
    let file = files.open(&path(dir), false).ok()?;
    let copy = |at: u64| {
        let mut bytes = [0; COPY_BYTES];
        file.read_at(at, &mut bytes).ok()?;
        let sequence = u64::from_be_bytes(*bytes[8..].first_chunk()?);
        let head = ChainHead { sequence, hash: ChainHash(*bytes[16..].first_chunk()?) };
        (encode(segment, head) == bytes).then_some(head)
    };
    COPIES.into_iter().filter_map(copy).max_by_key(|head| head.sequence)
}
