//! What the Kubernetes plugin and the Tang server share. Both pass the calls of programs on to a Region.
//!
//! **Invariant:** this crate knows neither protocol, and no key.
//!
//! `regions.rs` calls Keyward, with failover between nodes and Regions. `observe.rs` serves health checks and metrics.

mod observe;
mod regions;

pub use observe::{Observed, observe};
pub use regions::{Node, Regions, is_rejection, unavailable};
