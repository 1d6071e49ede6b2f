//! Tests of the HSM that can share a process.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

#[path = "../common/mod.rs"]
mod common;
#[path = "../../../../../tests/support/fuzz.rs"]
mod fuzz;
#[macro_use]
#[path = "../../../../../tests/support/secret_types.rs"]
mod secret_types;
#[path = "../../../../../tests/support/timing.rs"]
mod timing;

mod boundary;
mod ciphertext;
mod types;
mod vectors;
