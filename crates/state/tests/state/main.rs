//! Tests of the state of one Region.

mod memory;
mod model;
mod restore;
#[path = "../../../../tests/support/row_versions.rs"]
mod row_versions;
