//! The simulator: may this principal do that?

pub(crate) mod question;

use keyward_api::Operation;
use keyward_api::actions::ACTIONS;
use keyward_api::responses::Simulated;
use keyward_model::Reason;
use maud::{Html, html};

use self::question::{Question, read_context};
use super::explanation::findings::{decisive, simulated};
use super::explanation::policies::Decision;
use super::explanation::{Aliases, aliases, reasons, resource};
use super::identities::iam::Reader;
use crate::html::{Link, Page, Section, Shell, Tone, account_of, card, empty, input};
use crate::html::{principal, verbatim};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let reader = Reader::new(visit).await?;
    reader.require("keyward:SimulateRequest")?;
    let page = Page::new(Section::Simulator, "Simulator")
        .subtitle("May this principal do that? The real policies decide, and nothing is called.");
    let example = Shell::new("policy simulate").arg("PRINCIPAL").arg("ACTION");
    let layout = |result: Html| html! { div.simulator { (form(visit)) div.stack { (result) } } };
    let Some((principal, action)) = visit.param("principal").zip(visit.param("action")) else {
        let help =
            "Name a principal and an action. You get the verdict, and the statement that decides.";
        let body = layout(html! { section.card { (empty("Ask before you call", help)) } });
        return Ok(page.body(body).command(example).into());
    };
    let failed = |page: Page, problem: Problem| {
        Ok(page.status(problem.status).body(layout(html! { (problem) })).into())
    };
    let context = match read_context(visit.param("context").unwrap_or_default()) {
        Ok(context) => context,
        Err(problem) => return failed(page, problem),
    };
    let (key, resource) = (visit.param("key"), visit.param("resource"));
    let question = Question { principal, action, key, resource, context };
    let own = visit.user().map_or(reader.arn(), |user| user.arn());
    let page = page.command(question.command(&reader, own));
    let answer = match question.ask(&reader, own).await {
        Ok(answer) => answer,
        Err(problem) => return failed(page, in_words_of_form(problem)),
    };
    let findings = simulated(&answer);
    let deciding = decisive(&findings);
    let decision = Decision {
        principal: answer.principal.as_str(),
        resource: Some(answer.resource.as_str()),
        recorded: None,
        now: Some(&deciding),
    };
    let (policies, aliases) =
        tokio::join!(decision.cards(visit, &reader), aliases(visit, decision.resource));
    let result = html! {
        section.card {
            (verdict(&answer, &aliases, own))
            (reasons(&findings, answer.remedy.as_str()))
        }
        (policies)
    };
    Ok(page.body(layout(result)).into())
}

/// Rewords an error for the form, because the Region's messages name command-line options.
fn in_words_of_form(problem: Problem) -> Problem {
    match problem.reason() {
        Reason::NeedsKey => {
            Problem::invalid("This action needs a key. Enter its alias, id or ARN.")
        }
        Reason::NeedsToken => Problem::invalid(
            "Only a token can make this call. Name its role as the principal, and add its subject \
             to the context, as in issuer.example:sub=SUBJECT.",
        ),
        _ => problem,
    }
}

fn verdict(answer: &Simulated, aliases: &Aliases, own: &str) -> Html {
    let is_allowed = answer.allowed;
    let tone = if is_allowed { Tone::Good } else { Tone::Bad };
    html! {
        div.verdict.(tone.class()) role="status" {
            h2 { @if is_allowed { "Allowed" } @else { "Denied" } }
            p {
                (principal(&answer.principal, account_of(own)))
                @if is_allowed { " may call " } @else { " cannot call " }
                strong { (verbatim(&answer.action)) }
                @if answer.resource != "*" { " on " (resource(answer.resource.as_str(), aliases)) }
                "."
            }
        }
    }
}

fn form(visit: &Visit) -> Html {
    let of_kms = Operation::ALL.iter().flat_map(|operation| operation.actions());
    let required = |label: &str, name: &str, example: &str, list: Option<&str>| {
        html! {
            label.field {
                span { (label) }
                input type="text" name=(name) value=[visit.param(name)] placeholder=(example)
                    list=[list] required autocomplete="off" spellcheck="false";
            }
        }
    };
    let fields = html! {
        form.stack method="get" action=(Link::to("/simulator")) {
            (required("Principal", "principal", "user/ada, role/ci, or an ARN", None))
            (required("Action", "action", "kms:Decrypt", Some("actions")))
            datalist #actions {
                @for action in of_kms.chain(ACTIONS.iter().map(|action| action.permission)) {
                    option value=(action) {}
                }
            }
            (input("Key", "key", visit.param("key"), "alias/orders, an id, or an ARN"))
            (input("Or another resource", "resource", visit.param("resource"), "The ARN of a role, user or alias"))
            div.field {
                span { label for="context" { "Context" } }
                textarea.mono #context name="context" rows="4" spellcheck="false"
                    aria-describedby="context-help" placeholder="kms:EncryptionContext:team=shop" {
                    (visit.param("context").unwrap_or_default())
                }
                small #context-help { "Condition keys, one NAME=VALUE in each line." }
            }
            div.buttons { button.primary { "Simulate" } a.button.quiet href="/simulator" { "Clear" } }
        }
    };
    card("The call", "", fields)
}
