//! Runs a drill: starts the loads, executes the steps at their times, and records everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use parking_lot::Mutex;

use super::change_generator::ChangeGenerator;
use super::command_text::find_error_name;
use super::definition::{Drill, DrillStep, duration_of};
use super::deployment::{CommandResult, Deployment};
use super::final_checks::{self, CiphertextSamples};
use super::history::{
    CallRecord, CallSource, DrillHistory, NO_RESPONSE, SourceKind, StepRecord, call_sources,
};
use super::load_end::LoadEnd;
use super::load_generator::{CallRecords, LoadGenerator, micros, micros_since};
use super::program::LoadProgram;
use super::region_monitor::{self, RegionSamples};

/// How long the drill waits for calls in flight at its end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The interval between attempts of a step.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The most recorded characters of a command's output.
const OUTPUT_MAX: usize = 400;

/// A scheduled call: the index of its source, and its time in microseconds.
type ScheduledCall = (usize, u64);

/// Everything that makes calls during the drill.
#[derive(Default)]
struct Generators {
    loads: Vec<Arc<LoadGenerator>>,
    changes: Vec<ChangeGenerator>,
    programs: Vec<LoadProgram>,
}

impl Generators {
    async fn new(
        drill: &Drill,
        deployment: &Deployment,
        samples: &CiphertextSamples,
    ) -> Result<Self, Failure> {
        let mut generators = Self::default();
        for (source, load) in drill.load.iter().enumerate() {
            let sample = samples.get(load.key.get_ref()).map(Arc::clone).unwrap_or_default();
            if let Some(rate) = &load.rate {
                let load = LoadGenerator::new(source, load, *rate.get_ref(), deployment, sample)?;
                generators.loads.push(Arc::new(load));
            }
        }
        for (number, changes) in drill.changes.iter().enumerate() {
            let source = drill.load.len() + number;
            generators.changes.push(ChangeGenerator::new(source, changes, deployment)?);
        }
        // Programs come last, because they begin their calls as soon as they start.
        for (source, load) in drill.load.iter().enumerate() {
            if let Some(program) = &load.program {
                let program =
                    LoadProgram::start(source, load, program.get_ref(), deployment).await?;
                generators.programs.push(program);
            }
        }
        Ok(generators)
    }

    /// Returns the scheduled calls of all loads with a rate.
    fn scheduled_calls(&self, duration: Duration, drill: &Drill) -> Vec<ScheduledCall> {
        let with_rate = drill.load.iter().enumerate().filter(|(_, load)| load.rate.is_some());
        let loads = self.loads.iter().zip(with_rate);
        loads
            .flat_map(|(load, (source, _))| {
                load.schedule(duration).map(move |at| (source, micros(at)))
            })
            .collect()
    }
}

