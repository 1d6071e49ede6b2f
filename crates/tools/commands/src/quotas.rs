//! `keyward quota`: limits the calls of an account, a principal or a custom key store.

use clap::{Args, Subcommand};
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, print_done, print_fields, print_list};
use keyward_terminal::{Columns, ConnectArgs, Failure, Row, fields, row};
use serde_json::{Value, json};

use crate::budgets::{BudgetCommand, budget};
use crate::quota_fit::FitArgs;

/// The commands of `keyward quota`.
#[derive(Subcommand)]
pub enum QuotaCommand {
    /// Set a quota. It replaces the one with the same scope and operations
    #[command(after_help = "Examples:
  keyward quota set --each-principal --limit 500/s
      500 calls per second for every principal without a quota of its own, and a burst of 500
  keyward quota set --principal arn:aws:iam::111122223333:user/orders --covers symmetric-crypto \\
      --limit 2000/s --burst 4000 --limit 60000/m --limit 20000000/d
  keyward quota set --account 111122223333 --covers CreateKey --limit 5/s
  keyward quota set --each-key-store --limit 1800/s

All limits apply together. A call counts against the quotas of its principal and against those of its account.
Minutes and days are those of the Region's clock (UTC).")]
    Set {
        #[command(flatten)]
        name: QuotaNameArgs,
        /// Number of calls per second, minute or day: 500/s, 10000/m or 1000000/d. Can be given
        /// once for each of them
        #[arg(long = "limit", required = true, value_name = "CALLS/WINDOW", value_parser = parse_limit, allow_hyphen_values = true)]
        limits: Vec<LimitArg>,
        /// Number of calls at once after a quiet period; needs a limit per second [default: the
        /// limit per second]
        #[arg(long, value_name = "CALLS")]
        burst: Option<u64>,
    },
    /// Show one quota
    #[command(after_help = "Example:\n  keyward quota show --each-principal")]
    #[command(name = "show")]
    Get {
        #[command(flatten)]
        name: QuotaNameArgs,
    },
    /// List all quotas
    List,
    /// Delete a quota
    #[command(
        after_help = "Example:\n  keyward quota delete --account 111122223333 --covers CreateKey"
    )]
    Delete {
        #[command(flatten)]
        name: QuotaNameArgs,
    },
    /// Show the usage of each quota, and the share of each node
    Usage,
    /// Show how much of each quota would be left without each node, and without this Region. To test a workload, use `fit`
    Plan,
    /// Find out whether the calls in a log fit a set of quotas. Needs no Region. For the loss of a node, use `plan`
    Fit(Box<FitArgs>),
    /// Apply the quotas that AWS publishes
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Limit how much memory the keys, grants and policies of an account take on each node
    #[command(subcommand)]
    Budget(BudgetCommand),
}

/// The commands of `keyward quota profile`.
#[derive(Subcommand)]
pub enum ProfileCommand {
    /// List the profiles
    List,
    /// Set the quotas that AWS publishes for a Region, for each account. They replace those of
    /// another profile
    #[command(after_help = "Example:\n  keyward quota profile apply aws-us-east-1")]
    Apply {
        /// Name from `keyward quota profile list`
        profile: String,
    },
}

/// The options that name a quota.
#[derive(Args)]
pub struct QuotaNameArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// What the quota covers: all, symmetric-crypto, rsa-crypto, ecc-crypto, ml-dsa-crypto,
    /// ml-kem-crypto, data-key-pair-SPEC, or an operation with a quota of its own, such
    /// as CreateKey
    #[arg(long, value_name = "OPERATIONS", default_value = "all")]
    covers: String,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct ScopeArgs {
    /// Every account that has no quota of its own
    #[arg(long)]
    each_account: bool,
    /// One account
    #[arg(long, value_name = "ID")]
    account: Option<String>,
    /// Every principal that has no quota of its own
    #[arg(long)]
    each_principal: bool,
    /// One principal
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    /// The cryptographic calls to every custom key store that has no quota of its own
    #[arg(long)]
    each_key_store: bool,
    /// The cryptographic calls to one custom key store, of all accounts together
    #[arg(long, value_name = "ID")]
    key_store: Option<String>,
}

/// A limit on the command line.
#[derive(Clone, Debug)]
pub struct LimitArg {
    window: String,
    limit: u64,
}

