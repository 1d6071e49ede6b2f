//! The warnings of `policy lint` about single documents. `policies.rs` has those that need decisions.

use std::collections::BTreeSet;

use keyward_api::request_review::Warning;
use keyward_model::AccountId;
use keyward_model::ground::Spot;
use keyward_policy::{PolicyKind, PrincipalName, issuer_of};
use keyward_state::{BoundPolicy, Document, Entity, HomeId, State};

use super::policies::kms_actions;
use crate::access::authorize::principals;

pub(super) fn warning(rule: &str, resource: &str, message: &str) -> Warning {
    Warning {
        rule: rule.to_owned(),
        resource: resource.to_owned(),
        message: message.to_owned(),
        at: None,
    }
}

/// Checks the documents of one key, entity or file.
pub(super) struct Linter<'a> {
    pub(super) state: &'a State,
    pub(super) resource: &'a str,
    /// The home and the account of a role. Only their providers count for its trust policy.
    pub(super) home: HomeId,
    pub(super) account: AccountId,
}

impl Linter<'_> {
    /// Returns the mistakes that are visible in the document alone.
    pub(super) fn document(&self, document: &Document, is_managed: bool) -> Vec<Warning> {
        let actions: Vec<_> = kms_actions().map(|(_, action)| action).collect();
        let policy = document.policy();
        let forbidden = policy.forbidden(is_managed).map(|error| {
            let kind =
                if policy.forbidden(false).any(|other| other == error) { "" } else { "managed " };
            let message =
                format!("{}: a new {kind}policy like this is rejected. {error}", document.name());
            warning("forbidden", self.resource, &message)
        });
        let found = policy.lint(&actions).into_iter();
        found
            .map(|one| Warning { at: one.at, ..warning(one.rule, self.resource, &one.message) })
            .chain(forbidden)
            .chain(self.of_issuers(document))
            .collect()
    }

    /// Returns what operators must know about a trust policy, whichever account it belongs to.
    pub(super) fn of_issuers(&self, document: &Document) -> Vec<Warning> {
        let policy = document.policy();
        let open =
            (policy.kind() == PolicyKind::Trust).then(|| policy.open_shared_issuer()).flatten();
        let later = document.ignored_claim(self.state.version()).map(|key| {
            format!(
                "{}: the condition on {:.300} is compared with the token only once the upgrade is \
                 finalized. Check whom it admits then.",
                document.name(),
                key.to_string()
            )
        });
        [("open-shared-issuer", open), ("changes-with-upgrade", later)]
            .into_iter()
            .filter_map(|(rule, message)| Some(warning(rule, self.resource, &message?)))
            .collect()
    }

    /// Checks a key policy or a trust policy.
    pub(super) fn bound(&self, policy: &BoundPolicy) -> Vec<Warning> {
        let homes: Vec<_> = self.state.homes().collect();
        let is_bound = |entity: &&Entity| {
            policy.principals.contains_key(&entity.id)
                || principals::is_bound_by_name(self.state, Some(entity))
        };
        self.with_principals(&policy.document, |name| match name {
            PrincipalName::Provider(arn) => issuer_of(arn)
                .and_then(|issuer| self.state.oidc_provider(&self.home, self.account, issuer))
                .is_some_and(|(provider, _)| provider.arn == *arn),
            _ => principals::find(self.state, name, &homes).iter().flatten().any(is_bound),
        })
    }

    /// Checks the policy of a service's resource, such as a bucket.
    pub(super) fn of_resource(&self, document: &Document) -> Vec<Warning> {
        self.with_principals(document, |name| {
            matches!(name, PrincipalName::Arn(_))
                && principals::find(self.state, name, &[]).is_some()
        })
    }

    /// Checks a document, and reports each principal that AWS provides and that stands for nobody.
    fn with_principals(
        &self,
        document: &Document,
        stands_for_caller: impl Fn(&PrincipalName) -> bool,
    ) -> Vec<Warning> {
        let (mut warnings, mut seen) = (self.document(document, false), BTreeSet::new());
        for named in document.policy().principals() {
            let text = &document.text()[named.span.clone()];
            if !named.is_allowed
                || !named.name.is_provided_by_aws()
                || !seen.insert(text)
                || stands_for_caller(&named.name)
            {
                continue;
            }
            let (rule, rest) = match &named.name {
                PrincipalName::Service(_) if document.policy().kind() == PolicyKind::Resource => (
                    "unregistered-service",
                    ": not even a registered service can call another service".to_owned(),
                ),
                PrincipalName::Service(name) => (
                    "unregistered-service",
                    format!(
                        " until that service is registered in this Region. An operator does that \
                         with `keyward service register {name:.128}`"
                    ),
                ),
                PrincipalName::Arn(_) => (
                    "absent-principal",
                    ": Keyward creates no service-linked roles. Create the role, and then put the policy again".to_owned(),
                ),
                PrincipalName::Provider(arn) if arn.contains("provider/https://") => {
                    ("absent-principal", ": write the issuer without https://".to_owned())
                }
                PrincipalName::Provider(_) if document.policy().kind() == PolicyKind::Trust => (
                    "absent-principal",
                    format!(
                        ": account {} has no such provider in the role's home Region. Correct the \
                         ARN, or run `keyward oidc-provider create`",
                        self.account
                    ),
                ),
                PrincipalName::Provider(_) => (
                    "absent-principal",
                    ": a token can only assume a role. Name that role".to_owned(),
                ),
                _ => ("absent-principal", ": Keyward has no such kind of principal".to_owned()),
            };
            let problem = format!("{text:.300} allows nobody{rest}.");
            let message = format!("{}, {}: {problem}", document.name(), named.position);
            let at = Some(Spot { statement: None, line: named.position.line as usize, problem });
            warnings.push(Warning { at, ..warning(rule, self.resource, &message) });
        }
        warnings
    }

    /// Checks the policies of a user, group, role or managed policy.
    pub(super) fn entity(&self, entity: &Entity) -> Vec<Warning> {
        let inline = entity.inline.values().map(|document| (document, false));
        let documents = inline.chain(entity.document().map(|document| (document, true)));
        let mut warnings: Vec<_> = documents
            .flat_map(|(document, is_managed)| self.document(document, is_managed))
            .collect();
        warnings.extend(entity.trust.iter().flat_map(|trust| self.bound(trust)));
        warnings
    }
}
