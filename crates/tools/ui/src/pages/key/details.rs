//! A key's properties, aliases, tags, rotations and replicas.

use keyward_proto::v1;
use maud::{Html, html};

use super::changes::Change;
use super::{Key, Tab, gaps, is_hidden, last_use, pair};
use crate::actor::May;
use crate::html::{AFTER, Shell, Tone, badge, card, facts, notice, or_why, pager};
use crate::html::{table, times, verbatim};
use crate::pages::keys::types;
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const MATERIALS_PER_PAGE: i32 = 50;

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = &Key::load(visit, name).await?;
    let is_multi_region = key.id.starts_with("mrk-");
    let (objects, rotation, replicas) = tokio::join!(
        super::objects::summary(visit, key),
        async {
            let described = describe(visit, key).await;
            let rotation = rotation(visit, key, described.as_ref().ok()).await;
            (described, rotation)
        },
        async { if is_multi_region { Some(replicas(visit, key).await) } else { None } },
    );
    let (described, rotation) = rotation;
    let has_materials = rotation.is_some();
    let body = html! {
        div.columns {
            div.stack {
                (card("Properties", "", properties(visit, key, &described)))
                @if let Some(replicas) = replicas { (card("Regions", "", or_why(replicas))) }
            }
            div.stack {
                (card("Aliases", "", aliases(visit, key)))
                (card("Tags", "", tags(visit, key)))
                @if let Some(Ok(objects)) = objects { (card("KMIP", "", objects)) }
            }
        }
        (card("Rotation", "", rotation.unwrap_or_else(|| html! {
            p.muted {
                "Only symmetric encryption keys outside of custom key stores can be rotated. "
                "Create a new key, and point the alias to it."
            }
        })))
    };
    let commands = [
        ("key show", true),
        ("key tags", true),
        ("key rotations", has_materials),
        ("key replication", is_multi_region),
    ];
    let commands = commands.into_iter().filter(|(_, fits)| *fits);
    let page = key.page(visit, Tab::Details).body(body);
    Ok(commands
        .fold(page, |page, (words, _)| page.command(Shell::new(words).arg(&key.reference)))
        .into())
}

async fn describe(visit: &Visit, key: &Key) -> Result<v1::KeyMetadata, Problem> {
    let request = v1::DescribeKeyRequest { key_id: key.reference.clone(), ..Default::default() };
    let found = key.user_for(visit, "kms:DescribeKey")?.rpc(request).await?;
    Ok(found.key_metadata.unwrap_or_default())
}

fn properties(visit: &Visit, key: &Key, described: &Result<v1::KeyMetadata, Problem>) -> Html {
    let row = &key.row;
    let mono = |value: &str| html! { span.mono { (verbatim(value)) } };

    let metadata = described.as_ref().ok();
    let origin = metadata.map(|it| it.origin.as_str()).or(row.origin.as_deref());
    let algorithms = metadata.map(|it| {
        let lists = [
            &it.encryption_algorithms,
            &it.signing_algorithms,
            &it.mac_algorithms,
            &it.key_agreement_algorithms,
            &it.encapsulation_algorithms,
        ];
        html! { @for name in lists.into_iter().flatten() { div.mono { (name) } } }
    });
    let expiry = metadata.and_then(|it| it.valid_to.as_ref()).map(times::of_proto);
    let rows = [
        ("Id", Some(mono(&key.id))),
        ("Account", Some(mono(&key.account))),
        ("Description", row.description.as_deref().filter(|it| !it.is_empty()).map(verbatim)),
        ("Type", row.key_spec.as_deref().map(|spec| html! { (types::spec_label(spec)) })),
        ("Purpose", row.key_usage.as_deref().map(|usage| html! { (types::usage_label(usage)) })),
        ("Algorithms", algorithms),
        ("Key material", origin.map(|origin| html! { (types::origin_label(origin)) })),
        ("Key store", metadata.and_then(|it| it.custom_key_store_id.as_deref()).map(mono)),
        (
            "External key",
            metadata.and_then(|it| it.xks_key_configuration.as_ref()).map(|it| mono(&it.id)),
        ),
        ("Material expires", expiry.map(times::exact)),
        ("Created", times::parse(row.creation_date.as_deref()).map(times::exact)),
        ("Deletion", times::parse(row.deletion_date.as_deref()).map(times::exact)),
        ("Last use", Some(last_use(visit, row))),
    ];
    html! {
        (facts(rows.into_iter().filter_map(|(name, value)| Some((name, value?)))))
        (gaps(key.gaps.iter().map(String::as_str)))
        // An operator has nearly all of it from the search.
        @if let (Err(problem), true) = (described, key.state().is_none() || visit.user().is_ok()) {
            (problem)
        }
    }
}

