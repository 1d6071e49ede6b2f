//! `keyward usage`: the calls and keys of a period, and what AWS would have charged.

use clap::{Args, Subcommand};
use keyward_api::actions::{calls, parameters as p};
use keyward_model::{AccountId, Timestamp};
use keyward_terminal::output::{Format, outln, print_list, print_table, write, write_error};
use keyward_terminal::{ConnectArgs, Failure, row};
use keyward_usage::prices::{self, RequestKind};
use keyward_usage::{Figures, Gap, GapKind, Hour, Report};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::access::{Actions, Request};
use crate::gaps::Strictness;

/// The commands of `keyward usage`.
#[derive(Subcommand)]
pub enum UsageCommand {
    /// Show the calls and keys of this Region, and what AWS would have charged
    #[command(after_help = "Examples:
  keyward usage report
  keyward usage report --key-id alias/orders --by principal --since 2026-10-01
  keyward usage report --by account --month 2026-11 --csv > november.csv")]
    Report(ReportArgs),
    /// Show the AWS prices that reports use
    Prices,
}

/// The selection of a report.
#[derive(Args)]
pub struct ReportArgs {
    /// Group the rows by this property. `kind` is the price class of a request
    #[arg(long, default_value = "key",
        value_parser = ["key", "principal", "account", "operation", "kind", "month", "hour"])]
    by: String,
    /// Only this key: its id, ARN or alias
    #[arg(long)]
    key_id: Option<String>,
    /// Only the calls of this user, role or service
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    /// Only the calls of this account, its keys, and the calls on them [default: all accounts for an
    /// operator, otherwise your own]
    #[arg(long)]
    account: Option<AccountId>,
    /// Start of the period: a date in UTC, or a time in RFC 3339 [default: the start of this month]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// End of the period (exclusive) [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// The period, as a calendar month in UTC
    #[arg(long, value_name = "YYYY-MM", value_parser = parse_month, conflicts_with_all = ["since", "until"])]
    month: Option<Timestamp>,
    /// Print the rows as CSV, with all figures
    #[arg(long)]
    csv: bool,
    #[command(flatten)]
    strictness: Strictness,
}

/// Parses a time in RFC 3339, or a date, which stands for its midnight in UTC.
pub fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&format!("{text}T00:00:00Z"), &Rfc3339))
        .map_err(|_| "expected a date or a time, such as 2026-11-25 or 2026-11-25T12:00:00Z")?;
    Ok(Timestamp(time.unix_timestamp() * 1000 + i64::from(time.millisecond())))
}

fn parse_month(text: &str) -> Result<Timestamp, &'static str> {
    parse_time(&format!("{text}-01")).map_err(|_| "expected a month, such as 2026-11")
}

impl UsageCommand {
    pub async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        match self {
            Self::Report(args) => args.run(connect).await,
            Self::Prices => {
                print_prices(connect.output);
                Ok(())
            }
        }
    }
}

impl ReportArgs {
    async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let month_end = self.month.map(|first| Hour::of(first).month().end);
        let request = Request::new(calls::GetUsage)
            .with(p::GroupBy, &self.by)
            .optional(p::KeyId, self.key_id)
            .optional(p::Principal, self.principal)
            .optional(p::Since, self.since.or(self.month).map(Hour::of))
            .optional(p::Until, self.until.map(Hour::at_or_after).or(month_end));
        let mut report = Actions::as_operator(connect, self.account)?.all_pages(request).await?;

        let gaps = report.not_covered.take().unwrap_or_else(|| {
let nodes = json!(report.missing_nodes);
            let why = format!(
                "the node's version does not say what a report lacks. Nodes that did not respond: {nodes}"
            );
            vec![Gap::new(GapKind::Unknown, None, why)]
        });
        report.not_covered = Some(gaps.clone());
        match connect.output {
            _ if self.csv => {
                write(&to_csv(&report, &gaps)?).map_err(|error| write_error(&error))?
            }
            Format::Json => outln!("{:#}", json!(report)),
            Format::Table => print_report(&self.by, &report),
        }
        self.strictness.report(&gaps)
    }
}

