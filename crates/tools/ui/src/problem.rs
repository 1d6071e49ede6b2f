//! Why a page, or a part of it, cannot be shown: what happened, and what to do.

use std::fmt::Display;

use http::StatusCode;
use keyward_client::DetailedError;
use keyward_model::Reason;
use keyward_terminal::Failure;
use maud::{Html, Output, ToHtml, html};

use crate::html::{Link, Page, Section, Tone, prose, times};
use crate::visit::Visit;

#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub status: StatusCode,
    title: &'static str,
    details: Box<Details>,
}

#[derive(Clone, Debug, Default)]
struct Details {
    message: String,
    next: Option<String>,
    /// The name of the Region's error.
    code: Option<String>,
    link: Option<(&'static str, Link)>,
    reason: Reason,
    subject: Option<String>,
}

/// Why the two-person rule has refused a call.
#[derive(Clone, Copy)]
pub(crate) enum Unapproved<'a> {
    /// The request with this id is waiting for approval.
    Pending(&'a str),
    Denied,
}

impl<'a> Unapproved<'a> {
    pub fn of((reason, id): (Reason, Option<&'a str>)) -> Option<Self> {
        match reason {
            Reason::ApprovalPending => id.map(Self::Pending),
            Reason::ApprovalDenied => Some(Self::Denied),
            _ => None,
        }
    }
}

fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).collect()
}

impl Problem {
    pub fn new(status: StatusCode, title: &'static str, message: impl Into<String>) -> Self {
        let details = Box::new(Details { message: message.into(), ..Details::default() });
        Self { status, title, details }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "The request is not valid", message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", message)
    }

    /// The caller lacks a permission, and the console has not tried the call.
    pub fn not_allowed(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "You may not do this", reason)
    }

    pub fn needs_operator() -> Self {
        let message =
            "Only operators may read this, and the console has no operator's certificate.";
        Self::new(StatusCode::FORBIDDEN, "This is for operators", message)
            .next("Start it with one: `keyward ui --operator-cert FILE --operator-key FILE`")
    }

    pub fn needs_user() -> Self {
        let message =
            "Operators cannot use or manage keys, and the console has no other certificate.";
        Self::new(StatusCode::FORBIDDEN, "This is for key administrators", message)
            .next("Start it with one: `keyward ui --cert FILE --key FILE`")
    }

    fn needs_approval(id: &str) -> Self {
        let message = format!("This step has not taken effect. Its approval id is {id}.");
        let mut problem =
            Self::new(StatusCode::FORBIDDEN, "A second person must approve this", message);
        problem.details.reason = Reason::ApprovalPending;
        problem
            .next("Give the id to an approver. Once the request is approved, repeat this step.")
            .link("Show the request", Link::to("/approvals").then(id))
    }

    pub fn expired(arn: Option<&str>, ended_ms: i64) -> Self {
        let arn = arn.unwrap_or("ARN");
        let message = format!("The certificate of {arn} expired on {}.", times::text(ended_ms));
        Self::new(StatusCode::FORBIDDEN, "Your certificate has expired", message).next(format!(
            "Ask an operator to run `keyward principal renew {arn}`, replace your files, and reload \
             this page. If no operator has a valid certificate, run `keyward cluster \
             recover-operator` on the host of a node."
        ))
    }

    pub fn unusable_credential(failure: &Failure) -> Self {
        let message = failure.message();
        Self::new(StatusCode::FORBIDDEN, "Your credentials cannot be used", message)
            .next(failure.hint().unwrap_or("Correct the files, and reload this page."))
    }

    pub fn unreadable(error: impl Display) -> Self {
        Self::new(
            StatusCode::BAD_GATEWAY,
            "The Region's response cannot be read",
            error.to_string(),
        )
        .next("Use a console of the same version as the nodes: `keyward cluster status`")
    }

    /// Sets what to do. Text between backticks is shown as a command.
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.details.next = Some(sentence(&next.into()));
        self
    }

    pub fn link(mut self, label: &'static str, to: Link) -> Self {
        self.details.link = Some((label, to));
        self
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub fn title(&self) -> &'static str {
        self.title
    }

    pub fn message(&self) -> &str {
        &self.details.message
    }

    pub fn reason(&self) -> Reason {
        self.details.reason
    }

    pub fn subject(&self) -> Option<&str> {
        self.details.subject.as_deref()
    }

    /// Returns the name of the Region's error, such as `NotFoundException`.
    pub fn code(&self) -> Option<&str> {
        self.details.code.as_deref()
    }

    /// Returns the whole page for this problem.
    pub fn page(&self, visit: &Visit) -> Page {
        let body = html! { section.card.problem role="alert" { (self.explanation()) } };
        Page::new(Section::of_path(&visit.path), self.title).status(self.status).body(body)
    }

    pub fn explanation(&self) -> Html {
        let Details { message, next, code, link, .. } = &*self.details;
        html! {
            p.message { (message) @if let Some(code) = code { " " span.muted { "(" (code) ")" } } }
            @if let Some(next) = next { p { strong { "What to do: " } (prose(next)) } }
            @if let Some((label, to)) = link { p { a href=(to) { (label) } } }
        }
    }
}

