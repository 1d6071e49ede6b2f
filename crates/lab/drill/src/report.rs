//! The report of a drill: an HTML page, signed JSON, JUnit XML, and every call as CSV.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use keyward_report::junit;
use keyward_terminal::Failure;
use serde::Serialize;

use super::definition::Drill;
use super::history::{DrillHistory, SourceKind, StepRecord, sha256_hex};
use super::invariants::{ChangeResult, change_results};
use super::limits::longest_outage;
use super::page::page;
use super::sign::ReportSigner;
use super::upgrade::UpgradeReport;
use super::verdict::Verdict;

/// The file with the HTML page.
pub const PAGE: &str = "report.html";
/// The file with the signed report.
pub const JSON: &str = "report.json";
/// The file with the verdicts as test cases.
pub const JUNIT: &str = "junit.xml";
/// The file with every call.
pub const HISTORY: &str = "history.csv";

/// The results of a load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct LoadResult {
    pub name: String,
    pub region: String,
    /// `grpc` or `aws`. None for a program.
    pub protocol: Option<&'static str>,
    pub calls: u64,
    pub succeeded: u64,
    /// The number of failed calls, by error.
    pub errors: BTreeMap<String, u64>,
    pub p50_us: u64,
    pub p99_us: u64,
    /// The longest outage.
    pub outage_ms: u64,
    /// When the longest outage began, from the beginning of the drill.
    pub outage_began_ms: u64,
}

/// The results of a Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RegionResult {
    pub region: String,
    /// The recovery time: the longest time without a successful call of any load.
    pub rto_ms: u64,
    /// When the outage that `rto_ms` measures began, from the beginning of the drill.
    pub rto_began_ms: u64,
    /// The number of acknowledged changes.
    pub changes: u64,
    /// The number of acknowledged changes that were lost.
    pub changes_lost: u64,
    /// The recovery point: the time from the first lost change to the last one.
    pub rpo_ms: u64,
    /// The largest replication lag behind another Region.
    pub lag_peak_ms: u64,
    /// The largest fraction of each quota that no node could allocate, in millionths.
    pub headroom_lost_ppm: BTreeMap<String, u64>,
}

/// The report of a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct DrillReport {
    pub name: String,
    pub about: String,
    pub version: String,
    pub date: String,
    /// Whether all promises and invariants held.
    pub held: bool,
    pub verdicts: Vec<Verdict>,
    pub regions: Vec<RegionResult>,
    pub loads: Vec<LoadResult>,
    pub steps: Vec<StepRecord>,
    /// The binaries of an upgrade, and what each node ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeReport>,
    /// The SHA-256 of the drill's file.
    pub drill_sha256: String,
    /// The SHA-256 of [`HISTORY`].
    pub history_sha256: String,
    /// The commands that run the drill again.
    pub commands: Vec<String>,
    /// How long the loads ran. Each verdict is about all of that time.
    #[serde(skip)]
    pub took: Duration,
}

/// The context of a report.
pub struct ReportHeader {
    /// The content of the drill's file.
    pub text: String,
    pub date: String,
    pub commands: Vec<String>,
}

/// Returns a percentile of sorted values, or 0 if there are none.
pub fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or(0)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn load_report(name: &str, region: &str, drill: &Drill, history: &DrillHistory) -> LoadResult {
    let calls = history.calls_by(name);
    let mut latencies: Vec<u64> =
        calls.iter().filter(|call| call.succeeded()).map(|call| call.latency_us).collect();
    latencies.sort_unstable();
    let mut errors = BTreeMap::new();
    for call in calls.iter().filter(|call| !call.succeeded()) {
        *errors.entry(call.outcome.clone()).or_default() += 1;
    }
    let (outage, began) = longest_outage(history, &calls, Duration::ZERO, drill.load_duration());
    let load = drill.load.iter().find(|load| load.name.get_ref() == name && load.program.is_none());
    LoadResult {
        name: name.to_owned(),
        region: region.to_owned(),
        protocol: load.map(|load| if load.uses_aws() { "aws" } else { "grpc" }),
        calls: calls.len() as u64,
        succeeded: latencies.len() as u64,
        errors,
        p50_us: percentile(&latencies, 50),
        p99_us: percentile(&latencies, 99),
        outage_ms: ms(outage),
        outage_began_ms: ms(began),
    }
}

