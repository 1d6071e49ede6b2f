//! The directory of `dev up`: what it must not hold, and the locks that tell other commands whether
//! its Regions are starting or running. The kernel releases them however the process ends.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

use super::{POLL_INTERVAL, io_failure};

/// Locked while `dev up` runs.
const RUNNING: &str = "running.lock";
/// Locked until its Regions serve.
const STARTING: &str = "starting.lock";
/// Files that only the data directory of a node has.
const STORES: [&str; 2] = ["state/CURRENT-DB", "log/CURRENT-DB"];
/// How long `dev up` waits for a lock. Other commands hold it for a moment, to test it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The exclusive use of a directory by this process.
pub(super) struct Claim {
    _running: File,
    starting: Option<File>,
}

impl Claim {
    /// Creates the directory if it is missing, and locks it.
    pub async fn take(directory: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(directory).map_err(|e| not_writable(directory, &e))?;
        let running = lock(directory, RUNNING).await?;
        Ok(Self { _running: running, starting: Some(lock(directory, STARTING).await?) })
    }

    /// Lets the commands continue that wait for the start.
    pub fn set_started(&mut self) {
        self.starting = None;
    }
}

fn not_writable(directory: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot write to {}: {error}", directory.display())).next(
        "choose another directory with --data. In a container, mount a volume or a tmpfs there \
         that the container's user can write",
    )
}

pub(super) async fn lock(directory: &Path, name: &str) -> Result<File, Failure> {
    let path = directory.join(name);
    let file = File::create(&path).map_err(|e| not_writable(directory, &e))?;
    let end = RealEnv.boot_now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(io_failure("lock", &path)(error)),
            Err(TryLockError::WouldBlock) if RealEnv.boot_now() >= end => {
                let message = format!("another `keyward dev up` uses {}", directory.display());
                return Err(
                    Failure::new(message).next("stop it, or choose another directory with --data")
                );
            }
            Err(TryLockError::WouldBlock) => RealEnv.sleep(POLL_INTERVAL).await,
        }
    }
}

fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns whether a `dev up` uses the directory.
pub(super) fn is_running(directory: &Path) -> bool {
    is_locked(&directory.join(RUNNING))
}

/// Fails unless a `dev up` uses the directory.
pub(super) fn require_running(data: &Path) -> Result<(), Failure> {
    if !is_running(data) {
        return Err(Failure::new(format!("no `keyward dev up` runs in {}", data.display()))
            .next(format!("keyward dev up --data {}", data.display())));
    }
    Ok(())
}

/// Returns whether a `dev up` is starting the Regions in the directory.
pub(super) fn is_starting(directory: &Path) -> bool {
    is_locked(&directory.join(STARTING))
}

/// Waits until a `dev up` has started its Regions, or has given up.
pub(super) async fn wait_for_start(directory: &Path) {
    if is_starting(directory) {
        errln!("waiting for `keyward dev up`, which is still starting");
    }
    while is_starting(directory) {
        RealEnv.sleep(POLL_INTERVAL).await;
    }
}

/// Returns the error for a directory whose first start has not completed.
pub(super) fn incomplete(directory: &Path) -> Failure {
    let name = directory.display();
    match is_running(directory) {
        true => Failure::new(format!("`keyward dev up` is still starting in {name}"))
            .next("wait until it prints that it is up"),
        false => Failure::new(format!("{name} is incomplete: its first start was interrupted"))
            .next(format!("keyward dev up --data {name}")),
    }
}

/// Removes a directory of a Region whose first start was interrupted. It holds no keys of users.
pub(super) fn discard(directory: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_failure("remove", directory)),
    }
}

/// Fails if the directory holds files of a node that `keyward server` runs, or is inside the data
/// directory of one. Reads only names. The nodes of a development Region are two levels deeper.
pub(super) fn reject_production(directory: &Path) -> Result<(), Failure> {
    let absolute = directory.canonicalize().or_else(|_| std::path::absolute(directory));
    let absolute = absolute.map_err(io_failure("find", directory))?;
    let children =
        fs::read_dir(&absolute).into_iter().flatten().flatten().map(|child| child.path());
    // A directory that `dev up` has used may hold a copy of a node's data, for a restore.
    let is_new = !absolute.join(RUNNING).exists();
    let near = absolute.ancestors().map(Path::to_owned).chain(children.filter(|_| is_new));
    let stores = near.flat_map(|data| STORES.map(|name| data.join(name)));
    let own = ["keyward.toml", "root.key", "node.key"].map(|name| absolute.join(name));
    let Some(found): Option<PathBuf> = stores.chain(own).find(|path| path.exists()) else {
        return Ok(());
    };
    Err(Failure::usage(format!(
        "{} belongs to a production node ({} exists), so `keyward dev` does not use it",
        directory.display(),
        found.display()
    ))
    .next(
        "start that node with `keyward server`. For a development Region, choose another \
         directory with --data, or mount another volume",
    ))
}
