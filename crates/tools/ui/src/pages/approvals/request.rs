//! The page of one request, and the decision about it.

use http::StatusCode;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::TwoPersonRule;
use keyward_commands::Request;
use maud::{Html, html};

use super::deciders::{Decider, deciders};
use super::parameters::parameters;
use super::review::consequences;
use super::{Approval, fetch, name_keys, people, person};
use crate::actor::Actor;
use crate::html::{AFTER, Link, Page, Section, Shell, Tone, card, facts, notice};
use crate::html::{select, short_name, times, verbatim};
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

/// The most calls in the search for a request. Each returns five.
const CALLS_MAX: usize = 200;
const PUBLIC_KEY: &str = "publicKeySha256";
const HOLDER_KEY: &str = "holder-key";

/// Returns a request, if the actor may see it, and the rule.
pub(super) async fn find(
    actor: &Actor,
    id: &str,
    visit: &Visit,
) -> Result<Option<(Approval, TwoPersonRule)>, Problem> {
    let mut marker = visit.param(AFTER).map(str::to_owned);
    let mut is_from_start = marker.is_none();
    for _ in 0..CALLS_MAX {
        let page = fetch(actor, marker.as_deref(), 1).await?;
        if let Some(found) = page.approvals.into_iter().find(|one| one.open.approval_id == id) {
            return Ok(Some((found, page.rule.unwrap_or_default())));
        }
        marker = page.marker;
        if marker.is_none() && std::mem::replace(&mut is_from_start, true) {
            return Ok(None);
        }
    }
    let message = format!("The request is not among the first {} in the list.", CALLS_MAX * 5);
    Err(Problem::not_found(message).link("Open it from the list", Link::to("/approvals")))
}

struct Case<'a> {
    approval: Approval,
    deciders: Vec<Decider<'a>>,
}

async fn load<'a>(visit: &'a Visit, id: &str) -> Result<Case<'a>, Problem> {
    if id.len() != 16 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Problem::invalid("An approval id has 16 hexadecimal digits.")
            .link("Show all requests", Link::to("/approvals")));
    }
    let Some((mut approval, rule)) = find(visit.analyst()?, &id.to_lowercase(), visit).await?
    else {
        let is_operator = visit.operator().is_ok();
        let unseen = if is_operator { "" } else { " Or it is not yours to see." };
        let unchanged = if visit.is_post() { " Your decision has changed nothing." } else { "" };
        let message = format!(
            "There is no open request {id}. The requester has repeated the call, or the request \
             has expired, or has ended with a change of the rule.{unseen}{unchanged}"
        );
        return Err(Problem::new(StatusCode::NOT_FOUND, "This request is not open", message)
            .link("Show all requests", Link::to("/approvals")));
    };
    name_keys(visit, std::slice::from_mut(&mut approval)).await;
    Ok(Case { deciders: deciders(visit, &approval, &rule).await?, approval })
}

pub(crate) async fn show(visit: &Visit, id: &str) -> Outcome {
    Ok(page(visit, &load(visit, id).await?, None).await.into())
}

pub(crate) async fn decide(visit: &Visit, id: &str) -> Outcome {
    let case = load(visit, id).await?;
    Ok(match send(visit, &case).await {
        Ok(done) => Reply::done(case.approval.link().optional(AFTER, visit.param(AFTER)), done),
        Err(problem) => page(visit, &case, Some(&problem)).await.status(problem.status).into(),
    })
}

