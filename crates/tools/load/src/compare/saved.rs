//! Reads the JSON report of a run. Fields that release 0.1.0 lacks must stay optional.

use crate::OfferedRate;
use keyward_input::{Input, InputError};
use keyward_model::stored_texts;
use serde::Deserialize;

/// The most items of each list, other than those that grow with the duration.
const ITEMS_MAX: usize = 1000;

/// A number that a measurement can have. Others would overflow in ratios and on the axes of plots.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Amount(pub f64);

impl TryFrom<f64> for Amount {
    type Error = &'static str;

    fn try_from(value: f64) -> Result<Self, Self::Error> {
        (value == 0.0 || (1e-12..1e15).contains(&value)).then_some(Self(value)).ok_or("range")
    }
}

/// What a comparison needs of a report.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SavedRun {
    #[serde(skip)]
    pub(super) file: String,
    pub(super) title: String,
    pub(super) date: String,
    pub(super) version: String,
    pub(super) command: String,
    pub(super) parameters: Vec<(String, String)>,
    /// Earlier releases have it only in the words of the parameter `Pace`.
    offered_rate: Option<OfferedRate>,
    pub(super) scheduled: u64,
    pub(super) succeeded: u64,
    pub(super) goodput_per_second: Amount,
    pub(super) latency: Option<SavedLatency>,
    pub(super) percentiles: Vec<(Amount, Amount)>,
    pub(super) operations: Vec<SavedOperation>,
    pub(super) client: SavedUsage,
    pub(super) server: Option<SavedUsage>,
    pub(super) probes: Vec<SavedProbe>,
    pub(super) warnings: Vec<String>,
    pub(super) intervals: Vec<SavedSecond>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedLatency {
    pub p50_ms: Amount,
    pub p99_ms: Amount,
    pub p999_ms: Amount,
    pub max_ms: Amount,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedOperation {
    pub operation: String,
    pub latency: Option<SavedLatency>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedUsage {
    pub cpu_us_per_call: Option<Amount>,
    pub machine: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedProbe {
    pub rate: Amount,
    pub passed: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedSecond {
    pub second: Amount,
    pub succeeded: Amount,
    pub latency: Option<SavedLatency>,
}

impl SavedRun {
    /// Reads a report.
    ///
    /// # Errors
    /// Fails if the file is not a JSON report of `keyward bench`.
    pub fn read(input: &Input) -> Result<Self, InputError> {
        let text = input.text()?;
        let invalid = |why| text.error(format!("not a JSON report of `keyward bench`: {why}"));
        let run: Self = serde_json::from_str(&text).map_err(|error| {
            // The parser's other messages quote the file, which may hold a secret.
            let cause = match error.to_string() {
                text if text.starts_with("missing field") => return invalid(text),
                _ if error.is_eof() => "it ends early",
                _ if error.is_data() => "a value has the wrong type or is out of range",
                _ => "invalid JSON",
            };
            invalid(format!("{cause} at line {} column {}", error.line(), error.column()))
        })?;
        if run.parameters.len().max(run.operations.len()).max(run.warnings.len()) > ITEMS_MAX {
            return Err(invalid(format!("over {ITEMS_MAX} parameters, operations or warnings")));
        }
        Ok(Self { file: input.name().to_owned(), ..run })
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn offered_rate(&self) -> OfferedRate {
        self.offered_rate.unwrap_or_else(|| {
            match self.parameter("Pace").and_then(stored_texts::open_loop_rates) {
                None => OfferedRate::Unset,
                Some(rates) if rates.contains("..") || rates.contains(',') => OfferedRate::Changing,
                Some(_) => OfferedRate::Steady,
            }
        })
    }

    /// Returns whether the load had neither ramps nor stages.
    pub(super) fn is_steady(&self) -> bool {
        self.offered_rate() != OfferedRate::Changing
    }

    /// Returns the seconds, without a last one that was cut short.
    pub(super) fn seconds(&self) -> &[SavedSecond] {
        match &self.intervals[..] {
            all @ [.., before, last] if last.second.0 - before.second.0 < 0.9 => {
                &all[..all.len() - 1]
            }
            all => all,
        }
    }
}
