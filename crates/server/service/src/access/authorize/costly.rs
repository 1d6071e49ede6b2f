//! The work of a call's decisions. They get a small budget on the async thread. If that is not
//! enough, the call repeats them on another thread, where its account pays for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_model::{AccountId, ErrorCode, KmsError};
use keyward_policy::Budget;
use keyward_raft::NodeEnv;
use keyward_state::State;

use super::{Check, Decisions, Requester};
use crate::access::authenticate::Identity;
use crate::compute::decisions::{CostlyDecisions, Parties};
use crate::errors::internal_error;

/// The steps that a call may take on an async thread, explanations included. They are enough for a
/// few hundred statements with conditions, or for all grants that a key can have.
const INLINE_STEPS_MAX: usize = 1 << 16;
/// The steps that a call may take on another thread: eight times the work limit of one decision.
const CALL_STEPS_MAX: usize = 64_000_000;

/// The steps that a call has left.
#[derive(Debug)]
pub(super) struct StepsLeft(AtomicUsize);

impl Default for StepsLeft {
    fn default() -> Self {
        Self(AtomicUsize::new(INLINE_STEPS_MAX))
    }
}

impl StepsLeft {
    fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, steps: usize) {
        self.0.store(steps, Ordering::Relaxed);
    }

    pub(super) fn reset(&self) {
        self.set(INLINE_STEPS_MAX);
    }
}

impl Decisions {
    /// Returns decisions with the larger step budget for work off the async threads. Only a search
    /// may use them.
    pub(crate) fn of_search() -> Self {
        Self { steps_left: StepsLeft(CALL_STEPS_MAX.into()), ..Self::default() }
    }

    /// Runs decisions whose work counts, but whose reasons stay out of the audit record.
    pub(crate) fn unrecorded<T>(&self, decide: impl FnOnce(&Self) -> T) -> T {
        let own = Self { steps_left: StepsLeft(self.steps_left.get().into()), ..Self::default() };
        let result = decide(&own);
        self.steps_left.set(own.steps_left.get());
        result
    }

    /// Returns whether the decisions were cut short. Their results then mean nothing, and the call
    /// must use [`Requester::decide_again`].
    pub(crate) fn are_too_costly(&self) -> bool {
        self.steps_left.get() == 0
    }

    /// Runs `work` with the steps that the call has left. Fails if they are not enough.
    pub(super) fn within_budget<T>(&self, work: impl FnOnce(&Budget) -> T) -> Result<T, KmsError> {
        let budget = Budget::new(self.steps_left.get());
        let result = work(&budget);
        self.steps_left.set(budget.left());
        if budget.is_spent() { Err(too_costly()) } else { Ok(result) }
    }

    /// Runs decisions that [were too costly](Self::are_too_costly) on another thread. Their reasons
    /// replace these.
    pub(crate) async fn decide_again<T: Send + 'static>(
        &self,
        env: &impl NodeEnv,
        costly: &CostlyDecisions,
        parties: Parties,
        decide: impl FnOnce(&Self) -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        self.clear();
        let work = move || {
            let own = Self::of_search();
            let result = decide(&own);
            let result = if own.are_too_costly() { Err(too_costly()) } else { result };
            ((result, own.reasons.into_inner()), CALL_STEPS_MAX - own.steps_left.get())
        };
        let (result, reasons) = costly.run(env, parties, work).await?;
        *self.reasons.lock() = reasons;
        result
    }
}

impl Check<'_> {
    /// Returns whether [`Self::enforce`] would pass. It must run in a search.
    pub(crate) fn passes(&self) -> bool {
        self.verdict(&Budget::unlimited()).is_ok() && self.fixed_denial().is_none()
    }

    /// Like [`Decisions::within_budget`], and notes whose resource the work is for.
    pub(super) fn within_budget<T>(
        &self,
        decisions: &Decisions,
        work: impl FnOnce(&Budget) -> T,
    ) -> Result<T, KmsError> {
        if self.account != self.requester.account() {
            decisions.reasons.lock().other_owner.get_or_insert(self.account);
        }
        decisions.within_budget(work)
    }
}

fn too_costly() -> KmsError {
    KmsError::new(
        ErrorCode::ThrottlingException,
        "the policy decisions of this call need too much work: name fewer resources in one call, \
         or use fewer conditions and wildcards in the policies",
    )
}

impl Requester<'_> {
    /// Returns the account whose budgets the call uses.
    pub(crate) fn payer(&self) -> AccountId {
        crate::access::call::payer(&self.identity.principal.arn, self.identity.session())
    }

    /// Like [`Decisions::decide_again`], with the same caller, state and time.
    pub(crate) async fn decide_again<T: Send + 'static>(
        self,
        env: &impl NodeEnv,
        costly: &CostlyDecisions,
        decisions: &Decisions,
        decide: impl FnOnce(&Arc<State>, Requester<'_>, &Decisions) -> Result<T, KmsError>
        + Send
        + 'static,
    ) -> Result<T, KmsError> {
        let owner = decisions.reasons.lock().other_owner.unwrap_or(self.account());
        let parties = Parties { caller: self.payer(), owner };
        let (state, region, now) = (Arc::new(self.state.clone()), self.region.clone(), self.now);
        let (client, identity) = (self.client.cloned(), IdentityKey::of(&self.identity));
        let decide = move |own: &Decisions| {
            let (identity, client) = (identity.find(&state)?, client.as_ref());
            decide(&state, Requester { state: &state, identity, region: &region, now, client }, own)
        };
        decisions.decide_again(env, costly, parties, decide).await
    }
}

/// The data needed to look up an [`Identity`] again in a copy of the state.
struct IdentityKey {
    principal: keyward_state::PrincipalRef,
    has_entity: bool,
    access_key: Option<String>,
    session_arn: Option<String>,
}

impl IdentityKey {
    fn of(identity: &Identity<'_>) -> Self {
        Self {
            principal: identity.reference(),
            has_entity: identity.entity.is_some(),
            access_key: identity.access_key.map(|key| key.id.clone()),
            session_arn: identity.session_arn.map(str::to_owned),
        }
    }

    fn find<'a>(&'a self, state: &'a State) -> Result<Identity<'a>, KmsError> {
        let (home, arn) = (self.principal.home, &self.principal.arn);
        let missing = || internal_error("a caller is missing in a copy of the state", arn);
        let access_key =
            self.access_key.as_ref().map(|id| state.access_key(id).ok_or_else(missing));
        Ok(Identity {
            principal: state.principal_of(&home, arn).ok_or_else(missing)?,
            home,
            entity: state.entity(&home, arn.as_str()).filter(|_| self.has_entity).map(|one| &**one),
            access_key: access_key.transpose()?.map(|key| &**key),
            session_arn: self.session_arn.as_deref(),
        })
    }
}
