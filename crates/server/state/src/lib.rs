//! The replicated state of a Region: commands and a pure `apply`, the tables, queries over the
//! immutable in-memory [`State`], and the small key-value [`Store`] that keeps the tables.
//!
//! **Invariant:** no clocks, no randomness, no threads, no network. `apply` is a function of
//! (state, command) alone: time and randomness are part of the command. A row in the store and its
//! value in memory change through one call.
//!
//! # Files
//! * `command.rs` lists everything that can change. `apply/` applies it, through the `Tx` of
//!   `apply/mod.rs`.
//! * `state.rs` and `state/` have the state in memory, its queries, and the feed for other Regions.
//! * `rows.rs` has the main rows. `access/` has those of IAM, grants, sessions and approvals, and
//!   `multi_region.rs` those about other Regions.
//! * `key_store.rs` and `key_store/` have the rows and commands of custom key stores.
//! * `budget.rs` and `budget/` estimate and limit the memory of each account's rows.
//! * `history.rs` has what a Region remembers about its returns to older state. `closed_keys.rs`
//!   and `home_rows.rs` deal with what linked Regions still have afterwards.
//! * `journal.rs` numbers the changes for continuous backups, and `backup.rs` has the jobs' reports.
//! * `clock.rs` has the gaps of Region time, and tells dates from stamps.
//! * `authors.rs` says who has made a change, until the audit trails do.
//! * `secrets.rs` has the replacement of the Region's secrets.
//! * `receipt.rs` has what the state remembers of a call for its retries.
//! * `codec.rs` encodes rows and commands, with the schemas that `version.rs` names. `frozen.rs`
//!   encodes what is hashed, signed or sealed.
//! * `tables.rs` declares the tables, and `invariants.rs` checks their rows against each other.
//! * `store.rs` is the store's trait, and `mem_store.rs` a store for tests and the simulator.

mod access;
mod access_key;
mod admissions;
mod apply;
mod audit_chain;
mod authors;
mod backup;
mod budget;
mod certificate_family;
mod clock;
mod closed_keys;
pub mod codec;
mod command;
mod fault_rules;
#[cfg(test)]
mod formats;
mod frozen;
mod history;
mod holders;
mod home_rows;
mod import;
mod invariants;
mod issuer_keys;
mod journal;
mod key_map;
mod key_store;
mod link_trust;
mod losses;
mod mem_store;
mod multi_region;
mod named_rows;
mod node_keys;
mod receipt;
mod recovery_key;
mod region_summary;
mod replica_deletion;
mod rows;
mod secrets;
mod signing_keys;
mod state;
mod store;
mod tables;
mod usage;
mod version;

pub use access::WebIdentity;
pub use access::{
    Ancestor, BreakGlassChange, Consent, Credential, EXPIRED_SESSION_KEPT_MS, Keepers, Openers,
    ServiceScope,
};
pub use access::{
    Approval, ApprovalRule, ApprovalStatus, ApproverProof, BREAK_GLASS_ROLE, BUILT_IN_PREFIX,
    BoundPolicy, BreakGlass, BreakGlassOpening, Document, Entity, EntityChange, Grant, GrantId,
    HomeId, NewSession, PolicyVersion, PrincipalRef, Session, SessionKind, built_in_policies,
    closed_key_policy, default_key_policy, is_later_built_in,
};
pub use access::{OidcProvider, PolicyChange, ProviderChange};
pub use access_key::{AccessKeyReplication, AccessKeyUpdate, AccessKeyView};
pub use apply::restore::*;
pub use apply::{EndedAccess, EndedRow, TOMBSTONE_KEPT_DAYS, apply};
pub use audit_chain::{AuditChain, AuditCommit, AuditHead};
pub use authors::{Author, AuthoredChange};
pub use backup::{BackupRecord, InBackups, Retention};
pub use budget::{BudgetScope, BudgetUse};
pub use certificate_family::CertificateFamily;
pub use clock::{Clock, TimeCommand};
pub use command::{Command, CommandId, Envelope, Initialization, Outcome, Reply};
pub use fault_rules::{FaultEffect, FaultRule, FaultRules};
pub use frozen::Frozen;
pub use history::{
    Conflict, ConflictKind, Conflicts, Destruction, FeedRun, HistoryCause, HistoryStart,
};
pub use holders::{AuthorityHolders, Holders};
pub use home_rows::{Comparison, HomeRow};
pub use import::{Import, ImportOptions, ImportType, MaterialDeletion};
pub use issuer_keys::{ISSUER_KEYS_BYTES_MAX, IssuerKeys, KeySource};
pub use journal::{
    Backlog, BackupCommand, ChangedRows, Confirmation, Journal, JournalPosition, Lookup,
};
pub use key_store::{
    ClaimResult, HsmChange, HsmRegistration, KeyStore, KeyStoreCommand, LoginClaim, LoginOutcome,
    NewStoredKey, PendingKey, PinStatus, StoreBackend, StoreChange, StoredKey, TokenTask,
};
pub use keyward_sealed::SealedToken;
pub use link_trust::{LinkTrust, TrustedKeys};
pub use losses::Loss;
pub use mem_store::{MemStore, StoreFaults};
pub use multi_region::{
    ChangeToken, Cursor, Epoch, HistoryId, InitialProperties, KeyUpdate, KeyView, Lineage,
    MultiRegionKey, OfferId, PeerRegion, PrimaryOffer, Reconciliation, RegionKey, RelatedKey,
    ReplicationState, SharedProperties, Version,
};
pub use node_keys::NodeKey;
pub use receipt::{CallAttempt, CallId, Receipt, Subject};
pub use recovery_key::RecoveryKey;
pub use region_summary::RegionSummary;
pub use replica_deletion::{DeletionSecret, ReplicaDeletion};
pub use rows::{
    AccessKey, Alias, CertificateRecord, DisableCount, DiskCounter, DomainKey, Fingerprint,
    ForeignPrincipal, FormerAuthority, Invitation, InvitationId, Key, KeyUse, Material,
    NodeCertificate, OutsideAuthority, Principal, PrincipalKinds, Purpose, RegionFacts, Root,
    Rotation, RotationKind, Timers, Tombstone,
};
pub use secrets::*;
pub use signing_keys::{SIGNING_SERVICES_MAX, SecretRenewal, SigningScopes, day_of};
pub use state::{FeedEntry, ListedPrincipal, Page, State};
pub use store::{
    Batch, Change, Checkpoint, Install, RowVisitor, SnapshotReader, Store, StoreSnapshot, Table,
};
pub use usage::UsageBatch;
pub use version::RegionVersion;
