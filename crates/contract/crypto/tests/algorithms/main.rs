//! Tests of all algorithms through the public API.

#![cfg(test)]

mod common;
#[path = "../../../../../tests/support/fuzz.rs"]
mod fuzz;
mod instructions;
mod material;
mod nist;
mod operations;
mod oracles;
#[path = "../../../../../tests/support/skip.rs"]
mod skip;
mod stack;
#[path = "../../../../../tests/support/timing.rs"]
mod timing;
mod wycheproof_vectors;
