//! Tests of Raft nodes in one process.

#[path = "../../../../../tests/support/no_peers.rs"]
mod no_peers;

mod nodes;
mod sync;
