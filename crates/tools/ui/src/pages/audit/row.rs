//! A record as a row of the list.

use keyward_audit::{RecordedToken, SUMMARY_EVENT};
use keyward_commands::audit::coverage::time_of;
use keyward_commands::audit::{operation_of, subject_of};
use keyward_model::NodeId;
use keyward_proto::v1::AuditRecord;
use maud::{Html, html};
use serde::Deserialize;
use serde_json::Value;

use super::aliases::Names;
use super::record;
use crate::html::{Link, Tone, badge, key_name, plural, principal, text, times, verbatim};
use crate::problem::Unapproved;

pub(super) const COLUMNS: [&str; 6] =
    ["Time (UTC)", "Operation", "Principal", "Resource", "Outcome", ">Record"];

/// A row has only the beginning of a longer text.
const TEXT_CHARS_MAX: usize = 160;

/// Calls that read metadata, although their names do not begin like it.
const OTHER_READS: [&str; 14] = [
    "CheckPermissions",
    "ClusterStatus",
    "ExplainRequest",
    "LintPolicies",
    "LookupEvents",
    "PreviewKeyPolicy",
    "QueryAuditTrail",
    "ReviewAccess",
    "ReviewRequest",
    "SimulateRequest",
    "VerifyAuditTrail",
    "VerifyTrail",
    "WaitForChange",
    "WhoCan",
];

/// Returns whether a record is of a successful call that only read metadata. CloudTrail's `readOnly`
/// is not enough: Decrypt has it too. An unknown call is never hidden.
pub(super) fn is_metadata_read(json: &str) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields<'a> {
        event_name: &'a str,
        read_only: bool,
        error_code: Option<&'a str>,
    }
    serde_json::from_str(json).is_ok_and(|Fields { event_name: name, read_only, error_code }| {
        let is_read = ["Describe", "Get", "List", "Search"].iter().any(|it| name.starts_with(it));
        read_only
            && error_code.is_none()
            && name != "GetPublicKey"
            && (is_read || OTHER_READS.contains(&name))
    })
}

