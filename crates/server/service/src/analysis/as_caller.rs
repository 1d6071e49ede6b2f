//! Searches that decide with the permissions of their caller.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::KeyName;
use keyward_api::actions::parameters as p;
use keyward_model::{AccountId, KeyId, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Key, State};

use super::Analyses;
use super::policies::SEARCH_TIME;
use crate::access::authenticate::authenticate;
use crate::access::authorize::{Decisions, Requester};
use crate::identities::context::ActionContext;
use crate::resolve::KeyResolver;
use crate::searches::{Searcher, took_too_long};

/// The results on a page, unless the request has `MaxItems`.
const ITEMS_DEFAULT: u32 = 50;

/// The clock and the deadline of a search.
pub(super) struct Clock<'a> {
    /// Returns the boot time.
    now: &'a dyn Fn() -> Duration,
    deadline: Duration,
}

impl Clock<'_> {
    /// Fails after the call's deadline.
    pub(super) fn check(&self) -> Result<(), KmsError> {
        if (self.now)() < self.deadline { Ok(()) } else { Err(took_too_long()) }
    }

    /// Begins a page. The result returns whether its time is up.
    pub(super) fn begin_page(&self) -> impl Fn() -> bool {
        let now = (self.now)();
        let end = now + SEARCH_TIME.min(self.deadline.saturating_sub(now) / 2);
        move || (self.now)() >= end
    }
}

impl<E: NodeEnv> Analyses<E> {
    /// Runs `work` as a search, with the call's context in `state`.
    pub(super) async fn search_as_caller<T: Send + 'static>(
        &self,
        ctx: &ActionContext<'_>,
        state: Arc<State>,
        work: impl FnOnce(&ActionContext<'_>, &Clock<'_>) -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let Requester { region, now, client, .. } = ctx.requester;
        let (region, client, caller) = (region.clone(), client.cloned(), ctx.caller.duplicate());
        let request = ctx.request.clone();
        let wall_now = Timestamp(now.0 - ctx.state.clock_offset_ms);
        let (env, deadline) = (self.host.env().clone(), ctx.deadline);
        let search = move || {
            let (identity, client) = (authenticate(&state, &caller, wall_now)?, client.as_ref());
            let requester = Requester { state: &state, identity, region: &region, now, client };
            let ctx = ActionContext::new(&state, requester, &caller, &request, deadline)?;
            work(&ctx, &Clock { now: &|| env.boot_now(), deadline })
        };
        self.searches.search(Searcher::of(&ctx.requester), deadline, search).await
    }

    /// Returns whether the caller may call another action. The audit record says nothing of it.
    pub(super) async fn permits(
        &self,
        ctx: &ActionContext<'_>,
        permission: &'static str,
    ) -> Result<bool, KmsError> {
        let decisions = Decisions::default();
        let inline = ctx.authorize_as(permission, None, &decisions).is_ok();
        if !decisions.are_too_costly() {
            return Ok(inline);
        }
        let state = Arc::clone(ctx.state);
        self.search_as_caller(ctx, state, move |ctx, _| Ok(ctx.permits(permission, None))).await
    }
}

impl<'a> ActionContext<'a> {
    pub(super) fn max_items(&self) -> usize {
        self.request.number(p::MaxItems).unwrap_or(ITEMS_DEFAULT) as usize
    }

    /// Returns the account to search. `None` for an operator who has not chosen one.
    pub(super) fn searched_account(&self) -> Option<AccountId> {
        let sees_all =
            self.requester.identity.is_operator() && self.request.get(p::Account).is_none();
        (!sees_all).then_some(self.account)
    }

    /// Like [`KeyResolver::find`]. For an operator, a bare id can name a key of any account.
    pub(crate) fn find_key(&self, text: &str) -> Result<Option<&'a Key>, KmsError> {
        let id = text.parse::<KeyId>().ok().filter(|_| self.searched_account().is_none());
        let owner = id.and_then(|id| self.state.key(&id)).map(|key| key.account);
        let (region, account) = (self.requester.region, owner.unwrap_or(self.account));
        let resolver = KeyResolver { state: self.state, region, account };
        Ok(resolver.find(&KeyName { text, member: "keyId", alias: true })?.map(|key| &**key))
    }
}
