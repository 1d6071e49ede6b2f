//! Reads the newest records of a trail from the file `audit.ring`, where a node keeps them until they are
//! synced in a segment. Their lines are found by sequence number and checksum.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::chain::ChainHash;
use crate::files::{FileVersion, Files, SegmentFile};
use crate::scan::SegmentScanner;
use crate::segment;

/// Maximum size of the ring in bytes. This is half a second of records at 50,000 calls a second.
pub const BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Name of the ring's file. The file exists from the opening of the trail until it is closed
/// properly.
pub const FILE_NAME: &str = "audit.ring";

/// Returns the path of the ring's file.
pub fn path(dir: &Path) -> PathBuf {
    dir.join(FILE_NAME)
}

/// The end of a record, which is the start of the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingCursor {
    /// Total size in bytes of all records before this point, since the trail was opened.
    pub position: u64,
    /// The sequence number of the next record.
    pub sequence: u64,
    /// The chain hash of the record before this point.
    pub hash: ChainHash,
}

/// Converts a file offset or length to a memory index.
pub fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Returns the consecutive lines in `contents`, starting with record `first`.
pub fn lines_from(contents: &[u8], first: u64) -> Vec<u8> {
    let mut run = LineRun { lines: Vec::new(), next: first };
    // A line, and the sequence of lines, may wrap around the end of the ring.
    let mut rest = contents;
    while let Some((line, after)) = segment::split_line(rest) {
        if run.push_or_end(line) {
            return run.lines;
        }
        rest = after;
    }
    let Some((head, mut after)) = segment::split_line(contents) else { return run.lines };
    if run.push_or_end(&[rest, head].concat()) {
        return run.lines;
    }
    while let Some((line, further)) = segment::split_line(after) {
        // If the sequence did not begin in the first pass, it cannot begin here.
        if run.next == first || run.push_or_end(line) {
            break;
        }
        after = further;
    }
    run.lines
}

/// A sequence of lines with consecutive sequence numbers.
struct LineRun {
    lines: Vec<u8>,
    next: u64,
}

impl LineRun {
    /// Adds the line if it is the next one. Returns true if the sequence has begun and this line
    /// does not continue it.
    fn push_or_end(&mut self, line: &[u8]) -> bool {
        if segment::sequence_of(line) == Some(self.next) && segment::check_line(line).is_ok() {
            self.lines.extend_from_slice(line);
            self.lines.push(b'\n');
            self.next += 1;
            return false;
        }
        !self.lines.is_empty()
    }
}

/// Reads the file and returns its lines that no segment contains: those from record `first` on.
/// Returns nothing if the file does not exist.
///
/// # Errors
/// If the file cannot be read. It must not be treated as empty then.
pub fn recover_lines(files: &dyn Files, dir: &Path, first: u64) -> io::Result<Vec<u8>> {
    let file = match files.open(&path(dir), false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut contents = vec![0; to_usize(file.length()?.min(BYTES_MAX))];
    let read = file.read_at(0, &mut contents)?;
    Ok(lines_from(&contents[..read], first))
}

/// Keeps the first lines that continue the chain at `start`, and returns their end. After two power
/// failures, the file can have lines of an earlier run with the same sequence numbers.
pub fn retain_chained(lines: &mut Vec<u8>, start: RingCursor) -> RingCursor {
    let (mut end, mut bytes) = (start, 0);
    while let Some((line, _)) = segment::split_line(&lines[bytes..])
        && let Some(hash) = end.hash.follow(line)
    {
        end = RingCursor { sequence: end.sequence + 1, hash, ..end };
        bytes += line.len() + 1;
    }
    lines.truncate(bytes);
    end
}

/// Returns a scanner for the lines of the file from record `first` on, or `None` if there are none.
/// These lines are the end of the trail, which no segment contains yet.
///
/// # Errors
/// As [`recover_lines`].
pub fn scan(files: &dyn Files, dir: &Path, first: u64) -> io::Result<Option<SegmentScanner>> {
    let lines = recover_lines(files, dir, first)?;
    if lines.is_empty() {
        return Ok(None);
    }
    let text = [segment::header(0, first, ChainHash::default()), lines].concat();
    Ok(Some(SegmentScanner::new(path(dir), Arc::new(MemoryFile(text)), first, None)))
}

/// Bytes in memory that can be read like a file.
struct MemoryFile(Vec<u8>);

impl SegmentFile for MemoryFile {
    fn version(&self) -> io::Result<FileVersion> {
        Ok(FileVersion::default())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let rest = self.0.get(to_usize(offset)..).unwrap_or_default();
        let read = rest.len().min(bytes.len());
        bytes[..read].copy_from_slice(&rest[..read]);
        Ok(read)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.len() as u64)
    }
}
