//! The replicated state of a Region: commands and a pure `apply`, the tables, queries over the
//! immutable in-memory [`State`], and the small key-value [`Store`] that keeps the tables.
//!
//! **Invariant:** no clocks, no randomness, no threads, no network. `apply` is a function of
//! (state, command) alone: time and randomness are part of the command. A row in the store and its
//! value in memory change through one call.
//!
//! # Parts
//! Each part is a directory. Its `mod.rs` has its rows and indexes in memory, its keys in the table
//! `meta`, its loading, and the check of its invariants. Only the part writes these rows. It adds its
//! queries to [`State`] and its changes to `Tx`, and uses only the parts before it:
//!
//! 1. `cluster`: the Region's facts, version, time and history; nodes, roots, domain keys, fault rules.
//! 2. `budgets`: the memory of each account's rows, and its limits.
//! 3. `links`: linked Regions, the order of the feed, conflicts between histories.
//! 4. `records`: audit chains, the authors of changes, totals of usage.
//! 5. `backups`: the journal, the backup rule, the jobs' reports.
//! 6. `identities`: principals, IAM entities, access keys, sessions, approvals, break-glass.
//! 7. `certificates`: issuing and renewing, families, outside and former authorities.
//! 8. `stores`: custom key stores and their tokens.
//! 9. `keys`: keys, materials, aliases, grants, multi-Region keys.
//! 10. `quotas`: quotas and their use.
//! 11. `retries`: the outcomes of commands, and the receipts of calls.
//! 12. `secrets`: the replacement of the Region's secrets.
//! 13. `replication`: what the feed sends, merging other feeds, lost changes.
//!
//! # Above the parts
//! * `state.rs` joins the parts, in that order. The tests in `structure_tests.rs` enforce it.
//! * `command.rs` lists everything that can change. `apply/` passes each command to its part, and has
//!   those that span parts.
//! * `effects/` says what a request would change, before and after.
//! * `restore/` changes a backup into the state of a restored Region.
//! * `region_summary.rs` reads a Region's facts without loading it, and `admissions.rs` tells the HSM
//!   for whom it may seal keys.
//!
//! # Below the parts
//! * `tables.rs` declares the tables.
//! * `codec.rs` encodes rows and commands. `frozen.rs` encodes what is hashed, signed or sealed.
//! * `store.rs` is the store's trait, and `mem_store.rs` a store for tests and the simulator.
//! * `tx.rs`, `outcome.rs`, `load.rs`, `invariants.rs`, `ids.rs`, `named_rows.rs` and `page.rs` have
//!   what the parts share.

mod admissions;
mod apply;
mod backups;
mod budgets;
mod certificates;
mod cluster;
pub mod codec;
mod command;
mod effects;
#[cfg(test)]
mod formats;
mod frozen;
mod identities;
mod ids;
mod invariants;
mod keys;
mod links;
mod load;
mod mem_store;
mod named_rows;
mod outcome;
mod page;
mod quotas;
mod records;
mod region_summary;
mod replication;
mod restore;
mod retries;
mod secrets;
mod state;
mod store;
mod stores;
#[cfg(test)]
mod structure_tests;
mod tables;
mod tx;

