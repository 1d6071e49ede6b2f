//! Checks a recorded history: requests, their times, and their responses. The simulator checks its
//! runs with this crate, and `keyward drill` checks what real processes did.
//!
//! * [`history`]: a read returns the last write that was acknowledged before the read began, or a
//!   later one.
//! * [`linearizability`]: operations that overlapped could have happened one after the other, with
//!   the responses that callers received.
//! * [`key`]: a key as a sequential object.
//! * [`QuotaChecker`]: no window contains more calls than a quota and its burst allow.
//!
//! **Invariant:** pure functions of what is recorded. No clock, no I/O, and no knowledge of how a
//! Region works.

pub mod history;
pub mod key;
pub mod linearizability;
mod quota_checker;

pub use history::{History, OperationOutcome, Step, WriteId};
pub use key::ObservedKeyState;
pub use quota_checker::{LeaderChange, QuotaChecker};
