//! The file system operations that the trail needs. Tests and the simulator replace them to inject
//! faults.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::mapped::Mapped;

/// File mode: the owner reads and writes, the group reads. So people can be allowed to read the
/// trail without being able to change it.
const FILE_MODE: u32 = 0o640;
/// The corresponding mode of the directory.
const DIR_MODE: u32 = 0o750;

/// File system operations on a directory. They may block on a disk, so do not call them on async
/// threads.
pub trait Files: Send + Sync + 'static {
    /// Creates a directory with mode 0750, and its parents, unless it exists. They survive a power
    /// failure.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the names of the files in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates an empty file with mode 0640 for reading and writing. Truncates an existing file.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn SegmentFile>>;

    /// Opens a file for reading, and also for writing if `write` is set.
    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn SegmentFile>>;

    /// Renames a file, and replaces an existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Creates a file of `bytes` zero bytes with mode 0640 and maps it into memory. Replaces the
    /// contents of an existing file. The disk space is allocated immediately.
    fn map(&self, path: &Path, bytes: usize) -> io::Result<Arc<dyn MappedFile>>;

    /// Syncs a directory, so that files which were created, renamed or removed in it stay so after
    /// a power failure.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// An open file.
pub trait SegmentFile: Send + Sync {
    /// Allocates disk space for `len` bytes without changing the file's length, so that programs
    /// which follow the file read no zeros. If the file system does not support this, it is not an
    /// error.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Writes all `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Reads at `offset`. Returns fewer bytes than `bytes` has room for only at the end of the
    /// file.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize>;

    /// Makes written data durable (`fdatasync`). After an error the file must not be trusted: the
    /// system may have dropped data that was not written, and report success for the next sync.
    fn sync(&self) -> io::Result<()>;

    /// Truncates the file to `len` bytes.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Returns the length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Returns which file this is, and when it last changed.
    fn version(&self) -> io::Result<FileVersion>;
}

/// Tells whether a file was replaced or changed. Unlike the time of modification, neither field can
/// be set by the file's owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileVersion {
    /// The device and the inode.
    pub id: (u64, u64),
    /// The time of the last change of the inode, in seconds and nanoseconds.
    pub changed: (i64, i64),
}

/// A file that is mapped into memory. The operating system has written data immediately, without a
/// system call, so the data survives the death of the process, and other programs that open the
/// file can read it. Callers must make sure that no thread reads bytes while they are written.
pub trait MappedFile: Send + Sync {
    /// Writes `bytes` at index `at`. The range must lie within the file.
    fn write(&self, at: usize, bytes: &[u8]);

    /// Reads at index `at`. The range must lie within the file.
    fn read(&self, at: usize, bytes: &mut [u8]);

    /// Prepares a range, so that writing to it soon afterwards does not wait for a disk. May itself
    /// block on a disk.
    fn prepare(&self, range: Range<usize>);

    /// Takes the pages out of the memory of this process, until their next use. The file keeps their
    /// contents.
    fn release(&self) {}
}

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFiles;

impl Files for RealFiles {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = std::path::absolute(dir)?;
        let missing = dir.ancestors().take_while(|above| !above.exists()).count();
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(&dir)?;
        dir.ancestors().skip(1).take(missing).try_for_each(|above| self.sync_dir(above))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // Verification must also see a forged file whose name is not UTF-8.
        std::fs::read_dir(dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into()))
            .collect()
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn SegmentFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        Ok(Arc::new(RealFile(options.open(path)?)))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(Arc::new(RealFile(OpenOptions::new().read(true).write(write).open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn map(&self, path: &Path, bytes: usize) -> io::Result<Arc<dyn MappedFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        let file = RealFile(options.open(path)?);
        file.allocate(bytes as u64)?;
        file.truncate(bytes as u64)?;
        Ok(Arc::new(Mapped::new(&file.0)?))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

struct RealFile(File);

impl SegmentFile for RealFile {
    fn allocate(&self, len: u64) -> io::Result<()> {
        match fallocate(&self.0, FallocateFlags::KEEP_SIZE, 0, len) {
            // NFS before 4.2 and ZFS do not support this. The trail works there too, but a full
            // disk is only noticed in the middle of a segment.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
            other => Ok(other?),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < bytes.len() {
            match self.0.read_at(&mut bytes[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(more) => read += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn version(&self) -> io::Result<FileVersion> {
        let file = self.0.metadata()?;
        Ok(FileVersion { id: (file.dev(), file.ino()), changed: (file.ctime(), file.ctime_nsec()) })
    }
}