pub use apply::apply;
pub use backups::journal::{
    Backlog, BackupCommand, ChangedRows, Confirmation, Journal, JournalPosition, Lookup,
};
pub use backups::lineage::{Place, Precedence, StateLineage, TrailEnd};
pub use backups::reports::{BackupRecord, InBackups, Retention};
pub use backups::stores::StoreRecord;
pub use budgets::limits::{BudgetScope, BudgetUse};
pub use certificates::families::CertificateFamily;
pub use certificates::rows::{AuthorityHolders, FormerAuthority, OutsideAuthority};
pub use cluster::Cluster;
pub use cluster::clock::{Clock, TimeCommand};
pub use cluster::fault_rules::{FaultEffect, FaultRule, FaultRules};
pub use cluster::history::{HistoryCause, HistoryStart};
pub use cluster::initialization::Initialization;
pub use cluster::node_keys::NodeKey;
pub use cluster::recovery_key::RecoveryKey;
pub use cluster::root_kinds::RootKinds;
pub use cluster::rows::{
    DiskCounter, DomainKey, Invitation, InvitationId, NodeCertificate, Purpose, RegionFacts, Root,
    Timers,
};
pub use command::Command;
pub use command::envelope::Envelope;
pub use effects::Effect;
pub use frozen::Frozen;
pub use identities::access_key::{AccessKeyReplication, AccessKeyUpdate, AccessKeyView};
pub use identities::ancestor::{Ancestor, Credential};
pub use identities::apply::ended_rows::{EndedRow, TOMBSTONE_KEPT_DAYS};
pub use identities::approval::{Approval, ApprovalRule, ApproverProof};
pub use identities::asked::Asked;
pub use identities::break_glass::{
    BREAK_GLASS_ROLE, BreakGlass, BreakGlassChange, BreakGlassOpening, Consent, Keepers, Openers,
};
pub use identities::built_in::{BUILT_IN_PREFIX, built_in_policies, is_later_built_in};
pub use identities::document::{BoundPolicy, Document, closed_key_policy, default_key_policy};
pub use identities::entity::{Entity, EntityChange, PolicyVersion};
pub use identities::holders::Holders;
pub use identities::issuer_keys::{ISSUER_KEYS_BYTES_MAX, IssuerKeys, KeySource};
pub use identities::oidc_provider::{OidcProvider, ProviderChange};
pub use identities::policy_change::PolicyChange;
pub use identities::queries::ListedPrincipal;
pub use identities::rows::{
    AccessKey, CertificateRecord, DisableCount, ForeignPrincipal, Principal, PrincipalKinds,
};
pub use identities::service_scope::ServiceScope;
pub use identities::session::{
    EXPIRED_SESSION_KEPT_MS, NewSession, PrincipalRef, Session, SessionKind,
};
pub use identities::signing_keys::{SIGNING_SERVICES_MAX, SecretRenewal, SigningScopes, day_of};
pub use identities::web_identity::WebIdentity;
pub use ids::{CallId, CommandId, Fingerprint, HistoryId, HomeId};
pub use keys::destructions::Destruction;
pub use keys::grants::{Grant, GrantId};
pub use keys::import::{Import, ImportOptions, ImportType, MaterialDeletion};
pub use keys::multi_region::{
    Epoch, InitialProperties, KeyUpdate, KeyView, Lineage, MultiRegionKey, OfferId, PrimaryOffer,
    RelatedKey, ReplicationState, SharedProperties, Version,
};
pub use keys::replica_deletion::{DeletionSecret, ReplicaDeletion};
pub use keys::rows::{Alias, Key, KeyUse, Material, Rotation, RotationKind, Tombstone};
pub use keyward_model::RegionVersion;
pub use keyward_model::well_known::{RESTORED_NODE_DISTANCE, is_operator_of_restore};
pub use keyward_sealed::SealedToken;
pub use links::conflicts::{Conflict, ConflictKind, Conflicts};
pub use links::feed::FeedRun;
pub use links::rows::{ChangeToken, Cursor, PeerRegion, RegionKey};
pub use links::trust::{LinkTrust, TrustedKeys};
pub use mem_store::{MemStore, StoreFaults};
pub use outcome::{ApprovalStatus, ClaimResult, Outcome, Reply, VoidCause};
pub use page::Page;
pub use records::audit_chain::{AuditChain, AuditCommit, AuditHead};
pub use records::authors::{Author, AuthoredChange};
pub use records::losses::Loss;
pub use records::usage::UsageBatch;
pub use region_summary::RegionSummary;
pub use replication::feed::FeedEntry;
pub use replication::home_rows::{Comparison, HomeRow};
pub use replication::reconciliation::Reconciliation;
pub use restore::guesses::sort_by_precedence;
pub use restore::keys::{LossCause, MergedKeys};
pub use restore::rehearsal::RehearsalAuthority;
pub use restore::revocations::EndedAccess;
pub use restore::sources::{RestoreSource, SourceRows, SourceSecret, is_deleted_later};
pub use restore::{RestorePlan, preview_restore, restore};
pub use retries::receipts::{CallAttempt, Receipt, Subject};
pub use secrets::replacement::{
    NewSecrets, ReplacementProgress, ReplacementStep, SecretReplacement, SecretsCommand,
};
pub use state::State;
pub use store::{
    Batch, Change, Checkpoint, Install, RowVisitor, SnapshotReader, Store, StoreSnapshot, Table,
};
pub use stores::command::{HsmChange, KeyStoreCommand, LoginOutcome, NewStoredKey, StoreChange};
pub use stores::rows::{
    HsmRegistration, KeyStore, LoginClaim, PendingKey, PinStatus, StoreBackend, StoredKey,
    TokenTask,
};
