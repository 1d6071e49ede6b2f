//! Explains a past call: what decided it, and what the same call would get now.

pub(crate) mod findings;
pub(crate) mod policies;

use std::collections::BTreeMap;

use http::StatusCode;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{ExplainedCall, Simulated};
use keyward_commands::Request;
use keyward_env::{Env, RealEnv};
use keyward_model::ground::Part;
use keyward_model::stored_texts;
use maud::{Html, html};

use self::findings::{Finding, decisive, recorded, simulated};
use self::policies::Decision;
use super::audit::aliases_of;
use super::identities::iam::Reader;
use super::simulator::question::Question;
use crate::html::{Link, Page, Section, Shell, Tone, account_of, badge, card, facts};
use crate::html::{key_name, notice, or_why, principal, prose, short_name, times, verbatim};
use crate::problem::{Problem, Unapproved};
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const PASTED_BYTES_MAX: usize = 8000;

fn is_request_id(word: &str) -> bool {
    let lengths: Vec<_> = word.split('-').map(str::len).collect();
    (lengths == [8, 4, 4, 4, 12] || lengths == [32])
        && word.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// Returns the request id that a text is, or that an error message in it names. The ids of keys
/// look the same, so within a message only one with a label counts.
fn request_id(pasted: &str) -> Option<String> {
    let pasted = pasted.to_ascii_lowercase();
    let labels = ["request id", "requestid", "request-id", "request_id", "keyward explain"];
    let ends = labels.iter().flat_map(|it| pasted.match_indices(it).map(|(at, _)| at + it.len()));
    let word_at = |at: usize| {
        let rest = pasted[at..].trim_start_matches(|c: char| !c.is_alphanumeric());
        let word = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()?;
        is_request_id(word).then_some((at, word))
    };
    let labelled = ends.filter_map(word_at).max().map(|(_, id)| id);
    labelled.or(is_request_id(&pasted).then_some(&pasted)).map(str::to_owned)
}

pub(crate) async fn find(visit: &Visit) -> Outcome {
    let Some(pasted) = visit.param("id") else { return Ok(lookup("", None).into()) };
    if pasted.len() > PASTED_BYTES_MAX {
        let message =
            format!("The text has more than {PASTED_BYTES_MAX} bytes. Paste only the error.");
        return Ok(lookup("", Some(Problem::invalid(message))).into());
    }
    match request_id(pasted) {
        Some(id) => Ok(Reply::go(Link::to("/audit/requests").then(&id))),
        None => Ok(lookup(pasted, Some(no_id())).into()),
    }
}

fn no_id() -> Problem {
    Problem::new(
        StatusCode::BAD_REQUEST,
        "This has no request id",
        "A denial ends with its id, as in: (request id 1234abcd-12ab-34cd-56ef-1234567890ab)",
    )
}

fn lookup(pasted: &str, problem: Option<Problem>) -> Page {
    let status = problem.as_ref().map_or(StatusCode::OK, |problem| problem.status);
    let body = html! {
        section.card.narrow {
            @if let Some(problem) = problem { (problem) }
            form.stack method="get" action="/audit/requests" {
                label.field {
                    span { "Request id, or the whole error message" }
                    textarea.mono name="id" rows="5" maxlength=(PASTED_BYTES_MAX) required
                        spellcheck="false" placeholder="AccessDeniedException: User: … (request id …)" {
                        (pasted)
                    }
                }
                div.buttons { button.primary { "Explain" } }
            }
        }
    };
    Page::new(Section::Audit, "Explain a call")
        .parent("Audit", Link::to("/audit"))
        .subtitle("Find out which statement decided a call, and what would change the result.")
        .status(status)
        .body(body)
        .command(Shell::new("explain").arg("REQUEST-ID"))
}

pub(crate) async fn show(visit: &Visit, id: &str) -> Outcome {
    let Some(id) = request_id(id) else { return Ok(lookup(id, Some(no_id())).into()) };
    let reader = Reader::new(visit).await?;
    let request = Request::new(calls::ExplainRequest).with(p::RequestId, &id);
    let call = match reader.call(reader.arn(), request).await {
        Err(problem) if problem.status == StatusCode::NOT_FOUND => {
            let next = "Check the id, and that the call went to this Region.";
            return Ok(lookup(&id, Some(problem.next(next))).into());
        }
        result => result?,
    };
    let question = call.simulation.iter().flatten().next().map(Question::of);
    let now = match &question {
        Some(question) => Some(question.ask(&reader, reader.arn()).await),
        None => None,
    };
    let simulated = now.as_ref().and_then(|now| now.as_ref().ok()).map(simulated);
    let recorded = recorded(&call, simulated.as_deref().unwrap_or_default());
    let (deciding, simulated) = (decisive(&recorded), simulated.as_deref().map(decisive));
    let decision = Decision {
        principal: call.principal.as_deref().unwrap_or_default(),
        resource: deciding_resource(&call, question.as_ref()),
        recorded: Some(&deciding),
        now: simulated.as_deref(),
    };
    let (tone, label, verb) = match call.outcome.as_str() {
        "Success" => (Tone::Good, "Allowed", "succeeded"),
        _ if matches!(unapproved(&call), Some(Unapproved::Pending(_))) => {
            (Tone::Warning, "Needed approval", "needed a second person")
        }
        "AccessDeniedException" => (Tone::Bad, "Denied", "was denied"),
        code => (Tone::Warning, code, "failed"),
    };
    let resources = call.resources.iter().map(String::as_str);
    let (policies, aliases) =
        tokio::join!(decision.cards(visit, &reader), aliases(visit, resources));
    let why = html! {
        @if let Some(state) = unapproved(&call) { (two_person_rule(state)) }
        @if recorded.is_empty() { p { (verbatim(call.message.as_deref().unwrap_or_default())) } }
        (reasons(&recorded, call.remedy.as_str()))
    };
    let body = html! {
        div.explanation {
            div.stack {
                (card("Why", "As recorded at the time", why))
                @if unapproved(&call).is_none() { (policies) }
            }
            div.stack {
                @if let Some((question, now)) = question.as_ref().zip(now.as_ref()) {
                    (same_call_now(question, now, &call))
                }
                (card("The call", "", details(visit, &call, &aliases, account_of(reader.arn()))))
            }
        }
    };
    let page = Page::new(Section::Audit, format!("{} {verb}", call.operation.as_str()))
        .parent("Audit", Link::to("/audit"))
        .badges(badge(tone, label))
        .subtitle(html! {
            @if let Some(arn) = call.principal.as_deref() { "Called by " (verbatim(short_name(arn))) }
            @for arn in call.resources.iter().take(1) { " on " (resource(arn, &aliases)) }
            ", "
            @if let Some(time) = times::parse(Some(call.time.as_str())) { (times::relative(time, RealEnv.wall_now_ms())) }
        })
        .actions(html! { a.button href="/audit/requests" { "Explain another call" } })
        .body(body)
        .command(Shell::new("explain").arg(&id));
    Ok(question
        .iter()
        .fold(page, |page, it| page.command(it.command(&reader, reader.arn())))
        .into())
}

fn unapproved(call: &ExplainedCall) -> Option<Unapproved<'_>> {
    Unapproved::of(match &call.reason {
        Some(name) => (keyward_model::Reason::named(name), call.reason_subject.as_deref()),
        None => stored_texts::reason(&call.outcome, call.message.as_deref()?),
    })
}