fn parse_limit(text: &str) -> Result<LimitArg, String> {
    let wrong = || {
        format!(
            "'{text}' is no valid limit: expected calls and a window, such as 500/s, 10000/m or \
             1000000/d"
        )
    };
    let (limit, window) = text.split_once('/').ok_or_else(wrong)?;
    let limit = limit.parse().map_err(|_| wrong())?;
    let window: keyward_quota::Window = window.parse()?;
    Ok(LimitArg { window: window.name().to_owned(), limit })
}

impl QuotaCommand {
    /// Returns the quota that the command sets, with its limits. A quota to delete has none.
    pub fn requested_quota(&self) -> Option<(v1::QuotaName, Vec<v1::QuotaLimit>)> {
        match self {
            Self::Set { name, limits, burst } => {
                Some((name.to_proto(), with_burst(limits, *burst)))
            }
            Self::Delete { name } => Some((name.to_proto(), Vec::new())),
            _ => None,
        }
    }
}

fn with_burst(limits: &[LimitArg], burst: Option<u64>) -> Vec<v1::QuotaLimit> {
    let to_proto = |limit: &LimitArg| v1::QuotaLimit {
        window: limit.window.clone(),
        limit: limit.limit,
        burst: burst.filter(|_| limit.window == "second"),
    };
    limits.iter().map(to_proto).collect()
}

impl QuotaNameArgs {
    fn to_proto(&self) -> v1::QuotaName {
        let (scope, holder) = match &self.scope {
            ScopeArgs { each_account: true, .. } => ("each-account", None),
            ScopeArgs { account: Some(id), .. } => ("account", Some(id.clone())),
            ScopeArgs { principal: Some(arn), .. } => ("principal", Some(arn.clone())),
            ScopeArgs { each_key_store: true, .. } => ("each-key-store", None),
            ScopeArgs { key_store: Some(id), .. } => ("key-store", Some(id.clone())),
            _ => ("each-principal", None),
        };
        v1::QuotaName { scope: scope.to_owned(), holder, covers: self.covers.clone() }
    }
}

pub async fn quota(
    connect: &ConnectArgs,
    format: Format,
    command: QuotaCommand,
) -> Result<(), Failure> {
    match command {
        QuotaCommand::Set { name, limits, burst } => {
            let limits = with_burst(&limits, burst);
            if burst.is_some() && limits.iter().all(|limit| limit.burst.is_none()) {
                return Err(Failure::usage("--burst needs a limit per second")
                    .next("add --limit CALLS/s, or omit --burst"));
            }
            let request = v1::SetQuotaRequest { name: Some(name.to_proto()), limits };
            let set = connect.operator()?.call(request).await?;
            print_quota(format, &set.quota.unwrap_or_default());
        }
        QuotaCommand::Get { name } => {
            let name = name.to_proto();
            let quotas = list_quotas(&connect.operator()?).await?;
            let found = quotas.iter().find(|quota| quota.name.as_ref() == Some(&name));
            let found = found.ok_or_else(|| {
                Failure::new(format!("there is no such quota: {}", text(Some(&name))))
                    .next("`keyward quota list` lists the quotas, `keyward quota set` creates one")
            })?;
            print_quota(format, found);
        }
        QuotaCommand::List => {
            let rows: Vec<_> = list_quotas(&connect.operator()?).await?.iter().map(row).collect();
            print_list(format, "Quotas", &rows);
        }
        QuotaCommand::Delete { name } => {
            let request = v1::DeleteQuotaRequest { name: Some(name.to_proto()) };
            connect.operator()?.call(request).await?;
            print_done(format, "deleted: calls no longer count against it");
        }
        QuotaCommand::Budget(command) => budget(&connect.operator()?, format, command).await?,
        QuotaCommand::Fit(args) => args.run(connect, format).await?,
        QuotaCommand::Usage => print_usage(&connect.operator()?, format).await?,
        QuotaCommand::Plan => print_plan(&connect.operator()?, format).await?,
        QuotaCommand::Profile(ProfileCommand::List) => {
            let request = v1::ListQuotaProfilesRequest {};
            let listed = connect.operator()?.call(request).await?;
            let rows: Vec<_> = listed
                .profiles
                .into_iter()
                .map(|p| {
                    row![Name = p.name, SymmetricPerSecond = p.symmetric_per_second, AsOf = p.as_of]
                })
                .collect();
            print_list(format, "Profiles", &rows);
        }
        QuotaCommand::Profile(ProfileCommand::Apply { profile }) => {
            let request = v1::ApplyQuotaProfileRequest { profile: profile.clone() };
            let applied = connect.operator()?.call(request).await?;
            print_done(format, &format!("{} quotas of {profile} are in effect", applied.quotas));
        }
    }
    Ok(())
}

