//! The commands for operators, key administrators and key users.
//!
//! **Invariant:** a command reads its options, calls the Region and prints the result. Only the
//! Region decides.
//!
//! # Files
//! * `command.rs` lists the commands.
//! * Each file has one command of `keyward`, such as `regions.rs` or `quotas.rs`. A
//!   directory of the same name has its parts.
//! * `keys.rs` and `keys/`: keys, aliases, grants, key stores, and the commands that use keys.
//! * `access.rs` and `access/`: users, groups, roles, policies and approvals.
//! * `checks.rs`: the list of checks, by which `cluster_health.rs` and `diagnose.rs` judge a Region.
//! * `all_regions.rs`: changes that a command makes in every Region. `upkeep.rs`: what the servers among the commands share.

#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "the help texts document the options")]

pub mod access;
pub mod access_keys;
pub mod all_regions;
pub mod audit;
pub mod authorities;
pub mod bench;
pub mod break_glass;
mod budgets;
pub mod certificate_files;
pub mod certificates;
mod checks;
pub mod cluster;
pub mod cluster_health;
mod command;
pub mod diagnose;
pub mod diff;
pub mod faults;
pub mod file;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod gaps;
mod hsms;
pub mod keys;
mod kmip;
mod kubernetes_plugin;
mod local_node;
mod logs;
mod move_to_peers;
mod pending;
pub mod principals;
pub mod profiles;
mod quota_fit;
pub mod quotas;
pub mod recovery_key;
pub mod regions;
pub mod risks;
pub mod roots;
mod save;
mod secrets;
pub mod snapshot_save;
mod tang;
mod trust_findings;
pub mod upgrade;
mod upkeep;
pub mod usage;

pub use access::{AccessCommand, Request};
pub use access_keys::AccessKeyCommand;
pub use audit::AuditCommand;
pub use authorities::AuthorityCommand;
pub use bench::BenchCommand;
pub use checks::{Finding, Severity};
pub use cluster_health::{Health, Verdict, fetch_status, judge, judge_from_here, outage};
pub use command::{Command, LIST_KEYS};
pub use diagnose::{DiagnoseArgs, findings};
pub use file::FileCommand;
pub use hsms::HsmCommand;
pub use keys::{AliasCommand, GrantCommand, KeyCommand, KeyStoreCommand};
pub use local_node::{LocalNode, NodeSettings};
pub use principals::PrincipalCommand;
pub use quotas::QuotaCommand;
pub use regions::{RegionCommand, add as add_region, peer_bundle, status as regions_status};
pub use secrets::SecretsCommand;
pub use usage::UsageCommand;

/// Shows a spinner while a call takes long.
async fn waiting<T: Send>(call: keyward_env::BoxFuture<'_, T>) -> T {
    keyward_terminal::with_spinner("waiting for the Region", call).await
}
