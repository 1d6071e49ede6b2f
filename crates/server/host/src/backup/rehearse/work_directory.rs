//! The directory of one rehearsal. It has a root that opens every key of the snapshot, so it is
//! private, and in memory.
//!
//! All runs of a user share a parent directory. Each holds a lock on its own directory, which the
//! system releases however the process ends. So a directory without a lock is a leftover.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_backup::store::file_failure;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use rustix::fs::{FlockOperation, flock, statfs};
use rustix::io::Errno;
use rustix::process::geteuid;

const PREFIX: &str = "run-";
/// The types of tmpfs and ramfs in `statfs(2)`.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];
const REMOVAL_ATTEMPTS: u32 = 20;
const REMOVAL_PAUSE: Duration = Duration::from_millis(100);

pub struct WorkDirectory {
    path: PathBuf,
    removed_leftovers: u64,
    _lock: File,
}

impl WorkDirectory {
    /// Removes the leftovers below `base`, and creates a new directory there.
    pub fn create(base: Option<&Path>) -> Result<Self, Failure> {
        let parent = private_parent(&choose_base(base)?)?;
        // Without this lock, another run could find the new directory before it is locked.
        let _turn =
            lock(&parent, FlockOperation::LockExclusive).map_err(file_failure("lock", &parent))?;
        let removed_leftovers = remove_leftovers(&parent)?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let created = builder.tempdir_in(&parent).map_err(file_failure("write to", &parent))?;
        let _lock = lock(created.path(), FlockOperation::NonBlockingLockExclusive)
            .map_err(file_failure("lock", created.path()))?;
        Ok(Self { path: created.keep(), removed_leftovers, _lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns how many directories of killed runs [`Self::create`] has removed.
    pub fn removed_leftovers(&self) -> u64 {
        self.removed_leftovers
    }

    /// Removes the directory. Tries several times, because the stores of a stopped node may still
    /// be writing a file.
    pub async fn remove(self) -> Result<(), Failure> {
        for _ in 1..REMOVAL_ATTEMPTS {
            if remove_all(&self.path).is_ok() {
                return Ok(());
            }
            RealEnv.sleep(REMOVAL_PAUSE).await;
        }
        remove_all(&self.path)
    }
}

/// Removes the directory even after a panic.
impl Drop for WorkDirectory {
    fn drop(&mut self) {
        drop(remove_all(&self.path));
    }
}

fn remove_all(path: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(file_failure("remove", path)(error)
                .next("remove this copy yourself, since it may open every key of the snapshot"))
        }
        _ => Ok(()),
    }
}

fn choose_base(given: Option<&Path>) -> Result<PathBuf, Failure> {
    let is_in_memory = |path: &Path| {
        // The type of this field differs between architectures, and its values have 32 bits.
        let kind = i128::from(statfs(path)?.f_type) & i128::from(u32::MAX);
        io::Result::Ok(IN_MEMORY.map(i128::from).contains(&kind))
    };
    let refuse = |what: String| {
        Failure::usage(format!("{what}, and the root of a rehearsal must not reach a disk"))
            .next("pass --work-dir a directory on a tmpfs")
    };
    if let Some(given) = given {
        return match is_in_memory(given).map_err(file_failure("use", given))? {
            true => std::path::absolute(given).map_err(file_failure("use", given)),
            false => Err(refuse(format!("{} is not in memory", given.display()))),
        };
    }
    // After `su`, a variable can name the directory of another user.
    let is_own = |path: &PathBuf| {
        path.is_absolute() && path.metadata().is_ok_and(|it| it.uid() == geteuid().as_raw())
    };
    let variables = ["RUNTIME_DIRECTORY", "XDG_RUNTIME_DIR"].map(std::env::var_os);
    let named = variables.into_iter().flatten().map(PathBuf::from).filter(is_own);
    (named.chain([PathBuf::from("/dev/shm")]))
        .find(|path| is_in_memory(path).unwrap_or(false))
        .ok_or_else(|| refuse("this machine has no runtime directory in memory".to_owned()))
}

/// Returns this user's private directory below `base`, and creates it if needed. Every user can
/// write to `/dev/shm`, so the directory's owner and mode are checked.
fn private_parent(base: &Path) -> Result<PathBuf, Failure> {
    let user = geteuid().as_raw();
    let parent = base.join(format!("keyward-rehearsals-{user}"));
    match DirBuilder::new().mode(0o700).create(&parent) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created.map_err(file_failure("create", &parent))?,
    }
    let found = parent.symlink_metadata().map_err(file_failure("read", &parent))?;
    if found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0 {
        return Ok(parent);
    }
    Err(Failure::new(format!("{} is not a private directory of this user", parent.display()))
        .next("move it aside, or pass another --work-dir"))
}

fn lock(directory: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(directory)?;
    flock(&file, operation)?;
    Ok(file)
}

fn remove_leftovers(parent: &Path) -> Result<u64, Failure> {
    let mut removed = 0;
    for entry in fs::read_dir(parent).map_err(file_failure("read", parent))? {
        let entry = entry.map_err(file_failure("read", parent))?;
        if !entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            continue;
        }
        let path = entry.path();
        match lock(&path, FlockOperation::NonBlockingLockExclusive) {
            // The run that owned the directory may have removed it and exited since we opened it.
            Ok(_lock) if path.exists() => {
                remove_all(&path)?;
                removed += 1;
            }
            Ok(_) => {}
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::WOULDBLOCK | Errno::NOENT) => {}
                _ => return Err(file_failure("lock", &path)(error)),
            },
        }
    }
    Ok(removed)
}
