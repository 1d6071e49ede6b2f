//! The policies that have decided a call, with their statements marked.
//!
//! Only the present version of a policy can be read. So a mark claims a decision only if a
//! simulation has made it just now. A statement that only an audit record names is marked as one
//! that may have been edited.

use futures_util::future::join_all;
use http::StatusCode;
use keyward_model::ground::{Ground, Part};
use keyward_proto::v1::GetKeyPolicyRequest;
use maud::{Html, html};
use tokio::sync::OnceCell;

use super::findings::{Located, Reference, Source, spread};
use crate::actor::May;
use crate::html::{Link, Shell, Tone, account_of, card, notice, or_why, principal, verbatim};
use crate::pages::identities::iam::{Entity, Holder, Reader, is_built_in};
use crate::pages::key::listing::{Mark, excerpt, listing, statement_lines};
use crate::problem::Problem;
use crate::visit::Visit;

/// A policy with more lines is shown as an excerpt first.
const LINES_MAX: usize = 48;

/// A call, and what was found about it.
pub(crate) struct Decision<'a> {
    pub principal: &'a str,
    /// The ARN of the key or the role whose policy the findings speak of.
    pub resource: Option<&'a str>,
    /// The findings of the audit record.
    pub recorded: Option<&'a [Ground]>,
    /// The findings of a simulation.
    pub now: Option<&'a [Ground]>,
}

/// A policy as it is now.
struct Document {
    text: String,
    /// Instructions for changing the policy.
    change: Html,
}

fn references<'a>(findings: Option<&'a [Ground]>) -> impl Iterator<Item = Reference<'a>> {
    findings.into_iter().flatten().filter_map(Reference::of)
}

fn has(findings: Option<&[Ground]>, part: Part) -> bool {
    findings.into_iter().flatten().any(|finding| finding.part == part)
}

fn with_command(command: Shell) -> Html {
    html! { div.stack.tight { span.muted.small { "To change it:" } (command) } }
}