/// Shows the problem within a page, in place of what is missing.
impl ToHtml for Problem {
    fn append_html_to(&self, output: &mut Output) {
        let tone = match self.status {
            _ if self.reason() == Reason::ApprovalPending => Tone::Warning,
            StatusCode::FORBIDDEN if self.code().is_none() => Tone::Neutral,
            _ => Tone::Bad,
        };
        output.push(html! {
            div.notice.(tone.class()) role=[(tone != Tone::Neutral).then_some("alert")] {
                p { strong { (self.title) } }
                (self.explanation())
            }
        });
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Self::unreadable(failure.message())
    }
}

impl From<DetailedError> for Problem {
    fn from(error: DetailedError) -> Self {
        use StatusCode as S;
        if error.is_unreadable() {
            return Self::unreadable("it has another form");
        }
        let is_of_old_node = error.reason() == Reason::UnknownMethod
            || error.code.as_deref() == Some("UnknownOperationException");
        let (status, title) = match error.code.as_deref() {
            _ if error.outcome_unknown => (S::GATEWAY_TIMEOUT, "The outcome is unknown"),
            _ if is_of_old_node => (S::NOT_IMPLEMENTED, "The node is too old for this page"),
            None if error.concerns_certificate() => {
                (S::FORBIDDEN, "A certificate was not accepted")
            }
            None => (S::BAD_GATEWAY, "The Region does not respond"),
            Some("AccessDeniedException" | "AccessDenied") => (S::FORBIDDEN, "The call was denied"),
            Some("UnrecognizedClientException" | "ExpiredTokenException") => {
                (S::FORBIDDEN, "The Region does not accept your credentials")
            }
            Some("NotFoundException" | "NoSuchEntity" | "NoSuchEntityException") => {
                (S::NOT_FOUND, "Not found")
            }
            Some("ThrottlingException" | "Throttling") => (S::TOO_MANY_REQUESTS, "Too many calls"),
            Some(_) if error.retryable => {
                (S::SERVICE_UNAVAILABLE, "The Region cannot serve the call")
            }
            Some(_) => (S::BAD_REQUEST, "The Region rejected the call"),
        };
        let mut problem = Self::new(status, title, error.message.clone());
        problem.details.code.clone_from(&error.code);
        (problem.details.reason, problem.details.subject) =
            (error.reason(), error.subject().map(str::to_owned));
        if is_of_old_node {
            return problem.next("Upgrade all nodes to the version of this console.");
        }
        match Unapproved::of((error.reason(), error.subject())) {
            Some(Unapproved::Pending(id)) => return Self::needs_approval(id),
            Some(Unapproved::Denied) => {
                return Self { title: "The second person has denied this", ..problem }
                    .next("To ask again, repeat this step.");
            }
            None => {}
        }
        if let Some(id) = error.subject().filter(|_| error.reason() == Reason::Denied) {
            let explanation = Link::to("/audit/requests").then(id);
            problem = problem.link("Explain this denial", explanation);
        }
        match Failure::from(error).hint() {
            Some(next) => problem.next(next),
            None if status == S::TOO_MANY_REQUESTS => problem.next("Wait a moment, and try again."),
            None => problem,
        }
    }
}