/// Executes a step at its time. Retries it for `within`, until it does what the drill expects.
async fn run_step(
    drill: &Drill,
    deployment: &Deployment,
    step: &DrillStep,
    began: Duration,
) -> StepRecord {
    RealEnv.sleep((began + step.at).saturating_sub(RealEnv.boot_now())).await;
    let began_us = micros_since(began);
    let end = RealEnv.boot_now() + step.within;
    let mut exit_statuses = Vec::new();
    let (result, check) = loop {
        let result = deployment.undo.run_step(drill, deployment, step).await;
        exit_statuses.push(result.exit_status);
        let check = check_expectations(&result, step, deployment);
        if check.is_ok() || RealEnv.boot_now() >= end {
            break (result, check);
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    };
    let output = match &check {
        Ok(()) => result.output.clone(),
        Err(problem) if result.output.is_empty() => problem.clone(),
        Err(problem) => format!("{problem}: {}", result.output),
    };
    StepRecord {
        began_us,
        ended_us: micros_since(began),
        name: step.name.clone(),
        region: step.region.clone(),
        error_name: find_error_name(&result.output)
            .filter(|_| !result.succeeded)
            .map(str::to_owned),
        command: result.command,
        succeeded: check.is_ok(),
        exit_statuses,
        output: output.chars().take(OUTPUT_MAX).collect(),
    }
}

/// Checks that a command did what the drill expects. The error is the difference.
fn check_expectations(
    result: &CommandResult,
    step: &DrillStep,
    deployment: &Deployment,
) -> Result<(), String> {
    if let Some(error) = &step.expect_error {
        if result.succeeded || find_error_name(&result.output) != Some(error) {
            return Err(format!("the command did not fail with {error}"));
        }
    } else if let Some(text) = &step.expect_stderr {
        if result.succeeded || !result.output.contains(text) {
            return Err(format!("the command did not fail with '{text}'"));
        }
    } else if !result.succeeded {
        return Err("the command failed".to_owned());
    }
    let missing = step.expect_stdout.as_ref().filter(|text| !result.output.contains(*text));
    if let Some(text) = missing {
        return Err(format!("the output does not contain '{text}'"));
    }
    let file_error = |name: &String, error: std::io::Error| format!("{name}: {error}");
    if let Some(name) = &step.save_stdout {
        std::fs::write(deployment.work_dir.join(name), &result.stdout)
            .map_err(|error| file_error(name, error))?;
    }
    if let [a, b] = &step.expect_same_files[..] {
        let read = |name: &String| {
            std::fs::read(deployment.work_dir.join(name)).map_err(|error| file_error(name, error))
        };
        if read(a)? != read(b)? {
            return Err(format!("{a} and {b} differ"));
        }
    }
    Ok(())
}

/// Reports the progress of a drill while it runs.
struct ProgressReporter<'a> {
    drill: &'a Drill,
    sources: &'a [CallSource],
    records: CallRecords,
    samples: RegionSamples,
    steps: &'a Mutex<Vec<StepRecord>>,
}

impl ProgressReporter<'_> {
    /// Prints one line per second, and one line for each executed step.
    async fn run(&self, began: Duration, end: &LoadEnd, mut print: impl FnMut(String)) {
        let (mut calls_reported, mut steps_reported) = (0, 0);
        for second in 1.. {
            let at = Duration::from_secs(second);
            RealEnv.sleep((began + at).saturating_sub(RealEnv.boot_now())).await;
            let new_calls: Vec<CallRecord> = {
                let records = self.records.lock();
                let new_calls = records[calls_reported.min(records.len())..].to_vec();
                calls_reported = records.len();
                new_calls
            };
            let mut lines: Vec<String> = Vec::new();
            for step in self.steps.lock().iter().skip(steps_reported) {
                let result = if step.succeeded { "done" } else { "FAILED" };
                lines.push(format!("       {result}: {} [{}]", step.command, step.region));
                steps_reported += 1;
            }
            lines.push(self.format_second(second, &new_calls));
            print(lines.join("\n"));
            if at >= end.get() {
                return;
            }
        }
    }

    /// Formats the successful calls, the errors and the replication lag of each Region.
    fn format_second(&self, second: u64, calls: &[CallRecord]) -> String {
        let mut line = format!("{second:4} s");
        for region in self.drill.regions() {
            let load_calls = || {
                calls.iter().filter(|call| {
                    let source = &self.sources[call.source];
                    source.region == region
                        && matches!(source.kind, SourceKind::Load | SourceKind::Program)
                })
            };
            let succeeded = load_calls().filter(|call| call.succeeded()).count();
            line += &format!("  {region} {succeeded}/s");
            let mut errors = BTreeMap::<&str, u64>::new();
            for call in load_calls().filter(|call| !call.succeeded()) {
                *errors.entry(&call.outcome).or_default() += 1;
            }
            for (error, count) in errors {
                line += &format!(" ({count} {error})");
            }
            let samples = self.samples.lock();
            let last = samples.iter().rev().find(|sample| sample.region == region);
            if let Some(lag_ms) = last.map(|sample| sample.lag_ms).filter(|lag| *lag >= 1000) {
                line += &format!(" {} s behind", lag_ms / 1000);
            }
        }
        line
    }
}

