//! The values of condition keys. Each is looked up only if a policy tests it. A key exists for
//! exactly the actions for which AWS supplies it: `docs/reference/parity.md` has the list.

use std::cell::Cell;
use std::collections::BTreeMap;

use keyward_api::actions::parameters as p;
use keyward_api::actions::{Handler, Write};
use keyward_api::{ActionRequest, Request, Value as Member};
use keyward_audit::ClientDetails;
use keyward_model::limits::{PENDING_WINDOW_DAYS_DEFAULT, ROTATION_PERIOD_DAYS_DEFAULT};
use keyward_model::{EntityKind, KeyType, Region, SERVICE_ARN_PREFIX, Timestamp};
use keyward_policy::{
    ConditionKey, ConditionKey as C, Context, GrantConstraint, PrincipalName, Value,
    eq_ignore_case, search_steps,
};
use keyward_state::{Entity, Key, SessionKind, State};

use super::Check;
use crate::resolve::key_type;

type Visit<'a> = &'a mut dyn FnMut(Value<'_>);

pub(crate) static NO_CONTEXT: BTreeMap<String, String> = BTreeMap::new();

fn texts<T: AsRef<str>>(texts: impl IntoIterator<Item = T>, visit: Visit<'_>) {
    texts.into_iter().for_each(|text| visit(Value::Text(text.as_ref())));
}

/// Visits the values with this name. The names of condition keys are not case-sensitive.
fn named<T: AsRef<str>>(pairs: impl IntoIterator<Item = (T, T)>, name: &str, visit: Visit<'_>) {
    texts(
        pairs
            .into_iter()
            .filter(|(key, _)| eq_ignore_case(key.as_ref(), name))
            .map(|(_, value)| value),
        visit,
    );
}

/// Like [`named`], for the tags of a key or a principal. Spellings with the same value count as one
/// tag, because they are not ambiguous.
pub(super) fn stored_tag(tags: &BTreeMap<String, String>, name: &str, visit: Visit<'_>) {
    let mut values =
        tags.iter().filter(|(key, _)| eq_ignore_case(key, name)).map(|(_, value)| value);
    let first = values.next();
    texts(first.into_iter().chain(values.filter(|value| Some(*value) != first)), visit);
}

/// Visits the time, the Region or a property of the connection.
pub(super) fn circumstance(
    key: &C,
    region: &Region,
    now: Timestamp,
    client: Option<&ClientDetails>,
    visit: Visit<'_>,
) {
    match key {
        C::CurrentTime => visit(Value::Date(now)),
        C::EpochTime => visit(Value::Number(now.0 / 1000)),
        C::RequestedRegion => visit(Value::Text(region.as_str())),
        // A simulated call has no client.
        C::SecureTransport => visit(Value::Bool(client.is_none_or(|client| client.is_secure))),
        C::UserAgent => texts(client.and_then(|client| client.user_agent.as_deref()), visit),
        C::SourceIp => client
            .iter()
            .flat_map(|client| client.ip)
            .for_each(|ip| visit(Value::Ip(ip.to_canonical()))),
        _ => {}
    }
}

/// Visits a property of a key. `is_primary` is `None` for a single-Region key.
fn key_property(key: &C, key_type: KeyType, is_primary: Option<bool>, visit: Visit<'_>) {
    match key {
        C::KeyOrigin => visit(Value::Text(key_type.origin.name())),
        C::KeySpec => visit(Value::Text(key_type.spec.name())),
        C::KeyUsage => visit(Value::Text(key_type.usage.name())),
        C::MultiRegion => visit(Value::Bool(is_primary.is_some())),
        C::MultiRegionKeyType => {
            texts(is_primary.map(|is| if is { "PRIMARY" } else { "REPLICA" }), visit)
        }
        _ => {}
    }
}

/// Returns whether an action has `kms:TrailingDaysWithoutKeyUsage`.
fn has_trailing_days(action: &str) -> bool {
    matches!(action, "kms:DisableKey" | "kms:ScheduleKeyDeletion")
}

/// Returns the whole days since the last reported use of a key, its creation, or the start of
/// tracking, whichever is the latest.
pub(crate) fn days_without_use(state: &State, key: &Key, now: Timestamp) -> i64 {
    let tracked = state.key_uses_since().unwrap_or(state.time).max(key.created);
    let since = state.key_use(&key.id).map_or(tracked, |used| used.at.max(tracked));
    (now.0 - since.0).max(0) / Timestamp::DAY_MS
}

/// Returns whether an action has `iam:PermissionsBoundary`. Otherwise a delegate whose permissions
/// require a boundary could, for example, create access keys for all users that have it.
fn has_boundary_key(action: &str) -> bool {
    matches!(
        action,
        "iam:AttachRolePolicy"
            | "iam:AttachUserPolicy"
            | "iam:CreateRole"
            | "iam:CreateUser"
            | "iam:DeleteRole"
            | "iam:DeleteRolePermissionsBoundary"
            | "iam:DeleteRolePolicy"
            | "iam:DeleteUserPermissionsBoundary"
            | "iam:DeleteUserPolicy"
            | "iam:DetachRolePolicy"
            | "iam:DetachUserPolicy"
            | "iam:GetRole"
            | "iam:PutRolePermissionsBoundary"
            | "iam:PutRolePolicy"
            | "iam:PutUserPermissionsBoundary"
            | "iam:PutUserPolicy"
            | "iam:UpdateAssumeRolePolicy"
            | "iam:UpdateRole"
            | "iam:UpdateRoleDescription"
    )
}

/// Returns whether a resource has `iam:ResourceTag`: only users and roles have.
fn has_iam_tags(arn: &str) -> bool {
    let name = arn.strip_prefix("arn:aws:iam::").and_then(|rest| rest.split_once(':'));
    name.is_some_and(|(_, name)| name.starts_with("user/") || name.starts_with("role/"))
}

/// The keys of the caller, the connection and the resource.
impl Context for Check<'_> {
    fn values(&self, key: &C, visit: Visit<'_>) {
        let mut is_parameter = false;
        self.parameters.values(key, &mut |value| {
            is_parameter = true;
            visit(value);
        });
        let (requester, identity) = (self.requester, &self.requester.identity);
        let Some(entity) = identity.entity.filter(|_| !is_parameter) else { return };
        let (session, is_service) = (identity.session(), entity.kind == EntityKind::Service);
        let is_forwarded = matches!(identity.session_kind(), Some(SessionKind::Forwarded { .. }));
        match (key, identity.session_kind()) {
            (C::CallerAccount, _) if !self.action.starts_with("kms:") => {}
            (C::CallerAccount | C::PrincipalAccount, _) if !is_service => {
                visit(Value::Account(entity.account))
            }
            (C::PrincipalArn, _) if !is_service => visit(Value::Text(&entity.arn)),
            (C::PrincipalType, _) if entity.kind == EntityKind::User => visit(Value::Text("User")),
            (C::PrincipalType, _) if !is_service => visit(Value::Text("AssumedRole")),
            (C::PrincipalIsAwsService, _) => visit(Value::Bool(is_service)),
            (C::PrincipalServiceName | C::PrincipalServiceNamesList, _) => {
                texts(identity.service(), visit)
            }
            (C::PrincipalTag(name), _) => {
                // A session tag replaces the role's tag.
                let tags = session
                    .map(|session| &session.tags)
                    .filter(|tags| tags.keys().any(|key| eq_ignore_case(key, name)));
                stored_tag(tags.unwrap_or(&entity.tags), name, visit);
            }
            (C::UserId, _) => visit(Value::Text(identity.user_id())),
            (C::UserName, _) if entity.kind == EntityKind::User => {
                visit(Value::Text(entity.name()))
            }
            // A forwarded call has these keys only if the principal signed with a session.
            (
                C::TokenIssueTime | C::MultiFactorAuthPresent,
                Some(SessionKind::Forwarded { access_key, .. }),
            ) if !access_key.starts_with("ASIA") => {}
            (C::TokenIssueTime, _) => {
                session.iter().for_each(|session| visit(Value::Date(session.issued)))
            }
            (C::MultiFactorAuthPresent, Some(_)) => visit(Value::Bool(false)),

            (C::ViaAwsService, _) => visit(Value::Bool(is_forwarded)),
            (C::ViaAwsMcpService, _) => visit(Value::Bool(false)),
            (C::GrantIsForAwsResource, _)
                if matches!(
                    self.action,
                    "kms:CreateGrant" | "kms:ListGrants" | "kms:RevokeGrant"
                ) =>
            {
                visit(Value::Bool(is_forwarded))
            }
            (C::ViaService, Some(SessionKind::Forwarded { via, .. })) => visit(Value::Text(via)),
            (
                C::CalledVia | C::CalledViaFirst | C::CalledViaLast,
                Some(SessionKind::Forwarded { service, .. }),
            ) => {
                texts(service.arn.as_str().strip_prefix(SERVICE_ARN_PREFIX), visit);
            }
            (C::SourceArn, Some(SessionKind::Service { source_arn, .. })) => {
                texts(source_arn, visit)
            }
            (C::SourceAccount, Some(SessionKind::Service { source_account, .. })) => {
                visit(Value::Text(source_account))
            }

            // The address of a forwarded call is the service's, and says nothing about the principal.
            (C::SourceIp, _) if is_forwarded => {}
            (
                C::CurrentTime
                | C::EpochTime
                | C::RequestedRegion
                | C::SecureTransport
                | C::UserAgent
                | C::SourceIp,
                _,
            ) => circumstance(key, requester.region, requester.now, requester.client, visit),

            (C::ResourceAccount, _) => visit(Value::Account(self.account)),
            (C::ResourceTag(name), _) => stored_tag(self.tags.unwrap_or(&NO_CONTEXT), name, visit),
            (C::IamResourceTag(name), _) if has_iam_tags(self.resource) => {
                stored_tag(self.tags.unwrap_or(&NO_CONTEXT), name, visit)
            }
            (C::TrailingDaysWithoutKeyUsage, _) if has_trailing_days(self.action) => self
                .key
                .map(|key| Value::Number(days_without_use(requester.state, key, requester.now)))
                .into_iter()
                .for_each(visit),
            // A new replica has the properties of its primary key, but neither its tags nor its aliases.
            (C::ResourceAliases, _) if self.tags.is_some() => {
                texts(
                    self.key
                        .iter()
                        .flat_map(|key| requester.state.alias_names(key.id))
                        .map(|name| name.as_str()),
                    visit,
                );
            }
            _ => {
                let Some(resource) = self.key else { return };
                let primary =
                    requester.state.multi_region(&resource.id).and_then(|row| row.primary());
                key_property(
                    key,
                    resource.key_type,
                    primary.map(|primary| primary == requester.region),
                    visit,
                );
            }
        }
    }

    fn lookup_steps(&self, key: &C) -> usize {
        let identity = &self.requester.identity;
        let own = match key {
            C::PrincipalTag(name) => {
                let of_session = identity.session().map_or(0, |session| session.tags.len());
                search_steps(of_session + identity.entity.map_or(0, |one| one.tags.len()), name)
            }
            C::ResourceTag(name) | C::IamResourceTag(name) => {
                search_steps(self.tags.map_or(0, BTreeMap::len), name)
            }
            _ => 0,
        };
        own + self.parameters.lookup_steps(key)
    }

    fn has_two_spellings(&self, key: &C) -> bool {
        matches!(key, C::IamResourceTag(_)) || self.parameters.has_two_spellings(key)
    }

    fn is_known(&self, key: &C) -> bool {
        match key {
            // Token claims depend on how a session of the role begins.
            _ if key.is_of_token() => {
                let trust = self.requester.identity.entity.and_then(|role| role.trust.as_ref());
                let mut named = trust.iter().flat_map(|one| one.document.policy().principals());
                !named.any(|one| matches!(one.name, PrincipalName::Provider(_)))
            }
            // For a role, the tags and the user id depend on the session.
            C::PrincipalTag(_) | C::UserId => {
                self.requester.identity.principal.arn.kind() != EntityKind::Role
            }
            C::CallerAccount
            | C::PrincipalAccount
            | C::PrincipalArn
            | C::PrincipalType
            | C::PrincipalIsAwsService
            | C::PrincipalServiceName
            | C::PrincipalServiceNamesList
            | C::ViaAwsMcpService
            | C::UserName
            | C::RequestedRegion
            | C::ResourceAccount
            | C::ResourceTag(_)
            | C::IamResourceTag(_)
            | C::ResourceAliases
            | C::TrailingDaysWithoutKeyUsage
            | C::KeyOrigin
            | C::KeySpec
            | C::KeyUsage
            | C::MultiRegion
            | C::MultiRegionKeyType
            | C::Other(_) => true,
            _ => false,
        }
    }
}

