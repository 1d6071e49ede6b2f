//! Writing, sealing and signing a snapshot.

use std::io::{self, Write};

use keyward_hsm::FileSealer;
use keyward_state::Table;
use ring::digest::{Context, SHA256};

use crate::rows::{END, ROW, TABLE};
use crate::{
    CHUNK_BYTES, FORMAT, HEADER_BYTES_MAX, Header, LAST, MAGIC, PART_MAGIC, SnapshotError,
    digest_of, signed_message,
};

/// Signs a message ([`signed_message`]) with ECDSA P-256 and SHA-256. Returns ASN.1 DER.
pub type SignFn<'a> = &'a dyn Fn(&[u8]) -> io::Result<Vec<u8>>;

/// The size of a written snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteSummary {
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Number of rows.
    pub rows: u64,
}

/// Writes a snapshot: call [`Writer::begin`], then [`Writer::table`] and [`Writer::row`] for each
/// table and row, then [`Writer::finish`].
pub struct Writer<W> {
    out: W,
    hash: Context,
    sealer: FileSealer,
    /// SHA-256 of all bytes up to the end of the header. It is the AAD of every chunk.
    header_digest: [u8; 32],
    /// Rows that are not sealed yet.
    chunk: Vec<u8>,
    written: WriteSummary,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// [`SnapshotError::Io`] if writing fails. [`SnapshotError::Header`] if the header is too long.
    pub fn begin(out: W, header: &Header, sealer: FileSealer) -> Result<Self, SnapshotError> {
        Self::begin_with(MAGIC, out, header, sealer)
    }

    /// Like [`Self::begin`], for a [`crate::Part`].
    pub fn begin_part(out: W, header: &Header, sealer: FileSealer) -> Result<Self, SnapshotError> {
        Self::begin_with(PART_MAGIC, out, header, sealer)
    }

    fn begin_with(
        magic: &[u8],
        out: W,
        header: &Header,
        sealer: FileSealer,
    ) -> Result<Self, SnapshotError> {
        let json =
            serde_json::to_vec(header).map_err(|e| SnapshotError::Header { why: e.to_string() })?;
        let length = u32::try_from(json.len()).ok().filter(|_| json.len() <= HEADER_BYTES_MAX);
        let length = length.ok_or_else(|| SnapshotError::Header {
            why: format!("it has {} bytes, and the maximum is {HEADER_BYTES_MAX}", json.len()),
        })?;
        let start = [magic, &[FORMAT][..], &length.to_be_bytes(), &json].concat();
        let mut header_hash = Context::new(&SHA256);
        header_hash.update(&start);
        let mut writer = Self {
            out,
            hash: Context::new(&SHA256),
            sealer,
            header_digest: digest_of(header_hash),
            chunk: Vec::with_capacity(CHUNK_BYTES + 16),
            written: WriteSummary { bytes: 0, rows: 0 },
        };
        writer.write_hashed(&start)?;
        let header_digest = writer.header_digest;
        writer.write_hashed(&header_digest)?;
        Ok(writer)
    }

    fn write_hashed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.out.write_all(bytes)?;
        self.hash.update(bytes);
        self.written.bytes += bytes.len() as u64;
        Ok(())
    }

    fn seal_chunk(&mut self, last: bool) -> Result<(), SnapshotError> {
        let mut chunk = std::mem::take(&mut self.chunk);
        self.sealer
            .seal(last, &self.header_digest, &mut chunk)
            .map_err(|it| SnapshotError::Hsm(it.into()))?;
        // The length fits: a chunk has at most CHUNK_BYTES and a tag.
        let length = chunk.len() as u32 | if last { LAST } else { 0 };
        self.write_hashed(&length.to_be_bytes())?;
        self.write_hashed(&chunk)?;
        chunk.clear();
        self.chunk = chunk;
        Ok(())
    }

    fn buffer_bytes(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        while !bytes.is_empty() {
            if self.chunk.len() == CHUNK_BYTES {
                self.seal_chunk(false)?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Begins a table. The following rows belong to it.
    ///
    /// # Errors
    /// [`SnapshotError::Io`] if writing fails.
    pub fn table(&mut self, table: Table) -> Result<(), SnapshotError> {
        let name = table.name().as_bytes();
        // The length fits: table names are short.
        self.buffer_bytes(&[TABLE, name.len() as u8])?;
        self.buffer_bytes(name)
    }

    /// Adds a row.
    ///
    /// # Errors
    /// [`SnapshotError::Io`] if writing fails.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotError> {
        let too_long = |_| SnapshotError::Rows("a row is too long".into());
        let key_bytes = u32::try_from(key.len()).map_err(too_long)?;
        let value_bytes = u32::try_from(value.len()).map_err(too_long)?;
        self.buffer_bytes(&[ROW])?;
        self.buffer_bytes(&key_bytes.to_be_bytes())?;
        self.buffer_bytes(&value_bytes.to_be_bytes())?;
        self.buffer_bytes(key)?;
        self.buffer_bytes(value)?;
        self.written.rows += 1;
        Ok(())
    }

    /// Seals the last chunk and signs the file with the key of `certificate` (X.509, DER), which
    /// the Region's authority issued for this file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`] if writing or signing fails.
    pub fn finish(
        mut self,
        certificate: &[u8],
        sign: SignFn<'_>,
    ) -> Result<(W, WriteSummary), SnapshotError> {
        let rows = self.written.rows;
        self.buffer_bytes(&[END])?;
        self.buffer_bytes(&rows.to_be_bytes())?;
        self.seal_chunk(true)?;
        self.write_part(certificate)?;
        let signature = sign(&signed_message(&digest_of(self.hash.clone())))?;
        self.write_part(&signature)?;
        self.out.flush()?;
        Ok((self.out, self.written))
    }

    fn write_part(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        // The length fits: certificates and signatures are short.
        let length = bytes.len() as u32;
        self.write_hashed(&length.to_be_bytes())?;
        self.write_hashed(bytes)
    }
}
