//! The claims that only a trust policy reads. A session does not keep them.

use std::collections::BTreeMap;

use crate::policy::Statement;
use crate::{Claim, ConditionKey, Policy};

/// The values of a token's claims, by name, and that of [`ROLE_AUTHORIZED_BY_IDP`].
pub type FurtherClaims = BTreeMap<String, Vec<String>>;

/// The condition key that says whether the token names the role.
pub const ROLE_AUTHORIZED_BY_IDP: &str = "sts:RoleAuthorizedByIdp";

/// The list is closed, so that a mistyped name in a negated condition admits nobody. Adding to it
/// changes decisions, and so needs a Region version.
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "iss", "email", "email_verified",
    // GitHub
    "actor", "actor_id", "enterprise_id", "environment", "job_workflow_ref", "ref", "repository",
    "repository_id", "repository_owner", "repository_owner_id", "runner_environment", "workflow",
    // GitLab
    "namespace_id", "namespace_path", "pipeline_source", "project_id", "project_path", "ref_protected",
    "user_access_level", "user_email", "user_id", "user_login",
    // Buildkite
    "build_branch", "cluster_id", "cluster_name", "organization_id", "organization_slug", "pipeline_id",
    "pipeline_slug",
    // CircleCI, Google and Oracle
    "oidc.circleci.com/project-id", "google/organization_number", "rpst_id",
];

impl ConditionKey {
    /// Returns the key's name in [`FurtherClaims`], if a trust policy reads it from this issuer's tokens.
    #[must_use]
    pub fn further_claim_of(&self, issuer: &str) -> Option<&'static str> {
        let Self::Other(name) = self else { return None };
        if name.eq_ignore_ascii_case(ROLE_AUTHORIZED_BY_IDP) {
            return Some(ROLE_AUTHORIZED_BY_IDP);
        }
        self.claim_of(issuer).filter(|claim| *claim == Claim::Unsupported)?;
        let claim = name.get(issuer.len() + 1..)?;
        NAMES.iter().copied().find(|known| claim.eq_ignore_ascii_case(known))
    }
}

impl Policy {
    /// Returns whether the key is a further claim of an issuer that this trust policy names.
    pub(crate) fn is_further_claim(&self, key: &ConditionKey) -> bool {
        let mut named = self.statements.iter().flat_map(Statement::providers);
        self.kind == crate::PolicyKind::Trust
            && named.any(|(_, issuer)| key.further_claim_of(issuer).is_some())
    }

    /// Returns the first further claim that this trust policy tests.
    #[must_use]
    pub fn further_claim(&self) -> Option<&ConditionKey> {
        self.statements.iter().flat_map(Statement::keys).find(|key| self.is_further_claim(key))
    }
}
