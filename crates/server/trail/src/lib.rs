//! A node's audit trail. Every call, including a rejected one, gets a record. The operating system has the
//! record before the call completes. Only floods of calls that need no permission are summarized
//! instead (`budget.rs`). `keyward_audit` has the format of records and files, and reads them.
//!
//! The newest records are first in the *ring*, a memory-mapped file, from which a background task writes
//! them to the current segment.
//!
//! # Where to start
//! * The service uses [`Trail`]. [`Trail::append`] takes a [`keyward_audit::Record`] and returns an
//!   [`AppendFuture`]. The call may complete once that future is ready.
//! * `trail.rs` appends records to the `ring.rs`, and `writer.rs` says what happens when a disk fails.
//!   `docs/decisions/0008-audit-log.md` has the reasons.
//! * `recovery.rs` repairs the trail after a crash. `retention.rs` compresses and removes old
//!   segments.
//! * `page.rs` answers queries in pages, and skips segments by their `index.rs`, which `index/file.rs` keeps on disk.
//!
//! # Invariants
//! * Once an [`AppendFuture`] is ready without an error, its record survives the death of the
//!   process. With [`SyncMode::Always`] it also survives a power failure.
//! * Sequence numbers have no gaps and no duplicates, even across restarts and failures. So every
//!   reader detects missing records.
//! * No async thread waits for a disk: blocking operations run through
//!   [`keyward_env::Env::blocking`].
//! * After a failed write or sync, a segment is never written or synced again.

mod budget;
mod config;
mod error;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
mod fuzz_tests;
mod index;
mod page;
mod recovery;
mod retention;
mod ring;
mod sync_mark;
mod trail;
mod writer;

pub use budget::REFILL_TIME as BUDGET_REFILL_TIME;
pub use config::{
    BUDGET_BYTES_DEFAULT, Retention, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MIN, SyncMode,
    TrailConfig,
};
pub use error::AuditError;
pub use page::RecordPage;
pub use recovery::{TrailRecovery, TruncatedRecord};
pub use retention::REMOVAL_EVENT;
pub use trail::{AppendFuture, Health, Trail, TrailCheckpoint};
