//! The requests that a caller could make: which condition keys and resources it can choose.

use std::cell::Cell;
use std::collections::BTreeSet;

use keyward_api::{Operation, Plane};
use keyward_policy::{ConditionKey as C, Context, Value};
use keyward_state::{Document, Entity};
use serde_json::Value as Json;

use crate::access::authorize::{Check, Requester};

/// The most resources that are tried for one action.
const RESOURCES_MAX: usize = 100;

/// The condition keys of a check. Those that a request can choose are unknown.
pub(super) struct AnyRequest<'a> {
    pub(super) check: &'a Check<'a>,
    pub(super) operation: Option<Operation>,
    /// Whether the request chooses the resource.
    pub(super) chooses_resource: bool,
    /// Becomes true if a decision reads an unknown key.
    pub(super) has_read_unknown: Cell<bool>,
}

impl AnyRequest<'_> {
    pub(super) fn chooses_encryption_context(&self) -> bool {
        self.chooses(&C::EncryptionContextKeys)
    }

    fn chooses(&self, key: &C) -> bool {
        let action = self.check.action;
        let is_use = self.operation.is_some_and(|operation| operation.plane() == Plane::Use);
        match key {
            C::EncryptionContext(_) | C::EncryptionContextKeys => {
                is_use || action == "kms:CreateGrant"
            }
            C::EncryptionAlgorithm
            | C::SigningAlgorithm
            | C::MessageType
            | C::MacAlgorithm
            | C::KeyAgreementAlgorithm
            | C::EncapsulationAlgorithm
            | C::DataKeyPairSpec
            | C::ReEncryptOnSameKey => is_use,
            C::GrantOperations
            | C::GrantConstraintType
            | C::GranteePrincipal
            | C::RetiringPrincipal
            | C::GranteeServicePrincipal
            | C::RetiringServicePrincipal
            | C::GrantConstraintSourceArn => action == "kms:CreateGrant",
            C::BypassPolicyLockoutSafetyCheck => {
                matches!(action, "kms:CreateKey" | "kms:PutKeyPolicy")
            }
            C::ReplicaRegion => action == "kms:ReplicateKey",
            C::PrimaryRegion => action == "kms:UpdatePrimaryRegion",
            C::RotationPeriodInDays => action == "kms:EnableKeyRotation",
            C::ScheduleKeyDeletionPendingWindowInDays => action == "kms:ScheduleKeyDeletion",
            C::ExpirationModel | C::ValidTo => action == "kms:ImportKeyMaterial",
            C::WrappingAlgorithm | C::WrappingKeySpec => action == "kms:GetParametersForImport",
            C::RequestTag(_) | C::TagKeys => ["kms:CreateKey", "iam:Create", ":Tag", ":Untag"]
                .iter()
                .any(|it| action.contains(it)),
            C::PolicyArn | C::PermissionsBoundary | C::IamResourceTag(_) => {
                self.chooses_resource && self.operation.is_none()
            }
            C::ResourceTag(_)
            | C::ResourceAliases
            | C::RequestAlias
            | C::TrailingDaysWithoutKeyUsage
            | C::KeyOrigin
            | C::KeySpec
            | C::KeyUsage
            | C::MultiRegion
            | C::MultiRegionKeyType => {
                action == "kms:CreateKey"
                    || (self.chooses_resource && !self.check.resource.contains(":alias/"))
            }
            _ => false,
        }
    }
}

impl Context for AnyRequest<'_> {
    fn values(&self, key: &C, visit: &mut dyn FnMut(Value<'_>)) {
        self.check.values(key, visit);
    }

    fn lookup_steps(&self, key: &C) -> usize {
        self.check.lookup_steps(key)
    }

    fn has_two_spellings(&self, key: &C) -> bool {
        self.check.has_two_spellings(key)
    }

    fn is_known(&self, key: &C) -> bool {
        !self.chooses(key)
    }
}

/// The parameters of a check. They notice if a decision reads a key that the request can choose.
pub(super) struct Watched<'a>(pub(super) &'a AnyRequest<'a>);

impl Context for Watched<'_> {
    fn values(&self, key: &C, visit: &mut dyn FnMut(Value<'_>)) {
        if self.0.chooses(key) {
            self.0.has_read_unknown.set(true);
        }
        self.0.check.parameters.values(key, visit);
    }
}

fn documents<'a>(requester: &Requester<'a>) -> Vec<&'a Document> {
    let (state, session) = (requester.state, requester.identity.session());
    let Some(entity) = requester.identity.entity else { return Vec::new() };
    let find = |arn: &String| state.entity(&entity.home, arn).map(|found| &**found);
    let holders = || std::iter::once(entity).chain(entity.groups.iter().filter_map(find));
    let managed = holders()
        .flat_map(|holder| &holder.attached)
        .chain(&entity.boundary)
        .chain(session.iter().flat_map(|session| &session.policy_arns));
    let inline = holders()
        .flat_map(|holder| holder.inline.values())
        .chain(session.iter().flat_map(|session| &session.policy));
    inline.chain(managed.filter_map(find).filter_map(Entity::document)).collect()
}

fn one_or_many(value: &Json) -> &[Json] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the ends of the resources that the caller's policies name, such as `alias/team-*`. A
/// pattern matches its own text, so it can stand for the resources that it matches.
pub(super) fn named_resources(requester: &Requester<'_>) -> BTreeSet<String> {
    let name = requester.identity.entity.map_or("", Entity::name);
    let mut found = BTreeSet::new();
    for document in documents(requester) {
        let policy: Json = serde_json::from_str(document.text()).unwrap_or_default();
        let statements = one_or_many(&policy["Statement"]).iter();
        let allows = statements.filter(|statement| statement["Effect"] == "Allow");
        let arns = allows.flat_map(|statement| one_or_many(&statement["Resource"]));
        let ends = arns.filter_map(|arn| arn.as_str()?.splitn(6, ':').nth(5));
        found.extend(ends.map(|end| end.replace("${aws:username}", name)));
    }
    found
}

/// Returns the ARNs that begin with `prefix`, such as `arn:…:alias/`, and have one of these ends.
pub(super) fn resources_below(prefix: &str, ends: &BTreeSet<String>) -> Vec<String> {
    let (account, kind) = prefix.rsplit_once(':').unwrap_or_default();
    let of_kind = ends.iter().filter(|end| end.starts_with(kind));
    of_kind.take(RESOURCES_MAX).map(|end| format!("{account}:{end}")).collect()
}
