//! The server for AWS's protocols. Unmodified AWS SDKs and the aws CLI call it.
//!
//! One address serves `kms` with AWS JSON 1.1, and `sts` and `iam` with the Query protocol. The
//! signature of a request names its service and its Region. A request for a linked Region is
//! forwarded there. Clients have no certificate: they sign their requests with an access key.
//!
//! **Invariant:** this crate verifies signatures, and translates between AWS's protocols and
//! `crates/server/service`. That crate decides what a call does, and whether it is allowed.
//!
//! # Files
//! * `server.rs` accepts connections, and `request.rs` shows every step of a request.
//! * `health.rs` serves health checks, and `closing.rs` ends connections when the node stops.
//! * `proxied.rs` finds a request's client behind a proxy, and `sigv4.rs` verifies its signature.
//! * `query.rs` is the Query protocol. `response.rs` encodes responses and errors.
//! * `native.rs` has the encoding that Keyward's own client asks for.
//! * `web_identity.rs` serves the one action that needs no signature.

mod action_names;
mod body;
mod closing;
mod forwarding;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz_head.rs"]
mod fuzz_head;
mod health;
mod native;
mod operations;
mod proxied;
mod query;
mod query_json;
mod request;
mod response;
mod retries;
mod server;
mod sigv4;
mod web_identity;

pub use server::{AwsServer, AwsServerConfig, AwsServerError};
