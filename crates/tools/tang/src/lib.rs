//! A server for Tang, the protocol with which clevis unlocks LUKS volumes. `docs/develop/disks.md` is its manual.
//!
//! **Invariant:** the server is an ordinary client of a Region. It keeps no state, and computes only on public values.
//!
//! # Files
//! * `names.rs`: the aliases that lead from a URL to a key. `jwk.rs`: points and key files as JSON.
//! * `protocol.rs`: the advertisement and the recovery.
//! * `server.rs`: HTTP, health and metrics. `limits.rs`: what an address and a name may use.

#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod jwk;
mod limits;
mod names;
mod protocol;
mod server;

pub use jwk::{KeyFile, Point};
pub use names::{ALIAS_PREFIX, Name, Role};
pub use server::{Settings, serve};