pub(crate) struct NoParameters;

impl Context for NoParameters {
    fn values(&self, _: &C, _: Visit<'_>) {}
}

/// The keys that the parameters of a KMS operation set, for one of its keys.
#[derive(Clone, Copy)]
pub(crate) struct KmsParameters<'a> {
    pub(crate) request: &'a Request,
    /// The action that is checked, if the request needs several.
    pub(crate) action: &'a str,
    /// How the request names the key.
    pub(crate) key_name: &'a str,
    /// For ReEncrypt: whether the key is the source.
    pub(crate) is_source: bool,
    /// For ReEncrypt: whether source and destination are the same key.
    pub(crate) is_same_key: Option<bool>,
    /// The value of `kms:TrailingDaysWithoutKeyUsage`, if it is not that of the state.
    pub(crate) days_without_use: Option<i64>,
    /// Becomes true if a policy tests that key.
    pub(crate) tests_last_use: Option<&'a Cell<bool>>,
}

impl<'a> KmsParameters<'a> {
    pub(crate) const fn of(request: &'a Request) -> Self {
        Self {
            request,
            action: "",
            key_name: "",
            is_source: false,
            is_same_key: None,
            days_without_use: None,
            tests_last_use: None,
        }
    }

    pub(crate) fn encryption_context(&self) -> &'a BTreeMap<String, String> {
        match self.request {
            Request::ReEncrypt(r) if self.is_source => &r.source_encryption_context,
            Request::ReEncrypt(r) => &r.destination_encryption_context,
            Request::CreateGrant(r) => match &r.constraints {
                Some(of) if of.encryption_context_equals.is_empty() => {
                    &of.encryption_context_subset
                }
                Some(of) => &of.encryption_context_equals,
                None => &NO_CONTEXT,
            },
            request => match request.member("encryptionContext") {
                Some(Member::Map(context)) => context,
                _ => &NO_CONTEXT,
            },
        }
    }

    fn tags(&self) -> impl Iterator<Item = (&'a String, &'a String)> {
        let tags = match self.request.member("tags") {
            Some(Member::Tags(tags)) => tags,
            _ => &[],
        };
        tags.iter().map(|tag| (&tag.tag_key, &tag.tag_value))
    }
}

