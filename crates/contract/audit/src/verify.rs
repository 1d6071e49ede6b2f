//! Verification of a trail against the heads that its node has committed.
//!
//! It uses the same scanner as queries do. So it checks exactly the records that a query shows.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use keyward_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::chain::{ChainHash, ChainHead};
use crate::compress::Stream;
use crate::error::ReadError;
use crate::files::Files;
use crate::read::{list, segments};
use crate::scan::{ScanItem, SegmentScanner};
use crate::{ring, segment};

/// The most findings that a verification lists.
const FINDINGS_MAX: usize = 100;

/// What a node has committed about its trail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CommittedHeads {
    /// The oldest record that must exist. Zero if the node has committed nothing.
    pub first: u64,
    /// The heads, in the order of their commits.
    pub heads: Vec<ChainHead>,
}

/// Evidence that a trail was changed or damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    /// The file or directory.
    pub file: PathBuf,
    /// The position in the decompressed file, in bytes.
    pub offset: u64,
    /// The first record that may be affected.
    pub sequence: u64,
    /// What is wrong.
    pub problem: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, offset, sequence, problem } = self;
        write!(f, "{}, byte {offset}, record {sequence}: {problem}", file.display())
    }
}

/// The progress and the result of a verification. It can continue in another request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Verification {
    /// Whether the whole trail was read.
    pub done: bool,
    /// The first findings.
    pub findings: Vec<Finding>,
    /// The number of further findings.
    pub omitted_findings: u64,
    /// The head before the oldest record.
    pub start: Option<ChainHead>,
    /// The newest record that was read.
    pub last: ChainHead,
    /// The newest record that matches a committed head.
    pub covered: u64,
    /// The number of records of an earlier version, which are not chained.
    pub unchained: u64,
    /// The oldest record that must exist, from [`CommittedHeads::first`].
    required: u64,
    /// The heads that are not checked yet, the lowest last. The flag is false if the node had
    /// already committed that sequence number. Such a head proves nothing about earlier records.
    pending: Vec<(ChainHead, bool)>,
    /// The file, offset and sequence number of the first record after `covered`.
    uncovered: Option<(PathBuf, u64, u64)>,
    /// Whether the previous head did not match. Then later ones cannot match either.
    diverged: bool,
    next_segment: u64,
}

impl Verification {
    /// Begins a verification.
    #[must_use]
    pub fn new(committed: &CommittedHeads) -> Self {
        let (mut pending, mut highest) = (Vec::new(), 0);
        for head in &committed.heads {
            pending.push((*head, head.sequence > highest));
            highest = highest.max(head.sequence);
        }
        pending.sort_by_key(|(head, _)| head.sequence);
        pending.reverse();
        let required = if pending.is_empty() { u64::MAX } else { committed.first };
        Self { required, pending, ..Self::default() }
    }

    /// Checks a whole directory. Blocks on the disk.
    pub fn run(mut self, files: &dyn Files, dir: &Path) -> Result<Self, ReadError> {
        self.advance(files, dir, &|| 0, &|| true).map(|()| self)
    }

    /// Checks the end of a trail, from the segment that has the record `from`. Blocks on the disk.
    pub fn of_end(
        files: &dyn Files,
        dir: &Path,
        from: u64,
        heads: Vec<ChainHead>,
    ) -> Result<Self, ReadError> {
        let first = list(files, dir)?.into_iter().rfind(|first| *first <= from).unwrap_or(from);
        Self { next_segment: first, ..Self::new(&CommittedHeads { first, heads }) }.run(files, dir)
    }

