//! The log of a command that keeps running, such as a node.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

use crate::Failure;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text, for people.
    Text,
    /// One JSON object per line, for programs.
    Json,
}

/// Standard error, as the log writes to it. A line that cannot be written is lost and counted.
/// (`tracing-subscriber` itself would report the error on standard error, and panic.)
struct StderrWriter;

impl std::io::Write for StderrWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if std::io::stderr().write_all(bytes).is_err() {
            metrics::counter!("keyward_log_lines_lost_total").increment(1);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The filter of this process's log.
static LOG_FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

fn log_filter(filter: &str) -> EnvFilter {
    EnvFilter::try_new(filter).unwrap_or_else(|_| EnvFilter::new("info"))
}

/// Starts the log. Lines go to standard error.
pub fn start_log(filter: &str, format: LogFormat) {
    let (filter, handle) = reload::Layer::new(log_filter(filter));
    let lines = fmt::layer().with_writer(|| StderrWriter);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    // Further nodes in the same process (in tests) share the log of the first one.
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        let _ = LOG_FILTER.set(handle);
    }
}

/// Replaces the filter of the running log.
pub fn set_log_filter(filter: &str) -> Result<(), Failure> {
    match LOG_FILTER.get() {
        Some(handle) => handle.reload(log_filter(filter)).map_err(Failure::from_error),
        None => Ok(()),
    }
}
