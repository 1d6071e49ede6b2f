//! Issuers that sign tokens for all their customers. As in AWS, a new trust policy for one of them
//! must test the claim that tells the customers apart. Stored policies keep their meaning.

use crate::condition::{Condition, Test};
use crate::pattern::{Pattern, Piece};
use crate::{ConditionKey, Policy};

/// Each issuer, and the claims of which AWS demands one (IAM User Guide, "Identity-provider controls
/// for shared OIDC providers").
const SHARED_ISSUERS: [(&str, &[&str]); 15] = [
    ("agent.buildkite.com", &["sub"]),
    ("api.pulumi.com/oidc", &["aud"]),
    ("app.terraform.io", &["sub"]),
    ("cognito-identity.amazonaws.com", &["aud"]),
    ("gitlab.com", &["sub"]),
    ("oidc-configuration.audit-log.githubusercontent.com", &["sub"]),
    ("oidc.codefresh.io", &["sub"]),
    ("oidc.vercel.com", &["aud"]),
    ("proidc.upbound.io", &["sub"]),
    ("sandboxes.cloud", &["aud"]),
    ("scalr.io", &["sub"]),
    ("studio.datachain.ai/api", &["sub"]),
    ("token.actions.githubusercontent.com", &["sub", "job_workflow_ref"]),
    ("tokens.cloud.shisho.dev", &["sub"]),
    ("vstoken.actions.githubusercontent.com", &["sub"]),
];

impl Policy {
    /// Returns why AWS rejects a new trust policy, if an Allow admits all customers of an issuer.
    #[must_use]
    pub fn open_shared_issuer(&self) -> Option<String> {
        let mut allows = self.statements.iter().filter(|one| one.is_allow && one.covers_tokens());
        allows.find_map(|statement| {
            let (issuer, claims) = statement.providers().find_map(|(_, issuer)| {
                let shared = SHARED_ISSUERS.iter().find(|(known, _)| *known == issuer)?;
                let is_limited = |claim: &&str| {
                    let key = format!("{issuer}:{claim}");
                    statement.conditions.iter().any(|one| limits(one, &key))
                };
                (!shared.1.iter().any(is_limited)).then_some(shared)
            })?;
            Some(format!(
                "{} admits the tokens of every customer of {issuer}. Add a condition on \
                 {issuer}:{} that names yours, with StringEquals, StringEqualsIgnoreCase or \
                 StringLike. No value may consist only of wildcards.",
                statement.label, claims[0]
            ))
        })
    }
}

/// Returns whether a condition lists values for a key, none of which has only wildcards.
fn limits(condition: &Condition, key: &str) -> bool {
    let is_open = |pattern: &Pattern| {
        !pattern.rest.is_empty() && pattern.pieces().all(|one| matches!(one, Piece::AnyCharacter))
    };
    !condition.is_negated
        && matches!(&condition.key, ConditionKey::Other(name) if name.eq_ignore_ascii_case(key))
        && matches!(&condition.test, Test::String(patterns) if !patterns.iter().any(is_open))
}