/// Runs a drill, and returns its history. Prints the progress.
pub async fn run(
    drill: &Drill,
    deployment: &Deployment,
    print: impl FnMut(String),
) -> Result<DrillHistory, Failure> {
    let (sources, duration) = (call_sources(drill), drill.load_duration());
    let ciphertexts: CiphertextSamples =
        drill.key.iter().map(|key| (key.name.get_ref().clone(), Arc::default())).collect();
    let (records, samples) = (CallRecords::default(), RegionSamples::default());
    final_checks::create_initial_ciphertexts(deployment, &sources, &ciphertexts, &records).await?;
    // A program with a probe starts here, and may make its only call before it is ready.
    let launched_ms = RealEnv.wall_now_ms();
    let generators = Generators::new(drill, deployment, &ciphertexts).await?;
    let mut scheduled = generators.scheduled_calls(duration, drill);
    let end = LoadEnd::new(duration);
    let began = RealEnv.boot_now();
    region_monitor::start(deployment, began, &end, &samples)?;
    let checks = super::health_monitor::start(deployment, began, &end)?;
    for load in generators.loads {
        RealEnv.spawn(load.run(began, end.clone(), Arc::clone(&records)));
    }
    for changes in generators.changes {
        RealEnv.spawn(changes.run(began, end.clone(), Arc::clone(&records)));
    }
    let programs = generators
        .programs
        .into_iter()
        .map(|program| program.run(began, end.clone(), Arc::clone(&records)));
    let step_records = Mutex::new(Vec::new());
    let steps = async {
        for (number, step) in (1..).zip(drill.steps()) {
            let record = run_step(drill, deployment, &step, began).await;
            step_records.lock().push(record);
            if let Some(upgrade) = &deployment.upgrade {
                upgrade.record(&step.region, number).await;
            }
        }
        if let Some(after) = &drill.after_last_step {
            end.shorten(RealEnv.boot_now().saturating_sub(began) + duration_of(after));
        }
    };
    let progress = ProgressReporter {
        drill,
        sources: &sources,
        records: Arc::clone(&records),
        samples: Arc::clone(&samples),
        steps: &step_records,
    };
    let programs = futures_util::future::join_all(programs);
    let seen = super::witness::watch(drill, deployment, (launched_ms, began), &end);
    let (seen_programs, ..) = tokio::join!(seen, steps, progress.run(began, &end, print), programs);
    let duration = end.get();
    scheduled.retain(|(_, at_us)| *at_us < micros(duration));
    wait_for_calls(&scheduled, &records).await;
    let unfinished = unfinished_calls(&scheduled, &records, began);
    deployment.undo.end_faults(deployment).await;
    final_checks::run(deployment, &sources, &ciphertexts, began, &records).await?;
    let mut calls = std::mem::take(&mut *records.lock());
    calls.extend(unfinished);
    let samples = std::mem::take(&mut *samples.lock());
    let steps = step_records.into_inner();
    let checks = std::mem::take(&mut *checks.lock());
    let mut history =
        DrillHistory { calls, steps, samples, checks, seen_programs, sources, duration };
    history.sort();
    Ok(history)
}

/// Returns the scheduled calls that are recorded.
fn recorded_calls(scheduled: &[ScheduledCall], records: &CallRecords) -> BTreeSet<ScheduledCall> {
    let records = records.lock();
    let recorded: BTreeSet<ScheduledCall> =
        records.iter().map(|call| (call.source, call.scheduled_us)).collect();
    scheduled.iter().filter(|call| recorded.contains(call)).copied().collect()
}

/// Waits for calls in flight.
async fn wait_for_calls(scheduled: &[ScheduledCall], records: &CallRecords) {
    let end = RealEnv.boot_now() + DRAIN_TIMEOUT;
    while recorded_calls(scheduled, records).len() < scheduled.len() && RealEnv.boot_now() < end {
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
}

/// Returns a record without a response for each scheduled call that was not sent or has not ended.
fn unfinished_calls(
    scheduled: &[ScheduledCall],
    records: &CallRecords,
    began: Duration,
) -> Vec<CallRecord> {
    let recorded = recorded_calls(scheduled, records);
    let missing = scheduled.iter().filter(|call| !recorded.contains(call));
    missing
        .map(|(source, scheduled_us)| CallRecord {
            source: *source,
            operation: "(unknown)".into(),
            scheduled_us: *scheduled_us,
            sent_us: *scheduled_us,
            latency_us: micros_since(began).saturating_sub(*scheduled_us),
            ciphertext_hash: 0,
            value: 0,
            outcome: NO_RESPONSE.to_owned(),
        })
        .collect()
}
