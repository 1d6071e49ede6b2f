//! The format of a segment: its name, its header, its lines, and how lines are read back.
//!
//! ```text
//! {"keywardAuditSegment":{"crc32":"...","version":2,"nodeId":1,"firstSequence":42,"previous":"..."}}
//! {"additionalEventData":{"keyward":{"crc32":"...","sequence":42,"nodeId":1,"chain":"..."}},...}
//! {"additionalEventData":{"keyward":{"crc32":"...","sequence":43,"nodeId":1,"chain":"..."}},...}
//! ```
//!
//! Every line contains the CRC-32 (ISO-HDLC, as in gzip) of all bytes after the checksum's closing
//! quote, without the line break. The checksum detects a damaged disk, and the chain hash detects
//! tampering (`chain.rs`). Version 1 has neither `previous` nor `chain`.

use std::io::{self, BufRead};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_model::NodeId;
use serde::Deserialize;

use crate::chain::{BEFORE_HASH, BodyHash, ChainHash, HASH_DIGITS};
use crate::compress::CompressedFile;
use crate::files::{Files, SegmentFile};
use crate::json;
use crate::record::RECORD_BYTES_MAX;

/// The version of lines and header.
const VERSION: u64 = 2;

const PREFIX: &str = "audit-";
const SUFFIX: &str = ".jsonl";
/// Further suffix of a compressed segment.
const COMPRESSED: &str = ".gz";
/// Number of digits of the sequence number in a file name: as many as the largest number has.
const NAME_DIGITS: usize = 20;
/// Suffix of a segment's name while the segment is being created.
const UNFINISHED: &str = ".new";
/// Suffix of a file with data that was moved out of the trail.
const DAMAGED: &str = ".damaged";

const HEADER_START: &[u8] = b"{\"keywardAuditSegment\":{\"crc32\":\"";
const LINE_START: &[u8] = b"{\"additionalEventData\":{\"keyward\":{\"crc32\":\"";
const CRC_DIGITS: usize = 8;
const BEFORE_SEQUENCE: &[u8] = b"\",\"sequence\":";
const BEFORE_NODE: &[u8] = b",\"nodeId\":";
/// Number of digits of the largest sequence number or node id.
const NUMBER_DIGITS: usize = 20;
/// Maximum number of bytes in a line before the record's body.
pub const BEFORE_BODY_BYTES: usize = LINE_START.len()
    + CRC_DIGITS
    + BEFORE_SEQUENCE.len()
    + NUMBER_DIGITS
    + BEFORE_NODE.len()
    + NUMBER_DIGITS
    + CHAIN_BYTES;
/// Size of the member with the chain hash.
const CHAIN_BYTES: usize = BEFORE_HASH.len() + HASH_DIGITS + 1;
/// Where the checksum's digits end in a line.
pub(crate) const NUMBERS_OFFSET: usize = LINE_START.len() + CRC_DIGITS;
/// Maximum size of a header in bytes.
const HEADER_BYTES_MAX: usize = 256;

/// Returns the path of the segment whose first record has the sequence number `first`.
pub fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{first:0NAME_DIGITS$}{SUFFIX}"))
}

/// Returns the path that a segment has once it is compressed.
pub fn compressed_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{first:0NAME_DIGITS$}{SUFFIX}{COMPRESSED}"))
}

/// Opens a segment for reading, whether it is compressed or not. Returns its path too.
pub fn open(
    files: &dyn Files,
    dir: &Path,
    first: u64,
) -> io::Result<(PathBuf, Arc<dyn SegmentFile>)> {
    let path = path(dir, first);
    match files.open(&path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let path = compressed_path(dir, first);
            let file = files.open(&path, false)?;
            Ok((path, Arc::new(CompressedFile::new(file))))
        }
        opened => Ok((path, opened?)),
    }
}

/// Returns the path that the segment with the first sequence number `first` has while it is being
/// created.
pub fn unfinished_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{first:0NAME_DIGITS$}{SUFFIX}{UNFINISHED}"))
}

