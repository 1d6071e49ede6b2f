//! A load that is a separate program. It prints a line of JSON for each of its operations:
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
use tokio::process::{Child, Command};

use super::definition::LoadDefinition;
use super::deployment::Deployment;
use super::history::CallRecord;
use super::load_end::LoadEnd;
use super::load_generator::{CallRecords, micros_since};

/// The example application, which `keyward` contains.
pub const EXAMPLE: &str = "vault-of-files";
/// The environment variable with the id of the load's key.
const KEY_ID_VARIABLE: &str = "KEYWARD_KEY_ID";
/// Keeps an AWS SDK from finding other endpoints or credentials.
const NO_OTHER_SOURCES: [(&str, &str); 3] = [
    ("AWS_CONFIG_FILE", "/dev/null"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];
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
    process: Child,
}

impl LoadProgram {
    /// Starts the program with the endpoints and credentials of its Region. A program in the
    /// directory of `keyward` takes precedence over the `PATH`. If the example application is in
    /// neither, the copy in `keyward` runs.
    pub fn start(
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
        let mut command = Command::new(&program);
        if let Some(variables) = deployment.aws_variables.get(load) {
            let inherited = std::env::vars_os().map(|(name, _)| name);
            for name in inherited.filter(|name| name.as_encoded_bytes().starts_with(b"AWS_")) {
                command.env_remove(name);
            }
            command.envs(NO_OTHER_SOURCES).envs(variables);
        }
        let process = command
            .args(subcommand)
            .args(arguments)
            .envs(deployment.region(definition.region.get_ref())?.environment(credentials))
            .env(KEY_ID_VARIABLE, deployment.key_id(definition.key.get_ref()))
            .current_dir(&deployment.work_dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let process = process.map_err(|error| {
            Failure::new(format!("cannot start {name}, the program of load {load}: {error}")).next(
                "copy the program to the directory of keyward or to the PATH, or give its full path",
            )
        })?;
        Ok(Self { source, process })
    }

    /// Records the operations that the program prints, until the end of the drill. Then stops the
    /// program.
    pub async fn run(mut self, began: Duration, end: LoadEnd, records: CallRecords) {
        let Some(stdout) = self.process.stdout.take() else { return };
        let mut lines = BufReader::new(stdout).lines();
        let read_lines = async {
            let mut count = 0;
            while let Ok(Some(line)) = lines.next_line().await {
                if line.starts_with('{') && count < OPERATIONS_MAX {
                    count += 1;
                    records.lock().push(parse_line(self.source, &line, micros_since(began)));
                }
            }
        };
        let has_ended = tokio::select! {
            () = read_lines => true,
            () = end.wait(began) => false,
        };
        if has_ended {
            let outcome = match self.process.wait().await {
                Ok(status) => format!("the program ended: {status}"),
                Err(error) => format!("the program ended: {error}"),
            };
            let ended = micros_since(began);
            records.lock().push(record(self.source, "(program)".to_owned(), ended, 0, outcome));
            return;
        }
        let pid = self.process.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()));
        if let Some(pid) = pid {
            // An error means that the program has already ended.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        drop(RealEnv.timeout(STOP_TIMEOUT, self.process.wait()).await);
    }
}

fn parse_line(source: usize, line: &str, now_us: u64) -> CallRecord {
    let truncate = |text: String| text.chars().take(TEXT_MAX).collect::<String>();
    match serde_json::from_str::<OperationLine>(line) {
        Ok(line) => {
            let (operation, mut outcome) = (truncate(line.operation), truncate(line.ended));
            super::old_names::update_outcome(&mut outcome);
            record(source, operation, now_us, line.took_us, outcome)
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
