//! A load that is a separate program. Unless it is an [`Application`],
//! it prints a line of JSON for each of its operations:
//! `{"operation":"store","took_us":1234,"ended":"succeeded"}`. `took_us` is the latency. `ended` is
//! `succeeded` for success, an AWS error name, or a short text of the program. Lines that do not
//! begin with a brace are ignored.

use std::borrow::Cow;
use std::process::Stdio;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use super::application::{Application, KEY_ID_VARIABLE, Launch, Outcome, PAUSE};
use super::definition::LoadDefinition;
use super::deployment::Deployment;
use super::history::{CallRecord, NO_RESPONSE, SUCCEEDED};
use super::load_end::LoadEnd;
use super::load_generator::{CallRecords, micros_since};
use super::witness::{MARK_VARIABLE, mark_of};

/// The example application, which `keyward` contains.
pub const EXAMPLE: &str = "vault-of-files";
/// After this time, a run of a command or a probe has failed.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a program may take to end after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The most recorded operations of one program.
const OPERATIONS_MAX: usize = 1_000_000;
/// The most characters of a text from the program.
const TEXT_MAX: usize = 100;

/// One line of the program's output.
#[derive(Deserialize)]
struct OperationLine {
    operation: String,
    took_us: u64,
    ended: String,
}

/// A running program.
pub struct LoadProgram {
    /// The index of the load among the history's sources.
    source: usize,
    running: Running,
}

enum Running {
    Reporting(Child),
    Silent(Box<Application>),
}

impl LoadProgram {
    /// Starts the program with the endpoints and credentials of its Region. A program in the
    /// directory of `keyward` takes precedence over the `PATH`. If the example application is in
    /// neither, the copy in `keyward` runs.
    pub async fn start(
        source: usize,
        definition: &LoadDefinition,
        command: &[String],
        deployment: &Deployment,
    ) -> Result<Self, Failure> {
        let load = definition.name.get_ref();
        let (name, arguments) = command
            .split_first()
            .ok_or_else(|| Failure::new(format!("the program of load {load} is empty")))?;
        let beside = deployment.program.with_file_name(name);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_in_path = || std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
        let (program, subcommand): (_, &[&str]) = if !name.contains('/') && beside.exists() {
            (beside, &[])
        } else if name == EXAMPLE && !is_in_path() {
            (deployment.program.clone(), &["drill", EXAMPLE, "--"])
        } else {
            (name.into(), &[])
        };
        let principal = definition.principal.as_ref().map(|name| name.get_ref().as_str());
        let credentials = deployment.credentials(principal);
        let mut variables =
            deployment.region(definition.region.get_ref())?.environment(credentials);
        variables.extend(deployment.aws_variables.get(load).cloned().unwrap_or_default());
        variables.insert(KEY_ID_VARIABLE, deployment.key_id(definition.key.get_ref()).to_owned());
        variables.insert(MARK_VARIABLE, mark_of(source));
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value));
        let launch = Launch {
            program,
            arguments: subcommand
                .iter()
                .map(|word| (*word).to_owned())
                .chain(arguments.iter().cloned())
                .collect(),
            directory: definition
                .directory
                .as_ref()
                .map_or_else(|| deployment.work_dir.clone(), |it| it.get_ref().into()),
            variables: variables
                .chain(deployment.dev.iter().flat_map(|dev| dev.regional_variables()))
                .collect(),
            log: None,
        };
        if definition.probe.is_none() && !definition.repeat {
            let process = launch.command().stdout(Stdio::piped()).spawn();
            let process = process.map_err(|error| {
                let fix = "copy the program to the directory of keyward or to the PATH, or give \
                           its full path";
                Failure::new(format!("cannot start {name}, the program of load {load}: {error}"))
                    .next(fix)
            })?;
            return Ok(Self { source, running: Running::Reporting(process) });
        }
        let probe = definition.probe.as_ref().and_then(|url| url.get_ref().parse().ok());
        let mut application = Box::new(Application::new(launch, probe));
        application.start().await?;
        Ok(Self { source, running: Running::Silent(application) })
    }

    /// Records the program's operations until the end of the drill. Then stops the program.
    pub async fn run(self, began: Duration, end: LoadEnd, records: CallRecords) {
        let application = match self.running {
            Running::Reporting(process) => {
                return Self::read(self.source, process, began, end, records).await;
            }
            Running::Silent(application) => application,
        };
        while RealEnv.boot_now() < began + end.get() {
            let began_us = micros_since(began);
            let outcome = match application.operate(OPERATION_TIMEOUT).await {
                Ok(Outcome::Succeeded) => SUCCEEDED.to_owned(),
                Ok(Outcome::TimedOut) => NO_RESPONSE.to_owned(),
                Ok(Outcome::Failed(why)) => why,
                Err(_) => "cannot start".to_owned(),
            };
            let now = micros_since(began);
            records.lock().push(record(
                self.source,
                "(operation)".to_owned(),
                now,
                now - began_us,
                outcome,
            ));
            RealEnv.sleep(PAUSE).await;
        }
    }

    async fn read(
        source: usize,
        mut process: Child,
        began: Duration,
        end: LoadEnd,
        records: CallRecords,
    ) {
        let Some(stdout) = process.stdout.take() else { return };
        let mut lines = BufReader::new(stdout).lines();
        let read_lines = async {
            let mut count = 0;
            while let Ok(Some(line)) = lines.next_line().await {
                if line.starts_with('{') && count < OPERATIONS_MAX {
                    count += 1;
                    records.lock().push(parse_line(source, &line, micros_since(began)));
                }
            }
        };
        let has_ended = tokio::select! {
            () = read_lines => true,
            () = end.wait(began) => false,
        };
        if has_ended {
            let outcome = match process.wait().await {
                Ok(status) => format!("the program ended: {status}"),
                Err(error) => format!("the program ended: {error}"),
            };
            let ended = micros_since(began);
            records.lock().push(record(source, "(program)".to_owned(), ended, 0, outcome));
            return;
        }
        let pid = process.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()));
        if let Some(pid) = pid {
            // An error means that the program has already ended.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        drop(RealEnv.timeout(STOP_TIMEOUT, process.wait()).await);
    }
}

