//! The policies that an approver compares: the one that a request brings, and the one that it replaces.

use keyward_api::actions::{Action, Handler, Write};
use keyward_model::{AccountId, EntityKind};
use keyward_policy::PolicyKind;

use super::{Approval, BUILT_IN_PREFIX, Document, Entity};
use crate::state::State;

/// What a request does to one policy.
pub struct PolicyChange<'a> {
    /// The kind of both policies.
    pub kind: PolicyKind,
    /// The entity that the request changes. `None` if it does not exist.
    pub target: Option<&'a Entity>,
    /// `None` if the request adds a policy.
    pub present: Option<&'a str>,
    /// `None` if the request removes one. Nothing has validated this text yet.
    pub new: Option<&'a str>,
}

impl Approval {
    /// Returns a parameter, as approvers see it.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the account that the request concerns. Only an operator can choose it.
    #[must_use]
    pub fn account(&self) -> AccountId {
        let chosen = self.parameter("account").filter(|_| self.is_of_operator);
        chosen.and_then(|id| id.parse().ok()).unwrap_or(self.requester.arn.account())
    }
}

impl State {
    /// Returns `None` unless the request is an action of IAM that changes a policy, or which one applies.
    #[must_use]
    pub fn policy_change<'a>(&'a self, request: &'a Approval) -> Option<PolicyChange<'a>> {
        let Handler::Write(kind, write) = Action::named(&request.operation)?.handler else {
            return None;
        };
        let (account, given) = (request.account(), |name| request.parameter(name));
        let managed = |arn: Option<&str>| {
            let found = self.entity(&self.region_id(), arn?);
            found.filter(|it| it.account == account || it.arn.starts_with(BUILT_IN_PREFIX))
        };
        let text_of = |arn: Option<&str>| Some(managed(arn)?.document()?.text());
        let target = match kind {
            _ if write == Write::Create => None,
            EntityKind::Policy => managed(given("policyArn")),
            EntityKind::User => self.entity_named(kind, account, given("userName")?),
            EntityKind::Group => self.entity_named(kind, account, given("groupName")?),
            EntityKind::Role => self.entity_named(kind, account, given("roleName")?),
            EntityKind::Service | EntityKind::OidcProvider => return None,
        };
        let (target, document) = (target.map(|it| &**it), given("policyDocument"));
        let inline = || target?.inline.get(given("policyName")?).map(Document::text);
        let version = || {
            let number = given("versionId")?.strip_prefix('v')?.parse().ok()?;
            Some(target?.versions.get(&number)?.document.text())
        };
        let (present, new) = match write {
            Write::Create => (None, Some(document.or(given("assumeRolePolicyDocument"))?)),
            Write::SetTrust => {
                (target.and_then(|role| Some(role.trust.as_ref()?.document.text())), document)
            }
            Write::PutInline | Write::DeleteInline => (inline(), document),
            Write::AddVersion | Write::Detach => (text_of(given("policyArn")), document),
            Write::SetDefaultVersion => (text_of(given("policyArn")), version()),
            Write::Attach => (None, text_of(given("policyArn"))),
            Write::SetBoundary => (
                text_of(target.and_then(|it| it.boundary.as_deref())),
                text_of(given("permissionsBoundary")),
            ),
            Write::Update
            | Write::Delete
            | Write::Tag
            | Write::Untag
            | Write::AddUser
            | Write::RemoveUser
            | Write::DeleteVersion
            | Write::CreateAccessKey
            | Write::UpdateAccessKey
            | Write::DeleteAccessKey
            | Write::AddClientId
            | Write::RemoveClientId
            | Write::SetThumbprints
            | Write::SetProviderKeys => return None,
        };
        let kind = match (kind, write) {
            (EntityKind::Role, Write::Create | Write::SetTrust) => PolicyKind::Trust,
            _ => PolicyKind::Identity,
        };
        Some(PolicyChange { kind, target, present, new })
    }
}
