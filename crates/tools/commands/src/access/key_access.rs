//! `keyward key access` and `keyward policy preview`: who can use a key now, and under another policy.

use std::path::PathBuf;

use clap::Args;
use keyward_model::{AccountId, Timestamp};
use keyward_terminal::output::{Format, errln, outln, print_json, print_list};
use keyward_terminal::{ConnectArgs, Failure};
use keyward_usage::Hour;
use serde_json::Value;

use super::{Actions, Request, items, text};
use crate::keys::read_policy;
use crate::usage::parse_time;

/// The most actions that a cell of a table names.
const NAMES_MAX: usize = 3;

#[derive(Args)]
#[command(after_help = "Examples:
  keyward key access alias/orders
  keyward key access alias/orders --show unused --since 2026-10-01
  keyward key access alias/orders --search role/ --output json

A ? marks what depends on conditions. JSON has every action, and the reasons.
Calls with --operator-cert if it is set, and otherwise with --cert.")]
pub struct KeyAccessArgs {
    /// Id, ARN or alias of the key
    key_id: String,
    /// Only principals with this text in their ARN, in any case
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only principals that can use the key for cryptography and did not, that did, or that were
    /// denied a call
    #[arg(long, default_value = "all", value_parser = ["all", "unused", "used", "denied"])]
    show: String,
    /// Start of the period: a date in UTC, or a time in RFC 3339 [default: 90 days ago]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Id of the key's account (operators only) [default: your own]
    #[arg(long)]
    account: Option<AccountId>,
}

impl KeyAccessArgs {
    pub(crate) async fn run(&self, connect: &ConnectArgs) -> Result<(), Failure> {
        let request = Request::new("ListKeyAccess")
            .with("KeyId", &self.key_id)
            .with("Show", &self.show)
            .optional("Text", self.search.as_ref())
            .optional("Since", self.since.map(Hour::of));
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request, "Principals").await?;
        if found["AccessHidden"] == true {
            errln!("warning: what principals can do is hidden: it needs keyward:WhoCan");
        }
        if actions.format == Format::Json {
            print_json(found);
            return Ok(());
        }
        actions.print_object(&found, &["KeyArn", "KeyState", "Since", "NotIncluded"]);
        outln!("");
        let mut columns = vec!["Principal"];
        if found["AccessHidden"] != true {
            columns.extend(["CanUse", "CanManage", "CanRead"]);
        }
        if found["UsageHidden"] != true {
            columns.extend(["Used", "LastUsedHour", "Denied"]);
        }
        let row = |one: &Value| columns.iter().map(|column| cell(one, column)).collect();
        let rows: Vec<_> = items(&found["Principals"]).iter().map(row).collect();
        print_list(actions.format, "Principals", &columns, &rows);
        for role in items(&found["Principals"]) {
            for other in items(&role["AssumableBy"]).iter().chain(items(&role["TrustedTokens"])) {
                outln!("{} can assume {}", shown_name(text(other)), text(&role["Arn"]));
            }
            if role["HasMoreAssumers"] == true {
                outln!("and more: see `keyward key who-can`");
            }
        }
        Ok(())
    }
}

pub(super) fn cell(principal: &Value, column: &str) -> Value {
    let can = |group| {
        let all = items(&principal["Can"]).iter().filter(|one| one["Group"] == group);
        some_of(all.map(marked).collect())
    };
    let did = items(&principal["Did"]).iter();
    let uses = did.clone().filter(|one| one["Group"] == "use" && !one["LastHour"].is_null());
    match column {
        "CanUse" => can("use"),
        "CanManage" => can("manage"),
        "CanRead" => can("read"),
        "Used" => some_of(uses.map(|one| text(&one["Operation"]).to_owned()).collect()),
        "LastUsedHour" => uses.map(|one| text(&one["LastHour"])).max().unwrap_or("-").into(),
        "Denied" => did.filter_map(|one| one["Denied"].as_u64()).sum::<u64>().into(),
        _ => name_of(principal),
    }
}

