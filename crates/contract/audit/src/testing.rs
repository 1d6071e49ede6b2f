//! An in-memory file system with injected faults, for tests and the simulator: full disks, failing
//! writes and syncs, an unavailable directory, and power failures after which the disk has only
//! part of the unsynced data.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::files::{FileVersion, Files, MappedFile, SegmentFile};

/// The contents of a file. Allocated space that was never written reads as zeros.
#[derive(Clone, Default)]
struct FileContent {
    bytes: Vec<u8>,
    len: u64,
}

impl FileContent {
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let (start, end) = (to_usize(offset), to_usize(offset) + bytes.len());
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[start..end].copy_from_slice(bytes);
        self.len = self.len.max(end as u64);
    }

    fn read(&self, offset: usize, bytes: &mut [u8]) -> usize {
        let read = bytes.len().min(to_usize(self.len).saturating_sub(offset));
        let from = offset.min(self.bytes.len());
        let have = read.min(self.bytes.len() - from);
        bytes[..have].copy_from_slice(&self.bytes[from..from + have]);
        bytes[have..read].fill(0);
        read
    }

    fn truncate(&mut self, len: u64) {
        self.bytes.truncate(to_usize(len));
        self.len = len;
    }
}

#[derive(Clone)]
enum FileChange {
    Write(u64, Vec<u8>),
    Length(u64),
}

impl FileChange {
    fn apply(&self, content: &mut FileContent) {
        match self {
            Self::Write(offset, bytes) => content.write(*offset, bytes),
            Self::Length(len) if *len < content.len => content.truncate(*len),
            Self::Length(len) => content.len = *len,
        }
    }
}

/// A file: its contents as programs see them, the contents on disk, and the changes between the
/// two.
#[derive(Default)]
struct Inode {
    visible: FileContent,
    durable: FileContent,
    unsynced: Vec<FileChange>,
    /// Whether the file is mapped into memory. The disk may write its pages at any time and in any
    /// order.
    mapped: bool,
}

/// Size in bytes of the pages in which a mapped file is written to disk.
const PAGE_BYTES: usize = 4096;

impl Inode {
    /// Returns the contents of a mapped file after a power failure: only some pages are new.
    fn some_pages(&self, keep: &mut impl FnMut(usize) -> usize) -> FileContent {
        let mut content =
            FileContent { bytes: vec![0; self.visible.bytes.len()], len: self.visible.len };
        let pages = content.bytes.chunks_mut(PAGE_BYTES).zip(self.visible.bytes.chunks(PAGE_BYTES));
        for (number, (page, visible)) in pages.enumerate() {
            if keep(number) > 0 {
                page.copy_from_slice(visible);
            }
        }
        content
    }

    fn change(&mut self, change: FileChange) {
        change.apply(&mut self.visible);
        self.unsynced.push(change);
    }
}

fn to_usize(offset: u64) -> usize {
    usize::try_from(offset).expect("a length that fits into memory")
}

/// The current faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Maximum total size in bytes of all files.
    pub space_bytes: Option<u64>,
    /// Each write stores this many bytes, then fails.
    pub torn_writes: Option<usize>,
    /// Syncs of files fail. As in Linux, the unsynced data is then treated as clean: the next sync
    /// succeeds, but does not make the data durable.
    pub failing_syncs: bool,
    /// No file in the directory is accessible.
    pub unavailable: bool,
}

#[derive(Default)]
struct FaultyDiskState {
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    faults: DiskFaults,
    syncs: u64,
}