#[derive(Default)]
pub(super) struct Row {
    pub node: NodeId,
    pub sequence: u64,
    pub time: i64,
    pub operation: String,
    pub request_id: Option<String>,
    /// The ARN of the call's key.
    pub key: Option<String>,
    caller: Option<String>,
    /// The service or the web identity behind the call.
    origin: Option<String>,
    pub subject: Option<String>,
    error: Option<String>,
    is_outcome_unknown: bool,
    needed_approval: bool,
    /// The number of calls that a summary stands for.
    summarized: Option<u64>,
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl Row {
    pub fn new(node: NodeId, found: &AuditRecord) -> Self {
        let record: Value = serde_json::from_str(&found.json).unwrap_or_default();
        let (identity, details) = (&record["userIdentity"], &record["serviceEventDetails"]);
        let (operation, resource) = operation_of(&record);
        let key = record["resources"][0]["ARN"].as_str().filter(|key| Some(*key) == resource);
        let token = RecordedToken::of(identity).map(|RecordedToken { issuer, subject, .. }| {
            format!("{subject:?} of https://{issuer}")
        });
        // The owner of a key sees only the account of a caller from outside.
        let other_account =
            identity["accountId"].as_str().filter(|_| identity["type"] == "AWSAccount");
        Self {
            node,
            sequence: found.sequence,
            time: time_of(&found.json)
                .map(|time| time.0)
                .or_else(|| times::parse(record["eventTime"].as_str()))
                .unwrap_or(0),
            operation: shortened(operation.unwrap_or("Unknown")),
            request_id: record["requestID"].as_str().map(str::to_owned),
            key: key.map(str::to_owned),
            caller: identity["arn"].as_str().map(str::to_owned),
            origin: token
                .as_deref()
                .or(identity["invokedBy"].as_str())
                .or(other_account)
                .map(shortened),
            subject: subject_of(&record).map(shortened),
            error: record["errorCode"].as_str().map(shortened),
            is_outcome_unknown: record["additionalEventData"]["keyward"]["outcomeUnknown"] == true,
            needed_approval: record["additionalEventData"]["keyward"]["waitsForApproval"] == true
                || matches!(
                    Unapproved::of(keyward_audit::recorded_reason(&record)),
                    Some(Unapproved::Pending(_))
                ),
            summarized: details["count"]
                .as_u64()
                .filter(|_| text(&record["eventName"]) == SUMMARY_EVENT),
        }
    }

    pub fn explanation(&self) -> Option<Link> {
        self.request_id.as_deref().map(|id| Link::to("/audit/requests").then(id))
    }

    pub fn who(&self, usual_account: Option<&str>) -> Html {
        html! {
            @match (&self.caller, &self.origin) {
                (Some(arn), origin) => {
                    (principal(arn, usual_account))
                    @if let Some(origin) = origin { div.muted.small { (verbatim(origin)) } }
                },
                (None, Some(origin)) => (verbatim(origin)),
                (None, None) => span.muted { "Not identified" },
            }
        }
    }

    pub fn what(&self, names: &Names) -> Html {
        html! {
            @match (&self.key, &self.subject) {
                (Some(key), _) => (key_name(key, names.get(key).map(String::as_str))),
                (None, Some(subject)) => span.muted { (verbatim(subject)) },
                (None, None) => {},
            }
        }
    }

    pub fn outcome(&self) -> Html {
        match (self.error.as_deref(), self.summarized) {
            (_, Some(calls)) => badge(Tone::Warning, plural(calls, "counted call")),
            _ if self.is_outcome_unknown => html! {
                span title="The caller left, or the deadline passed, before the call had a result." {
                    (badge(Tone::Warning, "Unknown"))
                }
            },
            (None, _) => badge(Tone::Good, "Succeeded"),
            (Some("AccessDenied"), _) if self.needed_approval => {
                badge(Tone::Warning, "Needed approval")
            }
            (Some("AccessDenied"), _) => badge(Tone::Bad, "Denied"),
            (Some("ThrottlingException" | "Throttling"), _) => badge(Tone::Warning, "Throttled"),
            (Some("ValidationException" | "ValidationError"), _) => badge(Tone::Warning, "Invalid"),
            (Some(code), _) => badge(Tone::Warning, verbatim(code.trim_end_matches("Exception"))),
        }
    }

    pub fn cells(&self, usual_account: Option<&str>, names: &Names) -> Vec<Html> {
        let (record, shown) = (record::link(self.node, self.sequence), times::text(self.time));
        let opened = self.explanation().unwrap_or_else(|| record.clone());
        let (day, hour) = shown.trim_end_matches(" UTC").split_once(' ').unwrap_or_default();
        let is_denied = self.error.as_deref() == Some("AccessDenied") && self.request_id.is_some();
        let place = format!("Record {} of node {}", self.sequence, self.node);
        vec![
            html! { time datetime=(times::rfc3339(self.time)) { span.muted { (day) } " " (hour) } },
            html! { a.name.operation href=(opened) { (verbatim(&self.operation)) } },
            self.who(usual_account),
            self.what(names),
            html! { span.nowrap { (self.outcome()) @if is_denied { " " a.small href=(opened) { "Why?" } } } },
            html! { a.small.record href=(record) title=(place) aria-label=(place) { "JSON" } },
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_successful_reads_of_metadata_are_hidden() {
        let is_hidden = |name: &str, read_only: bool, error: Option<&str>| {
            let record = json!({"eventName": name, "readOnly": read_only, "errorCode": error});
            is_metadata_read(&record.to_string())
        };
        assert!(is_hidden("DescribeKey", true, None) && is_hidden("QueryAuditTrail", true, None));
        assert!(!is_hidden("DescribeKey", true, Some("AccessDenied")));
        assert!(!is_hidden("GetSessionToken", false, None));
        for name in ["Decrypt", "GetPublicKey", "SaveSnapshot", "AuthorizeRequest"] {
            assert!(!is_hidden(name, true, None), "{name}");
        }
        assert!(!is_metadata_read("damaged"));
    }
}
