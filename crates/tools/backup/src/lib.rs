//! The backup job, which copies snapshots, changes and audit trails to a store
//! (`docs/decisions/0027-scheduled-backups.md`). It is an ordinary client, and opens no snapshot.
//!
//! # Files
//! * `store.rs`: a directory, or a bucket.
//! * `layout.rs`, `parts.rs` and `labels.rs`: the names of the objects. `manifest.rs`: what a store knows besides.
//! * `catalog.rs` orders the snapshots by their lineage. `earlier.rs` is for those that have none.
//! * `run.rs`: one backup. Its steps are in `snapshots.rs`, `trails.rs`, `signed_heads.rs`, `record.rs`,
//!   `dependence.rs`, `comparison.rs` and `retention.rs`. `follow.rs` stores the changes between two runs.
//! * `trails/` has the objects of the audit trails, follows the trails, and searches them.
//! * `rule.rs`: the backup rule, and what is in no backup.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "the help texts document the options")]

pub mod catalog;
mod chain_ends;
pub mod comparison;
mod dependence;
pub mod earlier;
mod follow;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod labels;
pub mod layout;
pub mod manifest;
pub mod parts;
mod record;
mod retention;
pub mod rule;
pub mod run;
pub mod signed_heads;
pub mod snapshots;
pub mod store;
pub mod trails;

use std::time::Duration;

use keyward_terminal::{ConnectArgs, Failure};

use crate::store::{S3Options, Store};

/// A store may take this many times as long as a call of the Region.
const STORE_TIMEOUT_FACTOR: u64 = 3;

pub fn open(connect: &ConnectArgs, location: &str, s3: &S3Options) -> Result<Store, Failure> {
    Store::open(location, s3, Duration::from_secs(STORE_TIMEOUT_FACTOR * connect.timeout))
}
