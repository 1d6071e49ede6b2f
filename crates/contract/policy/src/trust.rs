//! What a trust policy says about web identities: whom it admits, and its likely mistakes.

use std::collections::BTreeSet;

use crate::action::Action;
use crate::condition::{Condition, Test};
use crate::matcher::{EmptyContext, Matcher, Mode};
use crate::pattern::{Pattern, Piece};
use crate::policy::Statement;
use crate::text::{excerpt, shorten};
use crate::web_identity::is_issuer;
use crate::{
    ASSUME_ROLE_WITH_WEB_IDENTITY, Budget, Claim, ConditionKey, Policy, PrincipalName, issuer_of,
};

/// How all subjects of GitHub, GitLab, Terraform, Buildkite, Scalr and Codefresh begin. The owner follows.
const OWNER_PREFIXES: [&str; 4] = ["repo:", "project_path:", "organization:", "account:"];
/// The further claims that begin with an owner, or have an id that no other owner can get.
const OWNER_CLAIMS: [&str; 12] = [
    "enterprise_id",
    "organization_id",
    "organization_slug",
    "job_workflow_ref",
    "namespace_id",
    "namespace_path",
    "project_id",
    "project_path",
    "repository",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
];
/// The words that all subjects of Kubernetes, GitHub or GitLab have in common.
const COMMON_WORDS: [&str; 4] = ["system", "serviceaccount", "repo", "project_path"];

/// Subjects of one provider that an Allow of a trust policy names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrustedSubject<'a> {
    /// The ARN of the provider.
    pub provider: &'a str,
    /// One subject, or a pattern. `*` if no condition lists the subjects.
    pub subject: String,
    /// True if `subject` has wildcards or variables, or ignores case.
    pub is_pattern: bool,
    /// The claims about the token's owner that the same statement tests.
    pub owner_claims: BTreeSet<&'a str>,
}

impl Policy {
    /// Returns the subjects that the Allows name. Other conditions and Denies can still exclude them.
    #[must_use]
    pub fn trusted_subjects(&self) -> BTreeSet<TrustedSubject<'_>> {
        let mut found = BTreeSet::new();
        for statement in self.statements.iter().filter(|one| one.is_allow && one.covers_tokens()) {
            for (provider, issuer) in statement.providers() {
                if statement.keys().any(|key| {
                    key.claim_of(issuer) == Some(Claim::Unsupported)
                        && key.further_claim_of(issuer).is_none()
                }) {
                    continue;
                }
                let lists = statement.on_subject(issuer).filter_map(|one| match &one.test {
                    Test::String(patterns) if !one.is_negated => Some(patterns),
                    _ => None,
                });
                let width = |one: &Pattern| (is_open(one), !one.is_exact());
                let subjects = match lists.min_by_key(|list| list.iter().map(width).max()) {
                    Some(list) => list.iter().map(|one| (one.text(), !one.is_exact())).collect(),
                    None => vec![("*".to_owned(), true)],
                };
                let of_owner = statement.conditions.iter().filter(|one| names_owner(one, issuer));
                let owner_claims: BTreeSet<_> =
                    of_owner.filter_map(|one| one.key.further_claim_of(issuer)).collect();
                found.extend(subjects.into_iter().map(|(subject, is_pattern)| TrustedSubject {
                    provider,
                    subject,
                    is_pattern,
                    owner_claims: owner_claims.clone(),
                }));
            }
        }
        found
    }

    /// Reports an Allow that admits every workload of an issuer.
    pub(crate) fn any_subject(&self, statement: &Statement) -> Option<String> {
        if !statement.is_allow || !statement.covers_tokens() {
            return None;
        }
        let (_, issuer) = statement.providers().find(|(provider, issuer)| {
            !statement.on_subject(issuer).any(|one| !one.is_negated && lists_subjects(one))
                && !statement.conditions.iter().any(|one| names_owner(one, issuer))
                && !self.statements.iter().any(|one| one.denies_other_subjects(provider, issuer))
        })?;
        let issuer = shorten(issuer, 255);
        Some(format!(
            "no condition limits the subject, so any workload with a token of {issuer} can assume \
             the role. Name the subjects, with StringEquals on {issuer}:sub."
        ))
    }

    /// Reports a provider that no Allow gives the action for tokens.
    pub(crate) fn federated_action(&self, statement: &Statement) -> Option<String> {
        let is_admitted = |wanted| {
            let mut allows = self.statements.iter().filter(|one| one.is_allow);
            allows.any(|one| one.providers().any(|named| named == wanted) && one.covers_tokens())
        };
        let (_, issuer) =
            statement.providers().find(|one| statement.is_allow && !is_admitted(*one))?;
        Some(format!(
            "no token of {} can assume the role. Allow the action {ASSUME_ROLE_WITH_WEB_IDENTITY}.",
            shorten(issuer, 255)
        ))
    }

    /// Returns whether a key looks like a claim that policies cannot read.
    pub(crate) fn is_unsupported_claim(&self, key: &ConditionKey) -> bool {
        let ConditionKey::Other(name) = key else { return false };
        let host = name.split([':', '/']).next().unwrap_or_default();
        let mut named = self.statements.iter().flat_map(Statement::providers);
        named.any(|(_, issuer)| key.claim_of(issuer) == Some(Claim::Unsupported))
            || (!key.is_supported_claim()
                && (host.starts_with('[') || (host.contains('.') && is_issuer(host))))
    }

    pub(crate) fn unsupported_claim(&self, statement: &Statement) -> Option<String> {
        let key = statement
            .keys()
            .find(|key| self.is_unsupported_claim(key) && !self.is_further_claim(key))?;
        let effect = match statement.is_allow {
            true => "this Allow applies to no token of that issuer",
            false => "this condition of a Deny holds for every token of that issuer",
        };
        Some(format!(
            "policies cannot read the claim {}, so {effect}. Use sub, aud, oaud or amr.",
            shorten(&key.to_string(), 300)
        ))
    }
}

