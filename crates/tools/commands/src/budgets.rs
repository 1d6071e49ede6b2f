//! `keyward quota budget`: limits how much memory the stored state of an account may take.

use clap::{Args, Subcommand};
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, print_done, print_list};
use keyward_terminal::{Failure, row};
use serde_json::json;

/// The commands of `keyward quota budget`.
#[derive(Subcommand)]
pub enum BudgetCommand {
    /// Show the budgets and their use, the fullest account first
    #[command(after_help = "Examples:
  keyward quota budget list
  keyward quota budget list --account 111122223333")]
    List {
        /// Show only this account
        #[arg(long, value_name = "ID")]
        account: Option<String>,
    },
    /// Set a budget. One below the present use deletes nothing, and only prevents growth
    #[command(after_help = "Examples:
  keyward quota budget set --account 111122223333 --limit 2GiB
  keyward quota budget set --each-account --limit 64MiB
  keyward quota budget set --all-accounts --limit 3GiB

Every node holds all state in memory, and needs that much more of it.")]
    Set {
        #[command(flatten)]
        scope: BudgetScopeArgs,
        /// The budget, such as 500MiB or 2GiB
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        limit: u64,
    },
    /// Return a budget to its default
    #[command(after_help = "Example:\n  keyward quota budget reset --account 111122223333")]
    Reset {
        #[command(flatten)]
        scope: BudgetScopeArgs,
    },
}

/// The options that name a budget.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct BudgetScopeArgs {
    /// One account
    #[arg(long, value_name = "ID")]
    account: Option<String>,
    /// Every account that has no budget of its own
    #[arg(long)]
    each_account: bool,
    /// The Region: all accounts together
    #[arg(long)]
    all_accounts: bool,
}

fn parse_size(text: &str) -> Result<u64, String> {
    let in_unit = |unit, shift: u32| {
        text.strip_suffix(unit)?.trim_end().parse::<u64>().ok()?.checked_mul(1 << shift)
    };
    in_unit("MiB", 20).or_else(|| in_unit("GiB", 30)).ok_or_else(|| {
        format!("'{text}' is no valid size: expected whole MiB or GiB, such as 500MiB or 2GiB")
    })
}

pub async fn budget(
    client: &Client,
    format: Format,
    command: BudgetCommand,
) -> Result<(), Failure> {
    let (scope, limit_bytes, done) = match command {
        BudgetCommand::List { account } => return list(client, format, account).await,
        BudgetCommand::Set { scope, limit } => (scope, Some(limit), "the budget is set"),
        BudgetCommand::Reset { scope } => (scope, None, "the default applies again"),
    };
    let name = match scope {
        BudgetScopeArgs { all_accounts: true, .. } => "all-accounts",
        BudgetScopeArgs { each_account: true, .. } => "each-account",
        _ => "account",
    };
    let request =
        v1::SetBudgetRequest { scope: name.to_owned(), account: scope.account, limit_bytes };
    client.call(request).await?;
    print_done(format, done);
    Ok(())
}

async fn list(client: &Client, format: Format, account: Option<String>) -> Result<(), Failure> {
    let request = v1::ListBudgetsRequest { account };
    let listed = client.call(request).await?;
    let size = |bytes: u64| match format {
        Format::Json => json!(bytes),
        Format::Table => json!(format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))),
    };
    let row = |budget: &v1::Budget| {
        row![
            Scope = budget.scope,
            Account = budget.account,
            Used = budget.used_bytes.map(size),
            Limit = size(budget.limit_bytes),
            Default = budget.is_default
        ]
    };
    let rows: Vec<_> = listed.budgets.iter().map(row).collect();
    print_list(format, "Budgets", &rows);
    if listed.omitted_accounts > 0 {
        errln!("{} emptier accounts are not shown: use --account", listed.omitted_accounts);
    }
    Ok(())
}