fn hidden(permission: &str) -> Html {
    html! { p.muted { "To see them all, you need " code { (permission) } "." } }
}

fn aliases(visit: &Visit, key: &Key) -> Html {
    let aliases = key.row.aliases();
    html! {
        @if !aliases.is_empty() {
            div.line { @for alias in aliases { span.pair { (verbatim(alias)) } } }
        }
        @if is_hidden(&key.row, "kms:ListAliases") {
            (hidden("kms:ListAliases"))
        } @else if aliases.is_empty() {
            p.muted { "None. An alias lets applications name the key without its id." }
        }
        (Change::Alias.form(visit, key))
    }
}

fn tags(visit: &Visit, key: &Key) -> Html {
    let tags = key.row.tags.as_ref().filter(|tags| !tags.is_empty());
    let may_remove = Change::Untag.may(key);
    let tag = |name: &str, value: &str| {
        let content = html! {
            (pair(name, value))
            input type="hidden" name="name" value=(name);
            button.quiet.small disabled[!may_remove.is_allowed()]
                aria-label={ "Remove the tag " (name) } { "Remove" }
        };
        Change::Untag.send(visit, key, content)
    };
    html! {
        @if let Some(tags) = tags {
            div.stack.tight.tags { @for (name, value) in tags { (tag(name, value)) } }
            @if let May::No(reason) = &may_remove {
                @if may_remove != Change::Tag.may(key) { p.muted.small { (reason) } }
            }
        } @else if is_hidden(&key.row, "kms:ListResourceTags") {
            (hidden("kms:ListResourceTags"))
        } @else {
            p.muted { "None. Policies and searches can select keys by their tags." }
        }
        (Change::Tag.form(visit, key))
    }
}

/// Returns nothing for a key that cannot be rotated.
async fn rotation(visit: &Visit, key: &Key, metadata: Option<&v1::KeyMetadata>) -> Option<Html> {
    let spec = key.row.key_spec.as_deref();
    if spec.is_some_and(|spec| spec != "SYMMETRIC_DEFAULT")
        || metadata.is_some_and(|it| it.custom_key_store_id.is_some())
    {
        return None;
    }
    let (schedule, materials) = tokio::join!(schedule(visit, key, metadata), materials(visit, key));
    Some(match (schedule, materials) {
        (Err(one), Err(other)) if one.message() == other.message() => html! { (one) },
        (schedule, materials) => html! { (or_why(schedule)) (or_why(materials)) },
    })
}

async fn schedule(
    visit: &Visit,
    key: &Key,
    metadata: Option<&v1::KeyMetadata>,
) -> Result<Html, Problem> {
    let user = key.user_for(visit, "kms:GetKeyRotationStatus")?;
    let request = v1::GetKeyRotationStatusRequest { key_id: key.reference.clone() };
    let status = user.rpc(request).await?;
    let regions = metadata.and_then(|it| it.multi_region_configuration.as_ref());
    let replica = regions.filter(|it| it.multi_region_key_type == "REPLICA");
    let next = status.next_rotation_date.as_ref().map(times::of_proto);
    Ok(html! {
        @if let Some(since) = status.on_demand_rotation_start_date.as_ref().map(times::of_proto) {
            (notice(Tone::Info, html! {
                "A rotation began " (times::relative(since, visit.now())) ", and is not complete."
            }))
        }
        p {
            @if let (Some(days), Some(next)) = (status.rotation_period_in_days, next) {
                "The key rotates every " (days) " days, next " (times::relative(next, visit.now())) "."
            } @else {
                "The key does not rotate automatically."
            }
        }
        @if let Some(primary) = replica.and_then(|it| it.primary_key.as_ref()) {
            p.muted { "This is a replica. Change the rotation in " (primary.region) "." }
        } @else if metadata.is_some_and(|it| it.origin == "EXTERNAL") {
            p.muted { "To rotate it, import new material, and run " code { "keyward key rotate" } "." }
        } @else if status.key_rotation_enabled {
            (Change::DisableRotation.form(visit, key))
        } @else {
            (Change::EnableRotation.form(visit, key))
        }
    })
}

