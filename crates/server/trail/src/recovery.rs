//! Recovery at start-up: removes what a crash or a power cut left of unsynced records, reports
//! damage to synced ones, and finds the next sequence number.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::compress::Stream;
use keyward_audit::scan::{ScanItem, SegmentScanner};
use keyward_audit::{
    ChainHash, ChainHead, Damage, DamageKind, Files, SegmentFile, node_of, segment,
};
use keyward_model::NodeId;

use crate::error::AuditError;
use crate::ring::{self, RingCursor};
use crate::sync_mark;

/// The result of the recovery at start-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrailRecovery {
    /// The sequence number of the next record.
    pub next_sequence: u64,
    /// The chain hash of the last record in a segment.
    pub(crate) hash: ChainHash,
    /// Whether the last run did not close the trail. If the power failed, its unsynced records may
    /// be lost. They leave no gap: their sequence numbers are used again.
    pub crashed: bool,
    /// Number of records that were recovered from the ring, since no segment contained them yet.
    pub from_ring: u64,
    /// Number of existing segments.
    pub segments: usize,
    /// The bytes that were truncated from the last segment.
    pub truncated: Option<TruncatedRecord>,
    /// Damage to synced records of the last segment, which a crash does not cause. The records stay
    /// damaged or missing, unless the ring still has them.
    pub damaged: Vec<Damage>,
    /// The file to which data was moved: a last segment without readable records, or the lines
    /// after its last valid record.
    pub renamed_segment: Option<PathBuf>,
}

/// An incomplete record that was truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TruncatedRecord {
    /// The file.
    pub file: PathBuf,
    /// The new length of the file in bytes.
    pub offset: u64,
    /// Number of bytes that were truncated, without the zeros of unused space.
    pub bytes: u64,
}

/// Scans the last segment and truncates it after its last complete record.
pub(crate) fn recover(
    files: &dyn Files,
    dir: &Path,
    node: NodeId,
) -> Result<TrailRecovery, AuditError> {
    files.create_dir(dir).map_err(AuditError::file("create", dir.to_owned()))?;
    // This node's heads would vouch for the other node's records, whatever has happened to them.
    if let Some(other) = node_of(files, dir).ok().flatten().filter(|other| *other != node) {
        let why = format!(
            "it has the records of node {other}, but this is node {node}: move its files to another \
             directory, or change audit.directory"
        );
        return Err(AuditError::file("use", dir.to_owned())(io::Error::other(why)));
    }
    let names = files.list(dir).map_err(AuditError::file("list", dir.to_owned()))?;
    for name in names.iter().filter(|name| segment::is_unfinished(name)) {
        let path = dir.join(name);
        files.remove(&path).map_err(AuditError::file("remove", path.clone()))?;
    }
    let firsts = segment::first_sequences(&names);
    let mut recovery = TrailRecovery {
        next_sequence: 1,
        hash: ChainHash::default(),
        crashed: names.iter().any(|name| name == ring::FILE_NAME),
        from_ring: 0,
        segments: firsts.len(),
        truncated: None,
        damaged: Vec::new(),
        renamed_segment: None,
    };
    if let Some(first) = firsts.last() {
        let path = segment::path(dir, *first);
        let to_error = AuditError::file("read", path.clone());
        if names.iter().any(|name| path.ends_with(name)) {
            recover_last(files, dir, path, *first, &mut recovery).map_err(to_error)?;
        } else {
            recover_compressed(files, dir, *first, &mut recovery).map_err(to_error)?;
        }
    }
    Ok(recovery)
}

/// Finds the end of a compressed segment. It is the last one only if later ones were removed.
fn recover_compressed(
    files: &dyn Files,
    dir: &Path,
    first: u64,
    recovery: &mut TrailRecovery,
) -> io::Result<()> {
    let (path, file) = segment::open(files, dir, first)?;
    recovery.hash = segment::read_header(&*file)?.map(|header| header.previous).unwrap_or_default();
    let mut scanner = SegmentScanner::new(path, file, first, None);
    loop {
        match scanner.next(false)? {
            ScanItem::Record(_) => recovery.hash = ChainHash::stated_in(scanner.line()),
            ScanItem::Damage(damage) => recovery.damaged.push(damage),
            ScanItem::End => break,
        }
    }
    recovery.next_sequence = scanner.expected();
    Ok(())
}

