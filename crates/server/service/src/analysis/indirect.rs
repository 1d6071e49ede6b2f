//! Who reaches a key without a permission of its own: through roles, or by changing the key's policy.
//! Every answer about access takes that from here.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use keyward_api::Operation;
use keyward_api::request_review::Assumers;
use keyward_api::responses::AblePrincipal;
use keyward_policy::{GrantUse, Reach, TrustedSubject};
use keyward_state::{Entity, Key};

use super::policies::Analysis;
use super::web_identities::subjects_that_pass;
use crate::access::authorize::conditions::NO_CONTEXT;
use crate::access::authorize::{Check, Requester};

/// The most subjects that are listed for a role.
const WEB_IDENTITIES_MAX: usize = 200;
/// The most principals, and the most tokens, that a row names as able to assume its role.
pub(super) const ASSUMERS_MAX: usize = 20;
const ASSUME_ROLE: &str = "sts:AssumeRole";

/// What no answer about access covers.
pub(super) const NOT_INCLUDED: &str = "Operators, and whoever may change IAM or the key's grants, \
    tags or aliases, may be able to get further access. Disabled principals are not listed. \"*\" stands \
    for everybody in the accounts that a policy does not name, also in later ones.";

/// Names the tokens that a statement of a trust policy admits.
pub(super) fn token_name(trusted: TrustedSubject<'_>) -> String {
    let name = format!("{:?} of {}", trusted.subject, trusted.provider);
    match Vec::from_iter(trusted.owner_claims).join(" and ") {
        claims if claims.is_empty() => name,
        claims => format!("{name} with the trusted {claims}"),
    }
}

/// Who can assume which role.
pub(super) struct Roles<'a> {
    analysis: &'a Analysis,
    /// All enabled principals, and the stranger, who stands for all other accounts.
    pub(super) all: Vec<Requester<'a>>,
    /// For each role, the indexes in `all` of the principals that can assume it directly.
    direct: RefCell<BTreeMap<*const Entity, Vec<usize>>>,
}

impl<'a> Roles<'a> {
    pub(super) fn new(analysis: &'a Analysis) -> Self {
        Self { analysis, all: analysis.everybody(), direct: RefCell::default() }
    }

    /// Returns the requester's role, if the caller may see who can assume it.
    pub(super) fn role_of<'r>(&self, one: &Requester<'r>) -> Option<&'r Entity> {
        one.identity.entity.filter(|role| role.trust.is_some() && self.analysis.sees(role.account))
    }

    /// Returns the first step of each principal that can become the requester of `check`, also through other roles.
    pub(super) fn steps_to<'r>(&'r self, check: &Check<'r>) -> Vec<Check<'r>> {
        let mut roles = Vec::from_iter(self.role_of(check.requester));
        let (mut steps, mut is_known) = (Vec::new(), vec![false; self.all.len() * roles.len()]);
        while let Some(role) = roles.pop() {
            let step = |at: usize| self.all[at].role_check(ASSUME_ROLE, role);
            let passes = |at: &usize| self.analysis.reach(&step(*at)) != Reach::Never;
            let find = || self.analysis.until_late(0..self.all.len()).filter(passes).collect();
            for &at in &*self.direct.borrow_mut().entry(role).or_insert_with(find) {
                let requester = &self.all[at];
                // A session has the limits of its source's link.
                if !std::mem::replace(&mut is_known[at], true)
                    && (Check { requester, ..*check }).fixed_denial().is_none()
                {
                    steps.push(step(at));
                    roles.extend(self.role_of(requester));
                }
            }
        }
        steps
    }

    /// Returns the ARN of each step's principal, or what stands for it if the caller may not see it.
    pub(super) fn names(&self, steps: &[Check<'_>]) -> BTreeSet<String> {
        steps.iter().map(|step| self.analysis.name_in(step)).collect()
    }

    /// Returns the subjects that the trust policies of these roles name, whatever their other conditions.
    pub(super) fn trusted_tokens(
        &self,
        check: &Check<'_>,
        steps: &[Check<'_>],
    ) -> BTreeSet<String> {
        let policies = steps
            .iter()
            .chain([check])
            .filter_map(|step| self.role_of(step.requester)?.trust.as_ref());
        let trusted = policies.flat_map(|trust| trust.document.policy().trusted_subjects());
        trusted.map(token_name).collect()
    }

    /// Returns who else gets what the requester of `check` gets. `None` if nobody does.
    pub(super) fn assumers(&self, check: &Check<'_>) -> Option<Assumers> {
        let steps = self.steps_to(check);
        let kinds = [self.names(&steps), self.trusted_tokens(check, &steps)];
        let is_partial = kinds.iter().any(|kind| kind.len() > ASSUMERS_MAX);
        let names: Vec<_> =
            kinds.into_iter().flat_map(|kind| kind.into_iter().take(ASSUMERS_MAX)).collect();
        (!names.is_empty()).then_some(Assumers { names, is_partial })
    }

    /// Returns the members of a response that say who can pass `check` by assuming its role.
    pub(super) fn ways_into(&self, check: &Check<'_>) -> AblePrincipal {
        let steps = self.steps_to(check);
        let chained = steps.iter().map(|step| (step, Some(check)));
        let firsts = [(check, None)]
            .into_iter()
            .chain(chained)
            .filter(|(first, _)| self.role_of(first.requester).is_some());
        let mut subjects: Vec<_> = self
            .analysis
            .until_late(firsts)
            .flat_map(|(first, next)| subjects_that_pass(first, next))
            .take(WEB_IDENTITIES_MAX + 1)
            .collect();
        let has_more = subjects.len() > WEB_IDENTITIES_MAX;
        subjects.truncate(WEB_IDENTITIES_MAX);
        AblePrincipal {
            assumable_by: self.names(&steps).into_iter().collect(),
            web_identities: subjects,
            has_more_web_identities: has_more,
            ..AblePrincipal::default()
        }
    }

    /// Returns those who can replace the key's policy, themselves or through a role.
    pub(super) fn policy_changers(
        &self,
        key: &Key,
        arn: &str,
        named: &BTreeSet<&'a str>,
    ) -> BTreeSet<String> {
        let (action, mut found) =
            ((Operation::PutKeyPolicy, Operation::PutKeyPolicy.action()), BTreeSet::new());
        for one in self.analysis.until_late(&self.all).copied().chain(self.analysis.sessions(named))
        {
            let check = one.key_check(action, key, arn, GrantUse::Context(&NO_CONTEXT));
            if self.analysis.reach(&check) != Reach::Never {
                found.extend(self.names(&[vec![check], self.steps_to(&check)].concat()));
            }
        }
        found
    }
}
