//! The access review of an account, as a file.

use http::StatusCode;
use keyward_api::actions::{calls, parameters as p};
use keyward_commands::Request;
use keyward_commands::audit::review::Review;
use maud::html;
use parking_lot::Mutex;

use crate::actor::May;
use crate::html::{Follow, Link, Page, Section, Shell, card, live, progress, times};
use crate::pages::cost::usage::Period;
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const ACTION: &str = "keyward:ReviewAccess";
/// The console holds a whole file in memory: up to about 8 kB for each key.
const KEYS_MAX: usize = 100_000;
/// The parameter that asks only for the progress, which needs no call.
const PROGRESS: &str = "progress";

/// The progress text of the running review, if any. Only one review can run at a time.
#[derive(Default)]
pub(crate) struct Memory(Mutex<Option<String>>);

struct Running<'a>(&'a Memory);

impl Memory {
    fn begin(&self) -> Result<Running<'_>, Problem> {
        let mut step = self.0.lock();
        if step.is_some() {
            let message = "This console runs one review at a time. Try again when it has ended.";
            return Err(Problem::new(StatusCode::CONFLICT, "A review is running", message));
        }
        *step = Some("reviewing the first keys".to_owned());
        Ok(Running(self))
    }
}

impl Running<'_> {
    fn advance(&self, keys: usize, step: String) -> Result<(), Problem> {
        *self.0.0.lock() = Some(step);
        match keys {
            ..=KEYS_MAX => Ok(()),
            _ => Err(Problem::invalid(format!("The console reviews at most {KEYS_MAX} keys."))
                .next("Run `keyward audit review --save review.html`.")),
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let step = visit.console.review.0.lock().clone().map(|step| progress(None, step));
    let again = Follow::Refresh(Link::to("/review").with(PROGRESS, "1"), 1000);
    let step = live(PROGRESS, &again, step.unwrap_or_default());
    let page = Page::new(Section::Keys, "Access review").parent("Keys", Link::to("/keys"));
    if visit.param(PROGRESS).is_some() {
        return Ok(page.body(step).into());
    }
    let period = Period::of(visit, Period::QUARTER)?;
    let may = visit.analyst()?.permissions(None, &[ACTION]).await?.of(ACTION);
    let buttons = html! {
        div.line {
            @if visit.operator().is_ok() {
                input type="text" name="account" pattern="[0-9]{12}" aria-label="Account" placeholder="Your own account";
            }
            button.primary data-download name="format" value="html" { "Download the page" }
            button data-download name="format" value="csv" { "Download CSV" }
        }
    };
    let body = html! {
        p {
            "For each key: who can use and manage it, who did, which permissions went unused, and its "
            "rotation. The review also verifies the audit trail, which takes a while if that is large."
        }
        @match &may {
            May::No(reason) => (Problem::not_allowed(reason).next("Ask for the managed policy `KeywardAuditor`.")),
            _ => { (visit.form(&visit.here(), buttons)) (step) },
        }
    };
    let since = times::rfc3339(period.since(visit.now()));
    let page = page.body(card("All keys of an account", period.chooser(visit), body));
    Ok(page.command(Shell::new("audit review").option("--since", Some(&*since))).into())
}

pub(crate) async fn download(visit: &Visit) -> Outcome {
    let since = times::rfc3339(Period::of(visit, Period::QUARTER)?.since(visit.now()));
    let account = Some(visit.field("account")).filter(|account| !account.is_empty());
    let request =
        Request::new(calls::ReviewAccess).with(p::Since, &since).optional(p::Account, account);
    let running = visit.console.review.begin()?;
    let mut advance = |keys, step| running.advance(keys, step);
    let review = Review::fetch(visit.analyst()?.client()?, request, &mut advance).await?;
    Ok(match visit.field("format") {
        "csv" => {
            Reply::File { disposition: "attachment; filename=review.csv", content: review.csv() }
        }
        _ => {
            Reply::File { disposition: "attachment; filename=review.html", content: review.page() }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_review_of_a_limited_size_runs_at_a_time() {
        let memory = Memory::default();
        let running = memory.begin().ok().unwrap();
        assert!(running.advance(KEYS_MAX, "step".to_owned()).is_ok() && memory.begin().is_err());
        assert_eq!(memory.0.lock().as_deref(), Some("step"));
        assert!(running.advance(KEYS_MAX + 1, String::new()).is_err());
        drop(running);
        assert!(memory.begin().is_ok());
    }
}