/// Returns an unused path for data that is moved out of the trail at the record `first`.
pub fn damaged_path(files: &dyn Files, dir: &Path, first: u64) -> io::Result<PathBuf> {
    let (names, mut name) = (files.list(dir)?, format!("{PREFIX}{first:0NAME_DIGITS$}{SUFFIX}"));
    let start = name.len();
    name.push_str(DAMAGED);
    for number in 2.. {
        if !names.contains(&name) {
            break;
        }
        name.replace_range(start.., &format!(".{number}{DAMAGED}"));
    }
    Ok(dir.join(name))
}

/// Returns true for the file names of [`unfinished_path`].
pub fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED).is_some_and(|name| first_in_name(name).is_some())
}

/// Returns true for a name that log shippers take for a segment's, but that no segment has.
pub(crate) fn is_lookalike(name: &str) -> bool {
    let name = name.trim_suffix(COMPRESSED);
    name.ends_with(SUFFIX) && first_in_name(name).is_none()
}

/// Returns the first sequence number from the name of a segment that is not compressed.
pub fn first_in_name(name: &str) -> Option<u64> {
    let digits = name.strip_circumfix(PREFIX, SUFFIX)?;
    let is_number = digits.len() == NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().ok())?.filter(|first| *first > 0)
}

/// Returns the first sequence numbers of all segments among the file names, in ascending order.
pub fn first_sequences(names: &[String]) -> Vec<u64> {
    let names = names.iter().map(|name| name.trim_suffix(COMPRESSED));
    let mut firsts: Vec<u64> = names.filter_map(first_in_name).collect();
    firsts.sort_unstable();
    firsts.dedup();
    firsts
}

/// Writes the checksum of the line that begins at `start` with `opening`, and appends the line
/// break.
fn finish_line(out: &mut Vec<u8>, start: usize, opening: &[u8]) {
    let at = start + opening.len();
    let crc = crc32fast::hash(&out[at + CRC_DIGITS + 1..]);
    out[at..at + CRC_DIGITS].copy_from_slice(&json::hex_u32(crc));
    out.push(b'\n');
}

/// Returns a segment's first line.
pub fn header(node: NodeId, first: u64, previous: ChainHash) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES_MAX);
    out.extend_from_slice(HEADER_START);
    out.extend_from_slice(&[b'0'; CRC_DIGITS]);
    out.extend_from_slice(b"\",\"version\":");
    json::uint(&mut out, VERSION);
    out.extend_from_slice(b",\"nodeId\":");
    json::uint(&mut out, node);
    out.extend_from_slice(b",\"firstSequence\":");
    json::uint(&mut out, first);
    json::member(&mut out, "previous", &previous.to_string());
    out.extend_from_slice(b"}}");
    finish_line(&mut out, 0, HEADER_START);
    out
}

/// Turns a record's body into a line in place: adds the checksum, the sequence number, the node's id
/// and the chain hash in front of the body, and the event's id after it. The body begins
/// [`BEFORE_BODY_BYTES`] after the start of the buffer. Returns where the line starts in the
/// buffer, and its chain hash.
pub fn frame(
    buffer: &mut Vec<u8>,
    body: BodyHash,
    sequence: u64,
    previous: ChainHash,
    node: NodeId,
    boot: u64,
) -> (usize, ChainHash) {
    let body_end = buffer.len();
    let mut start = BEFORE_BODY_BYTES;
    let mut prepend = |bytes: &[u8]| {
        start -= bytes.len();
        buffer[start..start + bytes.len()].copy_from_slice(bytes);
    };
    prepend(b"\"");
    prepend(&[b'0'; HASH_DIGITS]);
    prepend(BEFORE_HASH);
    prepend(json::Digits::new(node).bytes());
    prepend(BEFORE_NODE);
    prepend(json::Digits::new(sequence).bytes());
    prepend(BEFORE_SEQUENCE);
    prepend(&[b'0'; CRC_DIGITS]);
    prepend(LINE_START);
    json::name(buffer, "eventID");
    json::uuid(buffer, &event_id(boot, sequence));
    buffer.push(b'}');
    let numbers = &buffer[start + NUMBERS_OFFSET..BEFORE_BODY_BYTES - CHAIN_BYTES];
    let hash = body.link(&buffer[body_end..], numbers, previous);
    buffer[BEFORE_BODY_BYTES - 1 - HASH_DIGITS..][..HASH_DIGITS].copy_from_slice(&hash.digits());
    finish_line(buffer, start, LINE_START);
    (start, hash)
}

