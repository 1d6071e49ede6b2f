//! Decisions. [`Evaluation::run`] finds the statements and the grant that apply, and
//! [`Evaluation::verdict`] combines them. Explanations use the same two steps.

use std::sync::Arc;

use crate::action::Action;
use crate::condition::Condition;
use crate::grant::GrantSearch;
use crate::matcher::{COMPARISON_STEPS, Match, Matcher, Mode};
use crate::policy::Statement;
use crate::principal::Level;
use crate::{
    Allowed, Budget, Claim, ConditionKey, Denial, Policy, PolicyKind, PolicyType, Request,
};

/// The steps of finding a policy of the caller.
const POLICY_STEPS: usize = 128;

/// Decides a request without allocating memory.
///
/// # Errors
/// Returns the reason for a denial. Explicit denials take precedence. Within each kind, the order
/// is resource policy, identity policy, permissions boundary, session policy.
pub fn evaluate<'a>(request: &Request<'a, '_>) -> Result<Allowed<'a>, Denial> {
    Budget::unlimited().evaluate(request)
}

/// A statement or grant that allows the request.
#[derive(Clone, Copy)]
pub(crate) struct Permission<'a> {
    pub(crate) level: Level,
    pub(crate) label: &'a Arc<str>,
}

/// The result of all policies of one type.
#[derive(Clone, Copy, Default)]
pub(crate) struct Outcome<'a> {
    pub(crate) has_policy: bool,
    /// The first Allow among those with the most specific principal.
    pub(crate) allow: Option<Permission<'a>>,
    pub(crate) deny_count: usize,
}

/// The statements and the grant that apply to a request.
#[derive(Clone, Copy)]
pub(crate) struct Evaluation<'a, 'r> {
    pub(crate) request: &'r Request<'a, 'r>,
    pub(crate) action: Action<'r>,
    outcomes: [Outcome<'a>; 4],
    pub(crate) grant: Option<Permission<'a>>,
    /// The type of policy in which the decision exceeded its work limit.
    pub(crate) exhausted_in: Option<PolicyType>,
}

impl<'a, 'r> Evaluation<'a, 'r> {
    pub(crate) fn new(request: &'r Request<'a, 'r>) -> Self {
        Self {
            request,
            action: Action::new(request.action),
            outcomes: Default::default(),
            grant: None,
            exhausted_in: None,
        }
    }

    pub(crate) fn run(request: &'r Request<'a, 'r>, mode: Mode, budget: &Budget) -> Self {
        let matcher = Matcher::of(request, mode, budget);
        let mut evaluation = Self::new(request);
        visit_policies(request, |policy_type, policy| {
            evaluation.add_policy(policy_type, policy, &matcher)
        });
        if request.grants.is_some() && evaluation.combine_allows().is_err() {
            let found = GrantSearch::new(request).and_then(|search| search.find(&matcher));
            evaluation.grant =
                found.map(|(level, terms)| Permission { level, label: &terms.label });
            evaluation.check_work_limit(PolicyType::Resource, &matcher);
        }
        evaluation
    }

    pub(crate) fn outcome(&self, policy_type: PolicyType) -> &Outcome<'a> {
        &self.outcomes[policy_type as usize]
    }

