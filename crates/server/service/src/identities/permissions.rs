//! The permissions that each action needs. No handler runs before they are checked.

use std::collections::BTreeMap;

use keyward_api::ActionRequest;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{ACTIONS, Action, Callers, Handler, Reach, Read, Write};
use keyward_model::{EntityKind, KmsError};
use keyward_state::{BUILT_IN_PREFIX, Entity, SessionKind};

use super::context::ActionContext;
use super::oidc_providers::UPDATE_KEYS;
use crate::access::authorize::conditions::ActionParameters;
use crate::access::authorize::{Check, Decisions, Subject};

/// What decides about a call of an action.
pub(crate) enum Rule {
    Allowed,
    /// The call is denied, for this reason.
    Denied(&'static str),
    /// The policies of the caller, and the trust policy of the role.
    Role,
    /// The caller must be able to decide the request that waits for approval.
    Approver,
    /// The caller needs one of these other permissions.
    AnyOf(&'static [&'static str]),
    /// The caller needs each of these other permissions.
    AllOf(&'static [&'static str]),
    /// The caller's policies decide.
    Policies,
}

pub(crate) fn action_with(permission: &str) -> Option<&'static Action> {
    ACTIONS.iter().find(|action| action.permission == permission)
}

/// Fails for an action whose name has no effect in a policy.
pub(crate) fn require_own_permission(permission: &str) -> Result<(), KmsError> {
    let Some(action) = action_with(permission) else { return Ok(()) };
    let instead = match action.guards.callers {
        Callers::Themselves => "every principal may ask about itself".to_owned(),
        Callers::AnyOf(others) => format!("ask about {}", others.join(" or ")),
        Callers::AllOf(others) => format!("ask about {}", others.join(" and ")),
        _ => return Ok(()),
    };
    Err(KmsError::validation(format!("{permission} has no permission of its own: {instead}")))
}

