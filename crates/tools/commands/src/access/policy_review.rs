//! What an approver sees of a new key policy, before the request itself.

use keyward_client::Retry;
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_list};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::{Value, json};

use super::key_access::{all_rows, print_preview};
use super::{Actions, Request, items, text};
use crate::diff::{Line, compare};

/// The Region shows the present policy to an approver. Others need the permission to read it.
async fn present_policy(
    connect: &ConnectArgs,
    approval: &Value,
    key: &str,
) -> Result<String, Failure> {
    if let Some(policy) = approval["PresentPolicy"].as_str() {
        return Ok(policy.to_owned());
    }
    let request = v1::GetKeyPolicyRequest { key_id: key.to_owned(), policy_name: None };
    let client = connect.client()?;
    Ok(client
        .key(Retry::Safe, request, |mut c, r| async move { c.get_key_policy(r).await })
        .await?
        .policy)
}

/// Compares both policies in one layout, so that no change hides in a long line.
pub(super) fn changed_lines(present: &str, policy: &str) -> Value {
    let laid_out = |text: &str| {
        serde_json::from_str::<Value>(text).map_or_else(|_| text.to_owned(), |it| format!("{it:#}"))
    };
    let (old, new) = (laid_out(present), laid_out(policy));
    let lines = compare(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    lines
        .iter()
        .map(|(kind, line)| match kind {
            Line::Kept => format!("  {line}"),
            Line::Removed => format!("- {line}"),
            Line::Added => format!("+ {line}"),
        })
        .collect()
}

/// Returns the review. `NotShown` says why a part is missing.
pub(super) async fn fetch(
    connect: &ConnectArgs,
    actions: &Actions,
    approval: &Value,
    key: &str,
    policy: &str,
) -> Value {
    let about = |action| Request::new(action).with("PolicyDocument", policy);
    let (mut review, mut missing) = (json!({}), Vec::new());
    let present = present_policy(connect, approval, key).await;
    for (name, part) in [
        ("Lines", present.map(|present| changed_lines(&present, policy))),
        ("Warnings", actions.list(about("LintPolicies"), "Warnings").await),
        (
            "Preview",
            all_rows(actions, about("PreviewKeyPolicy").with("KeyId", key), "Changes").await,
        ),
    ] {
        review[name] =
            part.map_err(|why| missing.push(format!("{name}: {why}"))).unwrap_or_default();
    }
    // That would concern the approver. PutKeyPolicy itself refuses a policy that locks out its caller.
    if let Some(locks_out) = review.pointer_mut("/Preview/LocksOutCaller") {
        locks_out.take();
    }
    if let Some(Value::Array(changes)) = review.pointer_mut("/Preview/Changes") {
        changes.sort_by_key(|change| items(&change["Gains"]).is_empty());
    }
    review["NotShown"] = missing.into();
    review
}

pub(super) fn print(review: &Value) {
    for why in items(&review["NotShown"]) {
        outln!("NOT SHOWN. {}\n", text(why).replace(char::is_control, " "));
    }
    if let Some(lines) = review["Lines"].as_array() {
        outln!("What changes:\n{}\n", Vec::from_iter(lines.iter().map(text)).join("\n"));
    }
    if let Some(warnings) = review["Warnings"].as_array() {
        let rows = warnings.iter().map(|one| vec![one["Rule"].clone(), one["Message"].clone()]);
        print_list(Format::Table, "", &["Warning", "Message"], &Vec::from_iter(rows));
    }
    if !review["Preview"].is_null() {
        outln!("\nWho gains and who loses:");
        print_preview(Format::Table, review["Preview"].clone());
    }
}
