//! Whether the calls in a log fit a set of quotas. It needs no Region.
//!
//! # Files
//! * `files.rs` finds and opens the logs. `json.rs` and `table.rs` split them into events (`event.rs`),
//!   and `exports.rs` takes those out of the forms of other services. `pages.rs` misses pages.
//! * `log.rs` keeps the calls, in 20 bytes each. `what_if.rs` changes them.
//! * `quotas.rs` says which limits apply, and `limiter.rs` runs the calls through them.
//! * `verdict.rs` judges, `report.rs` has the results, and `page.rs` draws them.

mod event;
mod exports;
mod files;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod json;
mod limiter;
mod log;
mod page;
mod pages;
mod quotas;
mod report;
mod table;
mod verdict;
mod what_if;

pub use files::LogFiles;
pub use log::{Log, Selection, Source};
pub use quotas::Quotas;
pub use report::{FitReport, Section};
pub use verdict::Verdict;
pub use what_if::{Arrival, Traffic, WhatIf};

/// Why nothing can be judged, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FitError(String);
