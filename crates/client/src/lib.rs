//! The Rust client of Keyward.
//!
//! * [`Client`]: calls over mutual TLS to any node of a Region, with failover to other nodes.
//!   [`Client::with_session`] calls with a web identity or an access key instead.
//! * [`DataPlane`]: the same over streams, for programs that make thousands of calls a second.
//! * [`RegionalClient`]: data plane calls on multi-Region keys, with failover to other Regions.
//! * [`DataKeyCache`]: a cache of data keys, with limits on their use.
//! * [`esdk`]: envelope encryption of streams of any size, in the AWS Encryption SDK's message
//!   format.
//!
//! **Invariant:** this crate does not depend on the server's internals. It shares only
//! `keyward-model` and the API's definitions (`keyward-api`, `keyward-proto`) with the server.
//!
//! # Files
//! * `connection.rs`, `data_plane.rs` and `failover.rs`: single calls, streams, and failover
//!   between Regions.
//! * `error.rs`: errors, their reasons, and which allow a retry.
//! * `session.rs` and `session/`: calls without a certificate.
//! * `data_keys.rs`: the cache of data keys.
//! * `esdk/`: the message format. Start at `mod.rs`.

mod connection;
mod data_keys;
mod data_plane;
mod error;
pub mod esdk;
mod failover;
#[cfg(test)]
#[path = "../../../tests/support/fuzz.rs"]
mod fuzz;
mod session;
mod user_agent;

pub use connection::{Client, ClientConfig, ConfigError, Retry, host_and_port};
pub use data_keys::{CacheLimits, Context, DataKey, DataKeyCache};
pub use data_plane::DataPlane;
pub use error::{CallError, DetailedError, NoAnswer};
pub use failover::{FailoverConfig, RegionalClient, region_independent_key_id};
pub use session::{KeySource, NO_SESSION, SessionCaller, SessionConfig, SessionConfigError};
pub use user_agent::set_user_agent;