async fn send(visit: &Visit, Case { approval, deciders }: &Case<'_>) -> Result<String, Problem> {
    let approves = match visit.field("decision") {
        "approve" => true,
        "deny" => false,
        _ => return Err(Problem::invalid("Choose Approve or Deny. Nothing has changed.")),
    };
    // The Region would accept a second approval, and replace the first approver and their proof.
    let status = approval.open.status.to_lowercase();
    if status == "denied" || (approves && status == "approved") {
        let by = short_name(approval.open.decided_by.as_deref().unwrap_or_default());
        let message = format!("{by} has already {status} this request. Nothing has changed.");
        return Err(Problem::new(StatusCode::CONFLICT, "The request is already decided", message));
    }
    let decider =
        deciders.iter().find(|one| one.actor.arn() == visit.field("as")).ok_or_else(|| {
            Problem::invalid("The form names a credential that the console does not have.")
                .next("Nothing has changed. Decide again on this page.")
        })?;
    if !decider.may(approves) {
        return Err(Problem::not_allowed(decider.why_not_approve.clone().unwrap_or_default()));
    }
    let holder_key = Some(visit.field(HOLDER_KEY).trim().to_lowercase());
    let holder_key = holder_key.filter(|key| approves && !key.is_empty());
    if holder_key.as_ref().is_some_and(|key| key.len() != 64 || hex::decode(key).is_err()) {
        return Err(Problem::invalid("The holder's key must have 64 hexadecimal digits.").next(
            "Ask the holder for the PublicKeySha256 that `keyward certificate request` printed.",
        ));
    }
    let reason = Some(visit.field("reason").trim().replace(char::is_control, " "));
    let (id, reason) = (&approval.open.approval_id, reason.filter(|reason| !reason.is_empty()));
    if approves {
        let request =
            Request::new(calls::ApproveRequest).with(p::ApprovalId, id).optional(p::Reason, reason);
        decider.actor.call(request.optional(p::HolderKeySha256, holder_key)).await?;
    } else {
        let request =
            Request::new(calls::DenyRequest).with(p::ApprovalId, id).optional(p::Reason, reason);
        decider.actor.call(request).await?;
    }
    let [name, requester] = [decider.actor.arn(), approval.open.requester.as_str()].map(short_name);
    Ok(match (approves, approval.is_pending()) {
        (true, _) => format!("Approved as {name}. {requester} can now repeat the call, once."),
        (false, true) => format!("Denied as {name}."),
        (false, false) => format!(
            "Denied as {name}. That withdraws the approval of {}.",
            short_name(approval.open.decided_by.as_deref().unwrap_or_default())
        ),
    })
}

async fn page(visit: &Visit, case: &Case<'_>, problem: Option<&Problem>) -> Page {
    let approval = &case.approval;
    let (id, operation) = (approval.open.approval_id.as_str(), approval.open.operation.as_str());
    let consequences = consequences(visit, approval).await;
    let body = html! {
        @if let Some(problem) = problem { (problem) }
        div.approval {
            div.stack {
                (consequences)
                (card("The exact request", "Secrets are left out, and bytes appear as hashes", parameters(approval)))
            }
            div.stack {
                (card("Who asks", "", origin(visit, approval)))
                (card("Decision", "", decision(visit, case)))
            }
        }
    };
    let subtitle = html! {
        "Asked by " (person(visit, approval.open.requester.as_str()))
        @if let Some(subject) = approval.subject() { " for " (subject) }
    };
    let mut page = Page::new(Section::Approvals, operation)
        .parent("Approvals", Link::to("/approvals"))
        .badges(approval.badge())
        .subtitle(subtitle)
        .body(body)
        .command(Shell::new("approval list"));
    if approval.is_pending() {
        page = page.command(Shell::new("approval approve").arg(id));
    }
    match approval.open.status.as_str() {
        "Denied" | "Void" => page,
        _ => page.command(Shell::new("approval deny").arg(id)),
    }
}

fn origin(visit: &Visit, approval: &Approval) -> Html {
    let requester = approval.open.requester.as_str();
    let others = approval.open.holders.iter().flatten().filter(|one| *one != requester);
    let others: Vec<_> = others.cloned().collect();
    let mut rows = vec![("Requester", person(visit, requester))];
    rows.extend(approval.open.reason.as_deref().map(|reason| ("Their reason", verbatim(reason))));
    if !others.is_empty() {
        let note = html! { p.muted.small { "They could hold the same credential, so they cannot approve." } };
        rows.push(("Also counts as", html! { (people(visit, &others)) (note) }));
    }
    let exact =
        times::parse(approval.open.expiration.as_deref()).map(times::exact).unwrap_or_default();
    rows.push(("Expires", html! { (approval.expiry(visit)) div.muted.small { (exact) } }));
    rows.push(("Approval id", html! { span.mono { (approval.open.approval_id.as_str()) } }));
    facts(rows)
}

