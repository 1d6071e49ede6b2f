//! How many writes of a database are known to be on disk.
//!
//! Every batch counts itself in a row. After a sync, the file `SYNCED` gets that count. The file
//! needs no sync of its own: it is never ahead of the disk, and if it is damaged, it counts as zero.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::records::crc;

/// Key of the number of writes, in the database's default column family. Earlier versions leave the
/// row as it is.
pub(super) const WRITES: &[u8] = b"writes";
const FILE: &str = "SYNCED";

/// The open file.
pub(super) struct SyncMark {
    file: File,
    writes: u64,
}

impl SyncMark {
    /// Returns the number of writes that the database in `path` must have.
    pub(super) fn read(path: &Path) -> io::Result<u64> {
        let bytes = match fs::read(path.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            read => read?,
        };
        let intact = bytes.split_first_chunk().filter(|(writes, rest)| crc(*writes) == **rest);
        Ok(intact.map_or(0, |(writes, _)| u64::from_le_bytes(*writes)))
    }

    /// Writes and syncs the file for a database whose `writes` are all on disk.
    pub(super) fn create(path: &Path, writes: u64) -> io::Result<Self> {
        let file =
            File::options().write(true).create(true).truncate(false).open(path.join(FILE))?;
        let mark = Self { file, writes };
        mark.file.set_len(12)?;
        mark.write()?;
        mark.sync()?;
        super::sync_directory(path)?;
        Ok(mark)
    }

    /// Notes that the first `writes` are on disk.
    pub(super) fn raise(&mut self, writes: u64) {
        self.writes = self.writes.max(writes);
        // The writes have succeeded even if this fails, and a lower mark is still true.
        let _ = self.write();
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self) -> io::Result<()> {
        let writes = self.writes.to_le_bytes();
        self.file.write_all_at(&[&writes[..], &crc(&writes)].concat(), 0)
    }
}