    /// Checks one segment, and further ones while `goes_on` returns true. `removed_before` returns
    /// how far the running node has applied its retention by now.
    pub fn advance(
        &mut self,
        files: &dyn Files,
        dir: &Path,
        removed_before: &dyn Fn() -> u64,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), ReadError> {
        let (mut end, from) = ((dir.to_owned(), 0), self.next_segment);
        if from == 0 {
            let names = files.list(dir).map_err(ReadError::file("list", dir.to_owned()))?;
            for name in names.iter().filter(|name| segment::is_lookalike(name)) {
                self.report(&dir.join(name), 0, "no node writes a file of this name".to_owned());
            }
        }
        for (first, next) in segments(files, dir)?.into_iter().filter(|(first, _)| *first >= from) {
            let opened = segment::open(files, dir, first);
            self.required = self.required.max(removed_before());
            end = (segment::path(dir, first), 0);
            let checked = opened.and_then(|(path, file)| {
                let mut scanner = SegmentScanner::new(path.clone(), file, first, next);
                let checked = self.check_segment(files, dir, &mut scanner, next);
                end = (path, scanner.offset());
                checked
            });
            match checked {
                // The next segment reports the gap, unless retention explains it.
                Err(_) if !list(files, dir)?.contains(&first) => {}
                Err(error) => self.report(&end.0, end.1, format!("cannot read the file: {error}")),
                Ok(()) => {}
            }
            if let Some(next) = next.filter(|_| !goes_on()) {
                self.next_segment = next;
                return Ok(());
            }
        }
        if let Some((ChainHead { sequence, .. }, _)) = self.pending.first() {
            let problem = format!("the trail ends here, but the node committed record {sequence}");
            self.report(&end.0, end.1, problem);
        }
        self.done = true;
        Ok(())
    }

    /// Reports records that the running node has not written. `next` is its next sequence number.
    pub fn check_end(&mut self, dir: &Path, next: u64) {
        if self.last.sequence >= next {
            let problem =
                format!("the node has not written records {next} to {}", self.last.sequence);
            self.add(Finding { file: dir.to_owned(), offset: 0, sequence: next, problem });
        }
    }

    fn check_segment(
        &mut self,
        files: &dyn Files,
        dir: &Path,
        scanner: &mut SegmentScanner,
        next: Option<u64>,
    ) -> io::Result<()> {
        let sequence = scanner.expected().saturating_sub(1);
        // The scanner reports a damaged header.
        let header = segment::read_header(&*scanner.file())?;
        let before = ChainHead { sequence, hash: header.map_or(self.last.hash, |h| h.previous) };
        let is_next = self.start.is_some() && sequence == self.last.sequence;
        // Retention can remove the segments that were checked so far.
        let is_oldest =
            || list(files, dir).is_ok_and(|all| all.iter().all(|first| *first > sequence));
        if is_next && before != self.last {
            self.report(scanner.path(), 0, "the header does not continue the chain".to_owned());
        } else if !is_next && sequence < self.required && (self.start.is_none() || is_oldest()) {
            (self.start, self.unchained) = (Some(before), 0);
        } else if !is_next {
            if sequence >= self.required {
                self.last.sequence = self.last.sequence.max(self.required.saturating_sub(1));
            }
            let problem = format!("records up to {sequence} are missing, and not due to retention");
            self.report(scanner.path(), 0, problem);
        }
        self.start.get_or_insert(before);
        self.reach(before, scanner.path());
        self.check_records(scanner)?;
        match next {
            Some(next) if has_surplus(files, dir, scanner, next)? => {
                let problem = "the segment has data after its last record".to_owned();
                self.report(scanner.path(), scanner.offset(), problem);
            }
            Some(_) => {}
            // Committed records must be in a segment. A copy in the ring does not count.
            None if !self.pending.is_empty() => {}
            None => {
                if let Some(mut ring) = ring::scan(files, dir, scanner.expected())? {
                    self.check_records(&mut ring)?;
                }
            }
        }
        Ok(())
    }

    fn check_records(&mut self, scanner: &mut SegmentScanner) -> io::Result<()> {
        loop {
            match scanner.next(false)? {
                ScanItem::Record(sequence) => self.check_record(sequence, scanner),
                ScanItem::Damage(found) => {
                    self.report(&found.file, found.offset, found.kind.to_string());
                }
                ScanItem::End => return Ok(()),
            }
        }
    }

