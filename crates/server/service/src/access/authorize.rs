//! Authorization. A [`Check`] collects from the state what `keyward_policy` needs for one
//! decision. `keys/permissions.rs` has the checks of each KMS operation, and `conditions.rs` the values of
//! condition keys. `costly.rs` limits the work, and `spellings.rs` refuses ambiguous names.
//! `trust.rs` decides about tokens, whose holders are not principals yet.

pub(crate) mod conditions;
mod costly;
pub(crate) mod links;
pub(crate) mod principals;
pub(crate) mod spellings;
pub(crate) mod trust;

use keyward_model::DeniedBy;
use keyward_model::ground::{Ground, Part};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use keyward_api::Operation;
use keyward_audit::{ClientDetails, Pair, Value};
use keyward_model::{AccountId, KmsError, Region, Timestamp};
use keyward_policy::{
    Allowed, Budget, Context, Denial, Explanation, Finding, GrantSet, GrantUse, Policy,
    PolicySource, PolicyType, Principal, PrincipalPolicies, Request, Side, WebIdentity,
};
use keyward_state::{BUILT_IN_PREFIX, BoundPolicy, Entity, Key, State};
use parking_lot::Mutex;

use super::authenticate::Identity;
use conditions::NoParameters;
use costly::StepsLeft;

/// A caller, and the circumstances of its call.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) state: &'a State,
    pub(crate) identity: Identity<'a>,
    pub(crate) region: &'a Region,
    /// Region time.
    pub(crate) now: Timestamp,
    pub(crate) client: Option<&'a ClientDetails>,
}

impl<'a> Requester<'a> {
    pub(crate) fn account(&self) -> AccountId {
        self.identity.principal.arn.account()
    }

    /// Returns the check of an action that identity policies decide alone.
    pub(crate) fn identity_check(&'a self, action: &'a str, resource: &'a str) -> Check<'a> {
        Check {
            requester: self,
            action,
            resource,
            account: self.account(),
            policy: None,
            is_replicated_policy: false,
            grants: None,
            key: None,
            tags: None,
            parameters: &NoParameters,
            simulated_claims: None,
        }
    }

    /// Returns the check of an operation on a key. For another account, the key's policy and grants
    /// count only if the operation works across accounts.
    pub(crate) fn key_check(
        &'a self,
        (operation, action): (Operation, &'a str),
        key: &'a Key,
        arn: &'a str,
        grant_use: GrantUse<'a>,
    ) -> Check<'a> {
        let check = self.identity_check(action, arn);
        let policy_applies = operation.works_across_accounts() || key.account == check.account;
        let grants = match operation.is_open_to_clients() {
            true => self.state.client_grants(&key.id),
            false => self.state.grant_set(&key.id),
        };
        Check {
            account: key.account,
            policy: policy_applies.then(|| {
                super::service_data::policy(self, key).unwrap_or_else(|| self.state.key_policy(key))
            }),
            grants: grants.filter(|_| policy_applies).map(|grants| (grants, grant_use)),
            key: Some(key),
            tags: Some(&key.tags),
            ..check
        }
    }

    /// Returns the check of an action of STS on a role.
    pub(crate) fn role_check(&'a self, action: &'a str, role: &'a Entity) -> Check<'a> {
        let policy = Some(role.trust.as_ref().unwrap_or(&principals::EMPTY_POLICY));
        Check {
            account: role.account,
            policy,
            is_replicated_policy: role.home != self.state.region_id(),
            tags: Some(&role.tags),
            ..self.identity_check(action, &role.arn)
        }
    }

    /// Returns the error for a call that a fixed rule denies, whatever the policies say.
    pub(crate) fn denied(&self, action: &str, resource: &str, reason: &str) -> KmsError {
        self.denied_on(DeniedBy::FixedRule, action, Subject::Named(resource), reason)
    }

    pub(crate) fn denied_on(
        &self,
        by: DeniedBy,
        action: &str,
        subject: Subject<'_>,
        reason: &str,
    ) -> KmsError {
        let error = KmsError::access_denied(format!(
            "User: {} is not authorized to perform: {action}{subject} {reason}",
            self.identity.arn()
        ));
        let resource = if let Subject::Named(resource) = subject { Some(resource) } else { None };
        error.denying(by, action, resource)
    }

    /// Returns the error for a resource of another account that does not trust the caller. It is the
    /// same if the resource does not exist.
    pub(crate) fn opaque_denial(&self, action: &str, subject: Subject<'_>) -> KmsError {
        if !action.starts_with("kms:") {
            let reason = Denial::NoAllow(PolicyType::Resource).reason(action);
            return self.denied_on(DeniedBy::Policies, action, subject, &reason);
        }
        self.denied_on(
            DeniedBy::Policies,
            action,
            if matches!(subject, Subject::Named(_)) { Subject::Hidden } else { subject },
            "because the resource does not exist in this Region, no resource-based policies allow \
             access, or a resource-based policy explicitly denies access",
        )
    }
}

/// How a denial refers to its resource. The words are AWS's, because clients search for them.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// An ARN, or `*`.
    Named(&'a str),
    /// A key of another account, or one that does not exist.
    Hidden,
    /// The key of a ciphertext, which the request does not name.
    Ciphertext,
    /// A key that the request would create.
    NewKey,
}

impl std::fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Named(resource) => write!(f, " on resource: {resource:.300}"),
            Self::Hidden => f.write_str(" on this resource"),
            Self::Ciphertext => f.write_str(" on the resource associated with this ciphertext"),
            Self::NewKey => Ok(()),
        }
    }
}

