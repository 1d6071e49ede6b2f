//! `keyward key search` and `keyward principal search`.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::PossibleValuesParser;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{FoundIdentity, FoundKey, Searched};
use keyward_model::{AccountId, KeyState, Timestamp};
use keyward_terminal::output::{Format, errln, outln, print_json, print_list};
use keyward_terminal::{ConnectArgs, Failure};
use keyward_usage::time_text;
use serde_json::Value;

use super::key_access::all_rows;
use super::{Actions, Request};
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
        let request = Request::new(calls::SearchKeys)
            .optional(p::Text, self.text.as_ref().filter(|text| !text.is_empty()))
            .tag_filter(self.tag.as_deref())
            .optional(p::KeyState, self.state.as_ref())
            .optional(p::UsedSince, self.used_since.map(time_text))
            .optional(p::UnusedSince, self.unused_since.map(time_text))
            .optional(p::KeyId, self.key_id.as_ref());
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request).await?;
        let cells = |it: &FoundKey| {
            key_cells(
                it,
                members!(it, key_id, account, aliases, key_state, last_used, tags, description),
            )
        };
        print(actions.format, &found, found.keys.iter().map(|key| &key.hidden), cells, &found.keys);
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
        let request = Request::new(calls::SearchIdentities)
            .optional(p::Text, self.text.as_ref().filter(|text| !text.is_empty()))
            .optional(p::IdentityKind, self.kind.as_ref())
            .optional(p::Principal, self.principal.as_ref());
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request).await?;
        let all = found.identities.as_slice();
        if self.principal.is_some() && actions.format == Format::Table && !all.is_empty() {
            for (index, one) in all.iter().enumerate() {
                if index > 0 {
                    outln!("");
                }
                actions.print_object(&members!(
                    one,
                    arn,
                    kind,
                    enabled,
                    creation_date,
                    description,
                    home_region,
                    certificate_expiry,
                    attached_policies,
                    inline_policies,
                    groups,
                    permissions_boundary,
                    tags,
                    hidden
                ));
            }
            return Ok(());
        }
        let has_homes = all.iter().any(|one| one.home_region.is_some());
        let cells = |one: &FoundIdentity| {
            let [arn, kind, (name, _), date] = members!(one, arn, kind, enabled, creation_date);
            let mut cells =
                vec![arn, kind, (name, one.enabled.map_or("?".into(), Value::from)), date];
            cells.extend(
                members!(one, home_region, certificate_expiry).into_iter().filter(|_| has_homes),
            );
            cells
        };
        print(actions.format, &found, all.iter().map(|one| &one.hidden), cells, all);
        Ok(())
    }
}

fn key_cells<const N: usize>(
    key: &FoundKey,
    members: [(String, Value); N],
) -> Vec<(String, Value)> {
    let sees_use = key.hidden.iter().all(|one| one != "kms:GetKeyLastUsage");
    let cell = |(name, value)| match value {
        Value::Null if sees_use && name == "LastUsed" => (name, "never".into()),
        Value::Null => (name, "?".into()),
        value => (name, value),
    };
    members.map(cell).into()
}

/// `keyward key list --long`.
pub async fn list_keys(connect: &ConnectArgs) -> Result<(), Failure> {
    let found = all_rows(&Actions::as_principal(connect)?, Request::new(calls::SearchKeys)).await?;
    let cells = |one: &FoundKey| {
        key_cells(one, members!(one, key_id, aliases, key_state, key_spec, last_used))
    };
    print(connect.output, &found, found.keys.iter().map(|key| &key.hidden), cells, &found.keys);
    Ok(())
}

fn print<'a, Row: Default>(
    format: Format,
    found: &impl Searched,
    hidden: impl Iterator<Item = &'a Vec<String>>,
    cells: impl Fn(&Row) -> Vec<(String, Value)>,
    all: &[Row],
) {
    if format == Format::Json {
        return print_json(super::key_access::without_paging(found));
    }
    let (head, row) =
        (cells(&Row::default()), |one| cells(one).into_iter().map(|(_, value)| value).collect());
    let columns = Vec::from_iter(head.iter().map(|(name, _)| name.as_str()));
    print_list(format, "", &columns, &Vec::from_iter(all.iter().map(row)));
    let missing: BTreeSet<_> = hidden.flatten().map(String::as_str).collect();
    if !missing.is_empty() {
        errln!("warning: some fields are hidden: they need {}", Vec::from_iter(missing).join(", "));
    }
}
