//! `keyward diagnose`: checks a Region for what will hurt later.
//!
//! `facts.rs` asks the Region, `checks.rs` judges the responses, and `archive.rs` writes them down.

mod archive;
mod checks;
mod facts;

use std::path::PathBuf;

use clap::Args;
use keyward_client::{Client, DetailedError};
use keyward_env::BoxFuture;
use keyward_terminal::output::{Format, outln, print_json};
use keyward_terminal::{ConnectArgs, Failure, Fields, NewFile, fields, with_spinner};

use checks::Limits;
use facts::Facts;

use crate::LocalNode;
use crate::checks::{Finding, Severity, list};

const DEFAULT_LIMITS: Limits =
    Limits { expiry_days: list::EXPIRY_DAYS, backup_hours: list::BACKUP_HOURS };

/// The options of `keyward diagnose`.
#[derive(Args)]
#[command(after_help = "Examples:
  keyward diagnose
  keyward diagnose --archive eu-west-1.tar.gz --node-config /etc/keyward/keyward.toml

Exit status: 1 if a check finds a problem or cannot be made; with --strict, also if one warns.")]
pub struct DiagnoseArgs {
    /// Report certificates that expire within this many days
    #[arg(long, default_value_t = DEFAULT_LIMITS.expiry_days, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=3650))]
    expiry_days: u32,
    /// Report a last backup that is older than this many hours
    #[arg(long, default_value_t = DEFAULT_LIMITS.backup_hours, value_name = "HOURS", value_parser = clap::value_parser!(u32).range(1..=8760))]
    backup_hours: u32,
    /// Fail on warnings too
    #[arg(long)]
    strict: bool,
    /// Also write the findings and the Region's responses to this new file (.tar.gz). It has names
    /// and addresses, but no secrets
    #[arg(long, value_name = "FILE")]
    archive: Option<PathBuf>,
    /// Add this node's effective configuration and its metrics to the archive
    #[arg(long, value_name = "FILE", requires = "archive")]
    node_config: Option<PathBuf>,
}

pub async fn diagnose(
    connect: &ConnectArgs,
    node: &dyn LocalNode,
    args: DiagnoseArgs,
) -> Result<(), Failure> {
    let client = connect.operator()?;
    let file = args.archive.as_deref().map(|path| NewFile::open(path, 0o600)).transpose()?;
    let node_files = match &args.node_config {
        Some(config) => archive::node_files(node.settings(config)?).await,
        None => Vec::new(),
    };
    let facts = with_spinner("asking the Region", Facts::gather(&client)).await;
    let limits = Limits { expiry_days: args.expiry_days, backup_hours: args.backup_hours };
    let findings = checks::all(&facts, limits);
    let report = report(&facts, &findings);
    if let Some(file) = file {
        file.write(&archive::pack(&report.clone().into(), &facts, node_files)?)?;
    } else if let Err(error) = &facts.status {
        // No check is possible, and the error has the right exit status and advice.
        return Err(error.clone().into());
    }
    match connect.output {
        Format::Json => print_json(report),
        Format::Table => {
            findings.iter().for_each(print_finding);
            if let Some(path) = &args.archive {
                outln!("\nwrote {}", path.display());
            }
        }
    }
    let failing = if args.strict { Severity::Warning } else { Severity::Unknown };
    let mut failed: Vec<&str> =
        findings.iter().filter(|one| one.severity >= failing).map(|one| one.check).collect();
    failed.dedup();
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(format!("these checks failed: {}", failed.join(", ")))),
    }
}

/// Returns what `keyward diagnose` finds without options.
pub fn findings(client: &Client) -> BoxFuture<'_, Result<Vec<Finding>, DetailedError>> {
    Box::pin(async move {
        let facts = Facts::gather(client).await;
        let findings = checks::all(&facts, DEFAULT_LIMITS);
        facts.status.map(|_| findings)
    })
}

fn report(facts: &Facts, findings: &[Finding]) -> Fields {
    let object = |finding: &Finding| {
        fields![
            Check = finding.check,
            Result = finding.severity.name(),
            Detail = finding.detail,
            Next = finding.next
        ]
    };
    fields![
        Region = facts.status.as_ref().ok().map(|status| &status.region),
        Findings = findings.iter().map(object).collect::<Vec<_>>()
    ]
}

fn print_finding(finding: &Finding) {
    outln!("{:8} {:13} {}", finding.severity.name(), finding.check, finding.detail);
    if let Some(next) = finding.next {
        outln!("{:22} next: {next}", "");
    }
}