pub(crate) async fn list_quotas(client: &Client) -> Result<Vec<v1::Quota>, Failure> {
    let request = v1::ListQuotasRequest {};
    let listed = client.call(request).await?;
    Ok(listed.quotas)
}

async fn fetch_usage(client: &Client) -> Result<v1::GetQuotaUsageResponse, Failure> {
    let usage = client.call(v1::GetQuotaUsageRequest {}).await?;
    for node in &usage.missing_nodes {
        errln!("node {node} did not respond: its share and its counts are missing here");
    }
    Ok(usage)
}

async fn print_usage(client: &Client, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for bucket in fetch_usage(client).await?.buckets {
        for node in &bucket.nodes {
            rows.push(row![
                Holder = bucket.holder,
                Covers = covers(bucket.quota.as_ref()),
                Limit = bucket.limit.as_ref().map(limit_text),
                Used = bucket.used,
                Node = node.node_id,
                Share = node.share,
                Tokens = node.tokens,
                Admitted = node.admitted,
                Throttled = node.throttled
            ]);
        }
    }
    print_list(format, "Usage", &rows);
    Ok(())
}

/// Prints how much of each quota would be left without each node, and without this Region. Every
/// Region has quotas of its own, so without this Region nothing is left.
async fn print_plan(client: &Client, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for bucket in fetch_usage(client).await?.buckets {
        let limit = json!(bucket.limit.as_ref().map(limit_text));
        let mut row = |lost: Value, at_once: u64, later: u64| {
            rows.push(row![
                Holder = bucket.holder,
                Covers = covers(bucket.quota.as_ref()),
                Limit = limit.clone(),
                Without = lost,
                AtOnce = at_once,
                AfterLease = later
            ]);
        };
        for line in &bucket.without {
            row(json!(format!("node {}", line.node_id)), line.at_once, line.later);
        }
        row(json!("this Region"), 0, 0);
    }
    print_list(format, "Plan", &rows);
    Ok(())
}

fn limit_text(limit: &v1::QuotaLimit) -> String {
    format!("{} a {}", limit.limit, limit.window)
}

fn text(name: Option<&v1::QuotaName>) -> String {
    name.map_or_else(String::new, |name| match &name.holder {
        Some(holder) => format!("{} {holder}", name.scope),
        None => name.scope.clone(),
    })
}

fn covers(name: Option<&v1::QuotaName>) -> Value {
    json!(name.map(|name| &name.covers))
}

fn burst(quota: &v1::Quota) -> Value {
    json!(quota.limits.iter().find_map(|limit| limit.burst))
}

fn limits(quota: &v1::Quota) -> Value {
    json!(quota.limits.iter().map(limit_text).collect::<Vec<_>>())
}

fn row(quota: &v1::Quota) -> Row<impl Columns + use<>> {
    let name = quota.name.as_ref();
    row![
        Scope = text(name),
        Covers = covers(name),
        Limits = limits(quota),
        Burst = burst(quota),
        Profile = quota.profile
    ]
}

fn print_quota(format: Format, quota: &v1::Quota) {
    let name = quota.name.as_ref();
    print_fields(
        format,
        &fields![
            Scope = text(name),
            Covers = covers(name),
            Limits = limits(quota),
            Burst = burst(quota),
            Profile = quota.profile
        ],
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_typed_as_calls_and_a_window() {
        let limit = parse_limit("500/s").expect("fine");
        assert_eq!((limit.limit, limit.window.as_str()), (500, "second"));
        for wrong in ["500", "500/y", "-5/s", "x/s", "/s"] {
            assert!(parse_limit(wrong).unwrap_err().contains('s'), "{wrong}");
        }
    }
}