impl ActionContext<'_> {
    /// Returns what decides about the call. The first arm that matches applies.
    pub(crate) fn rule(&self) -> Rule {
        use {Callers as C, Handler as H};
        let (identity, request) = (&self.requester.identity, self.request);
        let require = |holds, reason| if holds { Rule::Allowed } else { Rule::Denied(reason) };
        let kind = identity.entity.map(|entity| entity.kind);
        let Action { handler, guards, .. } = *request.action;
        match (guards.callers, identity.session_kind()) {
            (C::Everybody, _) => Rule::Allowed,
            (C::TokenHolders, _) => {
                Rule::Denied("it needs no credentials: call it on this Region's AWS port")
            }
            (_, Some(SessionKind::Forwarded { .. } | SessionKind::Service { .. })) => {
                Rule::Denied("a service's session can only call KMS")
            }
            (C::Services, _) => {
                require(kind == Some(EntityKind::Service), "the caller is not a service")
            }
            (C::LongTermUsers, session) => require(
                kind == Some(EntityKind::User) && session.is_none(),
                "it needs a user's long-term credentials",
            ),
            (C::TrustedByRole, _) if identity.is_operator() => {
                Rule::Denied("operators cannot assume roles")
            }
            // The role's session would outlast break-glass and its alarm.
            (C::TrustedByRole, Some(SessionKind::BreakGlass)) => {
                Rule::Denied("break-glass cannot assume roles")
            }
            (C::TrustedByRole, _) => Rule::Role,
            (C::Openers, _) => self.why_not_open_break_glass().map_or(Rule::Allowed, Rule::Denied),
            (C::Approvers, _) => Rule::Approver,
            (C::Reviewers, _)
                if self.account != self.requester.account() && !identity.is_operator() =>
            {
                Rule::Denied("only operators can choose the account")
            }
            (C::Reviewers, _) => require(
                self.approval().is_ok_and(|one| one.used_by.is_none() && self.reviews(one)),
                "it may decide no open request of another principal with this id",
            ),
            (C::Requester, _) => require(
                self.approval().is_ok_and(|one| {
                    one.requester == identity.reference() && one.source == identity.source().arn
                }),
                "it has no open request with this id",
            ),
            _ if identity.is_operator() => Rule::Allowed,
            (C::Closers, _) => require(
                self.has_opened_break_glass() || self.is_keeper(),
                "it has not opened break-glass, and is neither a keeper nor an operator",
            ),
            (C::Operators, _) => Rule::Denied("the caller is not an operator"),
            _ if self.account != self.requester.account() => {
                Rule::Denied("only operators can choose the account")
            }
            (C::Concerned | C::Themselves, _) => Rule::Allowed,
            _ if matches!(handler, H::LintPolicies | H::PreviewKeyPolicy)
                && self.is_about_reviewed_policy() =>
            {
                Rule::Allowed
            }
            // The handlers leave out each member that the caller may not see.
            _ if handler == H::SearchKeys && request.get(p::KeyId).is_some() => Rule::Allowed,
            _ if handler == H::SearchIdentities && request.get(p::Principal).is_some() => {
                Rule::Allowed
            }
            (_, Some(SessionKind::User)) if handler != H::SearchKeys => {
                Rule::Denied("a session of GetSessionToken cannot call IAM")
            }
            _ if matches!(handler, H::Read(_, Read::Get | Read::Version | Read::Versions))
                && self.resource().starts_with(BUILT_IN_PREFIX) =>
            {
                Rule::Allowed
            }
            _ if guards.reach == Reach::Home && !identity.is_local(self.state) => {
                Rule::Denied("it belongs to another Region: call IAM at that Region's endpoint")
            }
            (C::AnyOf(others), _) => Rule::AnyOf(others),
            (C::AllOf(others), _) => Rule::AllOf(others),
            (C::Policies, _) => Rule::Policies,
        }
    }

    /// Returns why a link does not grant the key that the request names, if so.
    fn why_not_named_key(&self) -> Option<String> {
        let text = self
            .request
            .get(p::KeyId)
            .filter(|_| self.request.action.guards.reach == Reach::NamedKeys)?;
        // An id can be that of a deleted key, which reports still have.
        let id = text.rsplit_once(":key/").map_or(text, |(_, id)| id).parse().ok();
        let id = id.or_else(|| Some(self.find_key(text).ok()??.id));
        self.requester.key_reach().denial(self.state, id.as_ref())
    }

    /// Decides whether the caller may call the action.
    pub(crate) fn authorize(&self, decisions: &Decisions) -> Result<(), KmsError> {
        let Self { requester, request, target, tags, .. } = self;
        let (action, resource) = (request.action, &self.resource());
        let deny = |reason: &str| {
            Err(requester.denied(action.permission, resource, &format!("because {reason}")))
        };
        let enforce_one = |check: Check<'_>| {
            let parameters =
                &ActionParameters { request, action: check.action, target: *target, tags };
            Check { parameters, ..check }.enforce(decisions)
        };
        let enforce = |check: Check<'_>, tagging: Option<&str>| {
            enforce_one(check)?;
            let tagging = tagging.filter(|_| !tags.is_empty());
            tagging.map_or(Ok(()), |action| enforce_one(Check { action, ..check }))
        };
        let check = Check {
            tags: target.map(|target| &target.tags),
            ..requester.identity_check(action.permission, resource)
        };
        if let Some(why) = self.why_not_named_key() {
            return deny(&why);
        }
        match self.rule() {
            Rule::Allowed => Ok(()),
            Rule::Denied(reason) => deny(reason),
            Rule::Role => {
                let role = target.ok_or_else(|| {
                    requester.opaque_denial(action.permission, Subject::Named(resource))
                })?;
                enforce(requester.role_check(action.permission, role), Some("sts:TagSession"))
            }
            Rule::Approver if self.may_decide(self.approval()?) => Ok(()),
            Rule::Approver => {
                deny("the caller is not an approver of this request, or has no certificate")
            }
            Rule::AnyOf(permissions) => {
                let passes = |one: &&&str| {
                    decisions.unrecorded(|own| self.authorize_as(one, None, own)).is_ok()
                };
                let deciding = permissions.iter().find(passes).unwrap_or(&permissions[0]);
                self.authorize_as(deciding, None, decisions)
            }
            Rule::AllOf(permissions) => {
                permissions.iter().try_for_each(|one| self.authorize_as(one, None, decisions))
            }
            Rule::Policies if matches!(action.handler, Handler::Write(_, Write::Create)) => {
                // A new entity has the tags of its request.
                let check = Check { tags: Some(tags), ..check };
                enforce(check, Some(&action.permission.replace("Create", "Tag")))?;
                match self.sets_provider_keys() {
                    true => enforce_one(Check { action: UPDATE_KEYS, ..check }),
                    false => Ok(()),
                }
            }
            Rule::Policies => enforce(check, None),
        }
    }

    /// Decides another call of the caller, without optional parameters: an action, or an operation
    /// of KMS that has no key.
    pub(crate) fn authorize_as(
        &self,
        permission: &str,
        target: Option<&Entity>,
        decisions: &Decisions,
    ) -> Result<(), KmsError> {
        match action_with(permission) {
            Some(action) => self.as_call_of(action, target, |other| other.authorize(decisions)),
            None => self.requester.identity_check(permission, "*").enforce(decisions),
        }
    }

    /// Returns whether [`Self::authorize_as`] passes. It must run in a search.
    pub(crate) fn permits(&self, permission: &str, target: Option<&Entity>) -> bool {
        self.authorize_as(permission, target, &Decisions::of_search()).is_ok()
    }

    /// Passes to `work` the context that a call of another action would have, without parameters.
    pub(crate) fn as_call_of<T>(
        &self,
        action: &'static Action,
        target: Option<&Entity>,
        work: impl FnOnce(&ActionContext<'_>) -> T,
    ) -> T {
        let request = &ActionRequest { action, parameters: BTreeMap::new() };
        work(&ActionContext { request, target, tags: BTreeMap::new(), ..*self })
    }
}
