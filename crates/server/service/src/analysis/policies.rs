//! Questions about access that need no call, and what they share. They use the same checks as
//! calls do.

mod simulation;
mod warnings;
mod who_can;

use std::sync::Arc;
use std::time::Duration;

use keyward_api::ActionResponse;
use keyward_api::actions::ACTIONS;
use keyward_api::actions::parameters as p;
use keyward_api::{ActionRequest, KeyName, Operation};
use keyward_model::{AccountId, KmsError, Reason, Region, Timestamp, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{Entity, Key, Principal, State};

use super::Analyses;
use crate::access::authenticate::Identity;
use crate::access::authorize::Requester;
use crate::access::authorize::links::KeyReach;
use crate::identities::context::ActionContext;
use crate::resolve;
use crate::resolve::KeyResolver;
use crate::searches::{Searcher, took_too_long};

/// A page ends after this time, or with this many results.
const PAGE_MAX: (Duration, usize) = (Duration::from_secs(1), 200);
/// The time after which a page of a search ends, since a person waits for it.
pub(super) const SEARCH_TIME: Duration = Duration::from_millis(400);

/// A question, with everything that another thread needs to respond to it.
pub(crate) struct Analysis {
    pub(super) state: Arc<State>,
    pub(super) region: Region,
    pub(super) now: Timestamp,
    pub(super) request: ActionRequest,
    pub(super) account: AccountId,
    pub(super) is_operator: bool,
    pub(super) reach: KeyReach,
    pub(super) stranger: Option<Principal>,
    /// Returns the boot time.
    clock: Box<dyn Fn() -> Duration + Send>,
    page_end: Duration,
    deadline: Duration,
}

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn analyze(
        &self,
        ctx: &ActionContext<'_>,
        respond: fn(&Analysis) -> Result<ActionResponse, KmsError>,
    ) -> Result<ActionResponse, KmsError> {
        self.analyze_for(ctx, PAGE_MAX.0, respond).await
    }

    /// Runs `respond` in a search. Its page ends `page_time` after the search has got its turn.
    pub(super) async fn analyze_for<T: Send + 'static>(
        &self,
        ctx: &ActionContext<'_>,
        page_time: Duration,
        respond: impl FnOnce(&Analysis) -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let env = self.host.env().clone();
        let mut analysis = Analysis {
            state: Arc::clone(ctx.state),
            region: ctx.requester.region.clone(),
            now: ctx.requester.now,
            request: ctx.request.clone(),
            account: ctx.account,
            is_operator: ctx.requester.identity.is_operator(),
            reach: ctx.requester.key_reach(),
            stranger: super::outsiders::stranger(ctx.state),
            page_end: ctx.deadline,
            deadline: ctx.deadline,
            clock: Box::new(move || env.boot_now()),
        };
        self.searches
            .search(Searcher::of(&ctx.requester), ctx.deadline, move || {
                analysis.page_end = (analysis.clock)() + page_time;
                let response = respond(&analysis)?;
                if analysis.is_late() { Err(took_too_long()) } else { Ok(response) }
            })
            .await
    }
}

pub(super) fn kms_actions() -> impl Iterator<Item = (Operation, &'static str)> {
    Operation::ALL
        .iter()
        .flat_map(|operation| operation.actions().into_iter().map(|action| (*operation, action)))
}

impl Analysis {
    /// Returns whether the page can take a further result.
    pub(super) fn has_time(&self) -> bool {
        (self.clock)() < self.page_end.min(self.deadline)
    }

    /// Returns whether the deadline has passed. Loops then end early, and their result is discarded.
    pub(super) fn is_late(&self) -> bool {
        (self.clock)() >= self.deadline
    }

    pub(super) fn until_late<T>(
        &self,
        items: impl IntoIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        items.into_iter().take_while(|_| !self.is_late())
    }

    pub(super) fn sees(&self, account: AccountId) -> bool {
        self.is_operator || account == self.account
    }

    pub(super) fn requester<'a>(
        &'a self,
        entity: &Entity,
        session_arn: Option<&'a str>,
    ) -> Option<Requester<'a>> {
        let identity = Identity { session_arn, ..Identity::of(&self.state, entity)? };
        Some(Requester {
            state: &self.state,
            identity,
            region: &self.region,
            now: self.now,
            client: None,
        })
    }

    /// Returns the enabled principals whose ARN begins with `prefix`.
    pub(super) fn requesters(&self, prefix: String) -> Vec<Requester<'_>> {
        self.until_late(self.state.entities_below(prefix))
            .filter_map(|entity| self.requester(entity, None))
            .collect()
    }

    pub(super) fn key(&self) -> Result<Option<(&Key, String)>, KmsError> {
        let Some(text) = self.request.get(p::KeyId) else { return Ok(None) };
        let account =
            resolve::account_in(text).filter(|_| self.is_operator).unwrap_or(self.account);
        let key = KeyResolver { state: &self.state, region: &self.region, account }
            .own_key(&KeyName { text, member: "keyId", alias: true })?;
        Ok(Some((key, key_arn(&self.region, key.account, key.id))))
    }

    /// Parses an action, such as `kms:GenerateDataKey` or `generate-data-key`. Returns its KMS
    /// operation too.
    pub(super) fn action(&self) -> Result<(Option<Operation>, &'static str), KmsError> {
        let text = self.request.text(p::ActionName);
        let wanted = text.replace('-', "");
        let others = ACTIONS
            .iter()
            .map(|action| action.permission)
            .chain(["sts:TagSession"])
            .map(|action| (None, action));
        let mut all =
            kms_actions().map(|(operation, action)| (Some(operation), action)).chain(others);
        all.find(|(_, action)| {
            action
                .split(':')
                .skip(1)
                .chain([*action])
                .any(|name| name.eq_ignore_ascii_case(&wanted))
        })
        .ok_or_else(|| {
            KmsError::validation(format!(
                "'{text}' is not an action: name one such as kms:Decrypt or kms:ReEncryptFrom"
            ))
        })
    }

    /// Returns the key in the request, if the operation is decided on a key.
    pub(super) fn key_for(
        &self,
        operation: Option<Operation>,
    ) -> Result<Option<(Operation, &Key, String)>, KmsError> {
        if operation == Some(Operation::RetireGrant) {
            return Err(KmsError::validation(
                "each grant says who may retire it: see `keyward grant list`",
            ));
        }
        match (operation.filter(|operation| operation.has_key()), self.key()?) {
            (Some(operation), Some((key, arn))) => Ok(Some((operation, key, arn))),
            (Some(_), None) if !self.request.text(p::ResourceArn).contains(":alias/") => {
                Err(KmsError::validation("this action needs a key: name one with --key-id")
                    .because(Reason::NeedsKey))
            }
            (None, Some(_)) => Err(KmsError::validation(
                "this action has no key, and IAM policies decide it alone",
            )),
            _ => Ok(None),
        }
    }
}
