//! The addresses of all pages. Only a POST changes something.

use keyward_env::BoxFuture;
use percent_encoding::percent_decode_str;

use crate::html::Link;
use crate::pages::{approvals, audit, cost, explanation, identities, key, keys};
use crate::pages::{overview, quotas, review, simulator};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

pub(crate) const SIGN_IN: &str = "/sign-in";
pub(crate) const SIGN_OUT: &str = "/sign-out";

const GET: bool = false;
const POST: bool = true;

pub(crate) async fn respond(visit: &Visit) -> Outcome {
    let segments = visit.path.split('/').filter(|segment| !segment.is_empty());
    let segments: Vec<_> = segments.map(|it| percent_decode_str(it).decode_utf8_lossy()).collect();
    let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let page: BoxFuture<'_, Outcome> = match (visit.is_post(), &segments[..]) {
        (GET, []) => Box::pin(overview::show(visit)),
        (GET, ["keys"]) => Box::pin(keys::list(visit)),
        (GET, ["keys", "new"]) => Box::pin(keys::create::show(visit)),
        (POST, ["keys", "new"]) => Box::pin(keys::create::submit(visit)),
        (GET, ["keys", id]) => Box::pin(key::access::show(visit, id)),
        (GET, ["keys", id, "usage"]) => Box::pin(key::usage::show(visit, id)),
        (GET, ["keys", id, "policy"]) => Box::pin(key::policy::show(visit, id)),
        (POST, ["keys", id, "policy"]) => Box::pin(key::policy::submit(visit, id)),
        (GET, ["keys", id, "objects"]) => Box::pin(key::objects::show(visit, id)),
        (GET, ["keys", id, "grants"]) => Box::pin(key::grants::show(visit, id)),
        (GET, ["keys", id, "details"]) => Box::pin(key::details::show(visit, id)),
        (GET, ["keys", id, "delete"]) => Box::pin(key::deletion::show(visit, id)),
        (POST, ["keys", id, "delete"]) => Box::pin(key::deletion::submit(visit, id)),
        (POST, ["keys", id, change]) => Box::pin(key::changes::submit(visit, id, change)),
        (GET, ["audit"]) => Box::pin(audit::list(visit)),
        (POST, ["audit", "export"]) => Box::pin(audit::export(visit)),
        (POST, ["audit", "verify"]) => Box::pin(audit::verify(visit)),
        (GET, ["audit", "verification"]) => Box::pin(audit::verification(visit)),
        (GET, ["audit", "requests"]) => Box::pin(explanation::find(visit)),
        (GET, ["audit", "requests", id]) => Box::pin(explanation::show(visit, id)),
        (GET, ["identities"]) => Box::pin(identities::list(visit)),
        (GET, ["identities", arn]) => Box::pin(identities::show(visit, arn)),
        (GET, ["simulator"]) => Box::pin(simulator::show(visit)),
        (GET, ["approvals"]) => Box::pin(approvals::list(visit)),
        (GET, ["approvals", id]) => Box::pin(approvals::show(visit, id)),
        (POST, ["approvals", id]) => Box::pin(approvals::decide(visit, id)),
        (GET, ["review"]) => Box::pin(review::show(visit)),
        (POST, ["review"]) => Box::pin(review::download(visit)),
        (GET, ["quotas"]) => Box::pin(quotas::show(visit)),
        (GET, ["cost"]) => Box::pin(cost::show(visit)),
        _ => {
            return Err(Problem::not_found("The console has no page at this address.")
                .link("Go to the overview", Link::to("/")));
        }
    };
    page.await
}