fn two_person_rule(state: Unapproved<'_>) -> Html {
    let content = html! {
        strong { "The two-person rule stopped this call. " }
        @match state {
            Unapproved::Pending(id) => {
                "Nobody had approved it yet. "
                a href=(Link::to("/approvals").then(id)) { "Show the request" }
            },
            Unapproved::Denied => "The second person had denied it.",
        }
    };
    notice(Tone::Warning, content)
}

/// The findings of a call that was allowed on two keys do not say which key's policy they mean.
fn deciding_resource<'a>(
    call: &'a ExplainedCall,
    question: Option<&Question<'a>>,
) -> Option<&'a str> {
    let asked = question.and_then(|question| question.key.or(question.resource));
    match call.resources.as_slice() {
        [one] => asked.filter(|it| !it.contains(":alias/")).or(Some(one)),
        _ => asked.filter(|_| call.outcome == "AccessDeniedException"),
    }
}

/// Shows findings, and the change that would alter the result.
pub(crate) fn reasons(findings: &[Finding<'_>], remedy: &str) -> Html {
    // A remedy that names a statement has the text of its Sid, in which a backtick is no markup.
    let has_backtick =
        findings.iter().any(|it| it.text.contains('`') && !it.ground.label.is_empty());
    let remedy = if has_backtick { verbatim(remedy) } else { prose(remedy) };
    html! {
        @if !findings.is_empty() {
            ul.grounds { @for finding in findings { li { (verbatim(finding.text)) } } }
        }
        div.remedy { h3 { "What would change it" } p { (remedy) } }
    }
}

/// An alias for the ARN of each key.
pub(crate) type Aliases = BTreeMap<String, String>;

pub(crate) async fn aliases<'a>(visit: &Visit, arns: impl IntoIterator<Item = &'a str>) -> Aliases {
    let keys =
        arns.into_iter().filter(|arn| arn.starts_with("arn:aws:kms:") && arn.contains(":key/"));
    aliases_of(visit, keys.collect()).await
}