fn parse_line(source: usize, line: &str, now_us: u64) -> CallRecord {
    let truncate = |text: String| text.chars().take(TEXT_MAX).collect::<String>();
    match serde_json::from_str::<OperationLine>(line) {
        Ok(line) => {
            record(source, truncate(line.operation), now_us, line.took_us, truncate(line.ended))
        }
        Err(error) => {
            let outcome = truncate(format!("invalid line: {error}"));
            record(source, "(line)".to_owned(), now_us, 0, outcome)
        }
    }
}

fn record(
    source: usize,
    operation: String,
    ended_us: u64,
    latency_us: u64,
    outcome: String,
) -> CallRecord {
    let began_us = ended_us.saturating_sub(latency_us);
    CallRecord {
        source,
        operation: Cow::Owned(operation),
        scheduled_us: began_us,
        sent_us: began_us,
        latency_us: ended_us - began_us,
        ciphertext_hash: 0,
        value: 0,
        outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_operations_and_invalid_lines() {
        let line = r#"{"operation":"store","took_us":1500,"ended":"succeeded"}"#;
        let call = parse_line(2, line, 10_000);
        assert_eq!((call.scheduled_us, call.latency_us, call.ended_us()), (8500, 1500, 10_000));
        assert!(call.succeeded() && call.operation == "store" && call.source == 2);
        let call = parse_line(0, r#"{"operation":"store"}"#, 10_000);
        assert!(call.outcome.starts_with("invalid line: missing field"), "{}", call.outcome);
    }

    #[test]
    fn fuzz_output_of_programs() {
        let sample = r#"{"operation":"store","took_us":1500,"ended":"DisabledException"}"#;
        crate::fuzz::fuzz(&[sample], |bytes| {
            let line = String::from_utf8_lossy(bytes);
            let name = crate::command_text::find_error_name(&line);
            assert!(name.is_none_or(|name| name.ends_with("Exception")));
            let call = parse_line(0, &line, 10_000);
            assert!(call.ended_us() == 10_000 && call.operation.chars().count() <= TEXT_MAX);
            call.operation != "(line)"
        });
    }
}
