//! The file of the index, as redb sees it. redb overwrites only free pages and its header. This
//! module protects the header and the file's length from a power cut.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::{INDEX_FILE, checked, failed, with_crc};
use crate::error::{StoreError, StoreResult};

/// The file with a copy of the index's header. Each of the two is written only while the other is
/// safely on disk.
const HEADER_FILE: &str = "index.header";
const HEADER_BYTES: usize = 512;
/// The header begins with a constant of this size. The next byte changes with each commit, and when
/// the index is opened or closed.
const MAGIC_BYTES: usize = 9;

/// It takes no lock, because the store has locked its whole directory.
#[derive(Debug)]
pub struct IndexFile {
    file: FileBackend,
    copy: File,
    /// The header's flags byte, which follows the magic number, as last written to the copy.
    copied_flags: Mutex<Option<u8>>,
}

impl IndexFile {
    /// Opens an existing index. Restores its header, if a power cut has destroyed it.
    pub fn open(directory: &Path) -> StoreResult<Self> {
        let mut options = File::options();
        options.read(true).write(true);
        let file = FileBackend::new(options.open(directory.join(INDEX_FILE))?);
        if file.len().map_err(failed)? < HEADER_BYTES as u64 {
            return Err(StoreError::Damaged(format!("{INDEX_FILE} is truncated")));
        }
        let copy = options.create(true).truncate(false).open(directory.join(HEADER_FILE))?;
        let (mut stored, mut magic) = ([0; HEADER_BYTES + 4], [0; MAGIC_BYTES]);
        copy.read_at(&mut stored, 0)?;
        file.read(0, &mut magic).map_err(failed)?;
        if let Some(header) = checked(&stored).filter(|header| !header.starts_with(&magic)) {
            tracing::warn!(
                "the header of {INDEX_FILE} is damaged: restoring it from {HEADER_FILE}"
            );
            file.write(0, header).map_err(failed)?;
        }
        let opened = Self { file, copy, copied_flags: Mutex::default() };
        opened.sync_data().map_err(failed)?;
        File::open(directory)?.sync_all()?;
        Ok(opened)
    }
}

impl StorageBackend for IndexFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }

    /// redb cannot open a file whose header has reached the disk before the length that it states.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)?;
        self.file.sync_data()
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut copied_flags = self.copied_flags.lock();
        self.file.sync_data()?;
        let mut header = [0; HEADER_BYTES];
        self.file.read(0, &mut header)?;
        if header.starts_with(b"redb") && *copied_flags != Some(header[MAGIC_BYTES]) {
            self.copy.write_all_at(&with_crc(&header), 0)?;
            self.copy.sync_data()?;
            *copied_flags = Some(header[MAGIC_BYTES]);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}
