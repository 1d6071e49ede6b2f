//! The access review of an account, as a file.

use keyward_commands::Request;
use keyward_commands::audit::review::Review;
use maud::html;

use crate::actor::May;
use crate::html::{Link, Page, Section, Shell, card, times};
use crate::pages::cost::usage::Period;
use crate::problem::Problem;
use crate::reply::{Outcome, Reply};
use crate::visit::Visit;

const ACTION: &str = "keyward:ReviewAccess";

pub(crate) async fn show(visit: &Visit) -> Outcome {
    let period = Period::of(visit, Period::QUARTER)?;
    let may = visit.analyst()?.permissions(None, &[ACTION]).await?.of(ACTION);
    let buttons = html! {
        div.line {
            @if visit.operator().is_ok() {
                input type="text" name="account" pattern="[0-9]{12}" aria-label="Account" placeholder="Your own account";
            }
            button.primary name="format" value="html" { "Download the page" }
            button name="format" value="csv" { "Download CSV" }
        }
    };
    let body = html! {
        p {
            "For each key: who can use and manage it, who did, which permissions went unused, and its "
            "rotation. The review also verifies the audit trail, which takes a while if that is large."
        }
        @match &may {
            May::No(reason) => (Problem::not_allowed(reason).next("Ask for the managed policy `KeywardAuditor`.")),
            _ => (visit.form(&visit.here(), buttons)),
        }
    };
    let since = times::rfc3339(period.since(visit.now()));
    let page = Page::new(Section::Keys, "Access review")
        .parent("Keys", Link::to("/keys"))
        .body(card("All keys of an account", period.chooser(visit), body));
    Ok(page.command(Shell::new("audit review").option("--since", Some(&*since))).into())
}

pub(crate) async fn download(visit: &Visit) -> Outcome {
    let since = times::rfc3339(Period::of(visit, Period::QUARTER)?.since(visit.now()));
    let account = Some(visit.field("account")).filter(|account| !account.is_empty());
    let request = Request::new("ReviewAccess").with("Since", &since).optional("Account", account);
    let review = Review::fetch(visit.analyst()?.client()?, request, &mut drop).await?;
    Ok(match visit.field("format") {
        "csv" => {
            Reply::File { disposition: "attachment; filename=review.csv", content: review.csv() }
        }
        _ => {
            Reply::File { disposition: "attachment; filename=review.html", content: review.page() }
        }
    })
}