/// Appends the line for a body in another buffer.
pub fn line(out: &mut Vec<u8>, sequence: u64, node: NodeId, boot: u64, body: &[u8]) {
    let mut buffer = vec![0; BEFORE_BODY_BYTES];
    buffer.extend_from_slice(body);
    let (start, _) =
        frame(&mut buffer, BodyHash::new(body), sequence, ChainHash::default(), node, boot);
    out.extend_from_slice(&buffer[start..]);
}

/// Returns an event's id, which is unique without drawing random bytes for each record. It is a
/// UUID of version 8 (RFC 9562, section 5.8): 60 bits of the sequence number, and 62 random bits
/// that were drawn when the trail was opened.
pub fn event_id(boot: u64, sequence: u64) -> [u8; 16] {
    let mut id = [0; 16];
    let sequence = (sequence >> 12) << 16 | 0x8000 | sequence & 0xfff;
    id[..8].copy_from_slice(&sequence.to_be_bytes());
    id[8..].copy_from_slice(&(1 << 63 | boot >> 2).to_be_bytes());
    id
}

/// A kind of damage in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DamageKind {
    /// The line does not begin like a record.
    #[error("not a record of this version")]
    Format,
    /// The checksum does not match.
    #[error("the checksum does not match: bytes were changed")]
    Checksum,
    /// The line is longer than any record.
    #[error("longer than any record")]
    TooLong,
    /// There are zeros before further records.
    #[error("zeros before further records")]
    Zeros,
    /// The segment's first line is not a header of this version.
    #[error("the segment's header is damaged, or of a later version")]
    Header,
    /// Records are missing.
    #[error("records are missing: expected {expected}, found {found}")]
    Missing {
        /// The expected sequence number.
        expected: u64,
        /// The sequence number that was found.
        found: u64,
    },
    /// A sequence number occurs again, or is too small.
    #[error("out of order: expected {expected}, found {found}")]
    Order {
        /// The expected sequence number.
        expected: u64,
        /// The sequence number that was found.
        found: u64,
    },
}

/// Checks the format and the checksum of a line that begins with `opening`. Returns the part after
/// the checksum.
fn check_crc<'a>(line: &'a [u8], opening: &[u8]) -> Result<&'a [u8], DamageKind> {
    let rest = line.strip_prefix(opening).ok_or(DamageKind::Format)?;
    let (digits, rest) = rest.split_at_checked(CRC_DIGITS).ok_or(DamageKind::Format)?;
    if rest.is_empty() {
        return Err(DamageKind::Format);
    }
    if digits == json::hex_u32(crc32fast::hash(&rest[1..])) && rest[0] == b'"' {
        Ok(rest)
    } else {
        Err(DamageKind::Checksum)
    }
}

/// Checks a record's line, which is given without its line break, and returns its sequence number.
pub(crate) fn check_line(line: &[u8]) -> Result<u64, DamageKind> {
    sequence_in(check_crc(line, LINE_START)?).ok_or(DamageKind::Format)
}

/// Returns the sequence number in a line without checking the line.
pub(crate) fn sequence_of(line: &[u8]) -> Option<u64> {
    sequence_in(line.strip_prefix(LINE_START)?.get(CRC_DIGITS..)?)
}

