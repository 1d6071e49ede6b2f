//! The grants of a key. The Region lists them without their tokens.

use keyward_proto::v1;
use maud::{Html, html};

use super::{Key, Tab};
use crate::html::{AFTER, Shell, empty, or_why, pager, principal, table, times, verbatim};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

pub(super) async fn list(
    visit: &Visit,
    key: &Key,
    marker: Option<&str>,
) -> Result<v1::ListGrantsResponse, Problem> {
    let request = v1::ListGrantsRequest {
        key_id: key.reference.clone(),
        marker: marker.map(str::to_owned),
        ..Default::default()
    };
    key.user_for(visit, "kms:ListGrants")?.rpc(request).await
}

pub(super) fn grantee(grant: &v1::GrantListEntry) -> &str {
    grant.grantee_service_principal.as_deref().unwrap_or(&grant.grantee_principal)
}

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = Key::load(visit, name).await?;
    let content = list(visit, &key, visit.param(AFTER)).await.map(|found| {
        let columns = ["Grantee", "Operations", "Only if", "Can be retired by", "Grant", "Created"];
        html! {
            section.card {
                @if found.grants.is_empty() && visit.param(AFTER).is_some() {
                    (empty("No further grants", "The list has become shorter."))
                } @else if found.grants.is_empty() {
                    (empty("This key has no grants", html! {
                        "A grant lets a principal use the key without a change of any policy."
                        (Shell::new("grant create").arg(&key.reference).arg("GRANTEE").arg("Decrypt"))
                    }))
                } @else {
                    (table(&columns, found.grants.iter().map(|grant| row(visit, &key, grant))))
                }
            }
            (pager(visit, found.next_marker.as_deref()))
        }
    });
    let page = key.page(visit, Tab::Grants).body(or_why(content));
    Ok(page.command(Shell::new("grant list").arg(&key.reference)).into())
}

fn row(visit: &Visit, key: &Key, grant: &v1::GrantListEntry) -> Vec<Html> {
    let retiring = grant.retiring_service_principal.as_ref().or(grant.retiring_principal.as_ref());
    let created = grant.creation_date.as_ref().map(times::of_proto);
    vec![
        principal(grantee(grant), Some(&key.account)),
        html! { (grant.operations.join(", ")) },
        grant.constraints.as_ref().map(constraints).unwrap_or_default(),
        retiring.map(|arn| principal(arn, Some(&key.account))).unwrap_or_default(),
        html! {
            @if let Some(name) = &grant.name { div { (verbatim(name)) } }
            div.mono.muted.grant-id { (grant.grant_id) }
        },
        created.map(|at| times::relative(at, visit.now())).unwrap_or_default(),
    ]
}

fn constraints(constraints: &v1::GrantConstraints) -> Html {
    let contexts = [
        ("The context has", &constraints.encryption_context_subset),
        ("The context is exactly", &constraints.encryption_context_equals),
    ];
    html! {
        @for (label, pairs) in contexts {
            @if !pairs.is_empty() {
                div.line {
                    span.muted { (label) }
                    @for (name, value) in pairs { " " (super::pair(name, value)) }
                }
            }
        }
        @if let Some(source) = &constraints.source_arn {
            div { span.muted { "The call is for " } span.mono { (verbatim(source)) } }
        }
    }
}
