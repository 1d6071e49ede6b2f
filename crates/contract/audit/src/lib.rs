//! The records of Keyward's audit trail, in CloudTrail's format, and their files: *segments* of 64 MiB by
//! default. `keyward_trail` writes them on a node.
//!
//! # Where to start
//! * `record.rs` has the format of a [`Record`], and `shorten.rs` limits its size. `cloudtrail.rs` turns a
//!   record into CloudTrail's events.
//! * `segment.rs` and `ring.rs` describe the files. [`read()`] and [`follow`] read them, and `copy.rs` makes
//!   the segments of backups. `stored.rs` has the messages of a search in these.
//! * [`Verification`] checks the hash chain (`chain.rs`) against the heads that the node committed.
//!
//! # Scope
//! This crate contains no authorization, no keys and no network code. It does not depend on the HSM
//! and has no type for secrets, so a record cannot contain one.

mod audience;
pub mod chain;
pub mod cloudtrail;
pub mod compress;
mod connection;
mod copy;
mod elements;
mod error;
mod files;
pub mod json;
mod mapped;
mod names;
pub mod read;
pub mod record;
mod recorded_token;
pub mod ring;
pub mod scan;
pub mod segment;
mod shorten;
pub mod stored;
pub mod testing;
pub mod verify;
pub mod wanted;

pub use audience::{Audience, Others, Reader};
pub use chain::{ChainHash, ChainHead};
pub use cloudtrail::{cloudtrail_events, compatible_events};
pub use connection::{Actor, ClientDetails, ConnectionInfo, Tls, TokenSubject};
pub use copy::{CopyContent, SegmentCopy};
pub use elements::ResponseElements;
pub use error::{Damage, ReadError};
pub use files::{FileVersion, Files, MappedFile, RealFiles, SegmentFile};
pub use json::{Pair, Value};
pub use names::{SUMMARY_EVENT, event_name};
pub use read::{
    CallOutcome, CompiledFilter, Filter, Order, TrailEntry, TrailFollower, TrailReader, event_time,
    follow, read, recorded_denial, recorded_reason,
};
pub use record::{EventSource, EventType, RECORD_BYTES_MAX, Record, UserIdentity, error_code};
pub use recorded_token::{RecordedToken, TokenFilter};
pub use segment::DamageKind;
pub use verify::{CommittedHeads, Finding, Verification, node_of};
