//! Reading and opening a snapshot.

use std::io::{self, Read};

use keyward_hsm::{FileOpener, Hsm, HsmError};
use keyward_state::Table;
use ring::digest::{Context, SHA256};

use crate::error::SnapshotError;
use crate::header::Header;
use crate::part::{Overlay, Part};
use crate::rows::{RowControl, RowParser, VisitRows};
use crate::signature::{Trailer, digest_of};
use crate::{
    CHUNK_BYTES, ENCLOSED_BYTES_MAX, ENCLOSED_MAGIC, FORMAT, HEADER_BYTES_MAX, LAST, MAGIC,
    PART_BYTES_MAX, PART_MAGIC, TRAILER_PART_BYTES_MAX,
};

const TAG_BYTES: usize = 16;

/// A snapshot whose header has been read. The chunks are still to be read.
pub struct Reader<R> {
    source: HashingReader<R>,
    header: Header,
    digest: [u8; 32],
    /// The parts that are not in `overlay` yet.
    parts: Vec<Part>,
    overlay: Overlay,
}

/// The outcome of [`Reader::rows`].
#[derive(Debug)]
pub enum ReadOutcome {
    /// The whole file was read. Contains its trailer.
    Complete(Trailer),
    /// The visitor stopped reading.
    Stopped,
}

/// A reader that counts and hashes all bytes.
struct HashingReader<R> {
    inner: R,
    hash: Context,
    bytes: u64,
}

