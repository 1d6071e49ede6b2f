//! Files that keep a part of a request while it waits for approval, because the repeated request
//! must be the same.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use keyward_client::DetailedError;
use keyward_model::Reason;
use keyward_terminal::{Failure, NewFile};
use rustix::fs::OFlags;
use zeroize::Zeroizing;

/// No request that needs such a file is larger.
const BYTES_MAX: usize = 64 * 1024;

/// Appends to the name of a file.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// The file NAME.pending, with mode 0600.
pub struct PendingFile {
    path: PathBuf,
    content: Option<Zeroizing<Vec<u8>>>,
}

impl PendingFile {
    /// Reads the file beside `name`, if it exists.
    pub fn beside(name: &Path) -> Result<Self, Failure> {
        let path = with_suffix(name, ".pending");
        let mut pending = Self { path, content: None };
        if pending.path.symlink_metadata().is_ok() {
            pending.content = Some(read_private(&pending.path).map_err(|e| pending.unusable(&e))?);
        }
        Ok(pending)
    }

    /// Returns what an earlier attempt has kept.
    pub fn content(&self) -> Option<&[u8]> {
        self.content.as_ref().map(|content| content.as_slice())
    }

    /// Returns the failure for a file that cannot be used.
    pub fn unusable(&self, why: &dyn std::fmt::Display) -> Failure {
        Failure::new(format!("cannot use {}: {why}", self.path.display()))
            .next("delete the file, and ask for a new approval")
    }

    /// Keeps `content` if the call waits for approval. Returns the failure of the command.
    pub fn keep(&self, content: &[u8], error: DetailedError) -> Failure {
        if self.content.is_none()
            && matches!(error.reason(), Reason::ApprovalPending | Reason::ApprovalDenied)
            && let Err(failure) =
                NewFile::open(&self.path, 0o600).and_then(|new| new.write(content))
        {
            return failure
                .next("the call needs an approval, and this file until then: make it writable");
        }
        error.into()
    }

    /// Deletes the file, if there is one.
    pub fn remove(&self) -> Result<(), Failure> {
        let Some(Err(error)) = self.content.as_ref().map(|_| fs::remove_file(&self.path)) else {
            return Ok(());
        };
        Err(Failure::new(format!("cannot delete {}: {error}", self.path.display()))
            .next("it is no longer needed: delete it yourself"))
    }
}

/// Reads a file that nobody else can have read or put there.
fn read_private(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let found = file.metadata()?;
    if !found.is_file()
        || found.mode() & 0o077 != 0
        || found.uid() != rustix::process::geteuid().as_raw()
    {
        return Err(io::Error::other("it must be your own file, with mode 0600"));
    }
    let mut content = Zeroizing::new(Vec::with_capacity(BYTES_MAX));
    file.take(BYTES_MAX as u64).read_to_end(&mut content)?;
    Ok(content)
}
