//! `keyward key search` and `keyward principal search`.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::PossibleValuesParser;
use keyward_model::{AccountId, KeyState, Timestamp};
use keyward_terminal::output::{Format, errln, outln, print_json, print_list};
use keyward_terminal::{ConnectArgs, Failure};
use keyward_usage::time_text;
use serde_json::Value;

use super::key_access::all_rows;
use super::{Actions, Request, items, text};
use crate::usage::parse_time;

#[derive(Args)]
#[command(after_help = "Examples:
  keyward key search orders
  keyward key search --tag team=shop --state Enabled
  keyward key search --unused-since 2026-10-01 --output json

A ? marks what you may not see. Calls with --operator-cert if it is set, and otherwise with --cert.")]
pub struct KeySearchArgs {
    /// Text in an alias, the id or the description, in any case
    text: Option<String>,
    /// Only keys with this tag; write a = in its name as \=
    #[arg(long, value_name = "NAME[=VALUE]")]
    tag: Option<String>,
    /// Only keys in this state
    #[arg(long, value_parser = PossibleValuesParser::new(KeyState::ALL.map(KeyState::name)))]
    state: Option<String>,
    /// Only keys that were used for cryptography since this date in UTC, or time in RFC 3339
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    used_since: Option<Timestamp>,
    /// Only keys that were not, including keys that were never used
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    unused_since: Option<Timestamp>,
    /// Only this key: its id, ARN or alias
    #[arg(long, value_name = "KEY")]
    key_id: Option<String>,
    /// Only keys of this account (operators only) [default: all for operators, else your own]
    #[arg(long)]
    account: Option<AccountId>,
}

impl KeySearchArgs {
    pub(crate) async fn run(&self, connect: &ConnectArgs) -> Result<(), Failure> {
        let request = Request::new("SearchKeys")
            .optional("Text", self.text.as_ref().filter(|text| !text.is_empty()))
            .tag_filter(self.tag.as_deref())
            .optional("KeyState", self.state.as_ref())
            .optional("UsedSince", self.used_since.map(time_text))
            .optional("UnusedSince", self.unused_since.map(time_text))
            .optional("KeyId", self.key_id.as_ref());
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request, "Keys").await?;
        let columns =
            ["KeyId", "Account", "Aliases", "KeyState", "LastUsed", "Tags", "Description"];
        print(actions.format, found, "Keys", &columns, key_cell);
        Ok(())
    }
}

#[derive(Args)]
#[command(after_help = "Examples:
  keyward principal search orders
  keyward principal search --kind role --output json
  keyward principal search --principal user/ada      with its policies, groups and tags

A ? marks what you may not see. Calls with --operator-cert if it is set, and otherwise with --cert.")]
pub struct PrincipalSearchArgs {
    /// Text in the ARN, in any case
    text: Option<String>,
    /// Only principals of this kind
    #[arg(long, value_parser = ["user", "role", "service", "operator"])]
    kind: Option<String>,
    /// Only this principal, with its details: user/NAME, role/NAME, service/NAME or an ARN
    #[arg(long)]
    principal: Option<String>,
    /// Only principals of this account (operators only) [default: all for operators, else your own]
    #[arg(long)]
    account: Option<AccountId>,
}

impl PrincipalSearchArgs {
    pub(crate) async fn run(&self, connect: &ConnectArgs) -> Result<(), Failure> {
        let request = Request::new("SearchIdentities")
            .optional("Text", self.text.as_ref().filter(|text| !text.is_empty()))
            .optional("IdentityKind", self.kind.as_ref())
            .optional("Principal", self.principal.as_ref());
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request, "Identities").await?;
        let all = items(&found["Identities"]);
        if self.principal.is_some() && actions.format == Format::Table && !all.is_empty() {
            for (index, one) in all.iter().enumerate() {
                if index > 0 {
                    outln!("");
                }
                actions.print_object(one, &DETAILS);
            }
            return Ok(());
        }
        let mut columns = vec!["Arn", "Kind", "Enabled", "CreationDate"];
        if all.iter().any(|one| !one["HomeRegion"].is_null()) {
            columns.extend(["HomeRegion", "CertificateExpiry"]);
        }
        print(actions.format, found, "Identities", &columns, |one, column| match &one[column] {
            Value::Null if column == "Enabled" => "?".into(),
            value => value.clone(),
        });
        Ok(())
    }
}

fn key_cell(key: &Value, column: &str) -> Value {
    match &key[column] {
        Value::Null if column == "LastUsed" && !is_hidden(key, "kms:GetKeyLastUsage") => {
            "never".into()
        }
        Value::Null => "?".into(),
        value => value.clone(),
    }
}

/// `keyward key list --long`.
pub async fn list_keys(connect: &ConnectArgs) -> Result<(), Failure> {
    let found =
        all_rows(&Actions::as_principal(connect)?, Request::new("SearchKeys"), "Keys").await?;
    print(
        connect.output,
        found,
        "Keys",
        &["KeyId", "Aliases", "KeyState", "KeySpec", "LastUsed"],
        key_cell,
    );
    Ok(())
}

const DETAILS: [&str; 13] = [
    "Arn",
    "Kind",
    "Enabled",
    "CreationDate",
    "Description",
    "HomeRegion",
    "CertificateExpiry",
    "AttachedPolicies",
    "InlinePolicies",
    "Groups",
    "PermissionsBoundary",
    "Tags",
    "Hidden",
];

fn is_hidden(row: &Value, permission: &str) -> bool {
    items(&row["Hidden"]).iter().any(|one| one == permission)
}

fn print(
    format: Format,
    found: Value,
    list: &str,
    columns: &[&str],
    cell: impl Fn(&Value, &str) -> Value,
) {
    if format == Format::Json {
        return print_json(found);
    }
    let all = items(&found[list]);
    let row = |one| columns.iter().map(|column| cell(one, column)).collect();
    print_list(format, list, columns, &Vec::from_iter(all.iter().map(row)));
    let missing: BTreeSet<_> = all.iter().flat_map(|one| items(&one["Hidden"])).map(text).collect();
    if !missing.is_empty() {
        errln!("warning: some fields are hidden: they need {}", Vec::from_iter(missing).join(", "));
    }
}
