//! `keyward drill app`: runs an unmodified application through a standard set of faults.
//!
//! `stage.rs` has the Regions and the application, and `scenarios.rs` breaks them. `trial.rs` is what
//! was seen, `judge.rs` what that means, and `sdk.rs` names the settings to change. `results.rs` has the
//! checks with what a team accepts (`accepted.rs`), and `report.rs` shows them.

mod accepted;
mod judge;
mod report;
mod results;
mod scenarios;
mod sdk;
mod stage;
mod trial;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use keyward_load::parse_duration;
use keyward_terminal::output::Format;
use keyward_terminal::{Exit, Failure};

use self::accepted::Accepted;
use self::judge::Grade;
use self::scenarios::Scenario;
use self::stage::Stage;
use crate::application::Probe;

/// The options of `keyward drill app`.
#[derive(Args)]
pub struct AppArgs {
    /// The command is a service, and a GET of this URL is one operation [default: a run of the command
    /// is one, judged by its exit status]
    #[arg(long, value_name = "URL")]
    probe: Option<Probe>,
    /// The application's keys, as for `dev up --seed` [default: alias/app, in both Regions]
    #[arg(long, value_name = "FILE")]
    seed: Option<PathBuf>,
    /// The application's Region, and the one to which it can move
    #[arg(long, value_name = "FIRST,SECOND", default_value = "us-east-1,eu-west-1", value_parser = parse_regions)]
    regions: (String, String),
    /// How long an operation, a recovery, or the use of a disabled key may last: 2s to 1h
    #[arg(long, default_value = "15s", value_name = "DURATION", value_parser = parse_patience)]
    patience: Duration,
    /// Run only these scenarios, after no-fault [default: all]
    #[arg(long, value_delimiter = ',', value_name = "SCENARIO")]
    only: Vec<Scenario>,
    /// A file with the results that your team accepts, and the checks that do not apply
    #[arg(long, value_name = "FILE")]
    accept: Option<PathBuf>,
    /// The directory for the report
    #[arg(long, value_name = "DIR", default_value = "app-report")]
    report: PathBuf,
    /// The Regions use the 300 ports above this one
    #[arg(long, default_value_t = 7500, value_parser = clap::value_parser!(u16).range(1024..=60000))]
    port_base: u16,
    /// The application, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

fn parse_regions(text: &str) -> Result<(String, String), &'static str> {
    let is_region = |name: &str| name.parse::<keyward_model::Region>().is_ok();
    let names = text.split_once(',').filter(|(a, b)| a != b && is_region(a) && is_region(b));
    names
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .ok_or("expected two Regions, such as us-east-1,eu-west-1")
}

fn parse_patience(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .ok()
        .filter(|it| (2..=3600).contains(&it.as_secs()))
        .ok_or("expected 2s to 1h")
}

pub async fn run(format: Format, args: AppArgs) -> Result<(), Failure> {
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    keyward_terminal::on_stop_signal(|exit| {
        drop(stop.send(Failure::new("the drill was stopped, and has no report").with_exit(exit)));
    })?;
    let log = report::prepare(&args.report)?;
    let accepted = args.accept.as_deref().map(Accepted::read).transpose()?.unwrap_or_default();
    let directory =
        tempfile::TempDir::with_prefix("keyward-drill-").map_err(Failure::from_error)?;
    let mut stage = tokio::select! {
        Ok(failure) = &mut stopped => Err(failure),
        stage = Stage::start(&args, directory.path(), log) => stage,
    }?;
    let results = tokio::select! {
        Ok(failure) = &mut stopped => Err(failure),
        results = scenarios::run(&mut stage, &args, accepted) => results,
    };
    stage.stop().await;
    let results = results?;
    report::publish(format, &args, &results)?;
    let open = format!("open {}", args.report.join(report::PAGE).display());
    match (results.count(Grade::Weakness), results.count(Grade::NotObserved)) {
        (0, 0) => Ok(()),
        (0, count) => Err(Failure::new(format!("{count} check(s) could not be observed"))
            .with_exit(Exit::Unknown)
            .next(open)),
        (count, _) => Err(Failure::new(format!("{count} check(s) found a weakness")).next(open)),
    }
}
