//! The history of a drill: every call, every step, and samples of the Regions' state.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use keyward_terminal::csv_row;
use serde::Serialize;

use super::definition::{Drill, SpannedString};

/// The outcome of a call that succeeded.
pub const SUCCEEDED: &str = "succeeded";
/// The outcome of a call that received no response in time.
pub const NO_RESPONSE: &str = "no response";
/// The outcome of a change that may or may not have taken effect.
pub const OUTCOME_UNKNOWN: &str = "outcome unknown";

/// The purpose of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// Creates the first ciphertexts, before the drill begins.
    Initial,
    /// A load of the drill.
    Load,
    /// A load that is a separate program.
    Program,
    /// Repeated changes.
    Changes,
    /// The final checks.
    Final,
}

/// The source of calls: who calls which Region, with which key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSource {
    pub kind: SourceKind,
    pub name: String,
    pub region: String,
    /// The name of the key in the drill's file.
    pub key: String,
    /// The name of the principal in the drill's file. `None` is the principal that runs the steps.
    pub principal: Option<String>,
}

/// Returns all sources of calls: first the loads, then the changes, then the initial and final
/// calls of each key.
pub fn call_sources(drill: &Drill) -> Vec<CallSource> {
    let text = |text: &SpannedString| text.get_ref().clone();
    let loads = drill.load.iter().map(|load| CallSource {
        kind: if load.program.is_some() { SourceKind::Program } else { SourceKind::Load },
        name: text(&load.name),
        region: text(&load.region),
        key: text(&load.key),
        principal: load.principal.as_ref().map(text),
    });
    let changes = drill.changes.iter().map(|changes| CallSource {
        kind: SourceKind::Changes,
        name: text(&changes.name),
        region: text(&changes.region),
        key: text(&changes.key),
        principal: None,
    });
    let initial_and_final = drill.key.iter().flat_map(|key| {
        let source = move |kind, name: &str, region: &SpannedString| CallSource {
            kind,
            name: name.to_owned(),
            region: text(region),
            key: text(&key.name),
            principal: None,
        };
        let regions = key.regions.get_ref();
        let initial = regions.first().map(|region| source(SourceKind::Initial, "(before)", region));
        let last = regions.iter().map(move |region| source(SourceKind::Final, "(end)", region));
        initial.into_iter().chain(last)
    });
    loads.chain(changes).chain(initial_and_final).collect()
}

/// A call. Times are in microseconds from the beginning of the drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallRecord {
    /// The index of the source in [`call_sources`].
    pub source: usize,
    /// The AWS name of the operation. A separate program uses names of its own.
    pub operation: Cow<'static, str>,
    /// When the call was scheduled to begin.
    pub scheduled_us: u64,
    /// When the call was sent.
    pub sent_us: u64,
    /// The latency, from the scheduled time.
    pub latency_us: u64,
    /// The first 8 bytes of the ciphertext's SHA-256, or 0.
    pub ciphertext_hash: u64,
    /// The first 8 bytes of the plaintext's SHA-256. For a call that sets or reads the rotation
    /// period, this period in days.
    pub value: u64,
    /// [`SUCCEEDED`], [`NO_RESPONSE`], [`OUTCOME_UNKNOWN`] or the AWS error name.
    pub outcome: String,
}

impl CallRecord {
    /// Returns whether the call succeeded.
    pub fn succeeded(&self) -> bool {
        self.outcome == SUCCEEDED
    }

    /// Returns when the call ended.
    pub fn ended_us(&self) -> u64 {
        self.scheduled_us + self.latency_us
    }
}

/// An executed step. Times are in microseconds from the beginning of the drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct StepRecord {
    pub began_us: u64,
    pub ended_us: u64,
    /// The name of the step in the drill's file.
    pub name: Option<String>,
    /// The Region in which the command ran.
    pub region: String,
    /// The command, with its placeholders filled in.
    pub command: String,
    /// Whether the step did what the drill expects.
    pub succeeded: bool,
    /// The exit status of each attempt. `None` if the command did not start, or was killed.
    #[serde(skip)]
    pub exit_statuses: Vec<Option<i32>>,
    /// The AWS error name, if the command failed with one.
    pub error_name: Option<String>,
    /// The output of the command.
    pub output: String,
}

/// The state of a Region at one time, as its operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionSample {
    /// Microseconds from the beginning of the drill.
    pub at_us: u64,
    pub region: String,
    /// The largest replication lag behind another Region.
    pub lag_ms: u64,
    /// The fraction of each quota that no node can allocate now, in millionths.
    pub headroom_lost_ppm: BTreeMap<String, u64>,
}

/// The result of `cluster status --check` for a Region, from the endpoint that reports the best
/// health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthSample {
    /// When the check began, in microseconds from the beginning of the drill.
    pub at_us: u64,
    pub region: String,
    /// `None` if no node has responded.
    pub health: Option<keyward_commands::Health>,
    pub reason: Option<String>,
}

/// All records of a drill.
#[derive(Clone, Debug, Default)]
pub struct DrillHistory {
    pub sources: Vec<CallSource>,
    /// The calls, ordered by scheduled time.
    pub calls: Vec<CallRecord>,
    pub steps: Vec<StepRecord>,
    pub samples: Vec<RegionSample>,
    pub checks: Vec<HealthSample>,
    /// Whether a Region has recorded a call of each program, by the index of its source.
    pub seen_programs: BTreeMap<usize, bool>,
    /// How long the loads made calls.
    pub duration: Duration,
}

impl DrillHistory {
    /// Sorts calls and samples by time.
    pub fn sort(&mut self) {
        self.calls.sort_by_key(|call| (call.scheduled_us, call.source, call.sent_us));
        self.samples.sort_by(|a, b| (a.at_us, &a.region).cmp(&(b.at_us, &b.region)));
    }

    /// Returns the calls of the selected sources, in order.
    pub fn calls_of(&self, is_selected: impl Fn(&CallSource) -> bool) -> Vec<&CallRecord> {
        let selected: Vec<bool> = self.sources.iter().map(is_selected).collect();
        self.calls.iter().filter(|call| selected.get(call.source) == Some(&true)).collect()
    }

    /// Returns the calls of all loads in a Region.
    pub fn calls_in(&self, region: &str) -> Vec<&CallRecord> {
        self.calls_of(|source| {
            matches!(source.kind, SourceKind::Load | SourceKind::Program) && source.region == region
        })
    }

    /// Returns the calls of a load.
    pub fn calls_by(&self, load: &str) -> Vec<&CallRecord> {
        self.calls_of(|source| {
            matches!(source.kind, SourceKind::Load | SourceKind::Program) && source.name == load
        })
    }

    /// Returns all calls as CSV, with a header line.
    pub fn csv(&self) -> String {
        let mut text =
            "began_us,sent_us,took_us,load,region,key,operation,subject,value,ended\n".to_owned();
        for call in &self.calls {
            let Some(source) = self.sources.get(call.source) else { continue };
            text += &csv_row(&[
                &call.scheduled_us.to_string(),
                &call.sent_us.to_string(),
                &call.latency_us.to_string(),
                &source.name,
                &source.region,
                &source.key,
                &call.operation,
                &format!("{:016x}", call.ciphertext_hash),
                &format!("{:016x}", call.value),
                &call.outcome,
            ]);
        }
        text
    }
}

/// Returns the SHA-256 of a text, in hexadecimal.
pub fn sha256_hex(text: &str) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()))
}

/// Returns the first 8 bytes of a SHA-256, as a number.
pub fn short_hash(bytes: &[u8]) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}
