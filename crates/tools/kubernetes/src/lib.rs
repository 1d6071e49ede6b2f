//! The KMS v2 plugin for the API server of Kubernetes. `docs/develop/kubernetes-secrets.md` is its
//! manual.
//!
//! **Invariant:** the plugin is an ordinary client of a Region. It keeps no plaintext, and never
//! issues a `key_id` again after it has issued another one.
//!
//! # Files
//! * `plugin.rs`: Status, Encrypt and Decrypt. `aws.rs`: what AWS's plugin has written.
//! * `key_id.rs`: the format of a `key_id`. `history.rs`: when it changes, and the state file.
//! * `fallbacks.rs`: the tests of further Regions. The crate `relay` calls them.
//! * `server.rs`: gRPC and its limits. `socket.rs`: the socket file. `lock.rs`: one plugin per file.
//! * `observe.rs`: health checks and metrics. `resets.rs`: the warning about malformed calls.

mod aws;
mod fallbacks;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod history;
mod key_id;
mod lock;
mod observe;
mod plugin;
mod resets;
mod server;
mod socket;

pub use aws::{AwsData, AwsKey};
pub use server::{Settings, serve};

/// The messages, the client and the server of Kubernetes' contract.
#[allow(missing_docs, clippy::all, reason = "generated code")]
pub mod v2 {
    tonic::include_proto!("v2");
}
