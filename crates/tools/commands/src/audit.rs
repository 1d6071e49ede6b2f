//! `keyward audit`: searches, verifies and exports audit trails.

pub mod account_events;
mod cloudtrail;
pub mod coverage;
mod events;
mod export;
mod prune;
pub mod query;
pub mod remote;
pub mod review;
mod signing;
pub mod sources;
mod verify;
mod verify_export;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use keyward_api::actions::{Takes, parameters as p};
use keyward_audit::{
    CallOutcome, Filter, ReadError, RealFiles, RecordedToken, TokenFilter, cloudtrail_events,
    compatible_events, follow,
};
use keyward_env::{Env, RealEnv};
use keyward_model::{KeyId, Timestamp};
use keyward_terminal::ConfigFile;
use keyward_terminal::output::{Format, errln, print_line};
use keyward_terminal::{ConnectArgs, Exit, Failure};
use serde_json::Value;

use crate::LocalNode;
use crate::access::{Request, parse_issuer};
use crate::keys::by_alias::{is_alias, resolve};
use crate::usage::parse_time;

pub use keyward_audit::event_name;
pub use verify::{NodeResult, not_verified, uncommitted};

/// The interval between checks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The commands of `keyward audit`.
#[derive(Subcommand)]
pub enum AuditCommand {
    /// Print the new records of this machine's node as they are written
    #[command(
        after_help = "Example:\n  keyward audit tail --directory /var/lib/keyward/audit --error \
                      AccessDenied"
    )]
    Tail {
        #[command(flatten)]
        location: TrailLocation,
        #[command(flatten)]
        matching: RecordFilter,
    },
    /// Search the audit trails of all present and former nodes (operators only), or local files
    #[command(after_help = "Examples:
  keyward audit query --key-id 1234abcd-12ab-34cd-56ef-1234567890ab --newest --limit 20
  keyward audit query --since 2026-11-01T00:00:00Z --outcome denied
  keyward audit query --subject system:serviceaccount:shop:orders
  keyward audit query --directory /var/lib/keyward/audit --event ScheduleKeyDeletion")]
    Query(query::QueryArgs),
    /// Search and export the events of your account
    #[command(after_help = "Examples:
  keyward audit events --key-id alias/orders --newest --limit 20
  keyward audit events --since 2026-11-01 --until 2026-12-01 --output json > november.jsonl

Needs the managed policy KeywardAuditor.")]
    Events(events::EventsArgs),
    /// Show for each key of your account who can use and manage it, and who did
    #[command(after_help = "Example:
  keyward audit review --since 2026-10-01 --save review.html --save review.csv

The default period is the last 90 days. Needs the managed policy KeywardAuditor.")]
    Review(review::ReviewArgs),
    /// Check that no record was changed or removed
    #[command(after_help = "Examples:
  keyward audit verify
  keyward audit verify --directory copy --node 2 --heads heads.json --public-key audit.pub
  keyward audit verify --export november --public-key audit.pub")]
    Verify(verify::VerifyArgs),
    /// Save and sign the committed chain heads, to verify files offline (operators only)
    #[command(
        after_help = "Example:\n  keyward audit heads --out heads.json --signing-key audit.key"
    )]
    Heads(verify::HeadsArgs),
    /// Write verified records as CloudTrail's log files and signed digests (operators only)
    #[command(after_help = "Example:
  keyward audit export --out november --signing-key audit.key --since 2026-11-01 --until 2026-12-01
  keyward audit export --out node-2 --signing-key audit.key --directory copy")]
    Export(export::ExportArgs),
    /// Remove the oldest records of the nodes whose disks are nearly full (operators only)
    #[command(after_help = "Example:\n  keyward audit prune --keep-days 1")]
    Prune(prune::PruneArgs),
}

/// The times of the selected records.
#[derive(Args)]
pub struct TimeRange {
    /// Only records since this date or time (RFC 3339)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only records before this date or time (RFC 3339)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
}

impl TimeRange {
    fn add_to<A: Takes<p::Since> + Takes<p::Until>>(
        &self,
        request: Request<A>,
    ) -> Result<Request<A>, Failure> {
        let Filter { since, until, .. } = self.restrict(Filter::default())?;
        let text = |time: Timestamp| format_time(time.0 / 1000);
        Ok(request.optional(p::Since, since.map(text)).optional(p::Until, until.map(text)))
    }

    fn restrict(&self, filter: Filter) -> Result<Filter, Failure> {
        if self.since.zip(self.until).is_some_and(|(since, until)| since >= until) {
            return Err(Failure::usage("--since must be earlier than --until"));
        }
        Ok(Filter { since: self.since, until: self.until, ..filter })
    }
}

