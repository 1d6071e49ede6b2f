//! Keyward's audit trail. Every call, including a rejected one, gets a record in CloudTrail's
//! format. The operating system has the record before the call completes. Only floods of calls that
//! need no permission are summarized instead (`budget.rs`).
//!
//! Records are stored in *segments*: files of 64 MiB by default. The newest records are first in
//! the *ring*, a memory-mapped file, from which a background task writes them to the current
//! segment.
//!
//! # Where to start
//! * The service uses [`Trail`]. [`Trail::append`] takes a [`Record`] and returns an
//!   [`AppendFuture`]. The call may complete once that future is ready.
//! * [`read()`] and [`follow`] read the trail.
//! * [`Verification`] checks the hash chain (`chain.rs`) against the heads that the node committed
//!   ([`Trail::checkpoint`]).
//! * `trail.rs` appends records, and `record.rs` has their format. `shorten.rs` limits their size.
//! * `recovery.rs` repairs the trail after a crash. `retention.rs` compresses and removes old
//!   segments.
//! * `page.rs` answers queries in pages, and skips segments by their `index.rs`.
//!   `cloudtrail.rs` turns a record into CloudTrail's events.
//! * `copy.rs` makes the segments of backups.
//! * `ring.rs` and `segment.rs` describe the files, and `writer.rs` what happens when a disk fails.
//!   `docs/decisions/0008-audit-log.md` has the reasons.
//!
//! # Scope
//! This crate contains no authorization, no keys and no network code. It does not depend on the HSM
//! and has no type for secrets, so a record cannot contain one.
//!
//! # Invariants
//! * Once an [`AppendFuture`] is ready without an error, its record survives the death of the
//!   process. With [`SyncMode::Always`] it also survives a power failure.
//! * Sequence numbers have no gaps and no duplicates, even across restarts and failures. So every
//!   reader detects missing records.
//! * No async thread waits for a disk: blocking operations run through
//!   [`keyward_env::Env::blocking`].
//! * After a failed write or sync, a segment is never written or synced again.

mod audience;
mod budget;
mod chain;
mod cloudtrail;
mod compress;
mod config;
mod connection;
mod copy;
mod elements;
mod error;
mod files;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
mod fuzz_tests;
mod index;
mod json;
mod mapped;
mod names;
mod page;
mod read;
mod record;
mod recorded_token;
mod recovery;
mod retention;
mod ring;
mod scan;
mod segment;
mod shorten;
mod sync_mark;
pub mod testing;
mod trail;
mod verify;
mod writer;

pub use audience::{Audience, Others, Reader};
pub use budget::{REFILL_TIME as BUDGET_REFILL_TIME, SUMMARY_EVENT};
pub use chain::{ChainHash, ChainHead};
pub use cloudtrail::{cloudtrail_events, compatible_events};
pub use config::{
    BUDGET_BYTES_DEFAULT, Retention, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MIN, SyncMode,
    TrailConfig,
};
pub use connection::{Actor, ClientDetails, ConnectionInfo, Tls, TokenSubject};
pub use copy::SegmentCopy;
pub use elements::ResponseElements;
pub use error::{AuditError, Damage, ReadError};
pub use files::{FileVersion, Files, MappedFile, RealFiles, SegmentFile};
pub use json::{Pair, Value};
pub use names::event_name;
pub use page::RecordPage;
pub use read::{
    CallOutcome, Filter, Order, TrailEntry, TrailFollower, TrailReader, event_time, follow, read,
    recorded_reason,
};
pub use record::{EventSource, EventType, RECORD_BYTES_MAX, Record, UserIdentity, error_code};
pub use recorded_token::{RecordedToken, TokenFilter};
pub use recovery::{TrailRecovery, TruncatedRecord};
pub use retention::REMOVAL_EVENT;
pub use segment::DamageKind;
pub use trail::{AppendFuture, Health, Trail, TrailCheckpoint};
pub use verify::{CommittedHeads, Finding, Verification, node_of};
