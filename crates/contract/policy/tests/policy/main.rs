//! Tests of the policy engine, written from AWS's documented rules without reading the engine.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod allocations;
mod case;
mod differential;
mod generator;
mod naive;
mod notation;
mod properties;
mod speed;
mod table;