/// The location of the audit trail.
#[derive(Args)]
pub struct TrailLocation {
    /// Directory of the audit trail [default: as in the node's configuration]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    #[command(flatten)]
    node: ConfigFile,
}

/// The records to print.
#[derive(Args)]
pub struct RecordFilter {
    /// Only calls of this principal
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    /// Only calls of web identities of this issuer, and of their sessions
    #[arg(long, value_name = "URL", value_parser = parse_issuer)]
    issuer: Option<String>,
    /// Only calls of web identities with this subject, and of their sessions
    #[arg(long)]
    subject: Option<String>,
    /// Only calls on this key: its id, its ARN, or an alias that it has now
    #[arg(long, value_parser = |text: &str| if is_alias(text) { Ok(text.to_owned()) } else { parse_key(text) })]
    key_id: Option<String>,
    /// Only calls of this operation, such as Decrypt or s3:GetObject
    #[arg(long, value_name = "OPERATION")]
    event: Option<String>,
    /// Only calls that were rejected with this error, such as AccessDenied
    #[arg(long)]
    error: Option<String>,
    /// Only calls with this outcome: success, failure (any error), denied, or waiting (for approval)
    #[arg(long)]
    outcome: Option<CallOutcome>,
    /// Print JSON in exactly CloudTrail's shape, as in exports
    #[arg(long)]
    cloudtrail: bool,
}

/// Reads a date, or a time of RFC 3339.
pub fn parse_date_or_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_time(text)
}

/// Returns a record's operation and its resource. For AuthorizeRequest, these are the action and
/// the resource that the service asked about.
pub fn operation_of(record: &Value) -> (Option<&str>, Option<&str>) {
    let text = |pointer: &str| record.pointer(pointer).and_then(Value::as_str);
    match (text("/eventName"), text("/requestParameters/actionName")) {
        (Some("AuthorizeRequest"), action @ Some(_)) => {
            (action, text("/requestParameters/resources.member.1"))
        }
        (name, _) => (name, text("/resources/0/ARN")),
    }
}

/// The parameters that name what a call without a key is about.
const SUBJECTS: [&str; 9] = [
    "keyId",
    "aliasName",
    "arn",
    "roleArn",
    "userName",
    "roleName",
    "groupName",
    "policyArn",
    "approvalId",
];

/// Returns the resource of a record, or else the user, role or other thing that its call names.
pub fn subject_of(record: &Value) -> Option<&str> {
    let named = |name: &&str| {
        record["requestParameters"][name].as_str().or(record["serviceEventDetails"][name].as_str())
    };
    operation_of(record).1.or_else(|| SUBJECTS.iter().find_map(named))
}

/// Checks a key's id or ARN.
pub fn parse_key(text: &str) -> Result<String, &'static str> {
    if text.contains("alias/") {
        return Err("cannot search by alias: pass the key id from `keyward alias list`");
    }
    // A mistyped id would match no record, and so make the key look unused.
    let id = text.rsplit_once(":key/").map_or(text, |(_, id)| id);
    match id.parse::<KeyId>() {
        Ok(parsed) if parsed.to_string() == id => Ok(text.to_owned()),
        _ => Err("expected a key id in lower case, or a key ARN"),
    }
}

/// Formats seconds since 1970 as RFC 3339.
fn format_time(seconds: i64) -> String {
    keyward_terminal::output::date(Some(&prost_types::Timestamp { seconds, nanos: 0 }))
}

fn configured_directory(node: &dyn LocalNode, config: &Path) -> Result<PathBuf, Failure> {
    let fix = "pass --directory, or --config with the node's configuration";
    Ok(node.settings(config).map_err(|failure| failure.next(fix))?.audit_directory)
}

impl RecordFilter {
    fn printer(&self, format: Format) -> Printer {
        let format = if self.cloudtrail { Format::Json } else { format };
        let names_caller =
            self.principal.is_some() || self.issuer.is_some() || self.subject.is_some();
        Printer { format, is_exact: self.cloudtrail, has_owners: !names_caller }
    }

    async fn filter(mut self, connect: &ConnectArgs) -> Result<Filter, Failure> {
        if self.key_id.as_deref().is_some_and(is_alias) {
            let resolved =
                async { resolve(&connect.client()?, connect.output, self.key_id.as_mut()).await };
            resolved.await.map_err(|failure| {
                failure.with_exit(Exit::Usage).next(
                    "an alias needs a caller who may describe its key: otherwise pass the key's id",
                )
            })?;
        }
        let name = self.event.map(|event| event_name(&event).to_owned());
        let filter = Filter {
            principal: self.principal,
            key: self.key_id,
            name,
            error: self.error,
            outcome: self.outcome,
            token: TokenFilter { issuer: self.issuer, subject: self.subject },
            ..Filter::default()
        };
        filter.check().map(|()| filter).map_err(not_understood)
    }
}

