//! Whom a request names. An approver reads a name, but the change binds the principal that has it then.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::{EntityKind, PrincipalArn};
use keyward_policy::{PolicyKind, PrincipalName};
use serde_json::Value as Json;

use super::Asked;
use crate::identities::document::Document;
use crate::identities::entity::Entity;
use crate::state::State;

fn each(value: &Json) -> &[Json] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the members of an entity on which decisions depend.
fn terms_of(it: &Entity) -> impl PartialEq + '_ {
    (&it.inline, &it.attached, &it.boundary, &it.groups, &it.trust, it.document(), &it.tags)
}

impl State {
    /// Returns the unique ids of the entities that a request names in a parameter, a key policy or a trust policy.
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
        let kinds = [EntityKind::User, EntityKind::Group, EntityKind::Role, EntityKind::Policy];
        let by_name = kinds.into_iter().filter_map(|kind| self.named_entity(asked, kind));
        let by_arn = arns.iter().flat_map(|arn| self.entities_at(arn)).map(|it| &**it);
        by_name.chain(by_arn).map(|it| it.id.as_str()).collect()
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

    /// Returns the principals whose own policies differ in `later`.
    pub(crate) fn with_other_policies(&self, later: &Self) -> BTreeSet<PrincipalArn> {
        let mut found = BTreeSet::new();
        for (state, other) in [(self, later), (later, self)] {
            let rows = state.entities().values().flat_map(|all| all.rows.values());
            for row in rows.filter(|row| !row.deleted) {
                let differs = match other.entity(&row.home, &row.arn) {
                    Some(then) => !Arc::ptr_eq(row, then) && terms_of(row) != terms_of(then),
                    None => row.references().next().is_some() || !row.inline.is_empty(),
                };
                if differs {
                    found.extend(state.dependents_of(row));
                }
            }
        }
        found
    }

    /// Returns whether a request for a key policy adds or removes a statement for one of these principals. What
    /// they gain or lose by that depends on their own policies.
    pub(crate) fn changes_statement_for(
        &self,
        asked: &Asked<'_>,
        principals: &BTreeSet<PrincipalArn>,
    ) -> bool {
        if asked.operation != Operation::PutKeyPolicy.name() {
            return false;
        }
        let Some((key, new)) = self.asked_key(asked).zip(asked.parameter("policy")) else {
            return false;
        };
        let texts = [self.key_policy(key).document.text(), new];
        let policies = texts.map(|text| serde_json::from_str::<Json>(text).unwrap_or_default());
        let [present, new] = policies.each_ref().map(|policy| each(&policy["Statement"]));
        let removed = present.iter().filter(|it| !new.contains(it));
        let mut changed = removed.chain(new.iter().filter(|it| !present.contains(it)));
        // An approver sees no policies of another account.
        let own = || principals.iter().filter(|it| it.account() == key.account);
        let covers = |name: &Json| match name.as_str().and_then(PrincipalName::parse_aws) {
            Some(PrincipalName::Account(account)) => own().any(|it| it.account() == account),
            Some(name) => self.arn_of(&name).is_some_and(|arn| own().any(|it| it.as_str() == arn)),
            None => own().next().is_some(),
        };
        changed.any(|statement| match statement["Principal"].as_object() {
            Some(kinds) => kinds.get("AWS").into_iter().flat_map(each).any(covers),
            None => own().next().is_some(),
        })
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