impl Context for KmsParameters<'_> {
    fn lookup_steps(&self, key: &C) -> usize {
        match key {
            C::EncryptionContext(name) => search_steps(self.encryption_context().len(), name),
            C::RequestTag(name) | C::ResourceTag(name) => {
                search_steps(self.tags().size_hint().0, name)
            }
            _ => 0,
        }
    }

    fn values(&self, key: &C, visit: Visit<'_>) {
        // CreateKey and ReplicateKey need several actions, and each has only its own keys.
        match (key, self.action) {
            (C::RequestTag(_) | C::TagKeys, "kms:ReplicateKey")
            | (C::BypassPolicyLockoutSafetyCheck, "kms:ReplicateKey" | "kms:TagResource")
            | (C::ReplicaRegion, "kms:CreateKey" | "kms:TagResource") => return,
            (C::ResourceTag(name), "kms:CreateKey") => return named(self.tags(), name, visit),
            (C::TrailingDaysWithoutKeyUsage, action) if has_trailing_days(action) => {
                self.tests_last_use.inspect(|tests| tests.set(true));
                return self.days_without_use.map(Value::Number).into_iter().for_each(visit);
            }
            _ => {}
        }
        let symmetric = Value::Text("SYMMETRIC_DEFAULT");
        // Most keys are a member of the request. As in AWS, an absent one has its default.
        let (member, default) = match (key, self.request) {
            (C::EncryptionAlgorithm, Request::ReEncrypt(_)) if self.is_source => {
                ("sourceEncryptionAlgorithm", Some(symmetric))
            }
            (C::EncryptionAlgorithm, Request::ReEncrypt(_)) => {
                ("destinationEncryptionAlgorithm", Some(symmetric))
            }
            (C::EncryptionAlgorithm, request)
                if request.operation().name().starts_with("GenerateDataKey") =>
            {
                return visit(symmetric);
            }
            (C::EncryptionAlgorithm, _) => ("encryptionAlgorithm", Some(symmetric)),
            (C::SigningAlgorithm, _) => ("signingAlgorithm", None),
            (C::MessageType, _) => ("messageType", Some(Value::Text("RAW"))),
            (C::MacAlgorithm, _) => ("macAlgorithm", None),
            (C::KeyAgreementAlgorithm, _) => ("keyAgreementAlgorithm", None),
            (C::EncapsulationAlgorithm, _) => ("encapsulationAlgorithm", None),
            (C::DataKeyPairSpec, _) => ("keyPairSpec", None),
            (C::GrantOperations, _) => ("operations", None),
            (C::GrantConstraintType, _) => ("constraints", None),
            (C::GranteePrincipal, Request::CreateGrant(_)) => ("granteePrincipal", None),
            (C::RetiringPrincipal, Request::CreateGrant(_)) => ("retiringPrincipal", None),
            (C::GranteeServicePrincipal, Request::CreateGrant(_)) => {
                ("granteeServicePrincipal", None)
            }
            (C::RetiringServicePrincipal, Request::CreateGrant(_)) => {
                ("retiringServicePrincipal", None)
            }
            (C::GrantConstraintSourceArn, Request::CreateGrant(r)) => {
                return texts(r.constraints.as_ref().and_then(|of| of.source_arn.as_ref()), visit);
            }
            (C::BypassPolicyLockoutSafetyCheck, _) => ("bypassPolicyLockoutSafetyCheck", None),
            (C::ReplicaRegion, _) => ("replicaRegion", None),
            (C::PrimaryRegion, _) => ("primaryRegion", None),
            (C::RotationPeriodInDays, _) => {
                ("rotationPeriodInDays", Some(Value::Number(ROTATION_PERIOD_DAYS_DEFAULT.into())))
            }
            (C::ScheduleKeyDeletionPendingWindowInDays, _) => {
                ("pendingWindowInDays", Some(Value::Number(PENDING_WINDOW_DAYS_DEFAULT.into())))
            }
            (C::ExpirationModel, _) => ("expirationModel", None),
            (C::ValidTo, _) => ("validTo", None),
            (C::WrappingAlgorithm, _) => ("wrappingAlgorithm", None),
            (C::WrappingKeySpec, _) => ("wrappingKeySpec", None),
            (C::TagKeys, Request::UntagResource(_)) => ("tagKeys", None),
            (C::TagKeys, _) => return texts(self.tags().map(|(key, _)| key), visit),
            (C::RequestTag(name), _) => return named(self.tags(), name, visit),
            (C::EncryptionContext(name), _) => {
                return named(self.encryption_context(), name, visit);
            }
            (C::EncryptionContextKeys, _) => return texts(self.encryption_context().keys(), visit),
            (C::ReEncryptOnSameKey, _) => {
                return self.is_same_key.into_iter().map(Value::Bool).for_each(visit);
            }
            (C::RequestAlias, request) if !request.operation().rpc().changes => {
                return texts(self.key_name.find("alias/").map(|at| &self.key_name[at..]), visit);
            }
            (_, Request::CreateKey(request)) => {
                let Ok(key_type) = key_type(request) else { return };
                return key_property(key, key_type, request.multi_region.filter(|is| *is), visit);
            }
            _ => return,
        };
        match self.request.member(member) {
            Some(Member::Absent) => default.into_iter().for_each(visit),
            Some(Member::Text(text)) => visit(Value::Text(text)),
            Some(Member::Texts(all)) => texts(all, visit),
            Some(Member::Number(number)) => visit(Value::Number(number)),
            Some(Member::Flag(flag)) => visit(Value::Bool(flag)),
            Some(Member::Date(date)) => visit(Value::Date(date)),
            Some(Member::Constraints(of)) if !of.encryption_context_equals.is_empty() => {
                visit(Value::Text("EncryptionContextEquals"))
            }
            Some(Member::Constraints(of)) if !of.encryption_context_subset.is_empty() => {
                visit(Value::Text("EncryptionContextSubset"))
            }
            _ => {}
        }
    }
}