fn region_report(region: &str, drill: &Drill, history: &DrillHistory) -> RegionResult {
    let (rto, began) =
        longest_outage(history, &history.calls_in(region), Duration::ZERO, drill.load_duration());
    let results = change_results(history);
    let in_region = || results.iter().filter(|result| result.source.region == region);
    let lost_period_us = |result: &ChangeResult<'_>| {
        let first = result.lost.first().map(|call| call.sent_us);
        let last = result.lost.last().map(|call| call.ended_us());
        first.zip(last).map_or(0, |(first, last)| last.saturating_sub(first))
    };
    let samples = || history.samples.iter().filter(|sample| sample.region == region);
    let mut headroom_lost_ppm = BTreeMap::new();
    for (quota, lost) in samples().flat_map(|sample| &sample.headroom_lost_ppm) {
        let most: &mut u64 = headroom_lost_ppm.entry(quota.clone()).or_default();
        *most = (*most).max(*lost);
    }
    RegionResult {
        region: region.to_owned(),
        rto_ms: ms(rto),
        rto_began_ms: ms(began),
        changes: in_region().map(|result| result.acknowledged.len() as u64).sum(),
        changes_lost: in_region().map(|result| result.lost.len() as u64).sum(),
        rpo_ms: in_region().map(|r| lost_period_us(r).div_ceil(1000)).max().unwrap_or(0),
        lag_peak_ms: samples().map(|sample| sample.lag_ms).max().unwrap_or(0),
        headroom_lost_ppm,
    }
}

impl DrillReport {
    /// Returns the report of a drill that has ended.
    pub fn new(
        drill: &Drill,
        header: ReportHeader,
        history: &DrillHistory,
        verdicts: Vec<Verdict>,
        upgrade: Option<UpgradeReport>,
    ) -> Self {
        let loads = history
            .sources
            .iter()
            .filter(|source| matches!(source.kind, SourceKind::Load | SourceKind::Program));
        let regions = drill.regions();
        Self {
            name: drill.name.clone(),
            about: drill.about.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            date: header.date,
            held: verdicts.iter().all(|verdict| verdict.held),
            verdicts,
            regions: regions.iter().map(|region| region_report(region, drill, history)).collect(),
            loads: loads
                .map(|load| load_report(&load.name, &load.region, drill, history))
                .collect(),
            steps: history.steps.clone(),
            upgrade,
            took: drill.load_duration(),
            drill_sha256: sha256_hex(&header.text),
            history_sha256: sha256_hex(&history.csv()),
            commands: header.commands,
        }
    }

    /// Returns the names of the broken promises and invariants, each promise with its load or
    /// Region.
    pub fn broken(&self) -> Vec<String> {
        let broken = self.verdicts.iter().filter(|verdict| !verdict.held);
        let names = broken.map(|verdict| match &verdict.subject {
            Some(subject) => format!("{} ({subject})", verdict.name),
            None => verdict.name.clone(),
        });
        names.collect()
    }

    /// Writes all files of the report.
    pub fn save(
        &self,
        dir: &Path,
        drill: &Drill,
        history: &DrillHistory,
        signer: &ReportSigner,
    ) -> Result<(), Failure> {
        let write = |name: &str, text: &str| {
            let path = dir.join(name);
            std::fs::write(&path, text)
                .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
        };
        write(HISTORY, &history.csv())?;
        write(PAGE, &page(self, drill, history))?;
        write(JUNIT, &self.junit())?;
        let json = serde_json::to_value(self).map_err(|e| Failure::new(e.to_string()))?;
        let signed = signer.sign(&json)?;
        let text =
            serde_json::to_string_pretty(&signed).map_err(|e| Failure::new(e.to_string()))?;
        write(JSON, &text)
    }

    /// Returns the verdicts as JUnit XML.
    fn junit(&self) -> String {
        let cases = self.verdicts.iter().map(|verdict| junit::Case {
            class: verdict.subject.as_deref().unwrap_or("invariants"),
            name: &verdict.name,
            outcome: if verdict.held { junit::Outcome::Passed } else { junit::Outcome::Failed },
            text: format!("{}; measured: {}", verdict.promised, verdict.measured),
            took: self.took,
        });
        junit::suite(&self.name, self.took, cases)
    }
}