    pub(crate) fn outcome_mut(&mut self, policy_type: PolicyType) -> &mut Outcome<'a> {
        &mut self.outcomes[policy_type as usize]
    }

    fn add_policy(&mut self, policy_type: PolicyType, policy: &'a Policy, matcher: &Matcher<'_>) {
        let mut outcome = Outcome { has_policy: true, ..*self.outcome(policy_type) };
        matcher.spend(POLICY_STEPS);
        for statement in &policy.statements {
            if !matcher.spend(statement.steps()) {
                break;
            }
            let Some(level) = self.level(statement) else { continue };
            let is_redundant =
                statement.is_allow && outcome.allow.is_some_and(|best| best.level >= level);
            if is_redundant
                || !matcher.mode.applies(self.matches(statement, matcher), statement.is_allow)
            {
                continue;
            }
            if statement.is_allow {
                outcome.allow = Some(Permission { level, label: &statement.label });
            } else {
                outcome.deny_count += 1;
            }
        }
        *self.outcome_mut(policy_type) = outcome;
        self.check_work_limit(policy_type, matcher);
    }

    fn check_work_limit(&mut self, policy_type: PolicyType, matcher: &Matcher<'_>) {
        if matcher.is_exhausted() {
            self.exhausted_in.get_or_insert(policy_type);
        }
    }

    /// Returns the level at which a statement covers the caller.
    pub(crate) fn level(&self, statement: &Statement) -> Option<Level> {
        let Some(principals) = &statement.principals else { return Some(Level::Caller) };
        let caller = &self.request.principal;
        let is_bound = caller.is_bound_by_name
            || self.request.resource_policy.is_some_and(|policy| policy.is_bound_to_caller);
        if statement.is_allow {
            return principals.allows(caller, is_bound);
        }
        let has_boundary = self.outcome(PolicyType::Boundary).has_policy;
        principals.denies(caller, is_bound, has_boundary).then_some(Level::Caller)
    }

    /// Tests the action, the resource and the conditions of a statement.
    pub(crate) fn matches(&self, statement: &Statement, matcher: &Matcher<'_>) -> Match {
        if !statement.actions.matches(self.action, matcher) {
            return Match::No;
        }
        self.matches_any_action(statement, matcher)
    }

    /// Tests the resource and the conditions of a statement.
    pub(crate) fn matches_any_action(&self, statement: &Statement, matcher: &Matcher<'_>) -> Match {
        match self.matches_resource(statement, matcher) {
            Match::No => Match::No,
            result => result.min(Match::all(&statement.conditions, |condition| {
                self.matches_condition(statement, condition, matcher)
            })),
        }
    }

    pub(crate) fn matches_resource(&self, statement: &Statement, matcher: &Matcher<'_>) -> Match {
        self.safe_result(statement, statement.resources.variables(), matcher)
            .unwrap_or_else(|| statement.resources.matches(self.request.resource, matcher))
    }

    pub(crate) fn matches_condition(
        &self,
        statement: &Statement,
        condition: &Condition,
        matcher: &Matcher<'_>,
    ) -> Match {
        self.safe_result(statement, condition.keys(), matcher)
            .unwrap_or_else(|| condition.matches(matcher))
    }

    /// Returns the result that allows less, if one of the keys is an [unusable](Self::unusable) claim.
    fn safe_result<'k>(
        &self,
        statement: &Statement,
        mut keys: impl Iterator<Item = &'k ConditionKey>,
        matcher: &Matcher<'_>,
    ) -> Option<Match> {
        self.request.principal.web_identity.as_ref()?;
        keys.any(|key| matcher.spend(COMPARISON_STEPS) && self.unusable(statement, key).is_some())
            .then_some(Match::from(!statement.is_allow))
    }

    /// Returns why a statement cannot rely on a claim of the caller's token.
    pub(crate) fn unusable(
        &self,
        statement: &Statement,
        key: &ConditionKey,
    ) -> Option<&'static str> {
        let identity = self.request.principal.web_identity.as_ref()?;
        if identity.claim(key)? == Claim::Unsupported && identity.further_values(key).is_none() {
            return Some("policies cannot read this claim, so Allows fail and Denies apply");
        }
        // Any account can register any issuer, with signing keys of its own choice.
        (statement.is_public && self.request.is_cross_account())
            .then_some("from another account's provider, and the statement names no account")
    }

    pub(crate) fn verdict(&self) -> Result<Allowed<'a>, Denial> {
        let denying = PolicyType::ALL
            .into_iter()
            .find(|policy_type| self.outcome(*policy_type).deny_count > 0);
        match self.exhausted_in.or(denying) {
            Some(policy_type) => Err(Denial::Explicit(policy_type)),
            None => self.combine_allows().map_err(Denial::NoAllow),
        }
    }

    /// Returns the Allows that suffice, or the first type of policy whose Allow is missing.
    fn combine_allows(&self) -> Result<Allowed<'a>, PolicyType> {
        let is_cross_account = self.request.is_cross_account();
        let statement = self.outcome(PolicyType::Resource).allow;
        // Across accounts, a statement only delegates to the caller's account. A grant does more.
        let statement = statement.map(|allow| {
            if is_cross_account { Permission { level: Level::Account, ..allow } } else { allow }
        });
        let permission = match (statement, self.grant) {
            (Some(statement), Some(grant)) if grant.level > statement.level => Some(grant),
            _ => statement.or(self.grant),
        };
        let needs_resource = is_cross_account
            || self
                .request
                .resource_policy
                .is_some_and(|of| of.policy.kind != PolicyKind::Resource)
            || self.request.principal.service.is_some();
        if needs_resource && permission.is_none() {
            return Err(PolicyType::Resource);
        }
        let level = permission.map_or(Level::Account, |permission| permission.level);
        let by_identity = match level {
            Level::Account => {
                Some(self.outcome(PolicyType::Identity).allow.ok_or(PolicyType::Identity)?.label)
            }
            Level::Role | Level::Caller => None,
        };
        if is_cross_account || level != Level::Caller {
            for limit in [PolicyType::Boundary, PolicyType::Session] {
                if self.outcome(limit).has_policy && self.outcome(limit).allow.is_none() {
                    return Err(limit);
                }
            }
        }
        Ok(Allowed { by_resource: permission.map(|permission| permission.label), by_identity })
    }
}

/// Visits the policies that take part in a decision. The resource policy comes last, because
/// `NotPrincipal` depends on whether the caller has a permissions boundary.
pub(crate) fn visit_policies<'a>(
    request: &Request<'a, '_>,
    mut visit: impl FnMut(PolicyType, &'a Policy),
) {
    if request.principal.service.is_none() {
        request.policies.visit(&mut |role, policy| visit(role.into(), policy));
    }
    if let Some(resource) = request.resource_policy {
        visit(PolicyType::Resource, resource.policy);
    }
}
