//! A scanner that reads one segment record by record, and detects damaged and missing records.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::Damage;
use crate::files::SegmentFile;
use crate::read::Bookmark;
use crate::segment::{DamageKind, LineItem, LineReader, check_line, parse_header};

/// A result of [`SegmentScanner::next`].
#[derive(Debug)]
pub enum ScanItem {
    /// A record with this sequence number. [`SegmentScanner::line`] returns its line.
    Record(u64),
    /// Damage. Scanning continues after it. Consecutive damaged lines are reported once.
    Damage(Damage),
    /// The end. In a growing segment, more records may follow later.
    End,
}

/// A scanner of one segment.
pub struct SegmentScanner {
    path: PathBuf,
    lines: LineReader,
    /// The expected sequence number of the next record.
    expected: u64,
    /// The first sequence number of the next segment, if there is one. Records from this number on
    /// are ignored here. After a failure, the next segment repeats the records that may not be on
    /// disk, so this segment may still contain them too.
    next_segment: Option<u64>,
    /// Whether damage was reported and no valid record has followed yet.
    damage_reported: bool,
    /// A valid record that follows missing ones, and is returned after the damage report.
    pending_record: Option<u64>,
}

impl SegmentScanner {
    /// Creates a scanner that starts at the beginning of the segment. `next_segment` is the first
    /// sequence number of the next segment, if there is one.
    pub fn new(
        path: PathBuf,
        file: Arc<dyn SegmentFile>,
        first: u64,
        next_segment: Option<u64>,
    ) -> Self {
        let lines = LineReader::new(file, 0);
        Self {
            path,
            lines,
            expected: first,
            next_segment,
            damage_reported: false,
            pending_record: None,
        }
    }

    /// Returns the path of the segment's file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the open file.
    pub fn file(&self) -> Arc<dyn SegmentFile> {
        self.lines.file()
    }

    /// Returns the line of the last record, without its line break.
    pub fn line(&self) -> &[u8] {
        self.lines.line()
    }

    /// Returns where the last record's line begins, in bytes from the start of the file.
    pub(crate) fn line_offset(&self) -> u64 {
        self.lines.line_offset()
    }

    /// Returns the current position, in bytes from the start of the file.
    pub fn offset(&self) -> u64 {
        self.lines.offset()
    }

    /// Returns the expected sequence number of the next record.
    pub fn expected(&self) -> u64 {
        self.expected
    }

    /// Returns the place of the next record, unless the scanner is in damaged data.
    pub(crate) fn bookmark(&self) -> Option<Bookmark> {
        (!self.damage_reported).then(|| Bookmark { sequence: self.expected, offset: self.offset() })
    }

    /// Continues at a bookmark of this segment.
    pub(crate) fn go_to(&mut self, Bookmark { sequence, offset }: Bookmark) {
        (self.lines, self.expected) = (LineReader::new(self.file(), offset), sequence);
    }

    /// Continues in a reopened file. After a failure, another file with the same records at the
    /// same positions may have replaced the old one.
    pub(crate) fn replace_file(&mut self, file: Arc<dyn SegmentFile>) {
        self.lines.replace_file(file);
    }

    /// Sets the first sequence number of the next segment, which exists now.
    pub(crate) fn set_next_segment(&mut self, next_segment: u64) {
        self.next_segment = Some(next_segment);
    }

    /// Returns the next item. In a `growing` segment, zeros mean that the end is reached for now.
    pub fn next(&mut self, growing: bool) -> io::Result<ScanItem> {
        loop {
            if let Some(found) = self.pending_record.take() {
                return Ok(self.record_item(found));
            }
            if self.next_segment.is_some_and(|next| self.expected >= next) {
                return Ok(ScanItem::End);
            }
            let kind = match self.lines.next(growing)? {
                LineItem::Line if self.lines.line_offset() == 0 => {
                    let header = parse_header(self.lines.line());
                    if header.is_some_and(|header| header.first_sequence == self.expected) {
                        continue;
                    }
                    DamageKind::Header
                }
                LineItem::Line => match self.check_current_line(growing)? {
                    Ok(found) if found == self.expected => return Ok(self.record_item(found)),
                    Ok(found) if found < self.expected => {
                        DamageKind::Order { expected: self.expected, found }
                    }
                    Ok(found) => match self.report_missing(found) {
                        Some(item) => return Ok(item),
                        None => continue,
                    },
                    Err(kind) => kind,
                },
                LineItem::TooLong => DamageKind::TooLong,
                LineItem::Zeros => DamageKind::Zeros,
                LineItem::End => match self.next_segment {
                    Some(next) => match self.report_missing(next) {
                        Some(item) => return Ok(item),
                        None => continue,
                    },
                    None => return Ok(ScanItem::End),
                },
            };
            if !std::mem::replace(&mut self.damage_reported, true) {
                return Ok(ScanItem::Damage(self.damage(kind)));
            }
        }
    }

    fn record_item(&mut self, found: u64) -> ScanItem {
        self.expected = found.saturating_add(1);
        self.damage_reported = false;
        ScanItem::Record(found)
    }

    fn damage(&self, kind: DamageKind) -> Damage {
        Damage { file: self.path.clone(), offset: self.lines.line_offset(), kind }
    }

    /// Handles missing records between the expected one and `found`. Reports them, unless damage
    /// was reported just before: then the missing records are the damaged ones.
    fn report_missing(&mut self, found: u64) -> Option<ScanItem> {
        let expected = std::mem::replace(&mut self.expected, found);
        if self.next_segment.is_none_or(|next| found < next) {
            self.pending_record = Some(found);
        }
        let already_reported = std::mem::replace(&mut self.damage_reported, true);
        (!already_reported)
            .then(|| ScanItem::Damage(self.damage(DamageKind::Missing { expected, found })))
    }

    /// Checks the current line and returns its sequence number. A line with a wrong checksum may
    /// have been read while it was being written, so it is read a second time.
    fn check_current_line(&mut self, growing: bool) -> io::Result<Result<u64, DamageKind>> {
        let checked = check_line(self.lines.line());
        if checked.is_ok() {
            return Ok(checked);
        }
        self.lines.rewind();
        match self.lines.next(growing)? {
            LineItem::Line => Ok(check_line(self.lines.line())),
            _ => Ok(checked),
        }
    }
}