/// Returns the sequence number from the part of a line after the checksum.
fn sequence_in(rest: &[u8]) -> Option<u64> {
    let rest = rest.strip_prefix(BEFORE_SEQUENCE)?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()
}

/// Returns the position of the first `byte`. (This uses the standard library's search, which
/// compares many bytes at once.)
fn find(byte: u8, bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    let at = rest.skip_until(byte).ok()?.checked_sub(1)?;
    (bytes[at] == byte).then_some(at)
}

/// Returns the position of the first line break or zero.
fn find_end(bytes: &[u8]) -> Option<usize> {
    let end = find(b'\n', bytes);
    find(0, &bytes[..end.unwrap_or(bytes.len())]).or(end)
}

/// Returns the first complete line, without its line break, and the bytes after it.
pub(crate) fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    find(b'\n', bytes).map(|end| (&bytes[..end], &bytes[end + 1..]))
}

/// The first line of a segment.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SegmentHeader {
    #[serde(rename = "crc32")]
    _crc32: serde::de::IgnoredAny,
    version: u64,
    pub(crate) node_id: NodeId,
    pub(crate) first_sequence: u64,
    /// The chain hash of the record before the segment.
    #[serde(default)]
    pub previous: ChainHash,
}

/// Parses a header of this version or of an earlier one.
pub(crate) fn parse_header(line: &[u8]) -> Option<SegmentHeader> {
    check_crc(line, HEADER_START).ok().filter(|_| line.len() < HEADER_BYTES_MAX)?;
    let members = line[find(b':', line)? + 1..].strip_suffix(b"}")?;
    let header: SegmentHeader = serde_json::from_slice(members).ok()?;
    (1..=VERSION).contains(&header.version).then_some(header)
}

/// Reads the header of a segment. Returns `None` if it is damaged.
pub fn read_header(file: &dyn SegmentFile) -> io::Result<Option<SegmentHeader>> {
    let mut bytes = [0; HEADER_BYTES_MAX];
    let read = file.read_at(0, &mut bytes)?;
    Ok(split_line(&bytes[..read]).and_then(|(line, _)| parse_header(line)))
}

/// A result of [`LineReader::next`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LineItem {
    /// A complete line: see [`LineReader::line`].
    Line,
    /// A line that is too long for a record. It was skipped up to its line break.
    TooLong,
    /// Zeros before further data. They were skipped.
    Zeros,
    /// The end of the file, or of the written data. There may be an incomplete line, and more data
    /// may follow later.
    End,
}

/// Reads a file line by line through a buffer.
pub(crate) struct LineReader {
    file: Arc<dyn SegmentFile>,
    buffer: Vec<u8>,
    /// The part of the buffer that was read but not returned yet.
    buffered: Range<usize>,
    /// The file offset of that part.
    offset: u64,
    line: Range<usize>,
    line_offset: u64,
}

/// Size of a single read in bytes.
const READ_BYTES: usize = 256 * 1024;

impl LineReader {
    pub(crate) fn new(file: Arc<dyn SegmentFile>, offset: u64) -> Self {
        Self { file, buffer: Vec::new(), buffered: 0..0, offset, line: 0..0, line_offset: offset }
    }

    pub(crate) fn file(&self) -> Arc<dyn SegmentFile> {
        Arc::clone(&self.file)
    }

    /// Returns the last line, without its line break.
    pub(crate) fn line(&self) -> &[u8] {
        &self.buffer[self.line.clone()]
    }

    /// Returns the file offset of the last item.
    pub(crate) fn line_offset(&self) -> u64 {
        self.line_offset
    }

