//! The editor of a key policy. A text is first reviewed, and only that text can then be saved.

mod diff;
mod document;
mod findings;
mod form;
mod impact;

pub(crate) use form::changed_lines;

use http::StatusCode;
use keyward_proto::v1;
use maud::{Html, ToHtml, html};

use self::document::{digest, editable, with_plain_breaks};
use self::findings::{Finding, Findings};
use self::form::{BYPASS, Draft, Form, OPENED, POLICY, REVIEWED, Review, SAVE};
use self::impact::Impact;
pub(crate) use self::impact::assumers;
use super::listing::{Mark, listing, statement_lines};
use super::{Key, Tab};
use crate::actor::May;
use crate::html::{AFTER, Page, Shell, Tone, card, notice};
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const GET: &str = "kms:GetKeyPolicy";
const PUT: &str = "kms:PutKeyPolicy";
const LINT: &str = "keyward:LintPolicies";
const PREVIEW: &str = "keyward:PreviewKeyPolicy";

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = Key::load(visit, name).await?;
    let page =
        key.page(visit, Tab::Policy).command(Shell::new("key policy show").arg(&key.reference));
    let (stored, (may_lint, _)) = tokio::join!(read(visit, &key), may_analyze(visit, &key));
    let may = key.may(PUT);
    let stored = match stored {
        Ok(Err(why)) if !may.is_allowed() => return Ok(page.body(why.to_html()).into()),
        Err(problem) => return Ok(page.status(problem.status).body(problem.to_html()).into()),
        Ok(stored) => stored,
    };
    let text = stored.as_deref().map(editable).unwrap_or_default();
    let findings = match stored {
        Ok(_) => Findings::of(&text, visit.analyst()?, may_lint).await,
        Err(_) => Findings::default(),
    };
    let marks: Vec<_> = asked_for(visit, &text).into_iter().chain(findings.marks()).collect();
    if let May::No(reason) = may {
        return Ok(page.body(read_only(&text, &marks, &reason)).into());
    }
    let opened = digest(&[stored.as_deref().unwrap_or_default()]);
    let draft = Draft { text: &text, opened: &opened, stored: stored.as_deref() };
    let form = Form { visit, key: &key, draft, findings: &findings, marks: &marks, review: None };
    Ok(with_commands(page, &key).body(form.render()).into())
}

/// Marks the statement that the address names.
fn asked_for(visit: &Visit, text: &str) -> Option<Mark> {
    let number: usize = visit.param("statement")?.parse().ok()?;
    let lines = statement_lines(text).into_iter().nth(number.checked_sub(1)?)?;
    Some(Mark::new(lines, Tone::Info, format!("Statement {number}")))
}

fn read_only(text: &str, marks: &[Mark], reason: &str) -> Html {
    let why = html! { strong { "You cannot change this policy. " } (reason) };
    card("Key policy", "", html! { (notice(Tone::Neutral, why)) (listing(text, marks)) })
}

fn with_commands(page: Page, key: &Key) -> Page {
    page.command(Shell::new("policy lint --type key --file policy.json"))
        .command(preview_command(key))
        .command(Shell::new("key policy put").arg(&key.reference).arg("policy.json"))
}

/// Returns the stored policy, or why the user may not read it. Fails if the call does.
async fn read(visit: &Visit, key: &Key) -> Result<Result<String, Problem>, Problem> {
    let user = match key.user_for(visit, GET) {
        Ok(user) => user,
        Err(why) if why.status == StatusCode::FORBIDDEN => return Ok(Err(why)),
        Err(problem) => return Err(problem),
    };
    let request = v1::GetKeyPolicyRequest { key_id: key.arn.clone(), policy_name: None };
    Ok(Ok(user.rpc(request).await?.policy))
}

/// Returns whether the analyst may lint, and whether it may preview.
async fn may_analyze(visit: &Visit, key: &Key) -> (May, May) {
    let ask = async |key, action| {
        let permissions = async { visit.analyst()?.permissions(key, &[action]).await }.await;
        permissions.map_or_else(|why| May::No(why.message().to_owned()), |all| all.of(action))
    };
    // Linting a document involves no key, so that permission is checked without one.
    tokio::join!(ask(None, LINT), ask(Some(&key.arn), PREVIEW))
}

