//! CheckPermissions, which tells a caller what it may do, without the denial that an attempt leaves.

mod any_request;

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{Action, Handler};
use keyward_api::responses::{OwnPermission, OwnPermissions};
use keyward_api::{Operation, Plane};
use keyward_model::{KmsError, key_arn};
use keyward_policy::{ConditionKey, Denial, GrantUse, PolicyType, Request};
use keyward_raft::NodeEnv;
use keyward_state::Key;

use super::Analyses;
use super::as_caller::Clock;
use super::policies::kms_actions;
use crate::access::authorize::conditions::{Assumptions, NO_CONTEXT};
use crate::access::authorize::spellings::could;
use crate::access::authorize::{Check, Decisions, Refusal};
use crate::access::holders::holders_of;
use crate::identities::approvals::{GuardedCall, is_named};
use crate::identities::context::{ActionContext, date};
use crate::identities::permissions::{Rule, action_with};
use any_request::{AnyRequest, Watched, named_resources, resources_below};

impl<E: NodeEnv> Analyses<E> {
    /// Most questions need only cheap decisions, and so do not wait for other searches.
    pub(crate) async fn check_permissions(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        if let Some(response) = Questions::new(ctx, None).respond_inline() {
            return response;
        }
        let state = Arc::clone(ctx.state);
        self.search_as_caller(ctx, state, |ctx, clock| Questions::new(ctx, Some(clock)).respond())
            .await
    }
}

/// `Err` has the reason why no request can pass.
type Answer = Result<(), String>;

struct Questions<'a> {
    ctx: &'a ActionContext<'a>,
    /// The clock of the search. `None` if the questions are answered on an async thread.
    clock: Option<&'a Clock<'a>>,
    decisions: Decisions,
    /// Becomes true if an async thread cannot find an answer.
    needs_search: Cell<bool>,
    named_resources: OnceCell<BTreeSet<String>>,
}

fn reason_for(refusal: Refusal, action: &str) -> String {
    let name = |policy: PolicyType| match policy {
        PolicyType::Resource => "the key policy",
        PolicyType::Identity => "one of your IAM policies",
        PolicyType::Boundary => "your permissions boundary",
        PolicyType::Session => "your session policy",
    };
    match refusal {
        Refusal::Denied(Denial::Explicit(policy)) => {
            format!("A statement in {} denies you {action}.", name(policy))
        }
        Refusal::Denied(Denial::NoAllow(PolicyType::Identity)) => {
            format!("None of your IAM policies allows {action}.")
        }
        Refusal::Denied(Denial::NoAllow(policy)) => {
            format!("No statement in {} allows you {action}.", name(policy))
        }
        Refusal::TwoSpellings(_) => {
            format!("A condition on {action} tests a tag that exists in two spellings.")
        }
    }
}

impl<'a> Questions<'a> {
    fn new(ctx: &'a ActionContext<'a>, clock: Option<&'a Clock<'a>>) -> Self {
        let decisions = clock.map_or_else(Decisions::default, |_| Decisions::of_search());
        Self { ctx, clock, decisions, needs_search: false.into(), named_resources: OnceCell::new() }
    }

    /// Returns `None` if the response needs a search.
    fn respond_inline(self) -> Option<Result<ActionResponse, KmsError>> {
        let response = self.respond();
        (!self.needs_search.get() && !self.decisions.are_too_costly()).then_some(response)
    }

    fn respond(&self) -> Result<ActionResponse, KmsError> {
        let ActionContext { requester, request, .. } = self.ctx;
        let key = request.get(p::KeyId).map(|text| self.ctx.find_key(text)).transpose()?;
        let mut permissions = BTreeMap::new();
        for name in request.list(p::Actions) {
            let (answer, is_guarded) = self.ask(name, key)?;
            let needs_approval = answer.is_ok() && is_guarded;
            let answer = answer.and_then(|()| if is_guarded { self.may_ask() } else { Ok(()) });
            let shown = OwnPermission {
                allowed: answer.is_ok(),
                needs_approval: needs_approval && answer.is_ok(),
                reason: match answer {
                    Ok(()) if needs_approval => format!("A second person must approve {name}."),
                    Ok(()) => format!("You may call {name}."),
                    Err(reason) => reason,
                },
            };
            permissions.insert(name.to_owned(), shown);
        }
        let response = OwnPermissions {
            arn: requester.identity.arn().to_owned(),
            account: requester.account().to_string(),
            region: requester.region.to_string(),
            is_operator: requester.identity.is_operator(),
            time: date(requester.now),
            permissions,
        };
        Ok(response.into())
    }