fn decision(visit: &Visit, Case { approval, deciders }: &Case<'_>) -> Html {
    let by = person(visit, approval.open.decided_by.as_deref().unwrap_or_default());
    let may_approve = deciders.iter().any(|one| one.may(true));
    let approves = approval.is_pending() && may_approve;
    let able: Vec<_> =
        deciders.iter().filter(|one| one.may(approves)).map(|one| one.actor.arn()).collect();
    let fields = html! {
        div.stack {
            @match able[..] {
                [] => {},
                [arn] => {
                    input type="hidden" name="as" value=(arn);
                    p { "You decide as " strong title=(arn) { (verbatim(short_name(arn))) } "." }
                },
                _ => {
                    @let options: Vec<_> = able.iter().map(|arn| (*arn, short_name(arn))).collect();
                    (select("Decide as", "as", Some(visit.field("as")), &options))
                },
            }
            @if approves && approval.parameter(PUBLIC_KEY).is_some() { (holder_key(visit)) }
            @if !able.is_empty() {
                label.field {
                    span { "Your reason, for the audit trail (optional)" }
                    // Enter in a text field would press Approve.
                    textarea name="reason" rows="2" maxlength="1000" { (visit.field("reason")) }
                }
            }
            div.buttons {
                @if approval.is_pending() {
                    button.primary name="decision" value="approve" disabled[!approves] { "Approve" }
                }
                button.danger name="decision" value="deny" disabled[able.is_empty()] {
                    @if approval.is_pending() { "Deny" } @else { "Withdraw the approval" }
                }
            }
        }
    };
    let own_deletion = visit.user().ok().and_then(|user| approval.own_deletion(user));
    let own_deletion = own_deletion.and(approval.parameter("keyId"));
    let form = visit.form(&approval.link().optional(AFTER, visit.param(AFTER)), fields);
    html! {
        @match approval.open.status.as_str() {
            "Denied" => p { (by) " has denied this request. To ask again, the requester repeats the call twice: the first attempt gets this answer." },
            "Void" => p { "This request is void because " (approval.open.void_because.as_deref().unwrap_or_default()) ". To ask again, the requester repeats the call." },
            "Approved" => {
                p { (by) " has approved this request. Nothing changes until the requester repeats the call with the same parameters." }
                @if let Some(key) = own_deletion {
                    p { a.button.primary href=(Link::key(key).then("delete")) { "Go on with the deletion" } }
                }
                @if !able.is_empty() { (form) }
            },
            _ => {
                @if may_approve {
                    p.muted { "An approval changes nothing yet. It lets the requester repeat exactly this call, once." }
                    @if deciders.iter().any(|one| one.is_requester) {
                        (notice(Tone::Warning, "This console also has a credential of the requester. The rule protects only if two people decide."))
                    }
                } @else {
                    (notice(Tone::Neutral, html! {
                        @for why in deciders.iter().flat_map(|one| &one.why_not_approve) { p { (verbatim(why)) } }
                        p { "Give the approval id to another operator or approver. They decide with their own certificate." }
                    }))
                }
                (form)
            },
        }
    }
}

/// Shows the field for the hash of the holder's key. It is never prefilled from the request,
/// because the hash must come from an independent source.
fn holder_key(visit: &Visit) -> Html {
    html! {
        label.field {
            span { "The holder's key (optional)" }
            input.mono type="text" name=(HOLDER_KEY) value=(visit.field(HOLDER_KEY)) maxlength="80"
                autocomplete="off" spellcheck="false";
            small {
                "The PublicKeySha256 that the certificate's holder has given you in person. Never "
                "copy it from the request. Without it, the certificate counts as the requester's."
            }
        }
    }
}