pub(crate) fn resource(arn: &str, aliases: &Aliases) -> Html {
    match arn.split(':').nth(2).zip(short_name(arn).split('/').next()) {
        Some(("kms", "key")) => key_name(arn, aliases.get(arn).map(String::as_str)),
        Some(("iam", "user" | "role")) => principal(arn, account_of(arn)),
        _ => verbatim(arn),
    }
}

fn same_call_now(
    question: &Question<'_>,
    now: &Result<Simulated, Problem>,
    call: &ExplainedCall,
) -> Html {
    let verdict = now.as_ref().map_err(Problem::clone).map(|now| {
        let (is_allowed, findings) = (now.allowed, simulated(now));
        let was_denied = call.outcome == "AccessDeniedException";
        let (tone, heading) = match (is_allowed, was_denied) {
            (true, _) if findings.iter().any(|it| it.ground.part == Part::NeedsApproval) => {
                (Tone::Warning, "It needs a second person")
            }
            (true, true) => (Tone::Good, "A simulation allows it now"),
            (true, false) => (Tone::Good, "The policies still allow it"),
            (false, true) => (Tone::Bad, "It would still be denied"),
            (false, false) => (Tone::Bad, "A simulation refuses it now"),
        };
        let is_news =
            is_allowed == was_denied || (!is_allowed && findings != recorded(call, &findings));
        html! {
            div.verdict.(tone.class()) { h3 { (heading) } }
            @if is_news {
                ul.grounds { @for finding in findings { li { (verbatim(finding.text)) } } }
            }
            p.muted.small {
                "This simulates " (question.action) " with the context below. A session's own "
                "policies and tags, and the call's other parameters, are not simulated."
            }
            div.buttons { a.button href=(question.link()) { "Open in the simulator" } }
        }
    });
    card("The same call now", "", or_why(verdict))
}

fn details(
    visit: &Visit,
    call: &ExplainedCall,
    aliases: &Aliases,
    own_account: Option<&str>,
) -> Html {
    let resources = Some(call.resources.as_slice()).filter(|all| !all.is_empty());
    let context =
        call.simulation.iter().flatten().map(|it| &it.context).find(|all| !all.is_empty());
    let rows = [
        ("Caller", call.principal.as_deref().map(|arn| principal(arn, own_account))),
        ("Issuer", call.issuer.as_deref().map(verbatim)),
        ("Subject", call.subject.as_deref().map(verbatim)),
        ("Operation", Some(verbatim(&call.operation))),
        ("Resource", resources.map(|all| html! { @for arn in all { div { (resource(arn, aliases)) } } })),
        ("Time", times::parse(Some(call.time.as_str())).map(times::exact)),
        ("Request id", Some(verbatim(&call.request_id)).map(|id| html! { span.mono { (id) } })),
        ("Context", context.map(|all| html! {
            @for (name, value) in all { div.small { span.muted { (verbatim(name)) " =" } " " (verbatim(value)) } }
        })),
        ("Error", call.message.as_deref().map(verbatim).map(|message| html! { div.muted.small { (message) } })),
    ];
    html! {
        (facts(rows.into_iter().filter_map(|(name, value)| Some((name, value?)))))
        @if let Some(arn) = call.principal.as_deref().filter(|_| visit.operator().is_ok()) {
            p { a href=(Link::to("/audit").with("principal", arn)) { "More calls of this caller" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_key_is_not_taken_for_that_of_the_request() {
        let (key, id) =
            ("11111111-2222-4333-8444-555555555555", "1234abcd-12ab-34cd-56ef-1234567890ab");
        for pasted in [
            id.to_uppercase(),
            format!("not authorized on key/{key} (request id {id})"),
            format!("RequestID: {id}, api error: key/{key} is disabled"),
            format!("{{\"RequestId\": \"{id}\"}}"),
        ] {
            assert_eq!(request_id(&pasted).as_deref(), Some(id), "{pasted}");
        }
        assert_eq!(request_id(&format!("key/{key} is disabled")), None);
    }
}