impl<'a> PrincipalPolicies<'a> for Requester<'a> {
    fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
        // A missing policy denies everything, because it might contain a Deny.
        static MISSING: LazyLock<Policy> = LazyLock::new(|| {
            Policy::deny_all("a policy or group that was deleted, or is not replicated yet")
        });
        let Some(entity) = self.identity.entity else {
            return visit(PolicySource::Identity, &MISSING);
        };
        let find = |arn: &String| self.state.entity(&entity.home, arn).map(|found| &**found);
        let managed = |arn: &String| {
            find(arn).and_then(Entity::document).map_or(&*MISSING, |document| document.policy())
        };
        for holder in std::iter::once(Some(entity)).chain(entity.groups.iter().map(find)) {
            let Some(holder) = holder else { return visit(PolicySource::Identity, &MISSING) };
            holder
                .inline
                .values()
                .for_each(|document| visit(PolicySource::Identity, document.policy()));
            holder.attached.iter().for_each(|arn| visit(PolicySource::Identity, managed(arn)));
        }
        entity.boundary.iter().for_each(|arn| visit(PolicySource::Boundary, managed(arn)));
        if let Some(session) = self.identity.session() {
            session
                .policy
                .iter()
                .for_each(|document| visit(PolicySource::Session, document.policy()));
            session.policy_arns.iter().for_each(|arn| visit(PolicySource::Session, managed(arn)));
        }
    }
}

/// Identity policies that allow everything. With them, a decision shows what the resource allows.
pub(crate) struct AllowAll<'a>(pub(crate) &'a State);

impl<'a> PrincipalPolicies<'a> for AllowAll<'a> {
    fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
        let policy =
            self.0.entity(&self.0.region_id(), &format!("{BUILT_IN_PREFIX}AdministratorAccess"));
        if let Some(document) = policy.and_then(|policy| policy.document()) {
            visit(PolicySource::Identity, document.policy());
        }
    }
}

/// The inputs of one decision: a caller, an action and a resource.
#[derive(Clone, Copy)]
pub(crate) struct Check<'a> {
    pub(crate) requester: &'a Requester<'a>,
    pub(crate) action: &'a str,
    /// An ARN, or `*`.
    pub(crate) resource: &'a str,
    /// The account that owns the resource.
    pub(crate) account: AccountId,
    /// The policy of the key, the role or the service's resource.
    pub(crate) policy: Option<&'a BoundPolicy>,
    /// Whether that policy belongs to a linked Region. It trusts no name that this Region registers
    /// later.
    pub(crate) is_replicated_policy: bool,
    pub(crate) grants: Option<(&'a GrantSet, GrantUse<'a>)>,
    pub(crate) key: Option<&'a Key>,
    /// The tags of the resource.
    pub(crate) tags: Option<&'a BTreeMap<String, String>>,
    /// The condition keys that the request's parameters set.
    pub(crate) parameters: &'a dyn Context,
    /// In a simulation: the token that the role's session began with.
    pub(crate) simulated_claims: Option<&'a WebIdentity<'a>>,
}

/// Why a check fails.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    Denied(Denial),
    /// The policies allow, but test a name that this side has in two spellings.
    TwoSpellings(Side),
}

