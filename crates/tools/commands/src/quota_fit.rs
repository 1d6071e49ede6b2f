//! `keyward quota fit`: whether the calls in a log fit a set of quotas.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_fit::{FitReport, Quotas, Verdict, WhatIf};
use keyward_load::{parse_duration, parse_percent};
use keyward_proto::v1;
use keyward_quota::{Limit, Profile, Quota, QuotaName, Scope};
use keyward_terminal::output::{Format, outln, print_table};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};
use serde_json::Value;

use crate::logs::LogArgs;
use crate::quotas::list_quotas;
use crate::save::Destinations;

const ROWS_MAX: usize = 15;

#[derive(Args)]
#[command(after_help = "Examples:
  keyward quota fit AWSLogs/
  keyward quota fit AWSLogs/ --scale 2 --take-over us-east-1=us-west-1 --save fit.html
  keyward quota fit event_history.csv --quotas aws --quotas ours.toml

The exit status is 0 only if the traffic fits, and all files could be read.")]
pub struct FitArgs {
    /// Files or directories with CloudTrail's events or Keyward's records: JSON or CSV, also in gzip
    #[arg(required = true)]
    logs: Vec<PathBuf>,
    /// `aws` for AWS's quotas in each Region of the logs, a profile such as aws-us-east-1, `region` for
    /// those of --endpoint, or a TOML file. Can be given several times
    #[arg(long, default_value = "aws", value_name = "SOURCE")]
    quotas: Vec<String>,
    #[command(flatten)]
    selection: LogArgs,
    /// Assume that a Region fails, and another one gets its calls. Can be given several times
    #[arg(long, value_name = "LOST=OTHER", value_parser = parse_take_over, conflicts_with = "log_region")]
    take_over: Vec<(String, String)>,
    /// Assume that applications use each data key for this long, such as 5m
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    cache_data_keys: Option<Duration>,
    /// Assume that S3 has Bucket Keys, and uses each for this long [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, num_args = 0..=1, require_equals = true, default_missing_value = "5m")]
    bucket_keys: Option<Duration>,
    /// Share of throttled calls with which the traffic still fits
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent)]
    throttled_max: f64,
    /// Write the report to a file: .html or .json. Can be given several times
    #[arg(long, value_name = "FILE")]
    save: Vec<PathBuf>,
}

fn parse_take_over(text: &str) -> Result<(String, String), &'static str> {
    let regions =
        text.split_once('=').filter(|(lost, other)| !lost.is_empty() && !other.is_empty());
    regions
        .map(|(lost, other)| (lost.into(), other.into()))
        .ok_or("name two Regions, as in us-east-1=us-west-2")
}

fn from_proto(quota: v1::Quota) -> Result<Quota, String> {
    let name = quota.name.unwrap_or_default();
    let name = QuotaName {
        scope: Scope::parse(&name.scope, name.holder.as_deref())?,
        covers: name.covers.parse()?,
    };
    let limits =
        quota.limits.iter().map(|it| Ok(Limit::new(it.window.parse()?, it.limit, it.burst)));
    Quota::new(name, limits.collect::<Result<_, String>>()?).map_err(|error| error.to_string())
}

fn json(report: &FitReport) -> String {
    serde_json::to_string_pretty(report).unwrap_or_default()
}

impl FitArgs {
    async fn quotas(&self, connect: &ConnectArgs) -> Result<Quotas, Failure> {
        let mut quotas = Quotas::default();
        for source in &self.quotas {
            match source.as_str() {
                "aws" => quotas.has_aws_defaults = true,
                "region" => {
                    quotas.are_in_force = true;
                    let listed =
                        list_quotas(&connect.operator()?).await?.into_iter().map(from_proto);
                    quotas.add(listed.collect::<Result<Vec<_>, _>>().map_err(Failure::new)?);
                }
                name if name.starts_with("aws-") && !name.contains(['.', '/']) => {
                    let profile = Profile::named(name);
                    quotas.add_profile(&profile.map_err(|it| Failure::usage(it.to_string()))?);
                }
                file => quotas.add_file(Path::new(file))?,
            }
        }
        Ok(quotas)
    }

    pub async fn run(self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        let destinations =
            Destinations::new(&self.save, &[("html", FitReport::html), ("json", json)])?;
        for (lost, _) in &self.take_over {
            if self.take_over.iter().flat_map(|(a, b)| [a, b]).filter(|it| *it == lost).count() > 1
            {
                return Err(Failure::usage(format!(
                    "{lost} fails, so --take-over can name it only once"
                )));
            }
        }
        let quotas = self.quotas(connect).await?;
        let log = self.selection.read(&self.logs, &self.save)?;
        let what_if = WhatIf {
            scale: self.selection.scale,
            take_overs: self.take_over,
            data_key_cache: self.cache_data_keys,
            bucket_keys: self.bucket_keys,
        };
        let report =
            RealEnv.blocking(move || FitReport::new(&log, &quotas, &what_if, self.throttled_max));
        let report =
            with_spinner("applying the quotas", report).await.map_err(Failure::from_error)?;
        destinations.write(&report)?;
        match format {
            Format::Json => outln!("{}", json(&report)),
            Format::Table => print_tables(&report),
        }
        if report.verdict == Verdict::Fits { Ok(()) } else { Err(Failure::new(report.summary)) }
    }
}

fn print_tables(report: &FitReport) {
    for section in report.sections(ROWS_MAX) {
        outln!("{}:", section.title);
        let rows: Vec<_> = section
            .rows
            .into_iter()
            .map(|row| row.into_iter().map(Value::from).collect())
            .collect();
        print_table(section.columns, &rows);
        outln!("");
    }
    report.notes.iter().for_each(|note| outln!("Note: {note}"));
    if report.verdict == Verdict::Fits {
        outln!("\n{}.", report.summary);
    }
}
