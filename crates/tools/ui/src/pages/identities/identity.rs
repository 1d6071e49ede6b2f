//! One principal: its policies, and the keys that it has called.

use keyward_api::actions::parameters as p;
use keyward_api::responses::{FoundIdentity, HeldCertificate};
use maud::{Html, html};

use super::certificate_uses::CertificateUses;
use super::iam::{Entity, Held, Holder, Reader, is_built_in};
use super::reach::{access_keys, usable_keys};
use super::{expiry, kind_of, state};
use crate::html::{Link, Page, Section, Shell, Tone, badge, card, empty, facts, key_name};
use crate::html::{notice, number, or_why, plural, short_name, table, times, verbatim};
use crate::pages::cost::usage::{Period, gaps};
use crate::pages::explanation::findings::spread;
use crate::pages::key::listing::listing;
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const KEYS_MAX: usize = 50;

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let reader = Reader::new(visit).await?;
    let entity = reader.entity(name).await.map_err(|problem| match problem.code() {
        Some("NotFoundException") => problem
            .next("It may have been deleted, or belong to another account.")
            .link("Search the identities", Link::to("/identities")),
        _ => problem,
    })?;
    let (row, arn) = (&entity.row, entity.row.arn.as_str());
    let period = Period::of(visit, Period::QUARTER)?;
    let (policies, keys) =
        tokio::join!(policies(visit, &reader, &entity), keys(visit, &reader, arn, period));
    let uses_keys = !matches!(row.kind.as_str(), "operator" | "backup");
    let holdings = match uses_keys {
        true => Some(tokio::join!(usable_keys(&reader, arn), access_keys(&reader, arn))),
        false => None,
    };
    // The events of an account have only some calls of operators and backup identities.
    let uses = match uses_keys {
        true => {
            CertificateUses::of(&reader, arn, row.certificates.as_deref().unwrap_or_default()).await
        }
        false => None,
    };
    let body = html! {
        @if name.starts_with("arn:aws:sts:") {
            (notice(Tone::Info, html! { (verbatim(short_name(name))) " is a session of this role." }))
        }
        @if entity.namesakes > 0 {
            (notice(Tone::Warning, html! {
                "Several Regions have a principal with this ARN. This is the one of "
                (verbatim(row.home_region.as_deref().unwrap_or_default())) ". The calls are those of all of them."
            }))
        }
        div.identity {
            div.stack {
                @if let Some((usable, access_keys)) = holdings {
                    (card("Keys that it called", period.chooser(visit), or_why(keys)))
                    (policies)
                    (card("Keys that it can use", "In this account. A ? depends on conditions", or_why(usable)))
                    @if let Some(list) = access_keys { (card("Access keys", "", or_why(list))) }
                } @else {
                    section.card {
                        (empty("It has no policies", "Its kind decides what it may do. It cannot use keys."))
                    }
                }
                @if let Some(trust) = row.trust_policy.as_deref() {
                    (card("Trust policy", "Who may assume this role", document(trust)))
                }
            }
            (card("Details", "", details(visit, row, uses.as_ref())))
        }
    };
    let can_simulate = uses_keys && reader.require("keyward:SimulateRequest").is_ok();
    let audit = Link::to("/audit").with("principal", arn);
    let actions = html! {
        @if visit.operator().is_ok() {
            a.button href=(audit) { "Audit records" }
            a.button href=(audit.with("outcome", "denied")) { "Denials" }
        }
        @if can_simulate {
            a.button.primary href=(Link::to("/simulator").with("principal", arn)) { "Simulate a call" }
        }
    };
    let usage = period.command(visit.now(), "key").option("--principal", Some(arn));
    let page = Page::new(Section::Identities, short_name(arn))
        .parent("Identities", Link::to("/identities"))
        .badges(html! { @if row.enabled.is_some() { (state(row)) } })
        .subtitle(html! { span.mono { (verbatim(arn)) } })
        .actions(actions)
        .body(body)
        .command(Shell::new("principal search").option("--principal", Some(arn)));
    Ok(if uses_keys { page.command(reader.command(arn, usage)) } else { page }.into())
}

fn document(policy: &str) -> Html {
    listing(spread(policy).as_deref().unwrap_or(policy), &[])
}

