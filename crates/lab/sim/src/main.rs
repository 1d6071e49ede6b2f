//! Deterministic simulation of a Region.
//!
//! One thread runs the shipped code of several nodes in virtual time: the service, leases, Raft and
//! storage. One seed decides everything, every fault included.
//!
//! The simulation covers everything from `service` down to the key-value store, over a network that
//! delivers whole messages. It leaves out gRPC, TLS and RocksDB, which tests on real processes
//! cover. `docs/internals/simulation.md` has the details.
//!
//! **Invariant:** the same seed gives the same run, step by step, in any process. No code here or
//! below reads a real clock, takes randomness from the operating system or iterates in a random
//! order. Only the limit on resident memory depends on the process.

mod access_callers;
mod audit_disk;
mod cli;
mod cluster;
mod counters;
mod env;
mod faults;
mod final_checks;
mod founding;
mod invalid_requests;
mod invariants;
mod key_stores;
mod network;
mod plan;
mod quota_callers;
mod reference_model;
mod regions;
mod retrying_callers;
mod rng;
mod roots;
mod rotation_probe;
mod runtime;
mod scenario;
mod scenes;
mod shrink;
mod simulation;
mod splits;
mod streams;
mod upgrade;
mod wall_clocks;
mod web_identity_callers;

use std::future::Future;
use std::time::Duration;

// Gives `cargo run -p keyward-sim` the libraries that the tests have built.
use keyward_features as _;
use openraft_rt::AsyncRuntime;

use counters::Counters;
use faults::ExcludedFaults;
use scenario::{Options, Outcome, run};
use scenes::Scene;
use shrink::shrink;

use runtime::SimRuntime;

fn main() -> std::process::ExitCode {
    cli::main()
}

/// Sleeps on the clock of the calling task's process.
pub(crate) async fn sleep(duration: Duration) {
    SimRuntime::sleep(duration).await;
}

/// Waits for `future`, at most for `duration`. Returns `None` on a timeout.
pub(crate) async fn timeout<F>(duration: Duration, future: F) -> Option<F::Output>
where
    F: Future + Send,
    F::Output: Send,
{
    SimRuntime::timeout(duration, future).await.ok()
}

// These are unit tests because cargo would compile this crate a second time for integration tests.
#[cfg(test)]
mod tests {
    mod between_regions;
    mod few_seeds;
    mod founding;
    mod key_stores;
    #[cfg(any(debug_assertions, feature = "sabotage"))]
    mod known_bugs;
    mod limits;
    mod restores;
    mod retries;
    mod seeded;
    mod splits;
    mod upgrades;
    mod web_identity;
}
