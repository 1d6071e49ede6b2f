//! Hourly totals of calls and keys, and what AWS would charge for them (`docs/govern/usage.md`).
//!
//! A node counts each call in a [`Series`]. The replicated state stores the [`Counts`] of each series
//! and [`Hour`]. A [`ReportBuilder`] adds them up, and applies the [`prices`].
//!
//! This crate does no I/O and reads no clock.

mod hour;
pub mod prices;
mod report;
mod series;

pub use hour::Hour;
pub use keyward_api::responses::{Figures, Gap, GapKind, Report, Row, time_text};
pub use report::{Grouping, Query, ReportBuilder};
pub use series::{Cache, Counts, KeyLifetime, OwnedKey, Series};

/// The number of calendar months before the current one whose totals are kept.
pub const RETENTION_MONTHS: usize = 13;
/// The most series of one account in one hour. Further ones lose their principal and their key.
pub const SERIES_PER_HOUR_MAX: usize = 10_000;
