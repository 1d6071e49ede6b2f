//! What a user requires of a load.

use serde::Serialize;

use crate::{Goal, Measurement, PlanError, Report, parse_percent, percentile};

#[derive(Clone, Copy, Debug)]
enum Figure {
    /// In milliseconds, at this quantile.
    Latency(f64),
    Throttled,
    Errors,
}

/// The highest value of a figure, such as `p99<5ms`, `throttled<1%` or `errors<=0%`.
#[derive(Clone, Debug)]
pub struct Threshold {
    text: String,
    figure: Figure,
    limit: f64,
}

/// Whether a load has met a threshold.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct ThresholdCheck {
    pub required: String,
    pub measured: String,
    pub met: bool,
}

impl Threshold {
    /// Parses a threshold.
    pub fn parse(text: &str) -> Result<Self, PlanError> {
        let (name, limit) = text.split_once('<').unwrap_or_default();
        let percent = || parse_percent(limit.trim_prefix('='));
        let (figure, limit) = match name.trim() {
            "throttled" => (Figure::Throttled, percent()?),
            "errors" => (Figure::Errors, percent()?),
            name if name.starts_with(['p', 'P']) => Goal::parse(text)
                .map(|goal| (Figure::Latency(goal.quantile), goal.within.as_secs_f64() * 1000.0))?,
            _ => {
                return Err(PlanError::new(format!(
                    "'{text}' is not a threshold: use p99<5ms, throttled<1% or errors<=0%"
                )));
            }
        };
        Ok(Self { text: text.to_owned(), figure, limit })
    }

    /// Judges a load. One that was not made in full meets no threshold.
    #[must_use]
    pub fn check(&self, report: &Report, measured: &Measurement) -> ThresholdCheck {
        let share = |calls: u64| (Some(100.0 * calls as f64 / report.scheduled.max(1) as f64), "%");
        let (value, unit) = match self.figure {
            Figure::Latency(quantile) => (percentile(measured, quantile), "ms"),
            Figure::Throttled => share(report.throttled),
            Figure::Errors => {
                share(report.scheduled.saturating_sub(report.succeeded + report.throttled))
            }
        };
        let (measured, met) = match value {
            _ if !report.is_complete => ("the load was not made in full".to_owned(), false),
            None => ("no call succeeded".to_owned(), false),
            Some(value) => (
                format!("{value:.2} {unit}"),
                value < self.limit || value == self.limit && self.text.contains("<="),
            ),
        };
        ThresholdCheck { required: self.text.clone(), measured, met }
    }
}
