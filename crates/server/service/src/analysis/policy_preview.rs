//! PreviewKeyPolicy, which shows whose access another key policy would change.

mod comparison;

use std::collections::BTreeMap;

use keyward_api::ActionResponse;
use keyward_api::Operation;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{AccessChange, GainedAction, LostAction, Preview};
use keyward_model::KmsError;
use keyward_policy::{
    ConditionKey, Policy, PolicyKind, PolicySource, Principal, PrincipalPolicies, Reach, Request,
};
use keyward_raft::NodeEnv;
use keyward_state::BoundPolicy;

use self::comparison::{Change, Version};
use super::Analyses;
use super::indirect::Roles;
use super::key_access::calls::KeyCalls;
use super::key_access::subjects::Subject;
use super::key_access::{KeyAction, Target, reach_of};
use super::policies::{Analysis, SEARCH_TIME};
use crate::access::authorize::conditions::Assumptions;
use crate::access::authorize::principals::{self, EMPTY_POLICY};
use crate::access::authorize::{Check, Decisions, Requester};
use crate::identities::context::ActionContext;

const PUT_POLICY: KeyAction = (Operation::PutKeyPolicy, Operation::PutKeyPolicy.action());

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn preview_key_policy(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let target = Target::of(ctx)?;
        if ctx.state.is_aws_managed(&target.key) {
            return Err(KmsError::unsupported(format!(
                "{} is an AWS managed key, whose policy nobody can change: use a customer managed key",
                target.arn
            )));
        }
        let source = (PolicyKind::Key, "key policy", ctx.request.text(p::PolicyDocument));
        let document = self
            .host
            .costly_decisions
            .parse(self.host.env(), ctx.requester.payer(), source)
            .await?;
        document.check_new(false, ctx.state.version())?;
        let policy = principals::bind(ctx.state, document, &[ctx.requester.identity.home])?;
        let locks_out_caller = locks_out(&ctx.requester, &target, &policy);
        let calls = self.calls_on(ctx, &[target.key.id]).await?;
        let preview = move |analysis: &Analysis| {
            Ok(Preview { locks_out_caller, ..analysis.preview(&target, &policy, calls.as_ref())? }
                .into())
        };
        self.analyze_for(ctx, SEARCH_TIME, preview).await
    }
}

/// Returns the check as if the key had this policy.
fn with_policy<'a>(check: Check<'a>, policy: &'a BoundPolicy) -> Check<'a> {
    Check { policy: check.policy.map(|_| policy), ..check }
}

/// Returns whether PutKeyPolicy's lockout check would refuse the policy from this caller. `None`
/// for an operator, who cannot call it, and if the decision is costly.
fn locks_out(caller: &Requester<'_>, target: &Target, policy: &BoundPolicy) -> Option<bool> {
    if caller.identity.is_operator() {
        return None;
    }
    let parameters = &Assumptions(vec![(ConditionKey::BypassPolicyLockoutSafetyCheck, "false")]);
    let check = Check { parameters, ..with_policy(target.check(caller, PUT_POLICY), policy) };
    Some(check.decide(&Decisions::default()).ok()?.is_err() && !caller.identity.is_break_glass())
}

/// A caller's policies, with a session policy that allows nothing.
struct Restricted<'a, 'r>(&'r dyn PrincipalPolicies<'a>);

impl<'a> PrincipalPolicies<'a> for Restricted<'a, '_> {
    fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
        self.0.visit(visit);
        visit(PolicySource::Session, EMPTY_POLICY.document.policy());
    }
}

/// A way in which a principal calls.
#[derive(Clone, Copy)]
enum Way {
    Itself,
    /// In a session of the role that no policy names.
    Session,
    /// In a session whose policy does not allow the action.
    RestrictedSession,
}

impl Analysis {
    fn preview(
        &self,
        target: &Target,
        policy: &BoundPolicy,
        calls: Option<&KeyCalls>,
    ) -> Result<Preview, KmsError> {
        let current = self.state.key_policy(&target.key);
        let versions = [Version::of(current)?, Version::of(policy)?];
        let subjects = self.subjects(&target.key, &[current, policy], calls);
        let has_administrator =
            self.until_late(subjects.iter().flat_map(|subject| &subject.requesters)).any(|one| {
                let check = with_policy(target.check(one, PUT_POLICY), policy);
                !self.state.is_break_glass_role(&one.identity.principal.arn)
                    && check.fixed_denial().is_none()
                    && reach_of(&check.request()).0 != Reach::Never
            });
        let roles = Roles::new(self);
        let row = |subject: &Subject<'_>| self.changes(target, &roles, subject, &versions);
        let (changes, marker, searched) = self.page_of('v', &subjects, row)?;
        let (since, not_covered) = KeyCalls::coverage(calls);
        Ok(Preview {
            key_arn: target.arn.clone(),
            changes,
            marker,
            searched,
            locks_out: !has_administrator,
            locks_out_caller: None,
            usage_hidden: calls.is_none(),
            since,
            not_covered,
        })
    }