impl<'a> Check<'a> {
    pub(crate) fn request(&self) -> Request<'a, '_> {
        let identity = &self.requester.identity;
        Request {
            principal: Principal {
                account: self.requester.account(),
                arn: identity.principal.arn.as_str(),
                id: identity.id(),
                session_arn: identity.session_arn,
                service: identity.service(),
                is_bound_by_name: !self.is_replicated_policy
                    && principals::is_bound_by_name(self.requester.state, identity.entity),
                web_identity: self
                    .simulated_claims
                    .copied()
                    .or_else(|| trust::claims_of(identity.session()?)),
            },
            policies: self.requester,
            action: self.action,
            resource: self.resource,
            resource_account: self.account,
            resource_policy: self.policy.map(|policy| policy.for_caller(identity.id())),
            grants: self.grants,
            context: self,
        }
    }

    fn verdict(&self, budget: &Budget) -> Result<Allowed<'a>, Refusal> {
        match spellings::detect(&self.request(), |request| budget.evaluate(request)) {
            (Ok(_), Some(side)) => Err(Refusal::TwoSpellings(side)),
            (verdict, _) => verdict.map_err(Refusal::Denied),
        }
    }

    /// Makes the decision. Charges its work to `decisions`, but records no reasons there.
    pub(crate) fn decide(&self, decisions: &Decisions) -> Result<Result<(), Refusal>, KmsError> {
        self.within_budget(decisions, |budget| self.verdict(budget).map(drop))
    }

    /// Decides, and adds the reason to `decisions`.
    pub(crate) fn enforce(&self, decisions: &Decisions) -> Result<(), KmsError> {
        self.enforce_as(Subject::Named(self.resource), decisions)
    }

    /// Like [`Self::enforce`], but the error refers to the resource as `subject`.
    pub(crate) fn enforce_as(
        &self,
        subject: Subject<'_>,
        decisions: &Decisions,
    ) -> Result<(), KmsError> {
        let denied = |by, reason: &str| self.requester.denied_on(by, self.action, subject, reason);
        let refusal = match self.within_budget(decisions, |budget| self.verdict(budget))? {
            Ok(_) if let Some(reason) = self.fixed_denial() => {
                let explanation =
                    self.within_budget(decisions, |budget| self.explain_policies(budget))?;
                let denial =
                    RecordedDenial { account: self.account, is_hidden: false, explanation };
                decisions.reasons.lock().denial = Some(Box::new(denial));
                return Err(denied(DeniedBy::FixedRule, &format!("because {reason}")));
            }
            Ok(allowed) => {
                decisions.record_allowed([allowed.by_resource, allowed.by_identity]);
                return Ok(());
            }
            Err(refusal) => refusal,
        };
        let (is_hidden, explanation) = self.within_budget(decisions, |budget| match refusal {
            Refusal::TwoSpellings(side) => (false, spellings::explanation(side)),
            Refusal::Denied(_) => {
                let policies = &AllowAll(self.requester.state);
                let is_hidden = self.account != self.requester.account()
                    && budget.evaluate(&Request { policies, ..self.request() }).is_err();
                (is_hidden, self.explain_policies(budget))
            }
        })?;
        decisions.reasons.lock().denial =
            Some(Box::new(RecordedDenial { account: self.account, is_hidden, explanation }));
        Err(match refusal {
            _ if is_hidden => self.requester.opaque_denial(self.action, subject),
            Refusal::Denied(denial) => denied(DeniedBy::Policies, &denial.reason(self.action)),
            Refusal::TwoSpellings(_) => denied(DeniedBy::FixedRule, spellings::REASON),
        })
    }

    /// Explains the result of [`Self::enforce`]. It has no budget, so it must run in a search.
    pub(crate) fn explain(&self) -> Explanation {
        let budget = &Budget::unlimited();
        match self.verdict(budget) {
            Err(Refusal::TwoSpellings(side)) => spellings::explanation(side),
            _ => self.explain_policies(budget),
        }
    }

    fn explain_policies(&self, budget: &Budget) -> Explanation {
        let mut explanation = budget.explain(&self.request());
        if self.account != self.requester.account() && self.policy.is_none() {
            let finding = |text| Finding::plain(Side::Resource, text);
            explanation.findings =
                vec![finding(format!("{} never works across accounts.", self.action))];
            explanation.remedy =
                finding(format!("Call as a principal of account {}.", self.account));
        }
        if explanation.remedy.side == Side::Resource
            && self.key.is_some_and(|key| self.requester.state.is_aws_managed(key))
        {
            explanation.remedy.text = "Nobody can change an AWS managed key or its policy. Only its own account can use it, \
                 through its service. For other rules, use a customer managed key.".to_owned();
        }
        self.limit_by_fixed_rules(explanation)
    }
}