fn name_of(row: &Value) -> Value {
    shown_name(text(&row["Arn"])).into()
}

pub(super) fn shown_name(arn: &str) -> &str {
    if arn == "*" { "everybody" } else { arn }
}

/// Returns the name of an action, with a mark if it is conditional.
fn marked(action: &Value) -> String {
    let name = text(&action["Action"]).trim_start_matches("kms:");
    format!("{name}{}", if action["Conditional"] == true { "?" } else { "" })
}

/// Returns the names, or their number if they are many.
fn some_of(names: Vec<String>) -> Value {
    let mark = if names.iter().any(|name| name.ends_with('?')) { "?" } else { "" };
    match names.len() {
        0 => "-".into(),
        1..=NAMES_MAX => names.join(",").into(),
        count => format!("{count} actions{mark}").into(),
    }
}

/// Returns all pages as one object, and warns of what any of them lacks.
pub(super) async fn all_rows(
    actions: &Actions,
    request: Request,
    list: &str,
) -> Result<Value, Failure> {
    let mut request = request.with("MaxItems", "500");
    let (mut rows, mut gaps) = (Vec::new(), Vec::new());
    let mut last = loop {
        let page = actions.call(request.clone()).await?;
        rows.extend_from_slice(items(&page[list]));
        for gap in items(&page["NotCovered"]) {
            if !gaps.contains(gap) {
                errln!("warning: not covered: {}", text(gap).replace(char::is_control, " "));
                gaps.push(gap.clone());
            }
        }
        match page["Marker"].as_str() {
            Some(marker) => request = request.with("Marker", marker),
            None => break page,
        }
    };
    if last["UsageHidden"] == true {
        errln!("warning: what principals did is hidden: it needs keyward:GetUsage");
    }
    (last[list], last["NotCovered"]) = (rows.into(), gaps.into());
    if let Some(members) = last.as_object_mut() {
        members.retain(|name, _| name != "Marker" && name != "Searched");
    }
    Ok(last)
}

#[derive(Args)]
pub struct PreviewArgs {
    /// Id, ARN or alias of the key
    key_id: String,
    /// The new key policy; - for standard input
    pub(super) file: PathBuf,
}

impl PreviewArgs {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        let request = Request::new("PreviewKeyPolicy")
            .with("KeyId", &self.key_id)
            .with("PolicyDocument", &read_policy(&self.file)?);
        let found = all_rows(actions, request, "Changes").await?;
        print_preview(actions.format, found);
        Ok(())
    }
}

pub(super) fn print_preview(format: Format, found: Value) {
    if found["LocksOut"] == true {
        errln!("warning: no principal could change this policy again, except by break-glass");
    } else if found["LocksOutCaller"] == true {
        errln!("warning: you could not change this policy again");
    }
    match items(&found["Changes"]) {
        _ if format == Format::Json => print_json(found),
        [] => outln!("no change for any enabled principal"),
        changes => {
            let rows: Vec<_> = changes.iter().flat_map(change_rows).collect();
            let columns = ["Principal", "Change", "Action", "LastCalledHour"];
            print_list(format, "Changes", &columns, &rows);
        }
    }
}

/// Returns a row for each action that changes for a principal, the losses first.
fn change_rows(change: &Value) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for kind in ["Loses", "Narrowed", "Changed", "Widened", "Gains"] {
        for item in items(&change[kind]) {
            let action = item.as_str().unwrap_or(text(&item["Action"]));
            let condition = if item["Conditional"] == true { " (conditional)" } else { "" };
            rows.push(vec![
                name_of(change),
                format!("{}{condition}", kind.to_lowercase()).into(),
                action.into(),
                change["LastHours"][action].as_str().unwrap_or("-").into(),
            ]);
        }
    }
    rows
}
