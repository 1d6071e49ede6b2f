//! The parts of a continuous backup. A part has the format of a snapshot, with other first bytes. Its
//! rows are those that a range of changes has written, and an empty value removes a row.

use std::io::{self, Write};

use crate::error::SnapshotError;
use crate::header::{Header, decode_hex};
use crate::reader::Reader;
use crate::signature::Trailer;
use crate::{ENCLOSED_MAGIC, PART_BYTES_MAX, PART_MAGIC};

/// A complete part that matches its signature. Anybody may have signed it.
#[derive(Debug)]
pub struct Part {
    header: Header,
    trailer: Trailer,
    bytes: Vec<u8>,
}

impl Part {
    /// Checks that the bytes are a whole part.
    pub fn parse(bytes: Vec<u8>) -> Result<Self, SnapshotError> {
        if bytes.len() > PART_BYTES_MAX {
            return Err(SnapshotError::Unfit("it is too long"));
        }
        let reader = Reader::open_part(&bytes[..])?;
        let (header, trailer) = (reader.header().clone(), reader.skip()?);
        trailer.verify_signature()?;
        Ok(Self { header, trailer, bytes })
    }

    /// Returns the header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the certificate and the signature.
    #[must_use]
    pub const fn trailer(&self) -> &Trailer {
        &self.trailer
    }

    /// Returns the whole part.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Writes the part to a file. Later parts, and then their snapshot, must follow.
    pub fn enclose(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(ENCLOSED_MAGIC)?;
        // The length fits: `parse` has checked it.
        out.write_all(&(self.bytes.len() as u32).to_be_bytes())?;
        out.write_all(&self.bytes)
    }
}

impl Header {
    /// Reads the header from the first bytes of a snapshot or a part. Nothing has verified it.
    pub fn read(start: &[u8]) -> Result<Self, SnapshotError> {
        let open = if start.starts_with(PART_MAGIC) { Reader::open_part } else { Reader::open };
        open(start).map(|reader| reader.header().clone())
    }

    /// Makes this header of a snapshot describe the state after the next part. Fails, and changes
    /// nothing, unless the part continues that state and the snapshot's authority has signed it.
    pub fn advance(&mut self, part: &Part) -> Result<(), SnapshotError> {
        let range = part.header.journal.as_ref().zip(self.position());
        if part.header.history == self.history && !range.is_some_and(|(it, at)| it.continues(at)) {
            return Err(SnapshotError::Unfit("it does not continue the changes before it"));
        }
        self.jump(part)
    }

    /// Like [`Self::advance`], but changes may be missing before the part.
    pub fn jump(&mut self, part: &Part) -> Result<(), SnapshotError> {
        let later = &part.header;
        if later.region_id != self.region_id {
            return Err(SnapshotError::Unfit("it is from another Region"));
        }
        if later.history != self.history {
            return Err(SnapshotError::Unfit("it is from another history of the Region"));
        }
        if later.position().map(|it| it.number) <= self.position().map(|it| it.number) {
            return Err(SnapshotError::Unfit("it is not later than the changes before it"));
        }
        let authority = decode_hex("authorities", self.authorities.first().map_or("", |it| it))?;
        let forged = |_| SnapshotError::Unfit("the authority of its snapshot has not signed it");
        part.trailer.verify(&authority).map_err(forged)?;
        (self.applied, self.keys, self.deleted_keys) =
            (later.applied, later.keys, later.deleted_keys);
        (self.region_time_ms, self.taken_ms) = (later.region_time_ms, later.taken_ms);
        self.journal.clone_from(&later.journal);
        self.lineage = later.lineage;
        Ok(())
    }
}
