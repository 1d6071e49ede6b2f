//! What a request would do. An approver sees that before the request itself.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::request_review::{Change, PolicyReview};
use keyward_commands::Request;
use maud::{Html, html};

use super::Approval;
use crate::html::{Tone, card, notice, or_why, principal, prose, table, verbatim};
use crate::pages::key::deletion::{recent_users, reviewed};
use crate::pages::key::policy::{assumers, changed_lines, changes, effects};
use crate::problem::Problem;
use crate::visit::Visit;

/// The operations after which a key's ciphertexts cannot be decrypted.
const DELETIONS: [&str; 2] = ["ScheduleKeyDeletion", "DeleteImportedKeyMaterial"];

pub(super) async fn consequences(visit: &Visit, approval: &Approval) -> Html {
    let operation = approval.open.operation.as_str();
    match (approval.parameter("keyArn"), approval.parameter("policy")) {
        _ if approval.open.void_because.is_some() => Html::default(),
        (Some(key), Some(policy)) if operation == "PutKeyPolicy" => {
            let present = approval.open.present_policy.as_deref();
            let (changes, effects) =
                (changes(visit, key, present, policy).await, effects(visit, key, policy).await);
            html! {
                (card("What changes", "", or_why(changes)))
                (card("Who gains and who loses access", "Compared with the present policy", or_why(effects)))
            }
        }
        _ if approval.open.can_review => or_why(review(visit, approval).await),
        (Some(key), _) if DELETIONS.contains(&operation) => {
            card("Who used the key lately", "", or_why(recent_users(visit, key).await))
        }
        _ => Html::default(),
    }
}

async fn review(visit: &Visit, approval: &Approval) -> Result<Html, Problem> {
    let request =
        Request::new(calls::ReviewRequest).with(p::ApprovalId, approval.open.approval_id.as_str());
    let review = visit.analyst()?.call(request).await?;
    let details = match review.deletion.zip(approval.parameter("keyArn")) {
        Some((deletion, key)) => reviewed(visit, key, deletion).await?,
        None => html! { @for one in &review.policies { (policy(one)) } },
    };
    Ok(html! { (before_and_after(&review.changes)) (details) })
}

fn before_and_after(changes: &[Change]) -> Html {
    let value = |text: Option<&str>| text.map_or(html! { span.muted { "None" } }, verbatim);
    let rows = changes.iter().map(|it| {
        let after = if it.before == it.after {
            html! { span.muted { "The same" } }
        } else {
            value(it.after.as_deref())
        };
        vec![verbatim(&it.what), value(it.before.as_deref()), after]
    });
    let note = "The request becomes void if one of these changes";
    html! { @if !changes.is_empty() { (card("Before and after", note, table(&["What", "Before", "After"], rows))) } }
}

fn policy(review: &PolicyReview) -> Html {
    let [present, new] = [&review.present, &review.new].map(|it| it.as_deref().unwrap_or_default());
    let changes = html! {
        @for warning in &review.warnings {
            (notice(Tone::Warning, html! { (prose(&warning.message)) " " span.muted.nowrap { "(" (warning.rule) ")" } }))
        }
        @if present.is_empty() && new.is_empty() {
            (notice(Tone::Warning, "The request names a policy that does not exist."))
        } @else {
            (changed_lines(present, new))
        }
    };
    let rows = review.affected.iter().map(|it| {
        vec![
            principal(&it.name, None),
            html! { (it.effect.text()) (assumers(it.assumers.as_ref())) },
        ]
    });
    let affected = html! {
        @if review.affected.is_empty() { p.muted { "No existing principal is listed." } }
        @else { (table(&["Principal", "Change"], rows)) }
        @for (title, actions) in [("gain", &review.gained_actions), ("lose", &review.lost_actions)] {
            @if !actions.is_empty() { p { "Actions that they may " (title) ": " span.mono { (actions.join(", ")) } } }
        }
        @if review.unlisted > 0 { p { "And " (review.unlisted) " more." } }
    };
    html! { (card("What changes", review.place.text(), changes)) (card("Whom it concerns", "", affected)) }
}
