//! Why a trail cannot be opened or written.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use keyward_audit::RECORD_BYTES_MAX;
use thiserror::Error;

/// An error while appending a record. The call that the record is for must then be rejected.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum AuditError {
    /// The disk, or the quota on it, is full.
    #[error(
        "cannot write the audit trail: no space for {}; free some space, or lower \
         audit.keep_bytes; the node retries automatically",
        path.display()
    )]
    DiskFull {
        /// The file for which there was no space.
        path: PathBuf,
    },
    /// A file operation failed.
    #[error(
        "cannot write the audit trail: cannot {what} {}: {source}; check the disk and the \
         directory; the node retries automatically",
        path.display()
    )]
    File {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: Arc<io::Error>,
    },
    /// The disk is too slow for the number of records.
    #[error(
        "the audit trail has {bytes} bytes waiting for the disk and accepts no more records: retry \
         later"
    )]
    Busy {
        /// The number of bytes that wait for the disk.
        bytes: u64,
    },
    /// The record is too large.
    #[error("the audit record has {bytes} bytes: at most {RECORD_BYTES_MAX} are allowed")]
    TooLarge {
        /// The size of the record.
        bytes: usize,
    },
    /// The trail is closed, since the node is stopping.
    #[error("the audit trail is closed, since this node is stopping: use another node")]
    Closed,
}

impl AuditError {
    /// Returns true if the error means that the trail as a whole cannot be written.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::DiskFull { .. } | Self::File { .. })
    }

    pub(crate) fn file(what: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull { path },
            _ => Self::File { what, path, source: Arc::new(source) },
        }
    }
}
