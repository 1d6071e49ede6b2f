//! The replicated state of a Region: commands and a pure `apply`, the tables, queries over the
//! immutable in-memory [`State`], and the small key-value [`Store`] that keeps the tables.
//!
//! **Invariant:** no clocks, no randomness, no threads, no network. `apply` is a function of
//! (state, command) alone: time and randomness are part of the command. A row in the store and its
//! value in memory change through one call.
//!
//! # Parts
//! Each part is a directory, and a type in its `mod.rs`, which has the part's rows as private fields and
//! contains the parts before it. The part's queries are methods of that type, and its changes are methods of
//! `Tx<'_, ThatType>`. So code that uses a later part, or writes the rows of another, does not compile.
//!
//! 1. `cluster`: the Region's facts, version, time and history; nodes, roots, domain keys, fault rules.
//! 2. `budgets`: the memory of each account's rows, and its limits.
//! 3. `links`: linked Regions, the order of the feed, conflicts between histories.
//! 4. `records`: audit chains, the authors of changes, totals of usage.
//! 5. `backups`: the journal, the backup rule, the jobs' reports.
//! 6. `identities`: principals, IAM entities, access keys, sessions, approvals, break-glass.
//! 7. `certificates`: issuing and renewing, families, outside and former authorities.
//! 8. `stores`: custom key stores and their tokens.
//! 9. `keys`: keys, materials, aliases, grants, multi-Region keys, objects.
//! 10. `quotas`: quotas and their use.
//! 11. `retries`: the outcomes of commands, and the receipts of calls.
//! 12. `secrets`: the replacement of the Region's secrets.
//! 13. `replication`: what the feed sends, merging other feeds, lost changes.
//! 14. `risks`: the states in which keys can be lost or used by others, and who has accepted them.
//!
//! # Above the parts
//! * `state.rs` joins the parts, in that order.
//! * `command.rs` lists everything that can change. `apply/` passes each command to its part, and has
//!   those that span parts.
//! * `effects/` says what a request would change, before and after.
//! * `restore/` changes a backup into the state of a restored Region.
//! * `region_summary.rs` reads a Region's facts without loading it, and `admissions.rs` tells the HSM
//!   for whom it may seal keys.
//!
//! # Below the parts
//! * `tables.rs` has the form in which a part declares its tables.
//! * `codec.rs` encodes rows and commands. `frozen.rs` encodes what is hashed, signed or sealed.
//! * `store.rs` is the store's trait, and `mem_store.rs` a store for tests and the simulator.
//! * `tx.rs`, `outcome.rs`, `invariants.rs`, `ids.rs`, `named_rows.rs` and `page.rs` have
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
mod risks;
mod secrets;
mod state;
mod store;
mod stores;
mod tables;
mod tx;

pub use apply::apply;
pub use backups::*;
pub use budgets::*;
pub use certificates::*;
pub use cluster::*;
pub use command::Command;
pub use command::envelope::Envelope;
pub use effects::Effect;
pub use frozen::Frozen;
pub use identities::*;
pub use ids::{CallId, CommandId, Fingerprint, HomeId};
pub use keys::*;
pub use keyward_model::RegionVersion;
pub use keyward_model::lineage::{
    HistoryId, JournalPosition, Place, Precedence, sort_by_precedence,
};
pub use keyward_model::well_known::{RESTORED_NODE_DISTANCE, is_operator_of_restore};
pub use keyward_sealed::{SealedObject, SealedToken};
pub use links::*;
pub use mem_store::{MemStore, StoreFaults};
pub use outcome::{ApprovalStatus, ClaimResult, Outcome, Reply, VoidCause};
pub use page::Page;
pub use quotas::*;
pub use records::*;
pub use region_summary::RegionSummary;
pub use replication::*;
pub use restore::keys::{LossCause, MergedKeys};
pub use restore::rehearsal::RehearsalAuthority;
pub use restore::revocations::EndedAccess;
pub use restore::sources::{RestoreSource, SourceRows, SourceSecret, is_deleted_later};
pub use restore::{RestorePlan, preview_restore, restore};
pub use retries::*;
pub use risks::*;
pub use secrets::*;
pub use state::State;
pub use store::{
    Batch, Change, Checkpoint, Install, RowVisitor, SnapshotReader, Store, StoreSnapshot, Table,
};
pub use stores::*;