/// Each gap is a row without figures, so that a saved file has it too.
fn to_csv(report: &Report, gaps: &[Gap]) -> Result<Vec<u8>, Failure> {
    /// The first column. The header takes its name from the field.
    #[derive(serde::Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Name<'a> {
        name: &'a str,
    }
    let mut csv = csv::Writer::from_writer(Vec::new());
    let rows = report.rows.iter().map(|row| (row.name.as_str(), row.figures));
    let gaps: Vec<_> = gaps.iter().map(|gap| format!("(not covered) {}", gap.message)).collect();
    let rows = rows.chain(gaps.iter().map(|name| (name.as_str(), Figures::default())));
    let is_empty = report.rows.is_empty() && gaps.is_empty();
    // The writer needs a row to derive the header.
    for (name, figures) in rows.chain(is_empty.then(Default::default)) {
        csv.serialize((Name { name }, figures)).map_err(Failure::from_error)?;
    }
    let mut bytes = csv.into_inner().map_err(|error| Failure::from_error(error.into_error()))?;
    if is_empty {
        bytes.truncate(bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    }
    Ok(bytes)
}

fn dollars(amount: f64) -> String {
    if amount == 0.0 || amount >= 1.0 { format!("${amount:.2}") } else { format!("${amount:.6}") }
}

fn print_report(by: &str, report: &Report) {
    let row = |name: &str, of: &Figures| -> Vec<Value> {
        let key_months = format!("{:.3}", of.key_months);
        vec![
            name.into(),
            of.calls.into(),
            of.denied.into(),
            of.throttled.into(),
            of.failed.into(),
            key_months.into(),
            dollars(of.cost).into(),
        ]
    };
    let total = &report.total;
    let rows = report.rows.iter().map(|one| match &one.alias {
        Some(alias) => row(&format!("{} ({alias})", one.name), &one.figures),
        None => row(&one.name, &one.figures),
    });
    let heading = by[..1].to_uppercase() + &by[1..];
    let columns = [&heading, "Calls", "Denied", "Throttled", "Failed", "KeyMonths", "Cost"];
    outln!("{}, from {} to {}\n", report.region, report.since, report.until);
    print_table(&columns, &rows.chain([row("Total", total)]).collect::<Vec<_>>());
    outln!(
        "\nAWS would charge {} for keys and {} for requests (prices: {}).\nIts free tier would cover up to {}.",
        dollars(total.key_cost),
        dollars(total.request_cost),
        report.prices_as_of,
        dollars(report.free_tier)
    );
    for (cache, calls, savings) in [
        ("S3 Bucket Keys", total.bucket_key_saved_calls, total.bucket_key_savings),
        ("Caching data keys for 5 minutes", total.caching_saved_calls, total.caching_savings),
    ] {
        if calls > 0 {
            outln!("{cache} would save up to {calls} calls ({}).", dollars(savings));
        }
    }
}

fn print_prices(format: Format) {
    let monthly = [
        ("customer managed key", prices::KEY_MONTH),
        ("replica of a multi-Region key", prices::KEY_MONTH),
        ("key in a custom key store, without the HSM", prices::KEY_MONTH),
        ("each of a key's first two rotations", prices::ROTATION_MONTH),
        ("AWS managed key, or key pending deletion", 0.0),
    ];
    use RequestKind::{Asymmetric, EccPair, Rsa2048, RsaPair, Standard};
    let requests = [Standard, Rsa2048, Asymmetric, EccPair, RsaPair]
        .map(|kind| (kind.name(), kind.price(10_000), "10,000 requests"));
    let all = monthly.map(|(item, price)| (item, price, "month")).into_iter().chain(requests);
    let row = |(item, price, per): (&str, f64, &str)| {
        let price =
            if format == Format::Json { json!(price) } else { json!(format!("{price:.2}")) };
        row![Item = item, Dollars = price, Per = per, AsOf = prices::AS_OF]
    };
    print_list(format, "Prices", &all.map(row).collect::<Vec<_>>());
}
