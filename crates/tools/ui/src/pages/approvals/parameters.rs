//! The parameters of a request. An approver must see exactly what the call will do.

use maud::{Html, html};
use serde::de::IgnoredAny;

use super::Approval;
use crate::html::{Link, verbatim};
use crate::pages::audit::indented;
use crate::pages::key::listing::listing;

pub(super) fn parameters(approval: &Approval) -> Html {
    let all = &approval.open.parameters;
    html! {
        dl.parameters {
            div { dt { "Operation" } dd { span.mono { (verbatim(&approval.open.operation)) } } }
            @for (name, value) in all {
                div { dt { (verbatim(name)) } dd { (value_of(name, value)) } }
            }
        }
        @if all.is_empty() { p.muted { "The call has no parameters." } }
    }
}

fn value_of(name: &str, value: &str) -> Html {
    let name = name.to_lowercase();
    let is_policy = (name.ends_with("policy") || name.ends_with("document"))
        && value.trim_start().starts_with('{')
        && serde_json::from_str::<IgnoredAny>(value).is_ok();
    html! {
        @if is_policy {
            // The requester's own layout could push a statement out of sight.
            (listing(&indented(value), &[]))
            details {
                summary.small { "Show the text as it was sent, with its own spaces" }
                pre { (verbatim(value)) }
            }
        } @else if name == "keyarn" {
            a.mono href=(Link::key(value)) { (verbatim(value)) }
        } @else if value.is_empty() {
            em.muted { "An empty text" }
        } @else {
            span.mono { (verbatim(value)) }
        }
    }
}