    /// Returns the row of a subject, unless its access stays the same.
    fn changes(
        &self,
        target: &Target,
        roles: &Roles<'_>,
        subject: &Subject<'_>,
        versions: &[Version<'_>; 2],
    ) -> Option<AccessChange> {
        let (mut gains, mut loses, mut last_hours) = (Vec::new(), Vec::new(), BTreeMap::new());
        let (mut narrowed, mut widened, mut changed) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_change = false;
        for &(operation, action) in self.until_late(&target.actions) {
            let checks =
                subject.requesters.iter().map(|one| target.check(one, (operation, action)));
            let change =
                checks.filter_map(|check| self.change(&check, versions)).reduce(Change::and);
            let last = || subject.calls.last(operation).map(|hour| hour.to_string());
            match change {
                None | Some(Change::Same) => continue,
                Some(Change::Gains { is_conditional }) => {
                    gains.push(GainedAction {
                        action: action.to_owned(),
                        conditional: is_conditional,
                    });
                }
                Some(Change::Loses) => {
                    loses.push(LostAction { action: action.to_owned(), last_hour: last() })
                }
                Some(Change::Narrowed) => narrowed.push(action.to_owned()),
                Some(Change::Widened) => widened.push(action.to_owned()),
                Some(Change::Changed) => changed.push(action.to_owned()),
            }
            has_change = true;
            last_hours.extend(last().map(|hour| (action.to_owned(), hour)));
        }
        has_change.then(|| AccessChange {
            arn: subject.arn.clone(),
            gains,
            loses,
            narrowed,
            widened,
            changed,
            last_hours,
            calls_of: subject.calls_of.map(str::to_owned),
            // The link of an assumer limits keys, and no single action on them.
            assumers: subject
                .requesters
                .iter()
                .find_map(|one| roles.assumers(&target.check(one, PUT_POLICY))),
        })
    }

    /// Returns how the result of a check changes. `None` if it fails before and after.
    fn change(&self, check: &Check<'_>, versions: &[Version<'_>; 2]) -> Option<Change> {
        // Another account cannot be allowed this operation.
        check.policy?;
        if check.fixed_denial().is_some() {
            return None;
        }
        if self.break_glass(check).is_some() {
            return Some(Change::Same);
        }
        let (identity, is_hidden) = (&check.requester.identity, self.is_hidden(check.requester));
        let has_other_sessions = versions.iter().any(|version| version.tells_sessions_apart)
            && identity.entity.is_some_and(|role| role.trust.is_some());
        let ways: &[Way] = match identity.session_arn {
            _ if is_hidden => &[Way::Itself],
            Some(_) => &[Way::Itself, Way::RestrictedSession],
            None if has_other_sessions => &[Way::Itself, Way::Session, Way::RestrictedSession],
            None => &[Way::Itself],
        };
        let compare = |way: &Way| {
            let [before, after] = versions.each_ref().map(|version| {
                let check = with_policy(*check, version.policy);
                if is_hidden {
                    return self.resource_side(&check, |request| version.standing(request, true));
                }
                let request = check.request();
                let session_arn = identity.session_arn.or(Some("*"));
                let principal = Principal { session_arn, ..request.principal };
                let policies = &Restricted(request.policies);
                let request = match way {
                    Way::Itself => request,
                    Way::Session => Request { principal, ..request },
                    Way::RestrictedSession => Request { principal, policies, ..request },
                };
                version.standing(&request, false)
            });
            before.change_to(&after)
        };
        ways.iter().filter_map(compare).reduce(Change::and).map(|change| match change {
            // A stranger writes its own IAM policies, so only the key's conditions protect the key.
            Change::Gains { .. } if is_hidden => {
                let after = self.resource_side(&with_policy(*check, versions[1].policy), reach_of);
                Change::Gains { is_conditional: after.0 != Reach::Always }
            }
            _ => change,
        })
    }
}
