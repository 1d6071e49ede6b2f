//! The options of the commands that read logs of calls.

use std::path::PathBuf;

use clap::Args;
use keyward_fit::{Log, LogFiles, Selection};
use keyward_model::Timestamp;
use keyward_terminal::{Failure, progress};

use crate::usage::parse_time;

#[derive(Args)]
#[group(requires = "logs", multiple = true)]
pub struct LogArgs {
    /// Multiply the calls of the logs by this factor, 0.001 to 1000
    #[arg(long, value_name = "FACTOR", value_parser = parse_scale)]
    pub scale: Option<f64>,
    /// Use only the logs' calls from this time on, such as 2026-11-02T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Use only the logs' calls before this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Use only the logs' calls in this Region
    #[arg(long, value_name = "REGION")]
    log_region: Option<String>,
}

fn parse_scale(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|scale| (0.001..=1000.0).contains(scale))
        .ok_or("use a number from 0.001 to 1000")
}

impl LogArgs {
    /// Fails if one of the `reports` would replace a log.
    pub fn read(&self, paths: &[PathBuf], reports: &[PathBuf]) -> Result<Log, Failure> {
        let files = LogFiles::find(paths).map_err(Failure::from_error)?;
        if let Some(report) = reports.iter().find(|it| files.contains(it)) {
            return Err(Failure::usage(format!("{} is among the logs", report.display()))
                .next("save the report elsewhere"));
        }
        let [since, until] = [self.since, self.until].map(|time| time.map(|it| it.0 / 1000));
        let selection = Selection { since, until, region: self.log_region.clone() };
        files
            .read(selection, &mut progress(Some(files.bytes()), "reading the logs"))
            .map_err(Failure::from_error)
    }
}
