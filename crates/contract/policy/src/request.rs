//! The input and the result of a decision.

use std::sync::Arc;

use keyward_model::AccountId;

use crate::matcher::COMPARISON_STEPS;
use crate::{ConditionKey, GrantSet, GrantUse, Policy, Principal, Value};

/// The values of the condition keys in one request.
pub trait Context {
    /// Calls `visit` with each value of the key, and never if the key is absent. To resolve a
    /// policy variable, `visit` may call this method again.
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>));

    /// Returns the steps that [`Self::values`] needs to search for the key, such as
    /// [`search_steps`] for a tag. Zero if it needs no search.
    fn lookup_steps(&self, _key: &ConditionKey) -> usize {
        0
    }

    /// Returns whether several values of the key come from two spellings of its name. Decisions do
    /// not ask: their caller must refuse such a request.
    fn has_two_spellings(&self, key: &ConditionKey) -> bool {
        use ConditionKey::{EncryptionContext, PrincipalTag, RequestTag, ResourceTag};
        matches!(key, EncryptionContext(_) | PrincipalTag(_) | RequestTag(_) | ResourceTag(_))
    }

    /// Returns false if a request may give the key any value. Only [`could`](crate::could) asks.
    fn is_known(&self, _key: &ConditionKey) -> bool {
        true
    }
}

/// Returns the most steps that a search for `name` among `count` names takes, without regard to case.
#[must_use]
pub fn search_steps(count: usize, name: &str) -> usize {
    // Unicode case folding is much slower than comparing bytes.
    let weight = if name.is_ascii() { 1 } else { 8 };
    count * (COMPARISON_STEPS + weight * name.len())
}

/// The way in which a policy is attached to a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicySource {
    /// An identity policy, which gives permissions.
    Identity,
    /// A permissions boundary, which limits permissions.
    Boundary,
    /// A session policy. The union of the session policies, if there are any, limits permissions.
    Session,
}

/// The policies of a caller.
pub trait PrincipalPolicies<'a> {
    /// Calls `visit` with each policy.
    fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy));
}

/// The policy of a resource. Identity policies alone never give access to a key or a role.
#[derive(Clone, Copy)]
pub struct ResourcePolicy<'a> {
    /// The compiled document.
    pub policy: &'a Policy,
    /// False if the caller was deleted and recreated after the policy was written. Naming such a
    /// caller gives it nothing, but still restricts it. Accounts and `*` are unaffected.
    pub is_bound_to_caller: bool,
}

/// Everything that a decision depends on.
#[derive(Clone, Copy)]
pub struct Request<'a, 'r> {
    /// The caller.
    pub principal: Principal<'r>,
    /// The caller's policies.
    pub policies: &'r dyn PrincipalPolicies<'a>,
    /// An action such as `kms:Decrypt`.
    pub action: &'r str,
    /// An ARN, or `*`.
    pub resource: &'r str,
    /// The owner of the resource.
    pub resource_account: AccountId,
    /// Without a resource policy, the caller's policies decide and other accounts are denied.
    pub resource_policy: Option<ResourcePolicy<'a>>,
    /// The grants of the key. They count only if there is a resource policy.
    pub grants: Option<(&'a GrantSet, GrantUse<'r>)>,
    /// The values of the condition keys.
    pub context: &'r dyn Context,
}

impl Request<'_, '_> {
    pub(crate) fn is_cross_account(&self) -> bool {
        self.principal.service.is_none() && self.principal.account != self.resource_account
    }
}

/// The labels of the statements or the grant that allowed a request.
#[derive(Clone, Copy, Debug)]
pub struct Allowed<'a> {
    /// The statement of the resource policy, or the grant.
    pub by_resource: Option<&'a Arc<str>>,
    /// The statement of an identity policy, if the request needed one.
    pub by_identity: Option<&'a Arc<str>>,
}

/// The type of policy that caused a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyType {
    /// A policy of a user, group or role.
    Identity,
    /// A key policy, a trust policy, or the policy of a service's resource.
    Resource,
    /// A permissions boundary.
    Boundary,
    /// A session policy.
    Session,
}

impl PolicyType {
    /// All types, in the order in which their denials take precedence.
    pub(crate) const ALL: [Self; 4] =
        [Self::Resource, Self::Identity, Self::Boundary, Self::Session];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity-based policy",
            Self::Resource => "resource-based policy",
            Self::Boundary => "permissions boundary",
            Self::Session => "session policy",
        }
    }
}

impl From<PolicySource> for PolicyType {
    fn from(role: PolicySource) -> Self {
        match role {
            PolicySource::Identity => Self::Identity,
            PolicySource::Boundary => Self::Boundary,
            PolicySource::Session => Self::Session,
        }
    }
}

/// The reason why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// A Deny statement applies, or the decision exceeded its work limit in this type of policy.
    Explicit(PolicyType),
    /// A necessary Allow statement is missing.
    NoAllow(PolicyType),
}

impl Denial {
    /// Returns the ending of AWS's `AccessDeniedException` message.
    #[must_use]
    pub fn reason(self, action: &str) -> String {
        match self {
            Self::Explicit(policy_type) => {
                let article = if policy_type == PolicyType::Identity { "an" } else { "a" };
                format!("with an explicit deny in {article} {}", policy_type.name())
            }
            Self::NoAllow(policy_type) => {
                format!("because no {} allows the {action} action", policy_type.name())
            }
        }
    }
}