    /// Returns the answer for one action, and whether the two-person rule guards the call. `key` is
    /// `Some(None)` for a key that another account does not have.
    fn ask(&self, name: &str, key: Option<Option<&Key>>) -> Result<(Answer, bool), KmsError> {
        let (state, identity) = (self.ctx.state, &self.ctx.requester.identity);
        let has_rule = state.approval_rule().is_some();
        if let Some(action) = action_with(name) {
            let guarded = self.ctx.as_call_of(action, None, GuardedCall::of_action);
            // Only a guarded call has its parameters checked there.
            let is_guarded = has_rule && !identity.is_break_glass() && !matches!(guarded, Ok(None));
            return Ok((self.action(action)?, is_guarded));
        }
        let (operation, _) = kms_actions().find(|(_, known)| *known == name).ok_or_else(|| {
            KmsError::validation(format!(
                "'{name}' is not an action: name one such as kms:Decrypt or iam:ListUsers"
            ))
        })?;
        let is_own = key.flatten().is_none_or(|key| key.account == self.ctx.requester.account());
        let is_guarded = operation.plane() == Plane::Manage
            && is_named(state, operation.name())
            && !(identity.is_break_glass() && is_own);
        Ok((self.operation(operation, name, key)?, is_guarded))
    }

    /// Returns whether the caller can ask a second person.
    fn may_ask(&self) -> Answer {
        let ActionContext { state, requester, caller, .. } = self.ctx;
        let who = match requester.identity.is_local(state) {
            false => "a principal of another Region",
            true if holders_of(state, caller).has_web_identity() => "a web identity",
            true => return Ok(()),
        };
        Err(format!("A second person must approve this, and {who} cannot ask for approval."))
    }

    fn action(&self, action: &'static Action) -> Result<Answer, KmsError> {
        let (ctx, name) = (self.ctx, action.permission);
        match ctx.as_call_of(action, None, |call| call.rule()) {
            Rule::Allowed => Ok(Ok(())),
            Rule::Denied(reason) => Ok(Err(format!("{name} is denied because {reason}."))),
            Rule::Role => Err(KmsError::validation(format!(
                "each role says who may call {name}: see `keyward policy simulate`"
            ))),
            Rule::Approver if ctx.is_approver() => Ok(Ok(())),
            Rule::Approver => {
                Ok(Err("Only operators, and approvers with a certificate, can decide requests."
                    .to_owned()))
            }
            Rule::AnyOf(others) => {
                for other in others {
                    if self.ask(other, None)?.0.is_ok() {
                        return Ok(Ok(()));
                    }
                }
                Ok(Err(format!("You need {}.", others.join(" or "))))
            }
            Rule::AllOf(others) => {
                for other in others {
                    if let Err(reason) = self.ask(other, None)?.0 {
                        return Ok(Err(reason));
                    }
                }
                Ok(Ok(()))
            }
            Rule::Policies => match action.handler {
                Handler::Read(kind, _) | Handler::Write(kind, _) => {
                    self.on_any(None, name, &kind.arn(ctx.account, "/"))
                }
                _ => {
                    let resource = ctx.as_call_of(action, None, |call| call.resource());
                    self.decide(&ctx.requester.identity_check(name, &resource), None, false)
                }
            },
        }
    }