async fn materials(visit: &Visit, key: &Key) -> Result<Html, Problem> {
    let request = v1::ListKeyRotationsRequest {
        key_id: key.reference.clone(),
        include_key_material: Some("ALL_KEY_MATERIAL".to_owned()),
        limit: Some(MATERIALS_PER_PAGE),
        marker: visit.param(AFTER).map(str::to_owned),
    };
    let user = key.user_for(visit, "kms:ListKeyRotations")?;
    let found = user.rpc(request).await?;
    let row = |material: &v1::RotationsListEntry| {
        let state = match material.key_material_state.as_str() {
            _ if material.import_state.as_deref() == Some("PENDING_IMPORT") => {
                badge(Tone::Warning, "Pending import")
            }
            "CURRENT" => badge(Tone::Good, "Current"),
            "NON_CURRENT" => badge(Tone::Neutral, "Only decrypts"),
            "PENDING_ROTATION" => badge(Tone::Info, "Pending rotation"),
            other => badge(Tone::Info, other),
        };
        let cause = match material.rotation_type.as_deref() {
            Some("AUTOMATIC") => "Automatically",
            Some("ON_DEMAND") => "On demand",
            other => other.unwrap_or_default(),
        };
        let date = material.rotation_date.as_ref().map(times::of_proto);
        let id = html! {
            div.mono { (material.key_material_id) }
            @if let Some(about) = &material.key_material_description { (verbatim(about)) }
        };
        vec![
            id,
            state,
            html! { @if let Some(date) = date { (times::exact(date)) } },
            html! { (cause) },
        ]
    };
    Ok(html! {
        @if !found.rotations.is_empty() {
            (table(&["Material id", "State", "Rotated", "How"], found.rotations.iter().map(row)))
        }
        (pager(visit, found.next_marker.as_deref()))
    })
}

pub(super) async fn replication(
    visit: &Visit,
    key: &Key,
) -> Result<v1::GetKeyReplicationStatusResponse, Problem> {
    let user = key.user_for(visit, "kms:GetKeyReplicationStatus")?;
    let request = v1::GetKeyReplicationStatusRequest { key_id: key.reference.clone() };
    user.rpc(request).await
}

async fn replicas(visit: &Visit, key: &Key) -> Result<Html, Problem> {
    let status = replication(visit, key).await?;
    let row = |replica: &v1::KeyReplica| {
        let state = match (replica.up_to_date, replica.creating, replica.behind_milliseconds) {
            (true, ..) => badge(Tone::Good, "Up to date"),
            (_, true, _) => badge(Tone::Info, "Being created"),
            (.., Some(ms)) => {
                let lag = times::period(i64::try_from(ms).unwrap_or(i64::MAX).max(1000));
                badge(Tone::Warning, format!("Behind by {lag}"))
            }
            _ => badge(Tone::Warning, "Behind"),
        };
        let role = if replica.primary { "Primary" } else { "Replica" };
        vec![html! { span.name { (replica.region) } }, html! { (role) }, state]
    };
    Ok(html! {
        @if let Some(region) = &status.offered_to {
            (notice(Tone::Info, format!("The primary is moving to {region}.")))
        }
        @if status.rotation_waits {
            (notice(Tone::Warning, "A rotation waits until every Region has the new material."))
        }
        (table(&["Region", "Role", "Replication"], status.regions.iter().map(row)))
        @if status.regions.len() < 2 {
            p.muted { "There is no replica. " code { "keyward key replicate" } " creates one." }
        }
    })
}