fn recover_last(
    files: &dyn Files,
    dir: &Path,
    path: PathBuf,
    first: u64,
    recovery: &mut TrailRecovery,
) -> io::Result<()> {
    let file = files.open(&path, true)?;
    let mut scanner = SegmentScanner::new(path.clone(), Arc::clone(&file), first, None);
    recovery.hash = segment::read_header(&*file)?.map(|header| header.previous).unwrap_or_default();
    let crashed = recovery.crashed;
    let mark = sync_mark::read(files, dir, first).filter(|_| crashed);
    let maybe_unsynced = file.length()?.saturating_sub(ring::BYTES_MAX);
    let mut records_end = 0;
    let mut damaged = Vec::new();
    recovery.next_sequence = first;
    loop {
        match scanner.next(false)? {
            ScanItem::Record(_) => {
                recovery.next_sequence = scanner.expected();
                records_end = scanner.offset();
                recovery.hash = ChainHash::stated_in(scanner.line());
                recovery.damaged.append(&mut damaged);
            }
            ScanItem::Damage(damage) => {
                // A power failure can damage unsynced pages and keep later ones. The chain cannot
                // continue after such a hole.
                let is_zeros = damage.kind == DamageKind::Zeros;
                let has_hole = match mark {
                    Some(mark) if recovery.next_sequence > mark.sequence => damage.offset > 0,
                    Some(mark) => {
                        is_zeros
                            && recovery.damaged.is_empty()
                            && ring_reaches(files, dir, recovery, mark)?
                    }
                    None => crashed && is_zeros && damage.offset >= maybe_unsynced,
                };
                damaged.push(damage);
                if has_hole {
                    break;
                }
            }
            ScanItem::End => break,
        }
    }
    let after_records = recovery.next_sequence;
    if let Some(mark) = mark.filter(|mark| mark.sequence >= after_records) {
        let found = mark.sequence.saturating_add(1);
        let kind = DamageKind::Missing { expected: after_records, found };
        recovery.damaged.push(Damage { file: path.clone(), offset: records_end, kind });
        // New records must not take the numbers of lost ones. The gap keeps the loss visible.
        if !ring_reaches(files, dir, recovery, mark)? {
            (recovery.next_sequence, recovery.hash) = (found, mark.hash);
        }
    }
    // Damage after the last valid record comes from a crash, and is truncated. But without any
    // valid record, the header itself may be damaged. Then the file is renamed, and nothing is
    // deleted.
    let header_damaged = records_end == 0 && !damaged.is_empty();
    let data_end = data_end(&*file, records_end)?;
    if header_damaged && data_end > 0 {
        let renamed = segment::damaged_path(files, dir, first)?;
        files.rename(&path, &renamed)?;
        recovery.renamed_segment = Some(renamed);
        return Ok(());
    }
    if records_end == 0 {
        // The segment has a header and no record. The new segment replaces it under the same name.
        return Ok(());
    }
    // A crash leaves at most a part of a line. Whole lines may be evidence of tampering.
    if !damaged.is_empty() && data_end > records_end {
        let name = segment::damaged_path(files, dir, after_records)?;
        let mut copy = Stream { file: files.create(&name)?, offset: 0 };
        let rest = Stream { file: Arc::clone(&file), offset: records_end };
        io::copy(&mut rest.take(data_end - records_end), &mut copy)
            .and_then(|_| copy.file.sync())
            // The next start tries again, under a new name.
            .inspect_err(|_| drop(files.remove(&name)))?;
        files.sync_dir(dir)?;
        recovery.renamed_segment = Some(name);
    }
    if data_end > records_end {
        let bytes = data_end - records_end;
        recovery.truncated = Some(TruncatedRecord { file: path, offset: records_end, bytes });
    }
    // This also frees the space that was allocated for further records.
    file.truncate(records_end)?;
    // If the ring still exists, the last run did not close the trail, and one of its syncs may have
    // failed. After a failed sync, the system may treat pages as clean that are not on disk, and
    // another sync would skip them. So the records that were possibly not synced are written again.
    if crashed {
        rewrite(&*file, records_end.saturating_sub(ring::BYTES_MAX), records_end)?;
    }
    file.sync()?;
    Ok(())
}

/// Returns whether the ring has all records from the next one up to `mark`.
fn ring_reaches(
    files: &dyn Files,
    dir: &Path,
    recovery: &TrailRecovery,
    mark: ChainHead,
) -> io::Result<bool> {
    let start = RingCursor { position: 0, sequence: recovery.next_sequence, hash: recovery.hash };
    let mut lines = ring::recover_lines(files, dir, start.sequence)?;
    Ok(ring::retain_chained(&mut lines, start).sequence > mark.sequence)
}

/// Writes the bytes between two offsets again, unchanged.
fn rewrite(file: &dyn SegmentFile, from: u64, to: u64) -> io::Result<()> {
    let mut buffer = vec![0; 256 * 1024];
    let mut at = from;
    while at < to {
        let wanted = usize::try_from(to - at).unwrap_or(usize::MAX).min(buffer.len());
        let read = file.read_at(at, &mut buffer[..wanted])?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(at, &buffer[..read])?;
        at += read as u64;
    }
    Ok(())
}

/// Returns the offset after the last nonzero byte at or after `from`.
fn data_end(file: &dyn SegmentFile, from: u64) -> io::Result<u64> {
    let mut buffer = vec![0; 256 * 1024];
    let (mut at, mut end) = (from, from);
    loop {
        let read = file.read_at(at, &mut buffer)?;
        if read == 0 {
            return Ok(end);
        }
        if let Some(last) = buffer[..read].iter().rposition(|byte| *byte != 0) {
            end = at + last as u64 + 1;
        }
        at += read as u64;
    }
}
