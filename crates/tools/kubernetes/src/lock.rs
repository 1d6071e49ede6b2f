//! Keeps two plugins from using the same socket or state file.

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use keyward_terminal::Failure;

/// Locks `PATH.lock` until the file is dropped. `option` is the option that has given the path.
pub fn beside(path: &Path, option: &str) -> Result<File, Failure> {
    let name = path.with_added_extension("lock");
    let unusable = |error: std::io::Error| {
        Failure::new(format!("cannot lock {}: {error}", name.display()))
            .next(format!("give {option} a file in a directory that the plugin may write to"))
    };
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&name);
    let file = file.map_err(unusable)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(unusable(error)),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::new(format!("another plugin uses {}", path.display()))
                .next(format!("stop it, or give each plugin its own {option}")))
        }
    }
}