impl<'a> Decision<'a> {
    fn resource_policy(&self) -> Option<Source<'a>> {
        match self.resource? {
            key if key.starts_with("arn:aws:kms:") && key.contains(":key/") => Some(Source::Key),
            role => {
                Holder::of(role).filter(|it| it.kind == "Role").map(|it| Source::Trust(it.name))
            }
        }
    }

    /// Returns the policies in the order of the findings, which begin with what has decided.
    fn sources(&self) -> Vec<Source<'a>> {
        let mut sources = Vec::new();
        for finding in self.recorded.into_iter().chain(self.now).flatten() {
            let source = match finding.part == Part::NoResourceAllow {
                true => self.resource_policy(),
                false => Reference::of(finding).map(|reference| reference.source),
            };
            let is_readable = |source: &Source<'_>| match source {
                Source::Key | Source::Trust(_) => self.resource_policy() == Some(*source),
                Source::Inline(..) | Source::Managed(_) => true,
            };
            sources.extend(source.filter(|it| is_readable(it) && !sources.contains(it)));
        }
        sources
    }

    /// Returns a card for each policy.
    pub async fn cards(&self, visit: &Visit, reader: &Reader<'_>) -> Html {
        let entity = &OnceCell::new();
        let cards = self.sources().into_iter().map(|source| async move {
            let document = self.read(visit, reader, entity, source).await;
            let heading = match source {
                Source::Key => "Key policy".to_owned(),
                Source::Trust(role) => format!("Trust policy of role/{role}"),
                Source::Inline(name, of) => format!("Inline policy {name} of {}", of.short_name()),
                Source::Managed(name) => format!("Policy {name}"),
            };
            let content = or_why(document.map(|document| self.marked(source, &document)));
            card(&heading, if self.recorded.is_some() { "As it is now" } else { "" }, content)
        });
        let mut cards = join_all(cards).await;
        let first = self.now.or(self.recorded).and_then(<[_]>::first);
        let has_decided = first.is_some_and(|first| first.part == Part::NoIdentityAllow);
        cards
            .insert(if has_decided { 0 } else { cards.len() }, self.missing_identity_allow(reader));
        html! { @for card in cards { (card) } }
    }

    fn missing_identity_allow(&self, reader: &Reader<'_>) -> Html {
        let is_missing = has(self.now.or(self.recorded), Part::NoIdentityAllow);
        let Some(holder) = Holder::of(self.principal).filter(|_| is_missing) else {
            return html! {};
        };
        let command = Shell::new("policy put").arg("NAME").arg(holder.short_name()).arg("FILE");
        let content = html! {
            (notice(Tone::Bad, html! {
                "No statement in the policies of " (principal(self.principal, account_of(reader.arn())))
                @if self.now.is_some() { " allows this call." } @else { " allowed this call at that time." }
            }))
            div.stack.tight {
                span.muted.small { "To add a policy:" }
                (reader.command(self.principal, command))
            }
        };
        card("Policies of the caller", "", content)
    }

    async fn read(
        &self,
        visit: &Visit,
        reader: &Reader<'_>,
        entity: &OnceCell<Result<Entity, Problem>>,
        source: Source<'_>,
    ) -> Result<Document, Problem> {
        let (caller, resource) = (self.principal, self.resource.unwrap_or_default());
        let (text, change) = match source {
            Source::Key => {
                let statement = references(self.now).find(|it| it.source == source);
                return key_policy(visit, resource, statement.map(|it| it.number)).await;
            }
            Source::Trust(role) => {
                let command = Shell::new("role set-trust").arg(role).arg("FILE");
                (
                    reader.trust(resource, role).await?,
                    with_command(reader.command(resource, command)),
                )
            }
            Source::Inline(name, holder) => {
                let command =
                    Shell::new("policy put").arg(name).arg(holder.short_name()).arg("FILE");
                let change = with_command(reader.command(caller, command));
                (reader.inline(caller, holder, name).await?, change)
            }
            Source::Managed(name) => {
                let entity = entity.get_or_init(|| reader.entity(caller)).await;
                let arn = managed_arn(entity.as_ref().map_err(Problem::clone)?, name)?;
                let change = match is_built_in(arn) {
                    true => html! { p.muted.small {
                        "This policy is built in. It can be detached from "
                        a href=(Link::identity(caller)) { "the caller" } ", but not changed."
                    } },
                    false => with_command(
                        reader.command(arn, Shell::new("policy update").arg(arn).arg("FILE")),
                    ),
                };
                (reader.managed(arn).await?, change)
            }
        };
        Ok(Document { text, change })
    }

    fn marked(&self, source: Source<'_>, document: &Document) -> Html {
        let of_source = |findings| references(findings).filter(|it| it.source == source);
        let locate = |reference: Reference<'a>| reference.locate(&document.text);
        let now: Vec<_> = of_source(self.now).filter_map(locate).collect();

        let (certain, doubtful): (Vec<_>, Vec<_>) =
            of_source(self.recorded).partition(|it| !it.is_ambiguous());
        let recorded: Vec<_> = certain.iter().copied().filter_map(locate).collect();
        let is_same = |a: &Located<'_>, b: &Located<'_>| (a.number, a.part) == (b.number, b.part);

        let spread = spread(&document.text);
        let shown = spread.as_deref().unwrap_or(&document.text);
        let lines = statement_lines(shown);
        let mark = |it: &Located<'_>, tone, note| {
            Some(Mark::new(lines.get(it.number - 1)?.clone(), tone, note))
        };
        let closest = now.iter().find(|it| it.part == Part::Misses);
        let mut marks = Vec::new();
        for it in &now {
            let (tone, says) = match it.part {
                Part::Allows if it.is_for_account => {
                    (Tone::Neutral, "leaves this call to the caller's IAM policies")
                }
                Part::Allows => (Tone::Good, "allows this call"),
                Part::Denies => (Tone::Bad, "denies this call"),
                Part::Misses if closest == Some(it) => (Tone::Warning, "comes closest, but "),
                _ => (Tone::Neutral, "does not apply: "),
            };
            marks.extend(mark(it, tone, html! {
                "Statement " (it.number) " " (says)
                @match it.part {
                    Part::Misses => (verbatim(it.reason)),
                    _ if self.recorded.is_none() => ".",
                    _ if recorded.iter().any(|other| is_same(it, other)) => " now. The record has the same number, Sid and line.",
                    _ => " now. The record does not name it.",
                }
            }));
        }
        for it in recorded.iter().filter(|it| now.iter().all(|other| other.number != it.number)) {
            marks.extend(mark(it, Tone::Info, html! {
                "Statement " (it.number) " has the number, the Sid and the line of the one that "
                @match it.part {
                    Part::Allows => "allowed the call",
                    Part::Denies => "denied the call",
                    _ => "almost applied",
                }
                ". It may have been edited since."
            }));
        }
        let is_of_resource = self.resource_policy() == Some(source);
        html! {
            @if recorded.len() < certain.len() {
                (notice(Tone::Warning, "This is not the policy that decided the call: it no longer has the statement that the record names, or not at that place."))
            } @else if !doubtful.is_empty() {
                (notice(Tone::Warning, "The policy may have changed since the call, and the statement that the record names cannot be told for sure."))
            }
            @if is_of_resource && has(self.now, Part::NoResourceAllow) {
                (notice(Tone::Bad, "No statement of this policy allows the call."))
            } @else if is_of_resource && has(self.recorded, Part::NoResourceAllow) {
                (notice(Tone::Info, "At the time of the call, no statement allowed it. The policy may have changed since."))
            }
            @if shown.lines().count() <= LINES_MAX {
                (listing(shown, &marks))
            } @else {
                @if !marks.is_empty() { (excerpt(shown, &marks)) }
                details { summary { "Show the whole policy" } (listing(shown, &[])) }
            }
            @if spread.is_some() { p.muted.small { "Lines were added for reading. Findings count those of the stored text." } }
            (document.change)
        }
    }
}