fn details(visit: &Visit, row: &FoundIdentity, uses: Option<&CertificateUses>) -> Html {
    let lines = |lines: Vec<Html>| {
        html! {
            @if lines.is_empty() { span.muted { "None" } }
            @for line in lines { div { (line) } }
        }
    };

    let tag =
        |(name, value): (&String, &String)| html! { (verbatim(name)) " = " (verbatim(value)) };
    let certificate = |it: &HeldCertificate| {
        html! {
            div.mono { (it.serial.as_str()) }
            @match times::parse(it.not_after.as_deref()) {
                _ if it.revoked => (badge(Tone::Bad, "Revoked")),
                Some(end) if end < visit.now() => { "Expired " (times::relative(end, visit.now())) },
                _ => { "Expires " (expiry(visit, it.not_after.as_deref())) },
            }
            div.muted.small {
                @match uses {
                    Some(uses) => (uses.describe(it.serial.as_str())),
                    None => "Last use unknown",
                }
            }
        }
    };
    let rows = [
        ("Kind", Some(html! { (kind_of(row)) })),
        ("Description", row.description.as_deref().filter(|it| !it.is_empty()).map(verbatim)),
        ("Account", Some(verbatim(&row.account))),
        ("Home Region", row.home_region.as_deref().map(verbatim)),
        ("Created", times::parse(row.creation_date.as_deref()).map(times::exact)),
        (
            "Groups",
            row.groups
                .as_ref()
                .map(|all| lines(all.iter().map(|it| verbatim(&it.group_name)).collect())),
        ),
        ("Tags", row.tags.as_ref().map(|tags| lines(tags.iter().map(tag).collect()))),
        (
            "Certificates",
            row.certificates.as_ref().map(|all| lines(all.iter().map(certificate).collect())),
        ),
    ];
    let hidden = &row.hidden;
    html! {
        (facts(rows.into_iter().filter_map(|(name, value)| Some((name, value?)))))
        @if !hidden.is_empty() { p.muted.small { "To see more, you need " (hidden.join(", ")) "." } }
    }
}

/// Returns the id of a policy in the page's URL.
fn id_of(held: &Held) -> String {
    match (&held.arn, &held.group) {
        (Some(arn), _) => arn.clone(),
        (None, Some(group)) => format!("{group}/{}", held.name),
        (None, None) => held.name.clone(),
    }
}

/// Lists the policies, and shows the chosen one.
async fn policies(visit: &Visit, reader: &Reader<'_>, entity: &Entity) -> Html {
    let arn = entity.row.arn.as_str();
    let chosen = match visit.param("policy") {
        Some(id) => entity.policies.iter().find(|held| id_of(held) == id),
        None => entity.policies.first(),
    };
    let row = |held: &Held| {
        let is_shown = chosen.is_some_and(|chosen| id_of(chosen) == id_of(held));
        let link = format!("{}#policy", visit.here().with("policy", id_of(held)));
        vec![
            html! { a.name href=(link) aria-current=[is_shown.then_some("true")] { (verbatim(&held.name)) } },
            html! {
                @match &held.arn {
                    None => "Inline",
                    Some(arn) if is_built_in(arn) => "Built in",
                    Some(_) => "Managed",
                }
            },
            html! {
                @match &held.group {
                    _ if held.is_boundary => "As its permissions boundary",
                    Some(group) => { "Through the group " (verbatim(group)) },
                    None => "Directly",
                }
            },
        ]
    };
    let list = html! {
        @if let Some(problem) = &entity.incomplete { (problem) }
        @if chosen.is_none() && visit.param("policy").is_some() {
            (notice(Tone::Warning, "It does not have the policy that this address names."))
        }
        @if !entity.policies.is_empty() {
            (table(&["Policy", "Type", "Applies"], entity.policies.iter().map(row)))
        } @else if entity.incomplete.is_none() {
            (empty("It has no policies", "It can use only the keys whose policies or grants let it in."))
        }
    };
    let shown = match (chosen, Holder::of(arn)) {
        (Some(Held { arn: Some(policy), .. }), _) => Some(reader.managed(policy).await),
        (Some(held), Some(own)) => {
            let holder = held.group.as_deref().map_or(own, |name| Holder { kind: "Group", name });
            Some(reader.inline(arn, holder, &held.name).await)
        }
        _ => None,
    };
    html! {
        (card("Policies", "", list))
        @if let Some((held, policy)) = chosen.zip(shown) {
            div #policy { (card(&format!("Policy “{}”", held.name), "", or_why(policy.map(|it| document(&it))))) }
        }
    }
}

async fn keys(
    visit: &Visit,
    reader: &Reader<'_>,
    arn: &str,
    period: Period,
) -> Result<Html, Problem> {
    let request = period.request(visit.now(), "key").with(p::Principal, arn);
    let report = reader.call(arn, request).await?;

    let mut rows: Vec<_> = report.rows.iter().collect();
    rows.retain(|row| row.figures.calls > 0 && row.name.contains(":key/"));
    rows.sort_by_key(|row| std::cmp::Reverse(row.figures.calls));
    let row = |row: &&keyward_usage::Row| {
        let (key, denied) = (row.name.as_str(), row.figures.denied);
        let denials =
            Link::to("/audit").with("principal", arn).with("key", key).with("outcome", "denied");
        vec![
            key_name(key, row.alias.as_deref()),
            html! { (number(row.figures.calls)) },
            html! {
                @if denied > 0 && visit.operator().is_ok() { a href=(denials) { (number(denied)) } }
                @else { (number(denied)) }
            },
        ]
    };
    Ok(html! {
        (gaps(&report))
        @if report.marker.is_some() {
            p.muted { "It called more keys than this page reads. The command below lists all." }
        } @else if rows.len() > KEYS_MAX {
            p.muted { "The " (KEYS_MAX) " busiest of " (plural(rows.len() as u64, "key")) "." }
        }
        @if rows.is_empty() {
            (empty("No calls were counted", "Keys appear here once this principal calls them."))
        } @else {
            (table(&["Key", ">Calls", ">Denied"], rows.iter().take(KEYS_MAX).map(row)))
        }
    })
}
