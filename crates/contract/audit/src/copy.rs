//! Compressed segments that a backup makes from queried records. They have the format of a node's
//! own, so queries and verification read them like those.

use std::io::{self, Read, Write};
use std::ops::Range;

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use keyward_model::NodeId;

use crate::chain::{ChainHash, ChainHead};
use crate::segment;

/// A copy is full once it has this many bytes before compression.
const FULL_BYTES: u64 = 32 << 20;

/// A segment in memory.
pub struct SegmentCopy {
    bytes: u64,
    encoder: GzEncoder<Vec<u8>>,
}

impl SegmentCopy {
    /// Begins the segment that follows the record `previous`.
    pub fn after(node: NodeId, previous: ChainHead) -> io::Result<Self> {
        let first = previous.sequence.saturating_add(1);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&segment::header(node, first, previous.hash))?;
        Ok(Self { bytes: 0, encoder })
    }

    /// Appends a record, which is given without its line break.
    pub fn push(&mut self, line: &str) -> io::Result<()> {
        self.bytes += line.len() as u64 + 1;
        self.encoder.write_all(line.as_bytes())?;
        self.encoder.write_all(b"\n")
    }

    /// Returns whether further records belong into the next segment.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    /// Returns the content of the file.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        self.encoder.finish()
    }

    /// Returns the name of the file that begins with the record `first`.
    #[must_use]
    pub fn name(first: u64) -> String {
        segment::compressed_path("".as_ref(), first).display().to_string()
    }

    /// Returns the first record of the file with this name, if that is the name of a copy.
    #[must_use]
    pub fn first_in_name(name: &str) -> Option<u64> {
        segment::first_sequences(&[name.to_owned()])
            .pop()
            .filter(|first| Self::name(*first) == name)
    }
}

/// The records of a copy, in memory.
pub struct CopyContent {
    text: Vec<u8>,
    /// The intact records in ascending order: the sequence number and the place of each.
    records: Vec<(u64, Range<usize>)>,
    /// The chain hash of the record before the file.
    pub previous: ChainHash,
    /// Whether the file has nothing but a header and intact records.
    pub is_intact: bool,
}

impl CopyContent {
    /// Decompresses a file. Of a damaged one, it keeps what can be read.
    #[must_use]
    pub fn new(file: &[u8]) -> Self {
        let (mut decoder, mut text) = (MultiGzDecoder::new(file).take(2 * FULL_BYTES), Vec::new());
        let is_whole = decoder.read_to_end(&mut text).is_ok() && decoder.limit() > 0;
        let (mut records, mut header, mut start) = (Vec::new(), None, 0);
        let mut is_intact = is_whole && text.ends_with(b"\n");
        for end in memchr::memchr_iter(b'\n', &text) {
            let line = std::mem::replace(&mut start, end + 1)..end;
            if line.start == 0 {
                header = segment::parse_header(&text[line]);
                continue;
            }
            let follows = |sequence: &u64| records.last().is_none_or(|(last, _)| last < sequence);
            match segment::check_line(&text[line.clone()]).ok().filter(follows) {
                Some(sequence) => records.push((sequence, line)),
                None => is_intact = false,
            }
        }
        let previous = header.map(|it| it.previous).unwrap_or_default();
        Self { text, records, previous, is_intact: is_intact && header.is_some() }
    }

    /// Returns the records with these sequence numbers, each without its line break.
    pub fn records(&self, sequences: Range<u64>) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
        let place = |sequence| self.records.partition_point(|(own, _)| *own < sequence);
        let found = self.records.get(place(sequences.start)..place(sequences.end));
        (found.unwrap_or_default().iter()).map(|(sequence, at)| (*sequence, &self.text[at.clone()]))
    }

    /// Returns the last record, unless the file is damaged.
    #[must_use]
    pub fn last(&self) -> Option<ChainHead> {
        let (sequence, line) = self.records(0..u64::MAX).next_back().filter(|_| self.is_intact)?;
        Some(ChainHead { sequence, hash: ChainHash::stated_in(line) })
    }
}
