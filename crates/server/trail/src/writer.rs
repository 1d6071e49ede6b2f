//! The writer of segments: writes and syncs the current segment, rolls it (starts the next segment
//! when it is full), and replaces it after a failure.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::{ChainHash, ChainHead, Files, RECORD_BYTES_MAX, SegmentFile, segment};
use keyward_model::NodeId;

use crate::config::{SEGMENT_BYTES_MIN, TrailConfig};
use crate::error::AuditError;
use crate::ring::{Ring, RingCursor, to_usize};
use crate::sync_mark::{self, SyncMark};

/// Maximum size of a single write in bytes. The longest record fits.
const WRITE_BYTES_MAX: u64 = RECORD_BYTES_MAX as u64;

struct OpenSegment {
    file: Arc<dyn SegmentFile>,
    path: PathBuf,
    /// The start of its first record.
    first: RingCursor,
    /// Size of the header in bytes.
    header: u64,
    /// Number of bytes written.
    length: u64,
    /// Number of bytes that are known to be on disk.
    synced: u64,
    mark: Arc<SyncMark>,
}

impl OpenSegment {
    /// Reads the records before the offset `end`.
    fn lines(&self, end: u64) -> Result<Vec<u8>, AuditError> {
        let mut lines = vec![0; to_usize(end - self.header)];
        let read = self.file.read_at(self.header, &mut lines);
        lines.truncate(read.map_err(AuditError::file("read", self.path.clone()))?);
        Ok(lines)
    }
}

/// Writes records from the ring to segments. Its methods block on the disk.
///
/// A record stays in the ring until it is synced in a segment. So after a failure the ring has all
/// records, in order, that may not be on disk. They begin the next segment.
pub(crate) struct SegmentWriter {
    files: Arc<dyn Files>,
    dir: PathBuf,
    node: NodeId,
    segment_bytes: u64,
    segment: Option<OpenSegment>,
    /// The buffer for lines between the ring and the segment. It never shrinks.
    lines: Vec<u8>,
    /// The end of the written records.
    written: RingCursor,
    /// The end of the synced records.
    synced: RingCursor,
    /// The end of the records that a running sync covers.
    syncing: Option<RingCursor>,
    /// Whether a write or a sync of the segment has failed. Then the segment is not used any more.
    failed: bool,
    /// Whether a segment was rolled since the last call of [`SegmentWriter::take_rolled`].
    rolled: bool,
}

/// A running sync.
pub(crate) struct SegmentSync {
    file: Arc<dyn SegmentFile>,
    path: PathBuf,
    /// The length of the segment when the sync began.
    length: u64,
    /// The end of the records that the sync covers.
    end: RingCursor,
}

impl SegmentSync {
    pub(crate) fn run(&self) -> io::Result<()> {
        self.file.sync()
    }
}

impl SegmentWriter {
    /// Opens a writer and creates its first segment. The segment begins with the lines `recovered`,
    /// which the previous run left in the ring, and which begin at `first`. `start` is the
    /// beginning of the new ring.
    pub(crate) fn open(
        files: Arc<dyn Files>,
        config: &TrailConfig,
        first: RingCursor,
        recovered: &[u8],
        start: RingCursor,
    ) -> Result<Self, AuditError> {
        let mut writer = Self {
            files,
            dir: config.dir.clone(),
            node: config.node,
            segment_bytes: config.segment_bytes.max(SEGMENT_BYTES_MIN),
            segment: None,
            lines: Vec::new(),
            written: start,
            synced: start,
            syncing: None,
            failed: false,
            rolled: false,
        };
        writer.replace_segment(first, recovered)?;
        Ok(writer)
    }

    /// Returns the first sequence number of the current segment.
    pub(crate) fn current(&self) -> u64 {
        self.segment.as_ref().map_or(0, |segment| segment.first.sequence)
    }