    fn operation(
        &self,
        operation: Operation,
        name: &str,
        key: Option<Option<&Key>>,
    ) -> Result<Answer, KmsError> {
        let requester = &self.ctx.requester;
        if requester.identity.is_operator() {
            return Ok(Err("Operators can neither use nor manage keys.".to_owned()));
        }
        let below = |kind| format!("arn:aws:kms:{}:{}:{kind}/", requester.region, self.ctx.account);
        match operation {
            Operation::RetireGrant => {
                return Err(KmsError::validation(
                    "each grant says who may call kms:RetireGrant: see `keyward grant list`",
                ));
            }
            Operation::CreateAlias | Operation::UpdateAlias | Operation::DeleteAlias => {
                if let Err(reason) = self.on_any(Some(operation), name, &below("alias"))? {
                    return Ok(Err(reason));
                }
            }
            _ => {}
        }
        match key {
            _ if !operation.has_key() => {
                self.decide(&requester.identity_check(name, "*"), Some(operation), false)
            }
            None => self.on_any(Some(operation), name, &below("key")),
            Some(Some(key)) if key.account == requester.account() => {
                self.on_key(operation, name, key)
            }
            // The caller must not learn whether another account has the key.
            Some(Some(key)) if self.on_key(operation, name, key)?.is_ok() => Ok(Ok(())),
            Some(_) => {
                Ok(Err(format!("The key does not exist, or you may not call {name} on it.")))
            }
        }
    }

    fn on_key(&self, operation: Operation, name: &str, key: &Key) -> Result<Answer, KmsError> {
        let ActionContext { requester, request, .. } = self.ctx;
        if requester.is_break_glass_call(operation, key) {
            return Ok(Ok(()));
        }
        let (text, arn) = (request.text(p::KeyId), key_arn(requester.region, key.account, key.id));
        let takes_alias = operation.plane() == Plane::Use
            || matches!(operation, Operation::DescribeKey | Operation::GetPublicKey);
        let alias = text.find("alias/").filter(|_| takes_alias).map(|at| &text[at..]);
        let parameters =
            &Assumptions(Vec::from_iter(alias.map(|alias| (ConditionKey::RequestAlias, alias))));
        let grant_use = GrantUse::Context(&NO_CONTEXT);
        let check = requester.key_check((operation, name), key, &arn, grant_use);
        self.decide(&Check { parameters, ..check }, Some(operation), false)
    }

    /// Returns whether the caller's policies allow the action on some resource below `prefix`.
    fn on_any(
        &self,
        operation: Option<Operation>,
        name: &str,
        prefix: &str,
    ) -> Result<Answer, KmsError> {
        let requester = &self.ctx.requester;
        let on = |arn: &str| self.decide(&requester.identity_check(name, arn), operation, true);
        let answer = on(&format!("{prefix}*"))?;
        if answer.is_ok() || !self.is_in_search() {
            return Ok(answer);
        }
        let named = self.named_resources.get_or_init(|| named_resources(requester));
        for arn in resources_below(prefix, named) {
            if on(&arn)?.is_ok() {
                return Ok(Ok(()));
            }
        }
        Ok(answer)
    }

    /// Returns whether costly work is possible. If not, the questions are repeated in a search.
    fn is_in_search(&self) -> bool {
        self.needs_search.set(true);
        self.clock.is_some()
    }

    /// Returns whether some request passes the check.
    fn decide(
        &self,
        check: &Check<'_>,
        operation: Option<Operation>,
        chooses_resource: bool,
    ) -> Result<Answer, KmsError> {
        self.clock.map_or(Ok(()), Clock::check)?;
        if let Some(reason) = check.fixed_denial() {
            return Ok(Err(format!("{} is denied because {reason}.", check.action)));
        }
        let context =
            &AnyRequest { check, operation, chooses_resource, has_read_unknown: false.into() };
        let watched = Check { parameters: &Watched(context), ..*check };
        let Err(refusal) = watched.decide(&self.decisions)? else { return Ok(Ok(())) };
        let has_choice = context.has_read_unknown.get()
            || (check.grants.is_some() && context.chooses_encryption_context());
        // Otherwise the caller could probe the conditions of another account.
        let is_own = check.account == check.requester.account();
        let could_pass = has_choice
            && is_own
            && matches!(refusal, Refusal::Denied(_))
            && self.is_in_search()
            && could(&Request { context, ..check.request() }).allowed;
        Ok(if could_pass { Ok(()) } else { Err(reason_for(refusal, check.action)) })
    }
}
