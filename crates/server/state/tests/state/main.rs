//! Tests of the state of one Region.

mod damaged_rows;
#[path = "../../../../../tests/support/fuzz.rs"]
mod fuzz;
#[path = "../../../../../tests/support/fuzz_records.rs"]
mod fuzz_records;
mod key_stores;
mod memory;
mod model;
#[path = "../../../../../benches/figures/report.rs"]
mod report;
mod restore;
#[path = "../../../../../tests/support/row_versions.rs"]
mod row_versions;
mod web_sessions;