    /// Returns the mark of the current segment, so that it can be synced without the writer.
    pub(crate) fn mark(&self) -> Option<Arc<SyncMark>> {
        self.segment.as_ref().map(|segment| Arc::clone(&segment.mark))
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Returns the end of the records that are on disk.
    pub(crate) fn synced(&self) -> RingCursor {
        self.synced
    }

    /// Returns true if all written records are on disk or are covered by a running sync.
    pub(crate) fn is_covered(&self) -> bool {
        self.written == self.syncing.unwrap_or(self.synced)
    }

    /// Returns whether a segment was rolled since the last call.
    pub(crate) fn take_rolled(&mut self) -> bool {
        std::mem::take(&mut self.rolled)
    }

    /// Writes the ring's records up to `to`, and creates new segments as needed. No sync may be
    /// running if [`SegmentWriter::may_roll`] returns true.
    pub(crate) fn write(&mut self, ring: &Ring, to: RingCursor) -> Result<(), AuditError> {
        while self.written.position < to.position {
            let from = self.written.position;
            let bytes = to_usize((to.position - from).min(WRITE_BYTES_MAX));
            if self.lines.len() < bytes {
                self.lines.resize(bytes, 0);
            }
            let lines = &mut self.lines[..bytes];
            ring.read(from, lines);
            let Some(segment) = &mut self.segment else {
                unreachable!("an open trail has a segment")
            };
            let room = self.segment_bytes.saturating_sub(segment.length);
            let Some(bytes) = whole_lines(lines, room, segment.length == segment.header) else {
                self.roll()?;
                continue;
            };
            let lines = &lines[..bytes];
            let to_error = AuditError::file("write", segment.path.clone());
            segment.file.write_at(segment.length, lines).map_err(to_error)?;
            segment.length += bytes as u64;
            self.written.position += bytes as u64;
            if self.written.position == to.position {
                self.written = to;
            } else {
                let last = last_record(self.written, lines);
                (self.written.sequence, self.written.hash) = (last.sequence + 1, last.hash);
            }
        }
        Ok(())
    }

    /// Returns true if writing up to `to` may need a new segment.
    pub(crate) fn may_roll(&self, to: RingCursor) -> bool {
        let bytes = to.position - self.written.position;
        self.segment.as_ref().is_some_and(|segment| segment.length + bytes > self.segment_bytes)
    }

    fn roll(&mut self) -> Result<(), AuditError> {
        assert!(self.syncing.is_none(), "a sync of the segment is running");
        self.sync()?;
        self.restore_removed()?;
        self.replace_segment(self.written, &[])?;
        self.rolled = true;
        Ok(())
    }

    /// Syncs the written records. No other sync may be running.
    pub(crate) fn sync(&mut self) -> Result<(), AuditError> {
        match self.begin_sync() {
            Some(sync) => {
                let result = sync.run();
                self.end_sync(sync, result)
            }
            None => Ok(()),
        }
    }

    /// Begins a sync of the written records. Returns `None` if there is nothing to sync, or if the
    /// segment has failed and cannot be trusted.
    pub(crate) fn begin_sync(&mut self) -> Option<SegmentSync> {
        let segment = self.segment.as_ref()?;
        if self.is_syncing() || self.failed || self.is_covered() {
            return None;
        }
        self.syncing = Some(self.written);
        Some(SegmentSync {
            file: Arc::clone(&segment.file),
            path: segment.path.clone(),
            length: segment.length,
            end: self.written,
        })
    }

    /// Processes the result of a sync.
    pub(crate) fn end_sync(
        &mut self,
        sync: SegmentSync,
        result: io::Result<()>,
    ) -> Result<(), AuditError> {
        self.syncing = None;
        result.map_err(AuditError::file("sync", sync.path))?;
        self.synced = sync.end;
        if let Some(segment) = &mut self.segment {
            segment.synced = sync.length;
            segment.mark.raise(last_record(sync.end, &[]));
        }
        Ok(())
    }

    /// Marks the segment as failed, so that nothing more is written to it.
    pub(crate) fn abandon_segment(&mut self) {
        self.failed = true;
    }

    /// Recovers from a failure: creates a new segment with all records up to `to` that are not
    /// synced.
    pub(crate) fn replace_failed_segment(
        &mut self,
        ring: &Ring,
        to: RingCursor,
    ) -> Result<(), AuditError> {
        let is_missing = |segment: &&OpenSegment| {
            let opened = self.files.open(&segment.path, false);
            opened.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        // Then only the open file has the synced records.
        let (first, mut lines) = match self.segment.as_ref().filter(is_missing) {
            Some(segment) => (segment.first, segment.lines(segment.synced)?),
            None => (self.synced, Vec::new()),
        };
        let synced = lines.len();
        lines.resize(synced + to_usize(to.position - self.synced.position), 0);
        ring.read(self.synced.position, &mut lines[synced..]);
        self.replace_segment(first, &lines)?;
        (self.written, self.synced) = (to, to);
        Ok(())
    }

    /// Checks that the segment's file still exists. If it was removed, renamed or replaced, writes
    /// the segment again, since the open file still has all records. Then returns the sequence
    /// number of the segment's first record. No sync may be running.
    pub(crate) fn restore_removed(&mut self) -> Result<Option<u64>, AuditError> {
        let Some(segment) = self.segment.as_ref().filter(|_| !self.failed) else { return Ok(None) };
        match self.files.open(&segment.path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(AuditError::file("open", segment.path.clone())(error)),
            Ok(named) => {
                let to_error = |what| AuditError::file(what, segment.path.clone());
                let id = |file: &dyn SegmentFile| file.version().map(|version| version.id);
                if id(&*named).map_err(to_error("read"))?
                    == id(&*segment.file).map_err(to_error("read"))?
                {
                    return Ok(None);
                }
                // Keep the file that is now at this path, because it may be evidence.
                segment::damaged_path(&*self.files, &self.dir, segment.first.sequence)
                    .and_then(|kept| self.files.rename(&segment.path, &kept))
                    .map_err(to_error("rename"))?;
            }
        }
        let (first, lines) = (segment.first, segment.lines(segment.length)?);
        self.replace_segment(first, &lines)?;
        self.synced = self.written;
        let first = first.sequence;
        tracing::error!(
            first,
            "the current audit segment was removed or replaced, and was written again"
        );
        Ok(Some(first))
    }

    /// Creates a segment with these lines and syncs it. The file gets its final name only after the
    /// sync, so a segment exists either with its header and these records, or not at all.
    ///
    /// The new segment contains all records that the old one has after its last successful sync. So
    /// the old segment is truncated there. If the truncation fails, readers skip these records.
    fn replace_segment(&mut self, first: RingCursor, lines: &[u8]) -> Result<(), AuditError> {
        assert!(self.syncing.is_none(), "a sync is running");
        let unfinished = segment::unfinished_path(&self.dir, first.sequence);
        let segment = self.create_segment(&unfinished, first, lines).inspect_err(|_| {
            // Removes the incomplete file, since its space is needed. If that fails, the next start
            // removes it.
            let _ = self.files.remove(&unfinished);
        })?;
        if let Some(old) = self.segment.replace(segment)
            && let Err(error) = old.file.truncate(old.synced).and_then(|()| {
                // Otherwise a power cut could leave garbage where the unsynced records were.
                if self.failed { old.file.sync() } else { Ok(()) }
            })
        {
            tracing::warn!(%error, segment = %old.path.display(), "cannot free the unused space of an audit segment");
        }
        self.failed = false;
        Ok(())
    }

    fn create_segment(
        &self,
        unfinished: &Path,
        first: RingCursor,
        lines: &[u8],
    ) -> Result<OpenSegment, AuditError> {
        let dir = &self.dir;
        let path = segment::path(dir, first.sequence);
        let to_error = |what| AuditError::file(what, unfinished.to_owned());
        let header = segment::header(self.node, first.sequence, first.hash);
        let length = (header.len() + lines.len()) as u64;
        self.files.create_dir(dir).map_err(AuditError::file("create", dir.clone()))?;
        let file = self.files.create(unfinished).map_err(to_error("create"))?;
        file.allocate(self.segment_bytes.max(length)).map_err(to_error("allocate space for"))?;
        file.write_at(0, &header)
            .and_then(|()| file.write_at(header.len() as u64, lines))
            .map_err(to_error("write"))?;
        file.sync().map_err(to_error("sync"))?;
        let mark = SyncMark::create(&*self.files, dir, first.sequence, last_record(first, lines))
            .map_err(AuditError::file("write", sync_mark::path(dir)))?;
        self.files.rename(unfinished, &path).map_err(to_error("rename"))?;
        self.files.sync_dir(dir).map_err(AuditError::file("sync", dir.clone()))?;
        let header = header.len() as u64;
        Ok(OpenSegment { file, path, first, header, length, synced: length, mark: Arc::new(mark) })
    }

    /// Syncs the segment and frees its unused space.
    pub(crate) fn finish(&mut self) -> Result<(), AuditError> {
        self.sync()?;
        self.restore_removed()?;
        let Some(segment) = &self.segment else { return Ok(()) };
        // A mark that cannot be removed is still true.
        let _ = self.files.remove(&sync_mark::path(&self.dir));
        segment
            .file
            .truncate(segment.length)
            .map_err(AuditError::file("truncate", segment.path.clone()))
    }
}

/// Returns the last record of `lines`, which begin at `start`. Without lines, that is the record
/// before `start`.
fn last_record(start: RingCursor, lines: &[u8]) -> ChainHead {
    let count = memchr::memchr_iter(b'\n', lines).count() as u64;
    let last = lines.rsplit(|byte| *byte == b'\n').nth(1);
    ChainHead {
        sequence: start.sequence + count - 1,
        hash: last.map_or(start.hash, ChainHash::stated_in),
    }
}

/// Returns the total size of the complete lines that fit into `room` bytes, or `None` if none fits.
/// The first line of an empty segment always fits.
fn whole_lines(lines: &[u8], room: u64, is_empty: bool) -> Option<usize> {
    let room = usize::try_from(room).unwrap_or(usize::MAX).min(lines.len());
    let end = lines[..room].iter().rposition(|byte| *byte == b'\n');
    let first_end = || lines.iter().position(|byte| *byte == b'\n');
    end.or_else(|| is_empty.then(first_end).flatten()).map(|end| end + 1)
}

#[cfg(test)]
mod tests {
    use keyward_audit::testing::FaultyFiles;

    use super::*;

    #[test]
    fn a_replaced_segment_is_written_again_after_the_disk_has_failed() {
        let disk = FaultyFiles::new();
        let config = TrailConfig::new(PathBuf::from("/audit"), 1, "eu-west-1".parse().unwrap());
        let (ring, path) = (Ring::create(&disk, &config).unwrap(), segment::path(&config.dir, 1));
        let start = RingCursor { position: 0, sequence: 1, hash: ChainHash::default() };
        let (end, mut line) = (RingCursor { sequence: 2, ..start }, Vec::new());
        segment::line(&mut line, 1, 1, 0, b"}}");
        let mut writer =
            SegmentWriter::open(Arc::new(disk.clone()), &config, start, &line, end).unwrap();
        disk.put(&path, b"another file");
        disk.set_faults(|faults| faults.torn_writes = Some(10));
        writer.restore_removed().unwrap_err();
        writer.abandon_segment();
        disk.set_faults(|faults| faults.torn_writes = None);
        writer.replace_failed_segment(&ring, end).unwrap();
        writer.finish().unwrap();
        assert!(disk.content(&path).unwrap().ends_with(&line));
    }

    #[test]
    fn records_of_a_failed_write_and_later_ones_are_in_the_next_segment() {
        let disk = FaultyFiles::new();
        let files: Arc<dyn Files> = Arc::new(disk.clone());
        let region = "eu-west-1".parse().expect("a Region");
        let config = TrailConfig::new(PathBuf::from("/audit"), 1, region);
        let ring = Ring::create(&*files, &config).expect("a ring");
        let mut end = RingCursor { position: 0, sequence: 1, hash: ChainHash::default() };
        let mut writer = SegmentWriter::open(files, &config, end, &[], end).expect("a segment");
        let line = |sequence| {
            let mut line = Vec::new();
            segment::line(&mut line, sequence, 1, 0, b"}}");
            line
        };
        let put = |end: &mut RingCursor| {
            let line = line(end.sequence);
            ring.write(end.position, &line);
            end.position += line.len() as u64;
            end.sequence += 1;
            *end
        };
        writer.write(&ring, put(&mut end)).expect("written");
        disk.set_faults(|faults| faults.torn_writes = Some(10));
        writer.write(&ring, put(&mut end)).expect_err("torn");
        writer.abandon_segment();
        let to = put(&mut end);
        assert!(writer.begin_sync().is_none(), "a segment that failed is not synced again");
        writer.replace_failed_segment(&ring, to).expect_err("still torn");
        disk.set_faults(|faults| faults.torn_writes = None);
        writer.replace_failed_segment(&ring, to).expect("a segment");
        assert_eq!((writer.synced(), writer.is_covered()), (to, true));
        writer.write(&ring, put(&mut end)).expect("written");
        let sync = writer.begin_sync().expect("something to sync");
        assert!(writer.is_covered());
        writer.write(&ring, put(&mut end)).expect("written");
        assert!(!writer.is_covered(), "the sync under way does not cover it");
        writer.end_sync(sync, Ok(())).expect("synced");
        assert!(!writer.is_covered());
        writer.finish().expect("synced");
        let text = disk.content(&segment::path(&config.dir, 1)).expect("the segment");
        let whole =
            [segment::header(1, 1, end.hash), line(1), line(2), line(3), line(4), line(5)].concat();
        assert_eq!(text, whole);
    }
}
