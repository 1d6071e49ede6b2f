//! The roles, of all accounts, whose trust policies an operator must know about.

use std::collections::BTreeSet;

use keyward_client::{CallError, Client};
use serde_json::Value;

use crate::access::{Request, items, text};

#[derive(Default)]
pub struct TrustFindings {
    /// Roles without the condition that their shared issuer needs.
    pub open: BTreeSet<String>,
    /// Roles that decide differently from Region version 14 on.
    pub changing: BTreeSet<String>,
}

impl TrustFindings {
    pub async fn fetch(client: &Client) -> Result<Self, CallError> {
        let (mut found, mut page) = (Self::default(), Value::Null);
        loop {
            let request = Request::new("LintPolicies")
                .with("PolicyType", "trust")
                .optional("Marker", page["Marker"].as_str());
            let (action, parameters) = request.into_parts();
            page = serde_json::from_str(&Box::pin(client.call_action(&action, parameters)).await?)
                .map_err(|error| CallError {
                    code: None,
                    message: format!("the response is no JSON: {error}"),
                    retryable: false,
                    outcome_unknown: false,
                    throttle: None,
                })?;
            for (rule, roles) in [
                ("open-shared-issuer", &mut found.open),
                ("changes-with-upgrade", &mut found.changing),
            ] {
                let warnings = items(&page["Warnings"]).iter().filter(|one| one["Rule"] == rule);
                roles.extend(warnings.map(|one| text(&one["Resource"]).to_owned()));
            }
            if !page["Marker"].is_string() {
                return Ok(found);
            }
        }
    }
}
