//! The errors of this crate.

use std::io;

use thiserror::Error;

use crate::FORMAT;

/// An error while writing, reading or verifying a snapshot.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The file does not begin like a snapshot.
    #[error("the file is not a Keyward snapshot: `keyward snapshot save` creates one")]
    NotASnapshot,
    /// A later version of Keyward wrote the file in another format.
    #[error(
        "the snapshot has format {found}, and this build reads format {FORMAT} only: use the \
         version of keyward that wrote it, or a later one"
    )]
    NewerFormat {
        /// The format version of the file.
        found: u8,
    },
    /// A later version of Keyward wrote the file with rows of another schema.
    #[error(
        "keyward {by} wrote the snapshot with schema {found}, and this build supports schemas \
         up to {known}: use that version or a later one"
    )]
    NewerSchema {
        /// The schema of the file's rows.
        found: u8,
        /// The schema that this build supports.
        known: u8,
        /// The version that wrote the file.
        by: String,
    },
    /// The file is truncated.
    #[error(
        "the snapshot is truncated: it ends after {bytes} bytes, within {within}; use another \
         copy, and check whether the disk was full or the transfer was interrupted"
    )]
    Truncated {
        /// The length of the file.
        bytes: u64,
        /// The part of the file in which it ends.
        within: &'static str,
    },
    /// The header was altered.
    #[error("the snapshot's header was altered: {why}; use another copy")]
    Header {
        /// What is wrong.
        why: String,
    },
    /// A chunk was altered or moved, or is from another file.
    #[error(
        "chunk {number} of the snapshot, at byte {at}, does not open: it was altered or moved, or \
         is from another file; use another copy"
    )]
    Chunk {
        /// The number of the chunk, starting at 0.
        number: u64,
        /// Where it begins, in bytes from the start of the file.
        at: u64,
    },
    /// The certificate or the signature at the end was altered.
    #[error("the end of the snapshot, after byte {at}, was altered: {why}; use another copy")]
    Trailer {
        /// Where it begins, in bytes from the start of the file.
        at: u64,
        /// What is wrong.
        why: &'static str,
    },
    /// The file is not as it was signed.
    #[error("the snapshot of Region {region} was altered: {why}; use another copy")]
    Signature {
        /// The Region that the header names.
        region: String,
        /// What is wrong.
        why: &'static str,
    },
    /// The file is signed, but not by the given authority.
    #[error(
        "another authority than the given one signed the snapshot of Region {region}. Either the \
         Region has replaced its authority, which it does when a node is removed, or the snapshot \
         is from another Region with this name"
    )]
    OtherAuthority {
        /// The Region that the header names.
        region: String,
    },
    /// A part cannot be used here: it is invalid, or does not continue the changes before it.
    #[error("{0}")]
    Unfit(&'static str),
    /// A part in the file of a snapshot cannot be used.
    #[error(
        "part {number} of the changes in this file cannot be used ({why}): fetch the backup again"
    )]
    Part {
        /// Its place in the file, starting at 1.
        number: usize,
        /// What is wrong.
        why: Box<Self>,
    },
    /// The rows do not form a valid state of a Region.
    #[error("the snapshot's rows are inconsistent: {0}")]
    Rows(String),
    /// The HSM returned an error.
    #[error(transparent)]
    Hsm(Box<dyn std::error::Error + Send + Sync>),
    /// Reading or writing the file or stream failed.
    #[error("cannot read or write the snapshot: {0}")]
    Io(#[from] io::Error),
}
