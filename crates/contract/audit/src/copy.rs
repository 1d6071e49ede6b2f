//! Compressed segments that a backup makes from queried records. They have the format of a node's
//! own, so queries and verification read them like those.

use std::io::{self, BufRead, BufReader, Read, Write};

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
    first: u64,
    bytes: u64,
    encoder: GzEncoder<Vec<u8>>,
}

impl SegmentCopy {
    /// Begins the segment that follows the record `previous`.
    pub fn after(node: NodeId, previous: ChainHead) -> io::Result<Self> {
        let first = previous.sequence.saturating_add(1);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&segment::header(node, first, previous.hash))?;
        Ok(Self { first, bytes: 0, encoder })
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

    /// Returns the name and the content of the file.
    pub fn finish(self) -> io::Result<(String, Vec<u8>)> {
        Ok((Self::name(self.first), self.encoder.finish()?))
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

    /// Returns the latest [time](crate::event_time) of a file's records, unless the file is damaged.
    #[must_use]
    pub fn latest_time_in(file: &[u8]) -> Option<String> {
        let mut lines = BufReader::new(MultiGzDecoder::new(file).take(2 * FULL_BYTES)).lines();
        lines.try_fold(None, |latest, line| {
            Some(crate::event_time(&line.ok()?).map(str::to_owned).max(latest))
        })?
    }

    /// Returns the last record of a file, unless the file is damaged.
    #[must_use]
    pub fn last_in(file: &[u8]) -> Option<ChainHead> {
        let mut decoder = BufReader::new(MultiGzDecoder::new(file).take(2 * FULL_BYTES));
        let last = (&mut decoder).split(b'\n').try_fold(Vec::new(), |_, line| line).ok()?;
        let sequence = segment::check_line(&last).ok()?;
        (decoder.get_ref().limit() > 0)
            .then(|| ChainHead { sequence, hash: ChainHash::stated_in(&last) })
    }
}
