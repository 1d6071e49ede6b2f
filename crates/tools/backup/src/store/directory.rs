//! A store in a directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_terminal::Failure;
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use tempfile::NamedTempFile;

use crate::store::{Object, Visit, file_failure};

const LOCK: &str = ".keyward-lock";
const LOCK_POLL: Duration = Duration::from_millis(100);
/// The prefix of the names of unfinished files.
const DRAFT: &str = ".keyward-draft-";
/// The prefix of unfinished files from a writer that does not hold the lock. Only its age shows
/// that such a file was abandoned.
const UNLOCKED_DRAFT: &str = ".keyward-adding-";
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

pub(crate) struct Directory {
    root: PathBuf,
}

/// Creates a directory that survives a power cut, but not its parents. Returns whether it is new.
fn create_directory(path: &Path) -> io::Result<bool> {
    match fs::create_dir(path) {
        Err(_) if path.is_dir() => Ok(false),
        created => created.and_then(|()| sync_parent(path)).map(|()| true),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.parent().unwrap_or(path))?.sync_all() {
        // Some network file systems cannot sync a directory. Their server has it once a call returns.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

impl Directory {
    pub(crate) const fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Works on an object on a blocking thread, so that a slow disk delays no other loop of the job.
    pub(crate) async fn aside<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Self, &str) -> T + Send + 'static,
    ) -> T {
        let (own, name) = (Self::new(self.root.clone()), name.to_owned());
        RealEnv.blocking(move || work(&own, &name)).await
    }

    /// Gives what root has just created to the owner of the store, whose job could not use it otherwise.
    fn hand_over(&self, new: &File) -> io::Result<()> {
        if !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        let store = fs::metadata(&self.root)?;
        if new.metadata()?.uid() != store.uid() {
            // A network file system may not allow this, and then decides about owners by itself.
            drop(fchown(new, Some(store.uid()), Some(store.gid())));
        }
        Ok(())
    }

    /// Locks the directory, and removes the drafts that killed writers have left.
    pub(crate) async fn lock(&self, patience: Duration) -> Result<File, Failure> {
        // A missing parent is often a volume that is not mounted.
        let open = || {
            create_directory(&self.root)?;
            match File::create_new(self.path(LOCK)) {
                Ok(new) => self.hand_over(&new).map(|()| new),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    File::options().write(true).open(self.path(LOCK))
                }
                Err(error) => Err(error),
            }
        };
        let lock = open().map_err(|error| {
            file_failure("write to", &self.root)(error)
                .next("check that the volume is mounted, and that this user may write to it")
        })?;
        let end = RealEnv.boot_now() + patience;
        while let Err(error) = flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            if error.kind() != ErrorKind::WouldBlock {
                return Err(file_failure("lock", &self.root)(error.into()));
            }
            if RealEnv.boot_now() >= end {
                let why = format!("another backup writes to {}", self.root.display());
                return Err(Failure::new(why).next("wait until it has ended"));
            }
            RealEnv.sleep(LOCK_POLL).await;
        }
        for entry in fs::read_dir(&self.root).map_err(file_failure("list", &self.root))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if name.starts_with(DRAFT)
                || name.starts_with(UNLOCKED_DRAFT) && age() > Some(ABANDONED_AFTER)
            {
                fs::remove_file(entry.path()).map_err(file_failure("remove", &entry.path()))?;
            }
        }
        Ok(lock)
    }

    pub(crate) fn scan(&self, folder: &str, visit: Visit<'_>) -> Result<(), Failure> {
        fs::read_dir(&self.root).map_err(file_failure("list", &self.root))?;
        let mut folders = vec![folder.to_owned()];
        while let Some(folder) = folders.pop() {
            let path = self.path(&folder);
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries.map_err(file_failure("list", &path))?,
            };
            for entry in entries {
                let entry = entry.map_err(file_failure("list", &path))?;
                let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
                // This does not follow links, which no backup writes.
                let file = match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    file => file.map_err(file_failure("read", &entry.path()))?,
                };
                if file.is_dir() {
                    folders.push(name);
                } else if file.is_file() {
                    let modified = Timestamp(file.mtime().saturating_mul(1000));
                    visit(Object { name, bytes: file.len(), modified });
                }
            }
        }
        Ok(())
    }

    pub(crate) fn read(&self, name: &str, limit: u64) -> Result<Option<Vec<u8>>, Failure> {
        let (path, mut bytes) = (self.path(name), Vec::new());
        match File::open(&path).and_then(|file| file.take(limit + 1).read_to_end(&mut bytes)) {
            Ok(length) if length as u64 > limit => {
                Err(Failure::new(format!("{} has more than {limit} bytes", path.display())))
            }
            Ok(_) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(file_failure("read", &path)(error)),
        }
    }

    pub(crate) fn read_start(&self, name: &str, limit: u64) -> Result<Vec<u8>, Failure> {
        let (path, mut bytes) = (self.path(name), Vec::new());
        let read = File::open(&path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
        read.map(|_| bytes).map_err(file_failure("read", &path))
    }

    pub(crate) fn download(&self, name: &str, mut target: &File) -> Result<(), Failure> {
        let path = self.path(name);
        let copied = File::open(&path).and_then(|mut file| io::copy(&mut file, &mut target));
        copied.map(drop).map_err(file_failure("copy", &path))
    }

    pub(crate) fn draft(&self) -> Result<NamedTempFile, Failure> {
        NamedTempFile::with_prefix_in(DRAFT, &self.root)
            .map_err(file_failure("write to", &self.root))
    }

    pub(crate) fn add(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        let failed = || file_failure("write to", &self.root);
        let mut draft =
            NamedTempFile::with_prefix_in(UNLOCKED_DRAFT, &self.root).map_err(failed())?;
        draft.write_all(bytes).map_err(failed())?;
        self.put(name, draft)
    }

    pub(crate) fn put(&self, name: &str, draft: NamedTempFile) -> Result<(), Failure> {
        let path = self.path(name);
        let store = || {
            for (end, _) in name.match_indices('/') {
                let folder = self.path(&name[..end]);
                if create_directory(&folder)? {
                    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                    self.hand_over(&rustix::fs::open(&folder, flags, Mode::empty())?.into())?;
                }
            }
            self.hand_over(draft.as_file())?;
            draft.as_file().sync_all()?;
            draft.persist(&path)?;
            sync_parent(&path)
        };
        store().map_err(file_failure("write", &path))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(file_failure("remove", &path))?,
        }
        // As in S3, a folder ends with its last object. This fails for one that has more.
        if let Some((folder, _)) = name.rsplit_once('/') {
            drop(fs::remove_dir(self.path(folder)));
        }
        Ok(())
    }
}
