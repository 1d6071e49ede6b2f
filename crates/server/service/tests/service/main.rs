//! Tests of the service on a Region of one node.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod access_keys;
mod allocations;
mod approved_secrets;
mod audit_heads;
mod authorization;
mod common;
mod fake_token;
mod key_stores;
mod largest_inputs;
mod linked_regions;
mod load_shedding;
mod pause;
mod policies;
mod records;
mod upgrade;