/// Findings name a managed policy without its ARN. A built-in policy can have the same name.
fn managed_arn<'a>(entity: &'a Entity, name: &str) -> Result<&'a str, Problem> {
    if let Some(problem) = &entity.incomplete {
        return Err(problem.clone());
    }
    let named = entity.policies.iter().filter(|held| held.name == name);
    let mut arns = named.filter_map(|held| held.arn.as_deref());
    match arns.next() {
        Some(arn) if let Some(other) = arns.find(|other| *other != arn) => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "Two policies have this name",
            format!(
                "The caller has both {arn} and {other}. The findings do not say which one they mean."
            ),
        )),
        Some(arn) => Ok(arn),
        None => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "The caller does not have this policy now",
            "It was detached since the call, or it limited only that session.",
        )),
    }
}

/// Loads a key's policy. Its link to the editor leads to `statement`.
async fn key_policy(
    visit: &Visit,
    arn: &str,
    statement: Option<usize>,
) -> Result<Document, Problem> {
    let user = visit.user()?;
    let permissions =
        user.permissions(Some(arn), &["kms:GetKeyPolicy", "kms:PutKeyPolicy"]).await?;
    if let May::No(reason) = permissions.of("kms:GetKeyPolicy") {
        return Err(Problem::not_allowed(reason));
    }
    let request = GetKeyPolicyRequest { key_id: arn.to_owned(), policy_name: None };
    let text = user.rpc(request).await?.policy;
    let change = html! {
        div.line {
            @match permissions.of("kms:PutKeyPolicy") {
                May::No(reason) => {
                    button disabled { "Edit the key policy" } span.muted.small { (verbatim(&reason)) }
                },
                _ => a.button href=(Link::key(arn).then("policy").optional("statement", statement)) { "Edit the key policy" },
            }
        }
    };
    Ok(Document { text, change })
}