fn not_understood(error: keyward_model::KmsError) -> Failure {
    Failure::usage(error.message.to_string())
}

/// How records are printed.
struct Printer {
    format: Format,
    is_exact: bool,
    /// Whether the events for the owners of keys and roles match. They name no principal.
    has_owners: bool,
}

impl Printer {
    /// Prints at most `limit` lines for a record, and returns their number.
    fn print(&self, line: &str, limit: usize) -> usize {
        if self.format == Format::Table {
            print_row(line);
            return 1;
        }
        let mut events =
            if self.is_exact { cloudtrail_events(line) } else { compatible_events(line) };
        events.truncate(if self.has_owners { limit } else { 1 });
        if events.is_empty() {
            print_line(line);
        }
        events.iter().for_each(|event| print_line(&event.to_string()));
        events.len().max(1)
    }
}

/// Prints a record on one line: when, what, who, on which key, and the outcome.
fn print_row(line: &str) {
    let record: Value = serde_json::from_str(line).unwrap_or_default();
    let text = |pointer: &str| record.pointer(pointer).and_then(Value::as_str).unwrap_or("-");
    let waits = record["additionalEventData"]["keyward"]["waitsForApproval"] == true;
    let outcome = match record.get("errorCode").and_then(Value::as_str) {
        Some(_) if waits && record.get("errorMessage").is_none() => "waits for approval".to_owned(),
        Some(code) => format!("{code}: {}", text("/errorMessage")),
        None => "ok".to_owned(),
    };
    let identity = &record["userIdentity"];
    let caller = identity["arn"].as_str().or(identity["invokedBy"].as_str());
    // The owner of a key sees only the account of a caller from outside.
    let caller =
        caller.or(identity["accountId"].as_str().filter(|_| identity["type"] == "AWSAccount"));
    // The quotes keep a subject from posing as further columns.
    let token = RecordedToken::of(identity)
        .map(|RecordedToken { issuer, subject, .. }| format!("{subject:?} of https://{issuer}"));
    let who = match (caller, token) {
        (Some(caller), Some(token)) => format!("{caller} ({token})"),
        (Some(caller), None) => caller.to_owned(),
        (None, token) => token.unwrap_or_else(|| "unknown".to_owned()),
    };
    let (name, resource) = operation_of(&record);
    // A parameter is the caller's text, so its spaces must not begin further columns.
    let named = || {
        subject_of(&record).filter(|text| !text.is_empty() && !text.contains(char::is_whitespace))
    };
    let (name, resource) = (name.unwrap_or("-"), resource.or_else(named).unwrap_or("-"));
    let line = format!("{}  {name:<22}  {who}  {resource}  {outcome}", text("/eventTime"));
    print_one_line(&line);
}

/// Prints a text with parts from a caller or a file name, which must not fake further lines.
fn print_one_line(text: &str) {
    print_line(&text.replace(char::is_control, " "));
}

pub async fn audit(
    connect: &ConnectArgs,
    node: &dyn LocalNode,
    command: AuditCommand,
) -> Result<(), Failure> {
    match command {
        AuditCommand::Query(args) => query::query(connect, node, args).await,
        AuditCommand::Events(args) => events::events(connect, args).await,
        AuditCommand::Review(args) => review::review(connect, args).await,
        AuditCommand::Verify(args) => verify::verify(connect, args).await,
        AuditCommand::Heads(args) => verify::save_heads(connect, args).await,
        AuditCommand::Prune(args) => prune::prune(connect, args).await,
        AuditCommand::Export(args) => export::export(connect, args).await,
        AuditCommand::Tail { location, matching } => {
            let directory = match location.directory {
                Some(directory) => directory,
                None => configured_directory(node, &location.node.config)?,
            };
            let printer = matching.printer(connect.output);
            let filter = matching.filter(connect).await?;
            // This search never ends, so it cannot report an unmatched name at its end. Warn now.
            if let Err(error) = filter.check_unmatched() {
                errln!("warning: {}", error.message);
            }
            let mut following = follow(Arc::new(RealFiles), &directory, filter, None)
                .map_err(Failure::from_error)?;
            errln!(
                "note: these are the new records in {}. For earlier ones and other nodes, use \
                 `keyward audit query`",
                directory.display()
            );
            loop {
                match following.poll_next() {
                    Ok(Some(entry)) => drop(printer.print(&entry.line, usize::MAX)),
                    Ok(None) => RealEnv.sleep(POLL_INTERVAL).await,
                    // Reading continues after the damaged part.
                    Err(error @ ReadError::Damaged(_)) => errln!("warning: {error}"),
                    Err(error) => return Err(Failure::from_error(error)),
                }
            }
        }
    }
}