    /// Returns the file offset of the next item.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    fn take(&mut self, bytes: usize) {
        self.buffered.start += bytes;
        self.offset += bytes as u64;
    }

    /// Reads more data after the buffered part. Returns false at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        self.buffer.copy_within(self.buffered.clone(), 0);
        self.buffered = 0..self.buffered.len();
        self.line = 0..0;
        if self.buffer.len() < self.buffered.end + READ_BYTES / 2 {
            // Without optimisation, `resize` writes byte by byte.
            let mut larger = vec![0; self.buffered.end + READ_BYTES];
            larger[self.buffered.clone()].copy_from_slice(&self.buffer[self.buffered.clone()]);
            self.buffer = larger;
        }
        let at = self.offset + self.buffered.end as u64;
        let read = self.file.read_at(at, &mut self.buffer[self.buffered.end..])?;
        self.buffered.end += read;
        Ok(read > 0)
    }

    /// Discards the buffered data, so that it is read again.
    fn discard_buffer(&mut self) {
        self.buffered = 0..0;
    }

    /// Goes back to the start of the last item, to read it again.
    pub(crate) fn rewind(&mut self) {
        self.offset = self.line_offset;
        self.discard_buffer();
    }

    /// Continues in another file at the same offset.
    pub(crate) fn replace_file(&mut self, file: Arc<dyn SegmentFile>) {
        self.file = file;
        self.discard_buffer();
    }

    /// Returns the next item. In a `growing` segment, a zero means that the end is reached for now,
    /// and data after it is ignored.
    pub(crate) fn next(&mut self, growing: bool) -> io::Result<LineItem> {
        self.line_offset = self.offset;
        let mut searched = 0;
        loop {
            let buffered = &self.buffer[self.buffered.clone()];
            let end = find_end(&buffered[searched..]);
            match end.map(|end| (searched + end, buffered[searched + end])) {
                Some((end, b'\n')) if end <= RECORD_BYTES_MAX => {
                    self.line = self.buffered.start..self.buffered.start + end;
                    self.take(end + 1);
                    return Ok(LineItem::Line);
                }
                Some((end, b'\n')) => {
                    self.take(end + 1);
                    return Ok(LineItem::TooLong);
                }
                Some((end, _)) => return self.handle_zeros(end, growing),
                None => searched = buffered.len(),
            }
            if searched > RECORD_BYTES_MAX {
                return self.skip_long_line(searched);
            }
            if !self.fill()? {
                return Ok(LineItem::End);
            }
        }
    }

    /// Skips a line that is too long, up to its line break or a zero.
    fn skip_long_line(&mut self, searched: usize) -> io::Result<LineItem> {
        self.take(searched);
        loop {
            let buffered = &self.buffer[self.buffered.clone()];
            if let Some(end) = find_end(buffered) {
                self.take(end + usize::from(buffered[end] == b'\n'));
                return Ok(LineItem::TooLong);
            }
            self.take(buffered.len());
            if !self.fill()? {
                return Ok(LineItem::TooLong);
            }
        }
    }

    /// Handles a zero byte, `at` bytes ahead of the current offset. The data ends there, unless a
    /// nonzero byte follows. Then the zero is damage, or the file was read in the middle of a
    /// write, between two pages. So the byte is read again before it counts as damage.
    fn handle_zeros(&mut self, at: usize, growing: bool) -> io::Result<LineItem> {
        let zero = self.offset + at as u64;
        let data = if growing { None } else { self.find_data(zero)? };
        self.discard_buffer();
        let Some(data) = data else { return Ok(LineItem::End) };
        let mut again = [0];
        if self.file.read_at(zero, &mut again)? == 1 && again != [0] {
            return self.next(growing);
        }
        self.offset = data;
        Ok(LineItem::Zeros)
    }

    /// Returns the offset of the first nonzero byte at or after `from`.
    fn find_data(&self, from: u64) -> io::Result<Option<u64>> {
        let mut buffer = vec![0; READ_BYTES];
        let mut at = from;
        loop {
            let read = self.file.read_at(at, &mut buffer)?;
            if read == 0 {
                return Ok(None);
            }
            if let Some(data) = buffer[..read].iter().position(|byte| *byte != 0) {
                return Ok(Some(at + data as u64));
            }
            at += read as u64;
        }
    }
}
