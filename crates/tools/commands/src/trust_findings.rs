//! The roles, of all accounts, whose trust policies an operator must know about.

use std::collections::BTreeSet;

use keyward_api::actions::{calls, parameters as p};
use keyward_client::{Client, DetailedError};

use crate::access::Request;

#[derive(Default)]
pub struct TrustFindings {
    /// Roles without the condition that their shared issuer needs.
    pub open: BTreeSet<String>,
    /// Roles that decide differently once the upgrade is finalized.
    pub changing: BTreeSet<String>,
}

impl TrustFindings {
    pub async fn fetch(client: &Client) -> Result<Self, DetailedError> {
        let request = Request::new(calls::LintPolicies).with(p::PolicyType, "trust");
        let warnings = crate::access::all_pages(request, |page| client.act(page)).await?.warnings;
        let roles = |rule: &str| {
            warnings.iter().filter(|one| one.rule == rule).map(|one| one.resource.clone()).collect()
        };
        Ok(Self { open: roles("open-shared-issuer"), changing: roles("changes-with-upgrade") })
    }
}
