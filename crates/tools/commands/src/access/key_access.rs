//! `keyward key access` and `keyward policy preview`: who can use a key now, and under another policy.

use std::path::PathBuf;

use clap::Args;
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::request_review::Assumers;
use keyward_api::responses::{AccessChange, AccessRow, AllowedAction, Preview, Searched};
use keyward_model::{AccountId, Timestamp};
use keyward_terminal::output::{Format, errln, outln, print_json, print_rows, print_table};
use keyward_terminal::{Columns, ConnectArgs, Failure, Row, fields, row};
use keyward_usage::Hour;
use serde_json::Value;

use super::{Actions, Request};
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
        let request = Request::new(calls::ListKeyAccess)
            .with(p::KeyId, &self.key_id)
            .with(p::Show, &self.show)
            .optional(p::Text, self.search.as_ref())
            .optional(p::Since, self.since.map(Hour::of));
        let actions = Actions::as_operator(connect, self.account)?;
        let found = all_rows(&actions, request).await?;
        warn_of_hidden_usage(found.usage_hidden);
        if found.access_hidden {
            errln!("warning: what principals can do is hidden: it needs keyward:WhoCan");
        }
        if actions.format == Format::Json {
            print_json(without_paging(&found));
            return Ok(());
        }
        actions.print_object(&fields![
            KeyArn = found.key_arn,
            KeyState = found.key_state,
            Since = found.since,
            NotIncluded = found.not_included
        ]);
        outln!("");
        let mut columns = vec!["Principal"];
        if !found.access_hidden {
            columns.extend(["CanUse", "CanManage", "CanRead"]);
        }
        if !found.usage_hidden {
            columns.extend(["Used", "LastUsedHour", "Denied"]);
        }
        let row = |one| columns.iter().map(|column| cell(one, column)).collect();
        let rows: Vec<_> = found.principals.iter().map(row).collect();
        print_table(&columns, &rows);
        for role in &found.principals {
            for other in role.assumable_by.iter().chain(&role.trusted_tokens).flatten() {
                outln!("{} can assume {}", shown_name(other), role.arn.as_str());
            }
            if role.has_more_assumers == Some(true) {
                outln!("and more: see `keyward key who-can`");
            }
        }
        Ok(())
    }
}

pub(super) fn cell(principal: &AccessRow, column: &str) -> Value {
    let can = |group: &str| {
        let all = principal.can.iter().filter(|one| one.group == group);
        some_of(all.map(marked).collect())
    };
    let did = principal.did.iter();
    let uses = did.clone().filter(|one| one.group == "use" && one.last_hour.is_some());
    match column {
        "CanUse" => can("use"),
        "CanManage" => can("manage"),
        "CanRead" => can("read"),
        "Used" => some_of(uses.map(|one| one.operation.to_owned()).collect()),
        "LastUsedHour" => {
            uses.map(|one| one.last_hour.as_deref().unwrap_or_default()).max().unwrap_or("-").into()
        }
        "Denied" => did.map(|one| one.denied).sum::<u64>().into(),
        _ => shown_name(&principal.arn).into(),
    }
}

pub(super) fn shown_name(arn: &str) -> &str {
    if arn == "*" { "everybody" } else { arn }
}

pub(super) fn print_assumers(role: &str, assumers: Option<&Assumers>) {
    let Some(assumers) = assumers else { return };
    for name in &assumers.names {
        outln!("{} can assume {role}", shown_name(name).replace(char::is_control, " "));
    }
    if assumers.is_partial {
        outln!("others may be able to assume {role}: see its trust policy");
    }
}

/// Returns the name of an action, with a mark if it is conditional.
fn marked(action: &AllowedAction) -> String {
    let name = action.action.trim_start_matches("kms:");
    format!("{name}{}", if action.conditional { "?" } else { "" })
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
pub(super) async fn all_rows<A>(
    actions: &Actions,
    request: Request<A>,
) -> Result<A::Response, Failure>
where
    A: Takes<p::Marker, Response: Searched> + Takes<p::MaxItems>,
{
    let gaps = &std::sync::Mutex::new(Vec::new());
    let known = || gaps.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let call = |request| async move {
        let mut page = actions.call::<A>(request).await?;
        for gap in page.not_covered().drain(..).filter(|gap| !known().contains(gap)) {
            errln!("warning: not covered: {}", gap.replace(char::is_control, " "));
            known().push(gap);
        }
        Ok::<_, Failure>(page)
    };
    let mut all = super::all_pages(request.with(p::MaxItems, 500_u32), call).await?;
    all.not_covered().append(&mut known());
    Ok(all)
}

/// Returns the result of [`all_rows`] as JSON, without the members for paging.
pub(super) fn without_paging(all: &impl serde::Serialize) -> Value {
    let mut shown = serde_json::json!(all);
    if let Some(members) = shown.as_object_mut() {
        members.retain(|name, _| name != "Marker" && name != "Searched");
    }
    shown
}

pub(super) fn warn_of_hidden_usage(is_hidden: bool) {
    if is_hidden {
        errln!("warning: what principals did is hidden: it needs keyward:GetUsage");
    }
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
        let request = Request::new(calls::PreviewKeyPolicy)
            .with(p::KeyId, &self.key_id)
            .with(p::PolicyDocument, &read_policy(&self.file)?);
        let found = all_rows(actions, request).await?;
        warn_of_hidden_usage(found.usage_hidden);
        print_preview(actions.format, &found);
        Ok(())
    }
}

pub(super) fn print_preview(format: Format, found: &Preview) {
    if found.locks_out {
        errln!("warning: no principal could change this policy again, except by break-glass");
    } else if found.locks_out_caller == Some(true) {
        errln!("warning: you could not change this policy again");
    }
    match found.changes.as_slice() {
        _ if format == Format::Json => print_json(without_paging(found)),
        [] => outln!("no change for any enabled principal"),
        changes => {
            let rows: Vec<_> = changes.iter().flat_map(change_rows).collect();
            print_rows(&rows);
            for change in changes {
                print_assumers(&change.arn, change.assumers.as_ref());
            }
        }
    }
}

/// Returns a row for each action that changes for a principal, the losses first.
fn change_rows(change: &AccessChange) -> Vec<Row<impl Columns + use<>>> {
    let losses = change.loses.iter().map(|it| ("loses", &it.action));
    let others = [
        ("narrowed", &change.narrowed),
        ("changed", &change.changed),
        ("widened", &change.widened),
    ];
    let others = others.into_iter().flat_map(|(kind, all)| all.iter().map(move |it| (kind, it)));
    let gains = change
        .gains
        .iter()
        .map(|it| (if it.conditional { "gains (conditional)" } else { "gains" }, &it.action));
    let row = |(kind, action): (&str, &String)| {
        let last = change.last_hours.get(action).map_or("-", String::as_str);
        row![
            Principal = shown_name(&change.arn),
            Change = kind,
            Action = action,
            LastCalledHour = last
        ]
    };
    losses.chain(others).chain(gains).map(row).collect()
}