impl FaultyDiskState {
    fn check_available(&self) -> io::Result<()> {
        if self.faults.unavailable { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn check_space(&self, inode: u64, len: u64) -> io::Result<()> {
        if self.inodes.get(&inode).is_some_and(|inode| len <= inode.visible.len) {
            return Ok(());
        }
        let others = self.names.values().filter(|other| **other != inode);
        let used: u64 = others.map(|other| self.inodes[other].visible.len).sum();
        match self.faults.space_bytes {
            Some(space) if used + len > space => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }

    fn inode(&mut self, inode: u64) -> &mut Inode {
        self.inodes.entry(inode).or_default()
    }
}

/// An in-memory disk. Clones share the same disk.
#[derive(Clone, Default)]
pub struct FaultyFiles(Arc<Mutex<FaultyDiskState>>);

impl FaultyFiles {
    /// Returns an empty disk without faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Changes the faults.
    pub fn set_faults(&self, change: impl FnOnce(&mut DiskFaults)) {
        change(&mut self.0.lock().faults);
    }

    /// Returns the number of successful syncs of files.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Simulates a power failure and returns the disk after the next start. All synced names and
    /// contents are on this disk. `keep` decides which unsynced changes are there too. It gets the
    /// index of a change in its file. For a write, it returns the number of bytes to keep. For any
    /// other change, a nonzero number keeps the change. Files that are open on the old disk do not
    /// affect the new one.
    #[must_use]
    pub fn crash(&self, mut keep: impl FnMut(usize) -> usize) -> Self {
        let disk = self.0.lock();
        let mut after =
            FaultyDiskState { next_inode: disk.next_inode, ..FaultyDiskState::default() };
        for (name, id) in &disk.durable_names {
            let inode = &disk.inodes[id];
            if inode.mapped {
                let content = inode.some_pages(&mut keep);
                after.inodes.insert(*id, Inode { visible: content, ..Inode::default() });
                after.names.insert(name.clone(), *id);
                continue;
            }
            let mut content = inode.durable.clone();
            for (number, change) in inode.unsynced.iter().enumerate() {
                match change {
                    FileChange::Write(offset, bytes) => {
                        let kept = keep(number).min(bytes.len());
                        content.write(*offset, &bytes[..kept]);
                    }
                    FileChange::Length(_) if keep(number) > 0 => change.apply(&mut content),
                    FileChange::Length(_) => {}
                }
            }
            let inode = Inode { visible: content.clone(), durable: content, ..Inode::default() };
            after.inodes.insert(*id, inode);
            after.names.insert(name.clone(), *id);
        }
        after.durable_names = after.names.clone();
        Self(Arc::new(Mutex::new(after)))
    }

    /// Returns the paths of all files, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<PathBuf> {
        self.0.lock().names.keys().cloned().collect()
    }

    /// Returns the contents of a file, without allocated space that was never written.
    #[must_use]
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.0.lock();
        Some(disk.inodes[disk.names.get(path)?].visible.bytes.clone())
    }

    /// Returns true if a record with this chain hash would survive a power failure.
    #[must_use]
    pub fn is_durable(&self, hash: crate::ChainHash) -> bool {
        let disk = self.0.lock();
        let files = disk.durable_names.values().rev().map(|id| &disk.inodes[id].durable.bytes);
        let mut lines = files.flat_map(|bytes| bytes.rsplit(|byte| *byte == b'\n'));
        lines.any(|line| crate::ChainHash::stated_in(line) == hash)
    }

    /// Creates a file that is already synced.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut disk = self.0.lock();
        disk.next_inode += 1;
        let id = disk.next_inode;
        let content = FileContent { bytes: bytes.to_vec(), len: bytes.len() as u64 };
        let inode = Inode { visible: content.clone(), durable: content, ..Inode::default() };
        disk.inodes.insert(id, inode);
        disk.names.insert(path.to_owned(), id);
        disk.durable_names.insert(path.to_owned(), id);
    }

    fn handle(&self, inode: u64) -> Arc<dyn SegmentFile> {
        Arc::new(FaultyFile { disk: Arc::clone(&self.0), inode })
    }
}

impl Files for FaultyFiles {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        self.0.lock().check_available()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.0.lock();
        disk.check_available()?;
        let inside = disk.names.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn SegmentFile>> {
        let mut disk = self.0.lock();
        disk.check_available()?;
        disk.next_inode += 1;
        let id = disk.next_inode;
        let id = *disk.names.entry(path.to_owned()).or_insert(id);
        disk.inode(id).change(FileChange::Length(0));
        drop(disk);
        Ok(self.handle(id))
    }

