//! Request quotas: definitions, AWS's published values, the buckets that admit calls, and the
//! arithmetic by which the nodes of a Region share a quota (`docs/decisions/0012-quotas.md`). No
//! I/O and no clock: callers pass the time in.
//!
//! * [`Quota`] is a replicated definition: whose calls and which calls count, and how many are
//!   allowed per second, minute or day.
//! * A *bucket* ([`BucketId`]) is one limit of one quota, for one account or principal.
//! * Large limits per second are **shared**: each node holds a [`Share`] of rate and burst, and
//!   counts it in a [`RateCell`] with one atomic operation per call. All shares add up to at most
//!   the limit.
//! * Small limits, and limits per minute or day, are **prepaid**: the leader keeps a [`Ledger`] and
//!   allocates whole tokens, which a node keeps in [`PrepaidTokens`].
//!
//! # Files
//! * `definition.rs`, `pool.rs` and `profile.rs`: a quota, the operations that share one, and AWS's
//!   values.
//! * `rate.rs` and `divide.rs`: shared limits.
//! * `prepaid.rs` and `ledger.rs`: prepaid limits, on a node and on the leader.
//! * `crates/server/service/src/quota` distributes the shares and tokens among the nodes.

mod definition;
mod divide;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod ledger;
mod pool;
mod prepaid;
mod profile;
mod rate;

/// The atomic types of the lock-free cells. `tests/loom.rs` replaces them with loom's.
mod atomic {
    pub(crate) use std::sync::atomic::{AtomicU64, Ordering};
}

pub use definition::{
    BucketId, Covers, Holder, Limit, Quota, QuotaError, QuotaName, Scope, Window,
};
pub use divide::{divide, divide_share};
pub use ledger::{Allocation, Ledger, RATE_TOKEN_LIFETIME, WindowUse};
pub use pool::Pool;
pub use prepaid::PrepaidTokens;
pub use profile::{PROFILES_AS_OF, Profile, ProfileError};
pub use rate::{RateCell, Share, TakeResult};