/// The keys of RetireGrant. They describe the grant's constraint on the encryption context.
pub(crate) struct RetiredGrant<'a>(pub(crate) Option<&'a GrantConstraint>);

impl Context for RetiredGrant<'_> {
    fn lookup_steps(&self, key: &C) -> usize {
        match (key, self.0) {
            (
                C::EncryptionContext(name),
                Some(GrantConstraint::Equals(pairs) | GrantConstraint::Subset(pairs)),
            ) => search_steps(pairs.len(), name),
            _ => 0,
        }
    }

    fn values(&self, key: &C, visit: Visit<'_>) {
        let (kind, pairs) = match self.0 {
            Some(GrantConstraint::Equals(pairs)) => ("EncryptionContextEquals", pairs),
            Some(GrantConstraint::Subset(pairs)) => ("EncryptionContextSubset", pairs),
            _ => return,
        };
        match key {
            C::GrantConstraintType => visit(Value::Text(kind)),
            C::EncryptionContext(name) => named(pairs, name, visit),
            C::EncryptionContextKeys => texts(pairs.keys(), visit),
            _ => {}
        }
    }
}

/// The keys that the parameters of an action of IAM or STS set.
#[derive(Clone, Copy)]
pub(crate) struct ActionParameters<'a> {
    pub(crate) request: &'a ActionRequest,
    /// The action that is checked. A request with tags needs a second one.
    pub(crate) action: &'a str,
    /// The entity that the action reads or changes.
    pub(crate) target: Option<&'a Entity>,
    /// The tags that the action sets.
    pub(crate) tags: &'a BTreeMap<String, String>,
}