/// Reports a claim of an issuer that is none of the statement's principals.
pub(crate) fn other_issuer(statement: &Statement) -> Option<String> {
    let principals = statement.principals.as_ref()?;
    if principals.has_everyone || statement.providers().count() < principals.names.len() {
        return None;
    }
    let (_, first) = statement.providers().next()?;
    let key = statement.keys().find(|key| {
        key.is_supported_claim()
            && statement.providers().all(|(_, issuer)| key.claim_of(issuer).is_none())
    })?;
    Some(format!(
        "no token of its providers has the key {}. Begin the key with {}:.",
        excerpt(&key.to_string()),
        shorten(first, 255)
    ))
}

/// Reports a claim that is compared with a star as text.
pub(crate) fn literal_wildcard(statement: &Statement) -> Option<String> {
    let has_star = |piece: &Piece| matches!(piece, Piece::Literal(text) if text.contains('*'));
    let condition = statement.conditions.iter().find(|one| {
        one.key.is_supported_claim()
            && matches!(&one.test, Test::String(all) if all.iter().flat_map(Pattern::pieces).any(has_star))
    })?;
    Some(format!(
        "in the condition on {}, * matches only itself. For a wildcard, use StringLike or \
         StringNotLike.",
        shorten(&condition.key.to_string(), 300)
    ))
}

impl Statement {
    /// Returns the ARN and the issuer of each provider in `Principal` that can exist.
    pub(crate) fn providers(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.principals.iter().filter(|all| !all.is_negated).flat_map(|all| &all.names);
        names.filter_map(|name| match name {
            PrincipalName::Provider(arn) if !arn.contains(":oidc-provider/https://") => {
                Some((arn.as_str(), issuer_of(arn)?))
            }
            _ => None,
        })
    }

    pub(crate) fn covers_tokens(&self) -> bool {
        let budget = Budget::unlimited();
        let matcher = Matcher::new(&EmptyContext, Mode::Exact, &budget);
        self.actions.matches(Action::new(ASSUME_ROLE_WITH_WEB_IDENTITY), &matcher)
    }

    /// Returns the conditions on the subject. Every token has exactly one subject, so `IfExists`
    /// and the set operators make no difference.
    fn on_subject(&self, issuer: &str) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().filter(move |one| one.key.claim_of(issuer) == Some(Claim::Subject))
    }

    /// Returns whether the statement denies all tokens of a provider but those of listed subjects.
    fn denies_other_subjects(&self, provider: &str, issuer: &str) -> bool {
        let is_for_all = self.principals.as_ref().is_some_and(|all| all.has_everyone);
        !self.is_allow
            && self.conditions.len() == 1
            && self.on_subject(issuer).any(|one| one.is_negated && lists_subjects(one))
            && (is_for_all || self.providers().any(|(named, _)| named == provider))
            && self.covers_tokens()
    }
}

/// Returns whether each value of a condition stands for particular subjects.
fn lists_subjects(condition: &Condition) -> bool {
    match &condition.test {
        Test::String(patterns) => !patterns.iter().any(is_open),
        Test::Arn(arns) => arns.iter().all(|arn| arn.0.get(4).is_some_and(|one| !is_open(one))),
        _ => false,
    }
}

/// Returns whether a condition admits only tokens that name particular owners in another claim than the subject.
fn names_owner(condition: &Condition, issuer: &str) -> bool {
    let has_owner = |one: &Pattern| {
        one.is_exact()
            || matches!(&one.first[..], [Piece::Literal(start), ..] if start.contains('/'))
    };
    !condition.is_negated
        && crate::lint::requires_key(condition)
        && condition.key.further_claim_of(issuer).is_some_and(|claim| OWNER_CLAIMS.contains(&claim))
        && matches!(&condition.test, Test::String(patterns) if patterns.iter().all(has_owner))
}

/// Returns whether a pattern leaves the choice of the subject to the issuer's users.
fn is_open(pattern: &Pattern) -> bool {
    let is_fixed = |piece: &Piece| match piece {
        Piece::Literal(text) => text
            .split(|character: char| !character.is_alphanumeric() && character != '_')
            .any(|word| !word.is_empty() && !COMMON_WORDS.contains(&word)),
        Piece::AnyCharacter => false,
        // The caller can choose or foresee all other variables.
        Piece::Variable { key, .. } => {
            matches!(key, ConditionKey::ResourceTag(_) | ConditionKey::IamResourceTag(_))
        }
    };
    let has_any_owner = matches!(&pattern.first[..], [Piece::Literal(start), rest @ ..]
        if OWNER_PREFIXES.contains(&start.as_str()) && !rest.iter().any(is_fixed));
    let has_wildcards = !pattern.pieces().all(|piece| matches!(piece, Piece::Literal(_)))
        || !pattern.rest.is_empty();
    has_wildcards && (has_any_owner || !pattern.pieces().any(is_fixed))
}
