//! Version 1 of AWS's XKS proxy API, through which a node uses keys in an external key manager.
//!
//! **Invariants:** the client opens no connection itself: the node's [`Dialer`] decides which
//! addresses it reaches. It follows no redirect, and no error quotes a response.
//!
//! # Files
//! * `client.rs` builds and signs requests, to the place that `target.rs` has checked.
//! * `route.rs` reaches the proxy, and `response.rs` checks what arrives.
//! * `rehearsal.rs` is a proxy for drills.

mod client;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
pub mod rehearsal;
mod response;
mod route;
mod target;
#[cfg(test)]
mod tests;

pub use client::ProxyClient;
pub use route::Dialer;
pub use target::Endpoint;