    fn open(&self, path: &Path, _: bool) -> io::Result<Arc<dyn SegmentFile>> {
        let disk = self.0.lock();
        disk.check_available()?;
        let id = *disk.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        drop(disk);
        Ok(self.handle(id))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.check_available()?;
        let id = disk.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        disk.names.insert(to.to_owned(), id);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.check_available()?;
        disk.names.remove(path).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn map(&self, path: &Path, bytes: usize) -> io::Result<Arc<dyn MappedFile>> {
        let mut disk = self.0.lock();
        disk.check_available()?;
        disk.next_inode += 1;
        let id = disk.next_inode;
        disk.check_space(id, bytes as u64)?;
        let visible = FileContent { bytes: Vec::new(), len: bytes as u64 };
        disk.inodes.insert(id, Inode { visible, mapped: true, ..Inode::default() });
        // After a power failure a new file may exist or not. Here it always exists.
        disk.names.insert(path.to_owned(), id);
        disk.durable_names.insert(path.to_owned(), id);
        Ok(Arc::new(FaultyMemory { disk: Arc::clone(&self.0), inode: id }))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.check_available()?;
        let inside = |path: &Path| path.parent() == Some(dir);
        disk.durable_names.retain(|path, _| !inside(path));
        let names: Vec<_> = disk.names.iter().filter(|(path, _)| inside(path)).collect();
        let names: Vec<_> = names.into_iter().map(|(path, id)| (path.clone(), *id)).collect();
        disk.durable_names.extend(names);
        Ok(())
    }
}

struct FaultyFile {
    disk: Arc<Mutex<FaultyDiskState>>,
    inode: u64,
}

impl SegmentFile for FaultyFile {
    fn version(&self) -> io::Result<FileVersion> {
        Ok(FileVersion { id: (0, self.inode), ..FileVersion::default() })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut disk = self.disk.lock();
        disk.check_available()?;
        disk.check_space(self.inode, len)?;
        disk.inode(self.inode).change(FileChange::Length(len));
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.disk.lock();
        disk.check_available()?;
        let grown = disk.inode(self.inode).visible.len.max(offset + bytes.len() as u64);
        disk.check_space(self.inode, grown)?;
        let torn = disk.faults.torn_writes.map(|torn| torn.min(bytes.len()));
        let written = bytes[..torn.unwrap_or(bytes.len())].to_vec();
        disk.inode(self.inode).change(FileChange::Write(offset, written));
        if torn.is_some() { Err(io::Error::other("the write was torn")) } else { Ok(()) }
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let mut disk = self.disk.lock();
        disk.check_available()?;
        Ok(disk.inode(self.inode).visible.read(to_usize(offset), bytes))
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let failing = disk.faults.failing_syncs || disk.faults.unavailable;
        let inode = disk.inode(self.inode);
        let changes = std::mem::take(&mut inode.unsynced);
        if failing {
            return Err(io::Error::other("the disk did not store the data"));
        }
        changes.iter().for_each(|change| change.apply(&mut inode.durable));
        disk.syncs += 1;
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut disk = self.disk.lock();
        disk.check_available()?;
        disk.inode(self.inode).change(FileChange::Length(len));
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let mut disk = self.disk.lock();
        disk.check_available()?;
        Ok(disk.inode(self.inode).visible.len)
    }
}

/// A mapped file. Programs see written data regardless of the disk's faults.
struct FaultyMemory {
    disk: Arc<Mutex<FaultyDiskState>>,
    inode: u64,
}

impl MappedFile for FaultyMemory {
    fn write(&self, at: usize, bytes: &[u8]) {
        let mut disk = self.disk.lock();
        let visible = &mut disk.inode(self.inode).visible;
        assert!(at as u64 + bytes.len() as u64 <= visible.len, "within the file");
        visible.write(at as u64, bytes);
    }

    fn read(&self, at: usize, bytes: &mut [u8]) {
        let mut disk = self.disk.lock();
        disk.inode(self.inode).visible.read(at, bytes);
    }

    fn prepare(&self, _: Range<usize>) {}
}