impl Context for ActionParameters<'_> {
    fn lookup_steps(&self, key: &C) -> usize {
        match key {
            C::RequestTag(name) => search_steps(self.tags.len(), name),
            C::TagKeys | C::TransitiveTagKeys => search_steps(self.request.parameters.len(), ""),
            _ => 0,
        }
    }

    fn values(&self, key: &C, visit: Visit<'_>) {
        let Self { request, action, target, tags } = *self;
        match key {
            C::ExternalId => texts(request.get(p::ExternalId), visit),
            C::RoleSessionName => texts(request.get(p::RoleSessionName), visit),
            C::TransitiveTagKeys => texts(request.list(p::TransitiveTagKeys), visit),
            C::PolicyArn
                if matches!(
                    request.action.handler,
                    Handler::Write(_, Write::Attach | Write::Detach)
                ) =>
            {
                texts(request.get(p::PolicyArn), visit)
            }
            C::PermissionsBoundary if has_boundary_key(action) => texts(
                request.get(p::PermissionsBoundary).or_else(|| target?.boundary.as_deref()),
                visit,
            ),
            C::RequestTag(name) => named(tags, name, visit),
            C::TagKeys => {
                texts(tags.keys().map(String::as_str).chain(request.list(p::TagKeys)), visit)
            }
            _ => {}
        }
    }
}

/// The condition keys that a simulation sets, or that a service states.
pub(crate) struct Assumptions<'a>(pub(crate) Vec<(ConditionKey, &'a str)>);

impl Context for Assumptions<'_> {
    fn lookup_steps(&self, key: &C) -> usize {
        match key {
            C::Other(name) => search_steps(self.0.len(), name),
            _ => search_steps(self.0.len(), ""),
        }
    }

    /// A service can state a list, by repeating a key in the same spelling.
    fn has_two_spellings(&self, wanted: &C) -> bool {
        let mut same = self.0.iter().map(|(key, _)| key).filter(|key| key.is_same(wanted));
        let first = same.next();
        NoParameters.has_two_spellings(wanted) || same.any(|key| Some(key) != first)
    }

    fn values(&self, wanted: &C, visit: &mut dyn FnMut(Value<'_>)) {
        for (key, value) in &self.0 {
            match (key, wanted) {
                (C::EncryptionContext(name), C::EncryptionContextKeys)
                | (C::RequestTag(name), C::TagKeys) => visit(Value::Text(name)),
                _ if key.is_same(wanted) => visit(Value::Text(value)),
                _ => {}
            }
        }
    }
}