    fn check_record(&mut self, sequence: u64, scanner: &SegmentScanner) {
        let (line, file, offset) = (scanner.line(), scanner.path(), scanner.line_offset());
        let followed = self.last.hash.follow(line);
        let hash = followed.unwrap_or_else(|| ChainHash::stated_in(line));
        let is_chained = hash != ChainHash::default();
        // After a gap, which the scanner has reported, the previous hash is unknown.
        if followed.is_none() && sequence == self.last.sequence.saturating_add(1) {
            let problem = match is_chained {
                true => "the record does not match its chain hash",
                false => "the record is not chained, but the previous one is",
            };
            self.report(file, offset, problem.to_owned());
        }
        self.unchained = self.unchained.saturating_add(u64::from(!is_chained));
        self.uncovered.get_or_insert_with(|| (file.to_owned(), offset, sequence));
        self.reach(ChainHead { sequence, hash }, file);
    }

    /// Advances to a record, and compares it with the committed heads.
    fn reach(&mut self, found: ChainHead, file: &Path) {
        self.last = found;
        let last = found.sequence;
        while let Some((head, extends)) = self.pending.pop_if(|(head, _)| head.sequence <= last) {
            if head == found && extends {
                (self.covered, self.uncovered, self.diverged) = (last, None, false);
            } else if head != found && head.sequence == last && !self.diverged {
                self.diverged = true;
                let (file, offset, sequence) =
                    self.uncovered.clone().unwrap_or_else(|| (file.to_owned(), 0, last));
                let problem = format!(
                    "the chain was rewritten: records {sequence} to {last} do not match the \
                     committed head"
                );
                self.add(Finding { file, offset, sequence, problem });
            }
        }
    }

    /// Adds a finding about the next record.
    fn report(&mut self, file: &Path, offset: u64, problem: String) {
        let sequence = self.last.sequence.saturating_add(1);
        self.add(Finding { file: file.to_owned(), offset, sequence, problem });
    }

    fn add(&mut self, finding: Finding) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        } else {
            self.omitted_findings = self.omitted_findings.saturating_add(1);
        }
    }
}

/// Returns true if a closed segment has data after its last record, which other programs would
/// read. A disk failure can leave a partial copy of the next segment's first records there.
fn has_surplus(
    files: &dyn Files,
    dir: &Path,
    scanner: &SegmentScanner,
    next: u64,
) -> io::Result<bool> {
    let mut surplus = BufReader::new(Stream { file: scanner.file(), offset: scanner.offset() });
    if surplus.fill_buf()?.is_empty() {
        return Ok(false);
    }
    let mut records =
        BufReader::new(Stream { file: segment::open(files, dir, next)?.1, offset: 0 });
    records.skip_until(b'\n')?;
    let mut records = records.bytes();
    for byte in surplus.bytes() {
        if ![Some(0), records.next().transpose()?].contains(&Some(byte?)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the segment with this head is intact, and matches the head.
pub fn has_head(files: &dyn Files, dir: &Path, head: ChainHead) -> Result<bool, ReadError> {
    let first = list(files, dir)?.into_iter().rfind(|first| *first <= head.sequence);
    let Some(first) = first else { return Ok(false) };
    let committed = CommittedHeads { first, heads: vec![head] };
    let mut check = Verification { next_segment: first, ..Verification::new(&committed) };
    check.advance(files, dir, &|| 0, &|| false)?;
    Ok(check.covered == head.sequence && check.findings.is_empty())
}

/// Returns the node that the newest intact header in a directory names. Blocks on the disk.
pub fn node_of(files: &dyn Files, dir: &Path) -> Result<Option<NodeId>, ReadError> {
    let header = |first| segment::read_header(&*segment::open(files, dir, first).ok()?.1).ok()?;
    Ok(list(files, dir)?.into_iter().rev().find_map(header).map(|header| header.node_id))
}
