//! The ring buffer that holds records until they are synced in a segment. It is the memory-mapped
//! file `audit.ring`.
//!
//! A record that is copied into the ring is in the operating system's memory, without a system call
//! and without waiting for a disk. The writer task copies records from the ring into the segment.
//! Their space in the ring is reused once the segment is synced.
//!
//! After a crash of the process, the next start looks in the ring for records that no segment has.
//! It identifies their lines by sequence number and checksum. After a power failure, the ring's
//! file has only the pages that the system had already written to the disk. So some records may be
//! lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use keyward_audit::ring::*;
use keyward_audit::{Files, MappedFile, RECORD_BYTES_MAX};

use crate::config::TrailConfig;
use crate::error::AuditError;

/// The fewest bytes after the newest record whose pages are prepared for writing.
const PREPARED_BYTES_MIN: u64 = 256 * 1024;

/// A ring buffer that keeps the last bytes of a stream. It has one writer at a time. Readers only
/// read bytes that are completely written.
pub(crate) struct Ring {
    memory: Arc<dyn MappedFile>,
    size: u64,
    /// The position at the last preparation.
    prepared_at: AtomicU64,
    /// The position at the last release of the memory.
    released_at: AtomicU64,
}

impl Ring {
    /// Creates the file, or replaces it. Its size is half of a segment, limited to 2 to 32 MiB.
    pub(crate) fn create(files: &dyn Files, config: &TrailConfig) -> Result<Self, AuditError> {
        let size = (config.segment_bytes / 2).clamp(RECORD_BYTES_MAX as u64, BYTES_MAX);
        let path = path(&config.dir);
        let memory = files.map(&path, to_usize(size));
        let memory = memory.map_err(|error| {
            // Removes the incomplete file, since its space is needed.
            let _ = files.remove(&path);
            AuditError::file("allocate space for", path)(error)
        })?;
        // After a power failure, the file shows that the trail was not closed.
        files.sync_dir(&config.dir).map_err(AuditError::file("sync", config.dir.clone()))?;
        let ring = Self { memory, size, prepared_at: 0.into(), released_at: 0.into() };
        ring.prepare(0);
        Ok(ring)
    }

    /// Returns the capacity in bytes.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the index of a stream position, and the number of bytes from there to the end of the
    /// memory.
    fn locate(&self, position: u64) -> (usize, usize) {
        let at = position % self.size;
        (to_usize(at), to_usize(self.size - at))
    }

    pub(crate) fn write(&self, position: u64, bytes: &[u8]) {
        let (at, left) = self.locate(position);
        let (first, rest) = bytes.split_at(bytes.len().min(left));
        self.memory.write(at, first);
        self.memory.write(0, rest);
    }

    /// Reads the bytes that begin at position `from`.
    pub(crate) fn read(&self, from: u64, bytes: &mut [u8]) {
        let (at, left) = self.locate(from);
        let (first, rest) = bytes.split_at_mut(bytes.len().min(left));
        self.memory.read(at, first);
        self.memory.read(0, rest);
    }

    /// Leaves the used pages to the operating system, if there are new ones before `position`.
    pub(crate) fn release(&self, position: u64) {
        if self.released_at.swap(position, Ordering::Relaxed) != position {
            self.memory.release();
        }
    }

    /// Prepares the bytes that begin at `position`, so that writing them does not wait for a disk.
    /// These are twice as many as were written since the last call.
    pub(crate) fn prepare(&self, position: u64) {
        let recent = position.saturating_sub(self.prepared_at.swap(position, Ordering::Relaxed));
        let (at, left) = self.locate(position);
        let bytes = to_usize(PREPARED_BYTES_MIN.max(2 * recent).min(self.size));
        self.memory.prepare(at..at + bytes.min(left));
        self.memory.prepare(0..bytes.saturating_sub(left));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use keyward_audit::segment;
    use keyward_audit::testing::FaultyFiles;

    use super::*;

    fn line(sequence: u64, body: &str) -> Vec<u8> {
        let mut line = Vec::new();
        segment::line(&mut line, sequence, 1, 0, format!(",\"x\":\"{body}\"}}}}").as_bytes());
        line
    }

    /// Writes lines into a small ring one after the other, starting with record 1, and returns the
    /// ring's contents.
    fn ring_contents(lines: &[Vec<u8>]) -> Vec<u8> {
        let files = FaultyFiles::new();
        let memory = files.map(Path::new("/ring"), 700).expect("a file");
        let ring = Ring { memory, size: 700, prepared_at: 0.into(), released_at: 0.into() };
        let mut position = 0;
        for line in lines {
            ring.write(position, line);
            let mut back = vec![0; line.len()];
            ring.read(position, &mut back);
            assert_eq!(back, *line);
            position += line.len() as u64;
        }
        let mut contents = vec![0; 700];
        ring.memory.read(0, &mut contents);
        contents
    }

    #[test]
    fn lines_are_found_by_sequence_number_anywhere_in_the_ring() {
        let lines: Vec<_> = (1..=20).map(|n| line(n, &"y".repeat(n as usize))).collect();
        for last in 1..=lines.len() {
            let contents = ring_contents(&lines[..last]);
            for first in 1..=last {
                let found = lines_from(&contents, first as u64);
                let expected = lines[first - 1..last].concat();
                // Older lines may be overwritten.
                let kept = 700 - lines[last - 1].len();
                if expected.len() <= kept {
                    assert_eq!(found, expected, "from {first} to {last}");
                } else {
                    assert!(found.is_empty() || found == expected, "from {first} to {last}");
                }
            }
            assert!(lines_from(&contents, last as u64 + 1).is_empty());
        }
    }

    #[test]
    fn a_damaged_line_ends_the_recovered_lines() {
        let lines: Vec<_> = (1..=3).map(|n| line(n, "y")).collect();
        let mut contents = ring_contents(&lines);
        let torn = lines[0].len() + lines[1].len() + 60;
        contents[torn] ^= 1;
        assert_eq!(lines_from(&contents, 1), lines[..2].concat());
        assert!(lines_from(&[0; 500], 1).is_empty());
        assert!(lines_from(&[], 1).is_empty());
    }
}