/// The reasons for the decisions about one call. They go into its audit record, where
/// `keyward explain` finds them.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    reasons: Mutex<Reasons>,
    steps_left: StepsLeft,
}

#[derive(Debug, Default)]
struct Reasons {
    /// The labels of the statements and grants. UpdateAlias, with an alias and two keys, needs five.
    allowed_by: [Option<Arc<str>>; 5],
    denial: Option<Box<RecordedDenial>>,
    /// The first other account whose resource was checked.
    other_owner: Option<AccountId>,
}

#[derive(Debug)]
struct RecordedDenial {
    /// The account that owns the resource.
    account: AccountId,
    /// Whether the caller's account must not learn that the resource exists.
    is_hidden: bool,
    explanation: Explanation,
}

/// Returns what a record says of a finding besides its sentence: which statement did what.
fn recorded_ground(ground: &Ground) -> [Pair<'_>; 4] {
    /// The maximum length of each text. A finding's sentence has the same limit.
    const BYTES_MAX: usize = 500;
    fn text(text: &str) -> Value<'_> {
        if text.is_empty() {
            Value::Absent
        } else {
            Value::Str(&text[..text.floor_char_boundary(BYTES_MAX)])
        }
    }
    [
        ("part", Value::Str(ground.part.name())),
        ("label", text(&ground.label)),
        ("forAccount", if ground.is_for_account { Value::Bool(true) } else { Value::Absent }),
        ("miss", if ground.part == Part::Misses { text(&ground.detail) } else { Value::Absent }),
    ]
}

impl Decisions {
    pub(crate) fn record_allowed(&self, labels: [Option<&Arc<str>>; 2]) {
        let allowed_by = &mut self.reasons.lock().allowed_by;
        for label in labels.into_iter().flatten() {
            if let Some(slot) =
                allowed_by.iter_mut().find(|slot| slot.as_ref().is_none_or(|known| known == label))
            {
                *slot = Some(Arc::clone(label));
            }
        }
    }

    /// Returns whether a policy or a grant has allowed anything.
    pub(crate) fn allowed_any(&self) -> bool {
        self.reasons.lock().allowed_by[0].is_some()
    }

    /// Forgets the reasons and the work, because the call is decided again.
    pub(crate) fn clear(&self) {
        *self.reasons.lock() = Reasons::default();
        self.steps_left.reset();
    }

    /// Passes the reasons to `record`, as a member of `additionalEventData`.
    pub(crate) fn with_audit_member<T>(&self, record: impl FnOnce(Pair<'_>) -> T) -> T {
        let Reasons { allowed_by, denial, .. } = &*self.reasons.lock();
        let Some(denial) = denial else {
            return record((
                "allowedBy",
                allowed_by[0].as_ref().map_or(Value::Absent, |_| Value::Labels(allowed_by)),
            ));
        };
        let Explanation { findings, remedy, .. } = &denial.explanation;
        let is_of_caller = |finding: &Finding| finding.side == Side::Caller;
        let sides = [true, false].map(|wanted| {
            Vec::from_iter(findings.iter().filter(|one| is_of_caller(one) == wanted))
        });
        let [caller, resource] =
            sides.each_ref().map(|all| Vec::from_iter(all.iter().map(|one| Value::Str(&one.text))));
        let members = sides
            .each_ref()
            .map(|all| Vec::from_iter(all.iter().map(|one| recorded_ground(&one.ground))));
        let [caller_grounds, resource_grounds] =
            members.each_ref().map(|all| Vec::from_iter(all.iter().map(|one| Value::Object(one))));
        record((
            "denial",
            Value::Object(&[
                ("resourceAccount", Value::Str(&denial.account.to_string())),
                ("hiddenFromCaller", Value::Bool(denial.is_hidden)),
                ("callerFindings", Value::List(&caller)),
                ("callerGrounds", Value::List(&caller_grounds)),
                ("resourceFindings", Value::List(&resource)),
                ("resourceGrounds", Value::List(&resource_grounds)),
                (
                    if is_of_caller(remedy) { "callerRemedy" } else { "resourceRemedy" },
                    Value::Str(&remedy.text),
                ),
            ]),
        ))
    }
}
