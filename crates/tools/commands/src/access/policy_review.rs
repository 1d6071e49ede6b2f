//! What an approver sees of a new key policy, before the request itself.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::request_review::Warning;
use keyward_api::responses::{OpenRequest, Preview};
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_rows};
use keyward_terminal::{ConnectArgs, Failure, row};
use serde::Serialize;
use serde_json::Value;

use super::key_access::{all_rows, print_preview};
use super::{Actions, Request};
use crate::diff::{Line, compare};

/// The Region shows the present policy to an approver. Others need the permission to read it.
async fn present_policy(
    connect: &ConnectArgs,
    approval: &OpenRequest,
    key: &str,
) -> Result<String, Failure> {
    if let Some(policy) = approval.present_policy.as_deref() {
        return Ok(policy.to_owned());
    }
    let request = v1::GetKeyPolicyRequest { key_id: key.to_owned(), policy_name: None };
    let client = connect.client()?;
    Ok(client.call(request).await?.policy)
}

/// Compares both policies in one layout, so that no change hides in a long line.
pub(super) fn changed_lines(present: &str, policy: &str) -> Vec<String> {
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
    approval: &OpenRequest,
    key: &str,
    policy: &str,
) -> Review {
    let mut not_shown = Vec::new();
    let mut missing = |name: &str, why: Failure| not_shown.push(format!("{name}: {why}"));
    let present = present_policy(connect, approval, key).await.map_err(|why| missing("Lines", why));
    let request = Request::new(calls::LintPolicies).with(p::PolicyDocument, policy);
    let linted = actions.all_pages(request).await.map_err(|why| missing("Warnings", why));
    let request =
        Request::new(calls::PreviewKeyPolicy).with(p::PolicyDocument, policy).with(p::KeyId, key);
    let mut preview = all_rows(actions, request).await.map_err(|why| missing("Preview", why)).ok();
    if let Some(preview) = &mut preview {
        super::key_access::warn_of_hidden_usage(preview.usage_hidden);
        // The approver is not the caller who sets the policy, so this warning does not apply.
        preview.locks_out_caller = None;
        preview.changes.sort_by_key(|change| change.gains.is_empty());
    }
    let lines = present.ok().map(|present| changed_lines(&present, policy));
    Review { lines, warnings: linted.ok().map(|it| it.warnings), preview, not_shown }
}

/// The review of a key policy. If a part is `None`, `not_shown` says why.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Review {
    pub lines: Option<Vec<String>>,
    pub warnings: Option<Vec<Warning>>,
    #[serde(serialize_with = "whole")]
    pub preview: Option<Preview>,
    pub not_shown: Vec<String>,
}

fn whole<S: serde::Serializer>(preview: &Option<Preview>, to: S) -> Result<S::Ok, S::Error> {
    super::key_access::without_paging(preview).serialize(to)
}

pub(super) fn print(review: &Review) {
    for why in &review.not_shown {
        outln!("NOT SHOWN. {}\n", why.replace(char::is_control, " "));
    }
    if let Some(lines) = &review.lines {
        outln!("What changes:\n{}\n", lines.join("\n"));
    }
    if let Some(warnings) = &review.warnings {
        let rows = warnings.iter().map(|one| row![Warning = one.rule, Message = one.message]);
        print_rows(&Vec::from_iter(rows));
    }
    if let Some(preview) = &review.preview {
        outln!("\nWho gains and who loses:");
        print_preview(Format::Table, preview);
    }
}
