//! `keyward key search` and `keyward principal search`.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::PossibleValuesParser;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{FoundIdentity, FoundKey, Searched};
use keyward_model::{AccountId, KeyState, Timestamp};
use keyward_terminal::output::{Format, errln, outln, print_columns, print_json};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields};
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
                fields![
                    KeyId = it.key_id,
                    Account = it.account,
                    Aliases = it.aliases,
                    KeyState = it.key_state,
                    LastUsed = it.last_used,
                    Tags = it.tags,
                    Description = it.description
                ],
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
                actions.print_object(&fields![
                    Arn = one.arn,
                    Kind = one.kind,
                    Enabled = one.enabled,
                    CreationDate = one.creation_date,
                    Description = one.description,
                    HomeRegion = one.home_region,
                    CertificateExpiry = one.certificate_expiry,
                    AttachedPolicies = one.attached_policies,
                    InlinePolicies = one.inline_policies,
                    Groups = one.groups,
                    PermissionsBoundary = one.permissions_boundary,
                    Tags = one.tags,
                    Hidden = one.hidden
                ]);
            }
            return Ok(());
        }
        let has_homes = all.iter().any(|one| one.home_region.is_some());
        let cells = |one: &FoundIdentity| {
            let enabled = one.enabled.map_or("?".into(), Value::from);
            let mut cells = fields![
                Arn = one.arn,
                Kind = one.kind,
                Enabled = enabled,
                CreationDate = one.creation_date
            ];
            if has_homes {
                cells.add(fields![
                    HomeRegion = one.home_region,
                    CertificateExpiry = one.certificate_expiry
                ]);
            }
            cells
        };
        print(actions.format, &found, all.iter().map(|one| &one.hidden), cells, all);
        Ok(())
    }
}

fn key_cells(key: &FoundKey, members: Fields) -> Fields {
    let sees_use = key.hidden.iter().all(|one| one != "kms:GetKeyLastUsage");
    let cell = |name, value: &Value| match value {
        Value::Null if sees_use && name == "LastUsed" => "never".into(),
        Value::Null => "?".into(),
        value => value.clone(),
    };
    members.iter().map(|(name, value)| (name, cell(name, value))).collect()
}

/// `keyward key list --long`.
pub async fn list_keys(connect: &ConnectArgs) -> Result<(), Failure> {
    let found = all_rows(&Actions::as_principal(connect)?, Request::new(calls::SearchKeys)).await?;
    let cells = |one: &FoundKey| {
        key_cells(
            one,
            fields![
                KeyId = one.key_id,
                Aliases = one.aliases,
                KeyState = one.key_state,
                KeySpec = one.key_spec,
                LastUsed = one.last_used
            ],
        )
    };
    print(connect.output, &found, found.keys.iter().map(|key| &key.hidden), cells, &found.keys);
    Ok(())
}

fn print<'a, Found: Default>(
    format: Format,
    found: &impl Searched,
    hidden: impl Iterator<Item = &'a Vec<String>>,
    cells: impl Fn(&Found) -> Fields,
    all: &[Found],
) {
    if format == Format::Json {
        return print_json(super::key_access::without_paging(found));
    }
    let head = cells(&Found::default());
    let columns = Vec::from_iter(head.iter().map(|(name, _)| name));
    print_columns(&columns, &Vec::from_iter(all.iter().map(cells)));
    let missing: BTreeSet<_> = hidden.flatten().map(String::as_str).collect();
    if !missing.is_empty() {
        errln!("warning: some fields are hidden: they need {}", Vec::from_iter(missing).join(", "));
    }
}
