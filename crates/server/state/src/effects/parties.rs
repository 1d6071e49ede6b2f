//! Whom a request names. An approver reads a name, but the change binds the principal that has it then.

use std::collections::BTreeSet;

use keyward_api::Operation;
use keyward_model::EntityKind;
use keyward_policy::{PolicyKind, PrincipalName};

use super::Asked;
use crate::identities::document::Document;
use crate::state::State;

impl State {
    /// Returns the unique ids of the principals that a request names as a party, or in a key policy or trust policy.
    pub(crate) fn named_by(&self, asked: &Asked<'_>) -> BTreeSet<&str> {
        let trust = asked.parameter("assumeRolePolicyDocument").or(asked
            .parameter("policyDocument")
            .filter(|_| asked.operation == "UpdateAssumeRolePolicy"));
        let policies = [(PolicyKind::Key, asked.parameter("policy")), (PolicyKind::Trust, trust)];
        let documents = policies
            .into_iter()
            .filter_map(|(kind, text)| Document::parse(kind, "policy", text?).ok());
        let mut arns = Vec::new();
        for document in documents {
            arns.extend(
                document.policy().principals().iter().filter_map(|it| self.arn_of(&it.name)),
            );
        }
        let parties = ["granteePrincipal", "retiringPrincipal"].into_iter();
        let parties = parties.filter_map(|name| asked.parameter(name));
        for text in parties.chain(asked.items("approvers")).chain(asked.items("keepers")) {
            arns.extend(PrincipalName::parse_aws(text).and_then(|name| self.arn_of(&name)));
        }
        arns.iter().flat_map(|arn| self.entities_at(arn)).map(|it| it.id.as_str()).collect()
    }

    fn arn_of(&self, name: &PrincipalName) -> Option<String> {
        match name {
            PrincipalName::Arn(arn) => Some(arn.clone()),
            PrincipalName::RoleSession { account, role, .. } => {
                Some(self.entity_named(EntityKind::Role, *account, role)?.arn.clone())
            }
            PrincipalName::Account(_)
            | PrincipalName::Service(_)
            | PrincipalName::Provider(_)
            | PrincipalName::Unsupported(_) => None,
        }
    }

    /// Returns whether a request for a key policy has other gains and losses in `later`, because of the key's
    /// grants. A further grant like a present one is usage, as when a service attaches another volume.
    pub(crate) fn has_other_grantees(&self, later: &Self, asked: &Asked<'_>) -> bool {
        if asked.operation != Operation::PutKeyPolicy.name() || self.has_grants_of(later) {
            return false;
        }
        let Some(key) = self.asked_key(asked) else { return false };
        let [was, is] = [self, later].map(|state| -> BTreeSet<_> {
            let terms = state.grants_of(key.id, None).map(|grant| &grant.terms);
            terms
                .flat_map(|it| it.operations.names().map(move |name| (&it.grantee, name)))
                .collect()
        });
        was != is
    }
}
