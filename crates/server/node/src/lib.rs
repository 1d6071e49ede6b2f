//! A node on its host: how it is configured, set up, started, backed up and repaired.
//!
//! * [`Config`] is its configuration, from a file and variables (`config/`), and [`RootSpec`] one of its root keys.
//! * [`run`] starts it, and runs it until shutdown.
//! * [`init`] creates a Region, and [`join`] adds a node to one.
//! * [`recover`], [`resume`], [`recover_operator`], [`readdress`] and [`restore`] are for
//!   disasters.
//!
//! **Invariant:** this crate reads files and starts the layers below. Those layers decide what a
//! Region does.
//!
//! # Files
//! * `server.rs` starts a node, and `stop.rs` stops it. `observe.rs` serves its metrics, and
//!   `health.rs` its health checks. `watch/` updates its gauges, and logs its faults.
//!   `unwritable.rs` reports a disk that has stopped it.
//! * `setup.rs` has the commands that create a Region or join one. With `bootstrap.rs`, a node does
//!   that by itself.
//! * `roots/` has the options of each root provider, and reaches TPMs and other key services.
//! * `snapshot/` saves, verifies and restores backups. `recovery_key/` has the key that opens them.
//! * `issuer_client.rs` fetches the keys of OpenID Connect issuers, and `store_connector.rs` reaches
//!   custom key stores. Both connect through `outbound.rs`.
//! * `rehearsal.rs` keeps a copy that only tests a backup on its machine.
//! * `stopped.rs` opens the disks of a stopped node, for the commands that repair it.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod aws_certificate;
mod bootstrap;
mod config;
mod credentials;
mod data_version;
mod development;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod health;
mod issuer_client;
mod metric_help;
mod notify;
mod observe;
mod old_metrics;
mod outbound;
mod readdress;
mod recover;
mod recover_operator;
pub mod recovery_key;
mod rehearsal;
mod reserve;
mod resume;
mod retired;
mod roots;
mod server;
mod setup;
mod snapshot;
mod stop;
mod stopped;
mod store_connector;
mod targets;
mod unwritable;
mod usage_metrics;
mod watch;

pub use bootstrap::{
    BootstrapSection, ClaimArgs, PrepareArgs, claim, prepare, prepare_files, quoted, release,
};
pub use config::{AllowedAddress, WebIdentitySection, node_variables};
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
pub use observe::{start_log, start_metrics};
pub use readdress::{ReaddressArgs, readdress};
pub use recover::{RecoverArgs, recover};
pub use recover_operator::{RecoverOperatorArgs, recover_operator};
pub use rehearsal::{PARENT_VARIABLE, end_with_parent};
pub use resume::{ResumeArgs, resume};
pub use roots::{AwsKmsOptions, TpmOptions, record_of_roots};
pub use roots::{FileOptions, PassphraseOptions, Pkcs11Options, RootSpec, ShamirOptions};
pub use server::{RunMode, check, run, run_for_development};
pub use setup::{
    InitArgs, JoinArgs, NodeArgs, check_invitation, init, invite, join, new_invitation,
};
pub use snapshot::{
    FetchedEnd, LaterBackup, RestoreArgs, Restored, StoreContents, StoredEnd, StoredTrail,
    UnreadFile, data_directory, restore, snapshot_newest_directory,
};
pub use snapshot::{NodeRootsArgs, SnapshotFileCommand, snapshot, verify_signer};
pub use stop::shutdown_signal;
