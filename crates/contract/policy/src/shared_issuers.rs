//! Issuers that sign tokens for all their customers. As in AWS, a new trust policy for one of them
//! must test the claim that tells the customers apart. Stored policies keep their meaning.

use crate::condition::{Condition, SetQualifier, Test};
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
                let tests = |claims: &[&str], is_open: fn(&Pattern) -> bool| {
                    let mut keys = claims.iter().map(|claim| format!("{issuer}:{claim}"));
                    keys.any(|key| {
                        statement.conditions.iter().any(|one| limits(one, &key, is_open))
                    })
                };
                let of_owners = OWNER_CLAIMS.iter().find(|(known, _)| *known == issuer);
                let is_open =
                    if issuer == GITHUB { admits_strangers_of_github } else { admits_strangers };
                let is_limited = tests(shared.1, is_open)
                    || (tests(shared.1, has_only_wildcards)
                        && of_owners.is_some_and(|(_, claims)| tests(claims, admits_strangers)));
                (!is_limited).then_some(shared)
            })?;
            Some(format!(
                "{} admits the tokens of every customer of {issuer}. Add a condition on \
                 {issuer}:{} that names yours, with StringEquals, StringEqualsIgnoreCase or \
                 StringLike. Each value must have your name before any wildcard or variable.",
                statement.label, claims[0]
            ))
        })
    }
}

/// What the claims of shared issuers begin with, before the name that each customer chooses.
const LABELS: [&str; 4] = ["repo:", "project_path:", "organization:", "https://vercel.com/"];

/// Further claims that tell an issuer's customers apart. If a statement tests one of them, its
/// subject pattern may be as broad as AWS allows.
const OWNER_CLAIMS: [(&str, &[&str]); 4] = [
    ("agent.buildkite.com", &["organization_slug", "organization_id"]),
    ("app.terraform.io", &["terraform_organization_name", "terraform_organization_id"]),
    ("gitlab.com", &["namespace_path", "namespace_id", "project_path", "project_id"]),
    (
        "token.actions.githubusercontent.com",
        &["repository_owner", "repository_owner_id", "repository", "repository_id"],
    ),
];

fn has_only_wildcards(pattern: &Pattern) -> bool {
    !pattern.rest.is_empty() && pattern.pieces().all(|one| matches!(one, Piece::AnyCharacter))
}

const GITHUB: &str = "token.actions.githubusercontent.com";

/// Returns whether a subject pattern could match the tokens of other GitHub customers. Each
/// customer can choose which claims make up its subjects, each as `NAME:VALUE`.
fn admits_strangers_of_github(pattern: &Pattern) -> bool {
    const OF_OWNER: &str = "repo repository repository_id repository_owner repository_owner_id job_workflow_ref workflow_ref";
    let literals = pattern.first.iter().map_while(|piece| match piece {
        Piece::Literal(text) => Some(text.to_lowercase()),
        Piece::AnyCharacter | Piece::Variable { .. } => None,
    });
    let fixed: String = literals.collect();
    let words = Vec::from_iter(fixed.split(':'));
    let names_owner = |pair: &[&str]| {
        OF_OWNER.split(' ').any(|claim| claim == pair[0]) && pair[1].contains(char::is_alphanumeric)
    };
    let has_claims = words.len() > 1 || fixed == "pull_request";
    admits_strangers(pattern) || (has_claims && !words.windows(2).any(names_owner))
}

/// Returns whether a condition lists values for a key, none of which is open.
fn limits(condition: &Condition, key: &str, is_open: fn(&Pattern) -> bool) -> bool {
    let passes_without =
        condition.if_exists || condition.qualifier == Some(SetQualifier::ForAllValues);
    let is_in_every_token = key.ends_with(":sub") || key.ends_with(":aud");
    !condition.is_negated
        && (is_in_every_token || !passes_without)
        && matches!(&condition.key, ConditionKey::Other(name) if name.eq_ignore_ascii_case(key))
        && matches!(&condition.test, Test::String(patterns) if !patterns.iter().any(is_open))
}

/// Returns whether a pattern matches a claim regardless of the customer's name. That is the case if
/// nothing but a label is fixed before its first wildcard. A variable fixes nothing, because it
/// takes its value from the stranger's own token.
fn admits_strangers(pattern: &Pattern) -> bool {
    let mut fixed = Vec::new();
    let mut is_exact = pattern.rest.is_empty();
    for piece in &pattern.first {
        match piece {
            Piece::Literal(text) => fixed.extend(text.to_lowercase().chars().map(Some)),
            Piece::AnyCharacter => fixed.push(None),
            Piece::Variable { .. } => {
                is_exact = false;
                break;
            }
        }
    }
    if is_exact && !fixed.contains(&None) {
        return false;
    }
    let names_nobody = |label: &str| {
        let (start, name) = fixed.split_at(label.len().min(fixed.len()));
        start.iter().zip(label.chars()).all(|(own, other)| own.is_none_or(|own| own == other))
            && name.iter().flatten().all(|letter| !letter.is_alphanumeric())
    };
    // Other issuers have labels such as `account:`.
    let text: String = fixed.iter().map_while(|letter| *letter).collect();
    let label =
        text.split_inclusive(':').next().filter(|it| it.ends_with(':') && !it.contains('/'));
    LABELS.into_iter().chain(label).chain([""]).any(names_nobody)
}
