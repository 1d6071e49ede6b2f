//! The errors of this crate, and how to fix them.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::segment::DamageKind;

/// A damaged part of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}, byte {offset}: {kind}", file.display())]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// Where the damage begins, in bytes from the start of the file.
    pub offset: u64,
    /// The kind of damage.
    pub kind: DamageKind,
}

/// An error while reading the trail.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Some bytes are not a valid record, or records are missing. Reading continues after them.
    #[error("the audit trail is damaged: {0}; compare it with a backup of the directory")]
    Damaged(#[from] Damage),
    /// A file operation failed. Reading ends.
    #[error("cannot {what} {}: {source}", path.display())]
    File {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl ReadError {
    pub(crate) fn file(what: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { what, path, source }
    }
}
