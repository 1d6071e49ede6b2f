//! A load generator for a Region, with measurements and reports.
//!
//! A [`Plan`] defines the pace of the calls, and a [`Target`] the calls themselves. [`run()`] makes
//! the calls and reports each second. [`Search`] finds the highest rate that meets a goal.
//! [`watch()`] queries the Region's CPU usage and quota counters meanwhile, and [`check_quotas`]
//! compares the counters with the quotas. [`Report`] has all results, as JSON, CSV or an HTML page.
//!
//! **Invariant:** the load generator uses only what every caller and operator can use. This crate
//! does not depend on the server's internals.
//!
//! # Files
//! * `arrivals.rs` schedules the calls, `mix.rs` chooses their operations, and `run.rs` makes them.
//! * `stats.rs` counts them. `report.rs` and `page.rs` write the results.
//! * `target.rs` has the inputs of the calls, and checks their replies. `keys.rs` has their keys.
//! * `call.rs` describes a call in any protocol. `connection.rs` passes it to `grpc.rs` or `aws/`.
//! * `script.rs` combines several targets. `threshold.rs` judges the results.
//! * `compare/` puts two saved reports side by side.

#![expect(clippy::result_large_err, reason = "a box would cost each rejected call an allocation")]

mod arrivals;
pub mod aws;
mod call;
pub mod compare;
mod connection;
mod failure;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod grpc;
mod keys;
mod mix;
mod page;

mod quota_check;
mod report;
mod run;
mod script;
mod search;
mod stats;
mod target;
mod threshold;
mod watch;

pub use arrivals::{
    Arrivals, Schedule, Spacing, Stage, parse_duration, parse_duration_up_to, parse_percent,
};
pub use call::{Attempts, Call, Context, DESCRIPTION, KeyInfo, Reply};
pub use connection::{ClientConnection, Protocol};
pub use failure::{CallFailure, Cause};
pub use keys::{Key, Keys};
pub use mix::{Mix, Operation, Sizes};

pub use quota_check::{QuotaCheck, QuotaVerdict, check_quotas};
pub use report::{
    ClientUsage, ErrorCount, Heading, IntervalReport, Latency, NodeUsage, OfferedRate,
    OperationReport, Report, ServerUsage, percentile,
};
pub use run::{IN_FLIGHT_MAX, Measurement, Pace, Plan, StopSignal, Workload, run};
pub use script::Script;
pub use search::{Goal, Probe, Search};
pub use stats::{Counts, IntervalStats, LatencyHistogram, OperationStats, StatsByOperation};
pub use target::{Job, PrepareProgress, Target, prepare};
pub use threshold::{Threshold, ThresholdCheck};
pub use watch::{Observation, observe, watch};

/// Why a plan is invalid, with a valid example.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlanError(pub String);

impl PlanError {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}