impl<R: Read> HashingReader<R> {
    /// Fills the buffer. `within` names the part of the file for the error if the file ends early.
    fn fill(&mut self, buffer: &mut [u8], within: &'static str) -> Result<(), SnapshotError> {
        let mut read_bytes = 0;
        while read_bytes < buffer.len() {
            match self.inner.read(&mut buffer[read_bytes..]) {
                Ok(0) => {
                    let bytes = self.bytes + read_bytes as u64;
                    return Err(SnapshotError::Truncated { bytes, within });
                }
                Ok(more) => read_bytes += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.hash.update(buffer);
        self.bytes += buffer.len() as u64;
        Ok(())
    }

    /// Reads the first bytes of a snapshot or a part, with which its hash begins.
    fn read_magic(&mut self) -> Result<[u8; MAGIC.len()], SnapshotError> {
        let (mut magic, is_start) = ([0; MAGIC.len()], self.bytes == 0);
        self.hash = Context::new(&SHA256);
        match self.fill(&mut magic, "its parts") {
            Err(SnapshotError::Truncated { .. }) if is_start => Err(SnapshotError::NotASnapshot),
            read => read.map(|()| magic),
        }
    }

    fn read_enclosed(&mut self) -> Result<Part, SnapshotError> {
        let length = self.read_length("its parts")? as usize;
        if length > PART_BYTES_MAX || self.bytes > ENCLOSED_BYTES_MAX {
            return Err(SnapshotError::Unfit("it is too long, or there are over 4 GiB of parts"));
        }
        let mut bytes = vec![0; length];
        self.fill(&mut bytes, "its parts")?;
        Part::parse(bytes)
    }

    fn read_length(&mut self, within: &'static str) -> Result<u32, SnapshotError> {
        let mut bytes = [0; 4];
        self.fill(&mut bytes, within)?;
        Ok(u32::from_be_bytes(bytes))
    }
}

fn in_part(index: usize) -> impl FnOnce(SnapshotError) -> SnapshotError {
    move |why| SnapshotError::Part { number: index + 1, why: Box::new(why) }
}

/// Position of a chunk in the file.
struct ChunkPosition {
    number: u64,
    at: u64,
    last: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the parts, if the file has any, and the header.
    ///
    /// # Errors
    /// [`SnapshotError::NotASnapshot`], `NewerFormat`, `NewerSchema`, `Header`, `Truncated`.
    pub fn open(source: R) -> Result<Self, SnapshotError> {
        Self::open_with(source, Header::advance)
    }

    /// Like [`Self::open`], but parts may be missing. The rows then need not fit each other.
    pub fn open_with_gaps(source: R) -> Result<Self, SnapshotError> {
        Self::open_with(source, Header::jump)
    }

    fn open_with(
        source: R,
        advance: fn(&mut Header, &Part) -> Result<(), SnapshotError>,
    ) -> Result<Self, SnapshotError> {
        let mut source = HashingReader { inner: source, hash: Context::new(&SHA256), bytes: 0 };
        let mut parts = Vec::new();
        loop {
            match &source.read_magic()? {
                MAGIC => break,
                ENCLOSED_MAGIC => parts.push(source.read_enclosed().map_err(in_part(parts.len()))?),
                PART_MAGIC => {
                    return Err(SnapshotError::Unfit(
                        "the file has only some changes: `keyward backup fetch` joins them with \
                         their snapshot",
                    ));
                }
                _ => return Err(SnapshotError::NotASnapshot),
            }
        }
        let mut reader = Self::read_header(source)?;
        for (index, part) in parts.iter().enumerate() {
            advance(&mut reader.header, part).map_err(in_part(index))?;
        }
        Ok(Self { parts, ..reader })
    }

    pub(crate) fn open_part(source: R) -> Result<Self, SnapshotError> {
        let mut source = HashingReader { inner: source, hash: Context::new(&SHA256), bytes: 0 };
        match &source.read_magic() {
            Ok(magic) if magic == PART_MAGIC => Self::read_header(source),
            _ => Err(SnapshotError::Unfit("it does not begin like a part of a backup")),
        }
    }

    fn read_header(mut source: HashingReader<R>) -> Result<Self, SnapshotError> {
        let within = "its header";
        let mut format = [0];
        source.fill(&mut format, within)?;
        if format[0] != FORMAT {
            return Err(SnapshotError::NewerFormat { found: format[0] });
        }
        let length = source.read_length(within)? as usize;
        if length > HEADER_BYTES_MAX {
            return Err(SnapshotError::Header { why: "its length exceeds the maximum".into() });
        }
        let mut json = vec![0; length];
        source.fill(&mut json, within)?;
        let digest = digest_of(source.hash.clone());
        let mut stored = [0; 32];
        source.fill(&mut stored, within)?;
        if stored != digest {
            return Err(SnapshotError::Header { why: "its digest does not match".into() });
        }
        let header = Header::parse(&json)?;
        Ok(Self { source, header, digest, parts: Vec::new(), overlay: Overlay::new() })
    }

    /// Returns the header, with the times and counts of the last part. It is not verified yet.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the headers of the parts, until [`Self::open_parts`].
    pub fn part_headers(&self) -> impl Iterator<Item = &Header> {
        self.parts.iter().map(Part::header)
    }

    /// Decrypts the parts. Their domain keys must be open.
    pub fn open_parts(&mut self, hsm: &Hsm) -> Result<(), SnapshotError> {
        for (index, part) in self.parts.iter().enumerate() {
            part.open_into(hsm, &mut self.overlay).map_err(in_part(index))?;
        }
        self.parts = Vec::new();
        Ok(())
    }

    /// Opens the chunks one by one and passes their rows to `visit`, until the end or until `visit`
    /// stops. Each row is authenticated. Only the end of the file proves that no row is missing.
    ///
    /// # Errors
    /// [`SnapshotError::Chunk`], `Truncated`, `Rows`, `Trailer`, and the errors of `visit`.
    pub fn rows<E: From<SnapshotError>>(
        mut self,
        opener: FileOpener,
        visit: VisitRows<'_, E>,
    ) -> Result<ReadOutcome, E> {
        self.header.check_schema()?;
        if !self.parts.is_empty() {
            return Err(SnapshotError::Rows("the parts were not opened".into()).into());
        }
        let overlay = std::mem::take(&mut self.overlay);
        // Tokens come after all other rows, as in a snapshot.
        let visit_changed = |are_tokens: bool, visit: VisitRows<'_, E>| -> Result<RowControl, E> {
            for (table, rows) in overlay.iter().filter(|it| (*it.0 == Table::Tokens) == are_tokens)
            {
                for (key, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
                    if visit(*table, key, value)? == RowControl::Stop {
                        return Ok(RowControl::Stop);
                    }
                }
            }
            Ok(RowControl::Continue)
        };
        if visit_changed(false, visit)? == RowControl::Stop {
            return Ok(ReadOutcome::Stopped);
        }
        let outcome = self.own_rows(opener, &mut |table, key, value| match overlay
            .get(&table)
            .is_some_and(|rows| rows.contains_key(key))
        {
            true => Ok(RowControl::Continue),
            false => visit(table, key, value),
        })?;
        let has_stopped = matches!(outcome, ReadOutcome::Stopped)
            || visit_changed(true, visit)? == RowControl::Stop;
        Ok(if has_stopped { ReadOutcome::Stopped } else { outcome })
    }

    fn own_rows<E: From<SnapshotError>>(
        mut self,
        mut opener: FileOpener,
        visit: VisitRows<'_, E>,
    ) -> Result<ReadOutcome, E> {
        let mut parser = RowParser::default();
        let mut bytes = Vec::new();
        let mut number = 0;
        loop {
            let chunk = self.read_chunk(number, &mut bytes)?;
            opener.open(chunk.last, &self.digest, &mut bytes).map_err(|error| match error {
                HsmError::ChunkDecryptionFailed => {
                    SnapshotError::Chunk { number: chunk.number, at: chunk.at }
                }
                other => SnapshotError::Hsm(other),
            })?;
            parser.feed(&bytes);
            if parser.visit(visit)? == RowControl::Stop {
                return Ok(ReadOutcome::Stopped);
            }
            if chunk.last {
                parser.end()?;
                return Ok(ReadOutcome::Complete(self.read_trailer()?));
            }
            number += 1;
        }
    }

    /// Reads to the end without opening the chunks. This needs no root, and is enough to verify the
    /// signature.
    ///
    /// # Errors
    /// [`SnapshotError::Chunk`], `Truncated`, `Trailer`.
    pub fn skip(mut self) -> Result<Trailer, SnapshotError> {
        let mut bytes = Vec::new();
        let mut number = 0;
        while !self.read_chunk(number, &mut bytes)?.last {
            number += 1;
        }
        self.read_trailer()
    }

    fn read_chunk(
        &mut self,
        number: u64,
        bytes: &mut Vec<u8>,
    ) -> Result<ChunkPosition, SnapshotError> {
        let at = self.source.bytes;
        let stored = self.source.read_length("its chunks")?;
        let last = stored & LAST != 0;
        let length = (stored & !LAST) as usize;
        let whole = CHUNK_BYTES + TAG_BYTES;
        let fits = if last { (TAG_BYTES..=whole).contains(&length) } else { length == whole };
        if !fits {
            return Err(SnapshotError::Chunk { number, at });
        }
        bytes.clear();
        bytes.resize(length, 0);
        self.source.fill(bytes, "its chunks")?;
        Ok(ChunkPosition { number, at, last })
    }

    fn read_trailer(mut self) -> Result<Trailer, SnapshotError> {
        let at = self.source.bytes;
        let certificate = self.read_field(at)?;
        let digest = digest_of(self.source.hash.clone());
        let signature = self.read_field(at)?;
        if self.source.inner.read(&mut [0])? != 0 {
            return Err(SnapshotError::Trailer { at, why: "there are bytes after the signature" });
        }
        let Header { region, region_id, .. } = self.header;
        Ok(Trailer { digest, certificate, signature, region, region_id })
    }

    fn read_field(&mut self, at: u64) -> Result<Vec<u8>, SnapshotError> {
        let length = self.source.read_length("its signature")? as usize;
        if length > TRAILER_PART_BYTES_MAX {
            return Err(SnapshotError::Trailer { at, why: "its length exceeds the maximum" });
        }
        let mut bytes = vec![0; length];
        self.source.fill(&mut bytes, "its signature")?;
        Ok(bytes)
    }
}