/// Shows an approver what the author saw: the warnings about a policy, and the lines that it changes.
pub(crate) async fn changes(
    visit: &Visit,
    key_arn: &str,
    present: Option<&str>,
    policy: &str,
) -> Result<Html, Problem> {
    let stored = match present {
        Some(present) => Ok(present.to_owned()),
        None => async { read(visit, &Key::load(visit, key_arn).await?).await? }.await,
    };
    // The Region lets an approver ask about exactly this text.
    let findings = Findings::of(policy, visit.analyst()?, May::Yes).await;
    Ok(html! {
        @for finding in &findings.all { (notice(finding.tone(), finding.text())) }
        @if let Some(why) = &findings.unchecked {
            (notice(Tone::Warning, html! { "Warnings about principals are missing. " (why) }))
        }
        @match stored {
            Ok(stored) => (changed_lines(&stored, policy)),
            Err(why) => (notice(Tone::Neutral, html! { "The changed lines need the present policy. " (why.message()) })),
        }
    })
}

/// Shows who would gain and who would lose access if the key had this policy.
pub(crate) async fn effects(visit: &Visit, key_arn: &str, policy: &str) -> Result<Html, Problem> {
    let (key, analyst) = (Key::load(visit, key_arn).await?, visit.analyst()?);
    let impact = Impact::of(visit, analyst, &key, policy, None).await?;
    Ok(html! {
        @if impact.locks_out_everybody() {
            (notice(Tone::Bad, "Nobody could change this policy again, except through break-glass."))
        }
        (impact.render(visit, &key, |_| preview_command(&key).to_html()))
    })
}

fn preview_command(key: &Key) -> Shell {
    Shell::new("policy preview").arg(&key.reference).arg("policy.json")
}

pub(crate) async fn submit(visit: &Visit, name: &str) -> Outcome {
    let text = with_plain_breaks(visit.field(POLICY).trim_start_matches('\u{feff}'));
    let outcome = async { review_or_save(visit, &Key::load(visit, name).await?, &text).await };
    Ok(outcome.await.unwrap_or_else(|problem| form::after_failure(visit, &text, &problem).into()))
}

async fn review_or_save(visit: &Visit, key: &Key, text: &str) -> Outcome {
    let user = key.user_for(visit, PUT)?;
    let stored = read(visit, key).await?;
    let draft = Draft { text, opened: visit.field(OPENED), stored: stored.as_deref() };
    let wants_to_save = !visit.field(SAVE).is_empty();
    let is_reviewed = visit.field(REVIEWED) == draft.fingerprint();
    let mut failure = None;
    if wants_to_save && is_reviewed {
        let request = v1::PutKeyPolicyRequest {
            key_id: key.arn.clone(),
            policy_name: None,
            policy: text.to_owned(),
            bypass_policy_lockout_safety_check: !visit.field(BYPASS).is_empty(),
        };
        match user.rpc(request).await {
            Ok(_) => return Ok(Reply::done(key.tab(Tab::Policy), "The key policy was saved.")),
            Err(problem) => failure = Some(problem),
        }
    }

    let (analyst, (may_lint, may_preview)) = (visit.analyst()?, may_analyze(visit, key).await);
    let mut findings = Findings::of(text, analyst, may_lint).await;
    let after = Some(visit.field(AFTER)).filter(|after| is_reviewed && !after.is_empty());
    let impact = match may_preview {
        _ if findings.has_error() || draft.is_unchanged() => None,
        May::No(reason) => Some(Err(Problem::not_allowed(reason))),
        May::Yes | May::WithApproval => Some(Impact::of(visit, analyst, key, text, after).await),
    };
    // Only the Region knows some errors, such as a principal that does not exist.
    let of_preview = impact.as_ref().and_then(|impact| impact.as_ref().err());
    let error = failure.iter().chain(of_preview).filter_map(Finding::of_problem);
    let error = error.into_iter().find(|error| error.lines.is_some() && !findings.has_error());
    findings.all.splice(..0, error);

    let is_outdated = wants_to_save && !is_reviewed;
    let status = match &failure {
        Some(problem) => problem.status,
        None if is_outdated => StatusCode::CONFLICT,
        None => StatusCode::OK,
    };
    let failure = failure.filter(|_| !findings.has_error());
    let review = Some(Review { impact, failure, is_outdated, user: user.arn() });
    let form = Form { visit, key, draft, findings: &findings, marks: &findings.marks(), review };
    Ok(with_commands(key.page(visit, Tab::Policy), key).status(status).body(form.render()).into())
}
