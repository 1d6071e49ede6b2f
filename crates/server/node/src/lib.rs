//! The daemon: how a node is configured, starts, enters its Region, reports on itself and stops. It reads no
//! command line. `keyward_host` has the commands that create, repair and restore a node.
//!
//! * [`Config`] is its configuration, from a file and variables (`config/`).
//! * [`run`] starts it, and runs it until shutdown.
//!
//! **Invariant:** this crate reads files and starts the layers below. Those layers decide what a
//! Region does.
//!
//! # Files
//! * `server.rs` takes a node through its stages: locked, unlocked, serving. `observe.rs` serves its metrics, and
//!   `health.rs` its health checks. `watch/` updates its gauges, and logs its faults.
//!   `unwritable.rs` reports a disk that has stopped it.
//! * `founder.rs` creates a Region. With `bootstrap.rs`, a node does that or joins one by itself. `setup.rs` has the
//!   steps that it shares with the commands for that.
//! * `roots.rs` keeps the node's roots open, and `node_key.rs` has the TLS key that they seal.
//!   `recovery_key.rs` has the files of the key that opens backups. `files.rs` reads and writes such files.
//! * With `unlock.rs`, nodes unlock each other's roots. `splits_file.rs` stores the halves.
//! * `issuer_client.rs` fetches the keys of OpenID Connect issuers, and `store_connector.rs` reaches
//!   custom key stores. Both connect through `outbound.rs`.
//! * `rehearsal.rs` keeps a copy that only tests a backup on its machine.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod aws_certificate;
pub mod bootstrap;
pub mod config;
pub mod credentials;
pub mod data_version;
mod development;
pub mod files;
pub mod founder;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod health;
mod issuer_client;
mod metric_help;
pub mod node_key;
mod notify;
pub mod observe;
mod outbound;
pub mod recovery_key;
mod rehearsal;
mod reserve;
mod retired;
pub mod roots;
pub mod server;
pub mod setup;
pub mod splits_file;
mod store_connector;
mod targets;
pub mod unlock;
mod unwritable;
mod usage_metrics;
mod watch;

pub use config::{AllowedAddress, BootstrapSection, WebIdentitySection, node_variables};
pub use config::{
    AuditSection, AwsSection, Config, ConfigError, ConfigFile, ConfigSource, HsmSection, LogFormat,
    NodeSection, ObserveSection, Overrides, RegionsSection, TimerProfile, TlsSection,
    certificate_seconds,
};
pub use config::{KeyStoresSection, PROXY_TIMEOUT_MS_MAX};
pub use development::{CALLER_CERTIFICATE_DAYS, CallerFiles, Development};
pub use keyward_service::FIXED_ACCESS_KEY;
pub use keyward_service::{
    CUSTOM_ID_TAG, CUSTOM_MATERIAL_TAG, CallWatcher, Emulation, WatchedCall,
};
pub use observe::start_metrics;
pub use rehearsal::{PARENT_VARIABLE, end_with_parent};
pub use roots::record_of_roots;
pub use server::{check, run, run_for_development};
