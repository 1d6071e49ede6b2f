//! Reading and opening a snapshot.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

use crate::error::SnapshotError;
use crate::header::Header;
use crate::part::Part;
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
    parts: Vec<Part>,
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

/// Returns a function that wraps an error with the number of the part at `index`.
pub fn in_part(index: usize) -> impl FnOnce(SnapshotError) -> SnapshotError {
    move |why| SnapshotError::Part { number: index + 1, why: Box::new(why) }
}

/// Position of a chunk in the file.
pub struct ChunkPosition {
    /// The number of the chunk, starting at 0.
    pub number: u64,
    /// The offset of the chunk in the file, in bytes.
    pub at: u64,
    /// Whether no other chunk follows.
    pub last: bool,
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

    /// Reads the header of a part.
    pub fn open_part(source: R) -> Result<Self, SnapshotError> {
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
        Ok(Self { source, header, digest, parts: Vec::new() })
    }

    /// Returns the header, with the times and counts of the last part. It is not verified yet.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the parts in the file, oldest first.
    #[must_use]
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Hands the parts over, so that their memory can be freed.
    pub fn take_parts(&mut self) -> Vec<Part> {
        std::mem::take(&mut self.parts)
    }

    /// Returns the SHA-256 of the header, to which each chunk is bound.
    #[must_use]
    pub const fn digest(&self) -> &[u8; 32] {
        &self.digest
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

    /// Replaces `bytes` with the next chunk, which is still sealed.
    pub fn read_chunk(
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

    /// Reads what follows the last chunk.
    pub fn read_trailer(mut self) -> Result<Trailer, SnapshotError> {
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
