//! The Region's health, and what to do if something has failed.

use std::sync::atomic::{AtomicBool, Ordering};

use keyward_api::actions::calls;
use keyward_commands::{Health, Verdict, judge_from_here};
use keyward_proto::v1;
use maud::{Html, html};

use super::part::within;
use super::picture;
use crate::html::verbatim;
use crate::html::{Follow, Link, Tone, account_of, badge, card, facts, notice, principal, prose};
use crate::problem::Problem;
use crate::visit::Visit;

/// How often the picture of a Region in trouble is drawn again.
const REFRESH_MS: u32 = 5000;
/// A page that stays open must not say "Healthy" for ever.
const QUIET_REFRESH_MS: u32 = 60_000;

/// Shows the Region's health. Sets `is_down` if the Region serves no calls.
pub(super) async fn show(
    visit: &Visit,
    again: Link,
    is_down: &AtomicBool,
) -> Result<(Html, Follow), Problem> {
    let Ok(operator) = visit.operator() else { return for_user(visit, is_down).await };
    let status = operator.rpc(v1::ClusterStatusRequest {});
    let status = match within(5, status).await {
        Ok(status) => status,
        Err(problem) if problem.status.is_server_error() => {
            is_down.store(true, Ordering::Relaxed);
            let problem = problem.next(
                "Check that the nodes run, as with `systemctl status keyward`, and that this \
                 machine reaches them. This page keeps trying.",
            );
            return Ok((card("Region", "", problem), Follow::Refresh(again, REFRESH_MS)));
        }
        // Without a majority, the Region could not say that this caller is no operator.
        Err(problem)
            if operator.profile.is_operator.is_none()
                && problem.code() == Some("AccessDeniedException") =>
        {
            return for_user(visit, is_down).await;
        }
        Err(problem) => return Err(problem),
    };
    let verdict = judge_from_here(&status, 0);
    is_down.store(verdict.health == Health::NotServing, Ordering::Relaxed);
    let links = match verdict.health {
        Health::NotServing => Ok(Vec::new()),
        _ => {
            let request = v1::DescribeRegionsRequest::default();
            let described = within(3, operator.rpc(request)).await;
            described.map(|region| region.links)
        }
    };
    let known = links.as_deref().unwrap_or_default();
    let failing = || known.iter().filter_map(|link| Some((&link.region, link.failing.as_ref()?)));
    let state = match verdict.health {
        Health::Healthy => badge(Tone::Good, "Healthy"),
        Health::Degraded => badge(Tone::Warning, "Degraded"),
        Health::NotServing => badge(Tone::Bad, "Not serving"),
    };
    let content = html! {
        (trouble(&status, &verdict))
        @for (region, why) in failing() { (failing_link(region, why)) }
        @if let Err(problem) = &links {
            (notice(Tone::Warning, html! {
                p { strong { "The links to other Regions are unknown" } } (problem.explanation())
            }))
        }
        (picture::draw(&status, state, known))
    };
    let is_well = verdict.health == Health::Healthy && links.is_ok() && failing().next().is_none();
    Ok((content, Follow::Refresh(again, if is_well { QUIET_REFRESH_MS } else { REFRESH_MS })))
}

fn trouble(status: &v1::ClusterStatusResponse, verdict: &Verdict) -> Html {
    let is_node_down = status.nodes.iter().any(|node| !node.reachable);
    let (tone, heading) = match verdict.health {
        Health::Healthy => return Html::default(),
        Health::Degraded => (Tone::Warning, "The Region serves calls, but something has failed"),
        Health::NotServing => (Tone::Bad, "The Region serves no calls"),
    };
    let next = match verdict.health {
        _ if !is_node_down => "Read the logs of these nodes, as with `journalctl -u keyward`.",
        Health::NotServing => {
            "Start the nodes that are down. The Region then continues, and loses nothing. Only if \
             they are lost for good, see `keyward cluster recover --help`."
        }
        _ => {
            "Start the nodes that are down, or read their logs. If one is lost for good, replace it \
             with `keyward cluster remove` and `keyward cluster invite`."
        }
    };
    let content = html! {
        p { strong { (heading) } }
        ul { @for reason in &verdict.reasons { li { (verbatim(reason)) } } }
        p { strong { "What to do: " } (prose(next)) }
    };
    notice(tone, content)
}

fn failing_link(region: &str, why: &str) -> Html {
    let next = "Check that Region, and the network between both. Changes wait until the link is \
                back. If the Region is lost for good, see `keyward region promote --help`.";
    let content = html! {
        p { strong { "The link to " (region) " is down" } }
        p { (verbatim(why)) }
        p { strong { "What to do: " } (prose(next)) }
    };
    notice(Tone::Warning, content)
}

/// Only operators may ask about nodes. Any caller sees whether the Region serves it.
async fn for_user(visit: &Visit, is_down: &AtomicBool) -> Result<(Html, Follow), Problem> {
    let request = keyward_commands::Request::new(calls::CheckPermissions);
    let found = within(5, visit.user()?.call(request)).await.inspect_err(|problem| {
        is_down.store(problem.status.is_server_error(), Ordering::Relaxed);
    })?;
    let arn = found.arn.as_str();
    let content = html! {
        (facts([
            ("Region", html! { (found.region.as_str()) }),
            ("Account", html! { (found.account.as_str()) }),
            ("You are", principal(arn, account_of(arn))),
        ]))
        div.buttons {
            a.button href="/keys" { "Browse the keys" }
            a.button href="/audit/requests" { "Explain a denial" }
        }
        p.muted.small {
            (prose("Nodes, links and checks are for operators: `keyward ui --operator-cert FILE \
                    --operator-key FILE`"))
        }
    };
    Ok((card("Region", badge(Tone::Good, "Serving"), content), Follow::Nothing))
}
