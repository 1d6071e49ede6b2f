//! Writes and opens the rows of a snapshot, as a stream. `keyward_backup_file` has the format of the file.
//!
//! Where to start: [`Writer`], [`Reader`].
//!
//! **Invariants:**
//! * This crate uses no clock and no network.
//! * No row is used before its chunk was opened, which authenticates the row.

mod reader;
mod rows;
#[cfg(test)]
mod tests;
mod writer;

pub use keyward_backup_file::*;
pub use reader::{ReadOutcome, Reader};
pub use rows::{RowControl, VisitRows, is_excluded, table_order};
pub use writer::{SignFn, WriteSummary, Writer};

/// Maximum size of a row's key, and of its value, in bytes. A value is a key with its tags, a list
/// of sealed copies, or a certificate.
pub(crate) const ROW_PART_BYTES_MAX: usize = 16 * 1024 * 1024;
