//! What a principal holds: its access keys, and the keys that it can use.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::SharedAccess;
use keyward_commands::Request;
use maud::{Html, html};

use super::iam::{Holder, Reader};
use crate::html::{empty, key_name, plural, short_name, table, times, verbatim};
use crate::problem::Problem;

const KEYS_MAX: usize = 50;

/// Shows a user's access keys. Returns `None` unless the principal is a user.
pub(super) async fn access_keys(reader: &Reader<'_>, arn: &str) -> Option<Result<Html, Problem>> {
    let user = Holder::of(arn).filter(|holder| holder.kind == "User")?;
    let list = async {
        let listed = reader
            .call(arn, Request::new(calls::ListAccessKeys).with(p::UserName, user.name))
            .await?;
        let mut rows = Vec::new();
        for key in &listed.access_key_metadata {
            let id = key.access_key_id.as_str();
            let used = reader
                .call(arn, Request::new(calls::GetAccessKeyLastUsed).with(p::AccessKeyId, id))
                .await?;
            let date = |value| times::parse(value).map_or_else(|| html! { "Never" }, times::exact);
            rows.push(vec![
                verbatim(id),
                verbatim(&key.status),
                date(key.create_date.as_deref()),
                date(used.access_key_last_used.last_used_date.as_deref()),
            ]);
        }
        Ok(match rows.is_empty() {
            true => html! { p.muted { "It has no access keys." } },
            false => table(&["Id", "Status", "Created", "Last used in this Region"], rows),
        })
    };
    Some(list.await)
}

pub(super) async fn usable_keys(reader: &Reader<'_>, arn: &str) -> Result<Html, Problem> {
    if reader.require("keyward:ReviewAccess").is_err() {
        return Ok(
            html! { p.muted { "To see them, you need the managed policy KeywardAuditor." } },
        );
    }
    let page = reader.call(arn, Request::new(calls::ReviewAccess).with(p::Principal, arn)).await?;
    let is_partial = page.marker.is_some();

    let names = |set: usize| -> Vec<&str> {
        let places = page.sets.get(set).into_iter().flatten();
        places.filter_map(|at| Some(page.names.get(*at)?.as_str())).collect()
    };
    let actions = |set| match names(set) {
        few if few.len() <= 3 => html! { (few.join(", ")) },
        many => html! { span title=(many.join(", ")) { (plural(many.len() as u64, "action")) } },
    };
    let rows = page.keys.iter().take(KEYS_MAX).flat_map(|key| {
        key.access.iter().map(|access: &SharedAccess| {
            let ways = names(access.principals)
                .into_iter()
                .map(|one| if one == arn { "Itself" } else { short_name(one) });
            vec![
                key_name(&key.arn, key.aliases.first().map(String::as_str)),
                verbatim(&ways.collect::<Vec<_>>().join(", ")),
                actions(access.can_use),
                actions(access.can_manage),
            ]
        })
    });
    Ok(html! {
        @if is_partial || page.keys.len() > KEYS_MAX {
            p.muted { "This list is partial. The " a href="/review" { "access review" } " has all keys." }
        } @else if page.keys.is_empty() {
            (empty("No key of this account", "The keys of other accounts were not searched."))
        }
        @if !page.keys.is_empty() { (table(&["Key", "As", "Use", "Manage"], rows)) }
    })
}
