//! What a principal holds: its access keys, and the keys that it can use.

use keyward_commands::Request;
use keyward_usage::review::{ReviewPage, SharedAccess};
use maud::{Markup, html};

use super::iam::{Holder, Reader};
use crate::html::{empty, items, key_name, plural, short_name, table, text, times, verbatim};
use crate::problem::Problem;

const KEYS_MAX: usize = 50;

/// `None` unless the principal is a user.
pub(super) async fn access_keys(reader: &Reader<'_>, arn: &str) -> Option<Result<Markup, Problem>> {
    let user = Holder::of(arn).filter(|holder| holder.kind == "User")?;
    let list = async {
        let listed =
            reader.call(arn, Request::new("ListAccessKeys").with("UserName", user.name)).await?;
        let mut rows = Vec::new();
        for key in items(&listed["AccessKeyMetadata"]) {
            let id = text(&key["AccessKeyId"]);
            let used = reader
                .call(arn, Request::new("GetAccessKeyLastUsed").with("AccessKeyId", id))
                .await?;
            let date = |value| times::parse(value).map_or_else(|| html! { "Never" }, times::exact);
            rows.push(vec![
                verbatim(id),
                verbatim(text(&key["Status"])),
                date(&key["CreateDate"]),
                date(&used["AccessKeyLastUsed"]["LastUsedDate"]),
            ]);
        }
        Ok(match rows.is_empty() {
            true => html! { p.muted { "It has no access keys." } },
            false => table(&["Id", "Status", "Created", "Last used in this Region"], rows),
        })
    };
    Some(list.await)
}

pub(super) async fn usable_keys(reader: &Reader<'_>, arn: &str) -> Result<Markup, Problem> {
    if reader.require("keyward:ReviewAccess").is_err() {
        return Ok(
            html! { p.muted { "To see them, you need the managed policy KeywardAuditor." } },
        );
    }
    let response = reader.call(arn, Request::new("ReviewAccess").with("Principal", arn)).await?;
    let is_partial = response["Marker"].is_string();
    let page: ReviewPage = serde_json::from_value(response).map_err(Problem::unreadable)?;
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
