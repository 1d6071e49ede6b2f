//! The operations of the key service. Each API translates its protocol into a [`Call`] and passes
//! it to the [`stack`]. [`Kms::serve`] shows every step of a call.
//!
//! **Invariant:** no wire formats. A data-plane call writes no Raft entry, and waits for no disk
//! once its key is unsealed. The only lock that all calls share is that of the audit trail. A
//! control-plane call is exactly one Raft command (two for a rotation), and one more to use an
//! approval.
//!
//! # Files
//! * Calls take one of three paths: `stack.rs` and `kms.rs` for KMS, `actions.rs` for IAM and STS,
//!   and `operator.rs` for operators.
//! * `authenticate.rs` identifies the caller, `quota/` throttles it, `authorize/` checks its
//!   permissions, and `audit/` records the call. `usage.rs` counts it.
//! * `crypto/` has the data-plane operations. `compute.rs` keeps slow cryptography off the async
//!   threads.
//! * `keys.rs`, `key_policy.rs`, `grants.rs`, `import.rs` and `rotation.rs` have the control-plane
//!   operations. `managed_keys.rs` creates AWS managed keys.
//! * `actions/` has the handlers of IAM and STS, and `regions/` those of multi-Region keys and
//!   links.
//! * `renewal.rs` renews certificates, and replaces the authority. `certificate_families.rs`
//!   groups the certificates of principals.
//! * `upgrade.rs` finalizes upgrades.
//! * `housekeeping.rs` has the periodic work, such as rotations and deletions (`deletion.rs`).

mod access_keys;
mod actions;
mod audit;
mod authenticate;
mod authorize;
mod call;
mod certificate_families;
mod compute;
mod crypto;
mod deletion;
#[cfg(test)]
mod formats;
mod grants;
mod housekeeping;
mod import;
mod joining;
mod key_policy;
mod key_uses;
mod keys;
mod kms;
mod managed_keys;
mod multiplex;
mod operator;
mod outside_authorities;
mod peer;
mod quota;
mod regions;
mod renewal;
mod resolve;
mod roots;
mod rotation;
mod snapshot;
mod stack;
mod upgrade;
mod usage;

pub use access_keys::{AccessKeyScope, AccessKeyUse, SecretKey, SigningKey};
pub use audit::{Audit, AuditService, Trace, uuid};
pub use call::{Call, CallRequest, Caller};
pub use certificate_families::ListedFamily;
pub use joining::{InvitationBundle, JoinedNode};
pub use keyward_audit::{ClientDetails, EventSource};
pub use keyward_regions::{ForwardedRequest, ForwardedResponse, SecretBody};
pub use kms::Kms;
pub use multiplex::{Multiplex, STREAM_CALLS_MAX, StreamCall};
pub use operator::{
    ClusterStatus, InitializationRequest, MemberStatus, node_hosts, open_authority,
};
pub use outside_authorities::AuthorityInfo;
pub use quota::{BucketStats, BucketUsage, NodeBucketUsage, NodeLossImpact, QuotaUsage, Quotas};
pub use regions::{Decision, ForwardedHandler, LinkInfo, PeerBundle, RegionDelays, RegionsStatus};
pub use renewal::{NodeCredentials, QueuedOperator, operators_expire};
pub use roots::{
    RootCommand, RootInfo, RootResponse, RootShare, RootStore, ShareState, StoredRoot,
};
pub use snapshot::{SnapshotJob, snapshot_error};
pub use stack::{Deadline, Handler, LoadShed, Measure, Serve, Stack, stack, stack_on_host};
