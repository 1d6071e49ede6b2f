//! The actions of IAM and STS, and Keyward's own actions on access. [`Kms::call_action`] shows
//! every step: rate limit > authenticate > validate > authorize > two-person rule > execute > audit.

mod analysis;
mod approvals;
mod break_glass;
mod explain;
mod iam_read;
mod iam_write;
mod limits;
mod services;
mod sessions;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::{Handler, Read, Write};
use keyward_api::{ActionRequest, ActionResponse};
use keyward_env::Env;
use keyward_model::limits::TAGS_PER_ENTITY_MAX;
use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_policy::eq_ignore_case;
use keyward_state::{BUILT_IN_PREFIX, Entity, SessionKind, State};
use serde_json::{Value as Json, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::audit::{PendingActionRecord, Trace};
use crate::authenticate::{authenticate, log_rejection};
use crate::authorize::conditions::ActionParameters;
use crate::authorize::{Check, Decisions, Requester};
use crate::call::Caller;
use crate::kms::{Kms, not_initialized};
use crate::resolve;
pub(crate) use limits::ActionLimits;
pub(crate) use services::ResourcePolicies;

/// The context of a call of an action.
struct ActionContext<'a> {
    state: &'a Arc<State>,
    requester: Requester<'a>,
    request: &'a ActionRequest,
    /// The account that the call concerns. Only operators can choose it.
    account: AccountId,
    /// The entity that the request names, if it exists.
    target: Option<&'a Entity>,
    /// The tags that the request sets.
    tags: BTreeMap<String, String>,
    deadline: Duration,
}

impl<E: Env> Kms<E> {
    /// Serves a call of an action, and records it. Calls beyond the rate limit are not recorded.
    pub async fn call_action(
        self: &Arc<Self>,
        caller: &Caller,
        request: &ActionRequest,
        trace: &Trace,
        timeout: Duration,
    ) -> Result<ActionResponse, KmsError> {
        let now = self.node.env().boot_now();
        self.audit.check()?;
        if !caller.asks_for_signer(request) {
            self.check_action_rate(caller)?;
        }
        let record = PendingActionRecord::new(self, caller, request, trace);
        let result = async {
            let deadline = now + timeout;
            let state = &self.admit(deadline).await?;
            let identity =
                authenticate(state, caller, self.now()).inspect_err(log_rejection(now))?;
            let region = &state.region.as_ref().ok_or_else(not_initialized)?.region;
            let requester = Requester {
                state,
                identity,
                region,
                now: self.node.region_now(),
                client: trace.client.as_deref(),
            };
            if let Some(id) = caller.access_key_id() {
                self.access_keys.record_call(caller, id, requester.now);
            }
            request.validate()?;
            let ctx = ActionContext::new(state, requester, request, deadline)?;
            ctx.authorize(&record.decisions)?;
            self.require_approval_of_action(&ctx).await?;
            self.execute(&ctx, &record).await.map(ActionResponse)
        };
        let result = Box::pin(result).await.map_err(|error| trace.add_id_to_denial(error));
        record.finish(result).await
    }

    /// Counts a call of an action against the rate limit of its principal.
    pub fn check_action_rate(&self, caller: &Caller) -> Result<(), KmsError> {
        self.action_limits.calls.take(&caller.principal, 1, self.node.env().boot_now())
    }

    async fn execute(
        &self,
        ctx: &ActionContext<'_>,
        record: &PendingActionRecord<'_, E>,
    ) -> Result<Json, KmsError> {
        use Handler::{ExplainRequest, GetUsage, LintPolicies, SimulateRequest, WhoCan};
        let _turn = match ctx.request.action.handler {
            _ if ctx.requester.identity.is_operator() => None,
            ExplainRequest | GetUsage | LintPolicies | SimulateRequest | WhoCan => {
                let queue = self.action_limits.search_queue(ctx.account);
                Some(self.wait_in(queue, self.remaining(ctx.deadline)).await?)
            }
            _ => None,
        };
        match ctx.request.action.handler {
            Handler::List(kind) => ctx.list_entities(kind),
            Handler::Read(_, part) => ctx.read_entity(part),
            Handler::Write(kind, Write::Create) => self.create_entity(ctx, kind).await,
            Handler::Write(_, write) => self.write_entity(ctx, write).await,
            Handler::ListVirtualMfaDevices => ctx.page("VirtualMFADevices", [], |()| Json::Null),
            Handler::GetCallerIdentity => Ok(ctx.caller_identity()),
            Handler::AssumeRole => self.assume_role(ctx).await,
            Handler::GetSessionToken => self.get_session_token(ctx).await,
            Handler::CreateForwardAccessSession => self.create_forward_access_session(ctx).await,
            Handler::CreateServiceSession => self.create_service_session(ctx).await,
            Handler::AuthorizeRequest => self.authorize_request(ctx, record).await,
            Handler::GetUsage => self.get_usage(ctx).await,
            Handler::ExplainRequest => self.explain_request(ctx).await,
            Handler::SimulateRequest => self.analyze(ctx, analysis::Analysis::simulate).await,
            Handler::WhoCan => self.analyze(ctx, analysis::Analysis::who_can).await,
            Handler::LintPolicies => self.analyze(ctx, analysis::Analysis::lint).await,
            Handler::SetApprovalRule => self.set_approval_rule(ctx).await,
            Handler::ListApprovals => ctx.list_approvals(),
            Handler::ApproveRequest => self.decide_approval(ctx, true).await,
            Handler::DenyRequest => self.decide_approval(ctx, false).await,
            Handler::SealBreakGlass => self.seal_break_glass(ctx).await,
            Handler::OpenBreakGlass => self.open_break_glass(ctx).await,
            Handler::CloseBreakGlass => self.close_break_glass(ctx).await,
            Handler::ListBreakGlass => Ok(ctx.list_break_glass()),
        }
    }

    /// Runs a long search on a blocking thread, one at a time.
    pub(crate) async fn search<T: Send + 'static>(
        &self,
        deadline: Duration,
        work: impl FnOnce() -> Result<T, KmsError> + Send + 'static,
    ) -> Result<T, KmsError> {
        let permit = self.search_permit(self.remaining(deadline)).await?;
        let work = move || {
            let _permit = permit;
            work()
        };
        self.node.env().blocking(work).await
    }

    /// Waits until no other long search runs.
    pub(crate) async fn search_permit(
        &self,
        timeout: Duration,
    ) -> Result<OwnedSemaphorePermit, KmsError> {
        self.wait_in(Arc::clone(&self.action_limits.search), timeout).await
    }

    async fn wait_in(
        &self,
        queue: Arc<Semaphore>,
        timeout: Duration,
    ) -> Result<OwnedSemaphorePermit, KmsError> {
        let permit = queue.acquire_owned();
        self.node.env().timeout(timeout, permit).await.and_then(Result::ok).ok_or_else(|| {
            KmsError::new(
                ErrorCode::ThrottlingException,
                "this node is busy with other searches: try again later",
            )
        })
    }
}

impl<'a> ActionContext<'a> {
    fn new(
        state: &'a Arc<State>,
        requester: Requester<'a>,
        request: &'a ActionRequest,
        deadline: Duration,
    ) -> Result<Self, KmsError> {
        let account = request.text("Account").parse().unwrap_or(requester.account());
        let mut ctx = Self {
            state,
            requester,
            request,
            account,
            target: None,
            tags: BTreeMap::new(),
            deadline,
        };
        ctx.target = ctx.find_target().map(|target| &**target);
        for (key, value) in ctx.inherited_tags().chain(request.pairs("Tags")) {
            resolve::tag_key(key)?;
            if ctx.tags.keys().any(|known| eq_ignore_case(known, key)) {
                let message =
                    format!("Duplicate tag key '{key}'. Tag keys are not case-sensitive.");
                return Err(KmsError::new(ErrorCode::TagException, message));
            }
            ctx.tags.insert(key.to_owned(), value.to_owned());
        }
        if ctx.tags.len() > TAGS_PER_ENTITY_MAX {
            return Err(KmsError::validation(format!(
                "Value at 'tags' must have at most {TAGS_PER_ENTITY_MAX} items"
            )));
        }
        Ok(ctx)
    }

    /// Returns the parameter that names an entity of this kind.
    fn name(&self, kind: EntityKind) -> Option<&'a str> {
        self.request.get(match kind {
            EntityKind::User | EntityKind::Service => "UserName",
            EntityKind::Group => "GroupName",
            EntityKind::Role => "RoleName",
            EntityKind::Policy => "PolicyName",
        })
    }

    fn find_target(&self) -> Option<&'a Arc<Entity>> {
        let (state, identity) = (self.state, &self.requester.identity);
        let at = |parameter| state.entities_at(self.request.text(parameter)).next();
        let (kind, found) = match self.request.action.handler {
            Handler::AssumeRole => {
                return at("RoleArn").filter(|role| role.kind == EntityKind::Role);
            }
            Handler::Write(_, Write::Create) => return None,
            Handler::Read(kind, Read::AccessKeyLastUsed) => {
                let key = state.access_key(self.request.text("AccessKeyId"))?;
                (kind, state.entity(&state.home_of(key), key.principal.as_str()))
            }
            Handler::Read(kind, _) | Handler::Write(kind, _) => match self.name(kind) {
                _ if kind == EntityKind::Policy => (kind, at("PolicyArn")),
                Some(name) => (kind, state.entity_named(kind, self.account, name)),
                None => (kind, state.entity(&identity.home, identity.principal.arn.as_str())),
            },
            _ => return None,
        };
        found.filter(|found| {
            found.kind == kind
                && (found.account == self.account || found.arn.starts_with(BUILT_IN_PREFIX))
        })
    }

    /// Returns the ARN that policies see as the resource, even if it does not exist.
    fn resource(&self) -> String {
        let request = self.request;
        match (self.target, request.action.handler) {
            (Some(target), _) => target.arn.clone(),
            (None, Handler::AssumeRole) => request.text("RoleArn").to_owned(),
            (None, Handler::List(kind)) => {
                kind.arn(self.account, request.get("PathPrefix").unwrap_or("/"))
            }
            (None, Handler::Read(kind, _) | Handler::Write(kind, _)) => match self.name(kind) {
                Some(name) => {
                    kind.arn(self.account, &format!("{}{name}", request.get("Path").unwrap_or("/")))
                }
                None => request.get("PolicyArn").unwrap_or("*").to_owned(),
            },
            _ => "*".to_owned(),
        }
    }

    fn target(&self) -> Result<&'a Entity, KmsError> {
        self.target.ok_or_else(|| {
            match (self.resource().as_str(), self.request.get("AccessKeyId")) {
                ("*", Some(id)) => {
                    KmsError::not_found(format!("The Access Key with id {id} cannot be found."))
                }
                ("*", None) => KmsError::validation(
                    "Must specify userName when calling with non-User credentials",
                ),
                (arn, _) => KmsError::not_found(format!(
                    "{arn} cannot be found in account {}.",
                    self.account
                )),
            }
        })
    }

    /// Decides who may call the action. The first arm that matches applies.
    fn authorize(&self, decisions: &Decisions) -> Result<(), KmsError> {
        use Handler as H;
        let Self { requester, request, target, tags, .. } = self;
        let (identity, action, resource) = (&requester.identity, request.action, &self.resource());
        let require = |holds: bool, reason: &str| match holds {
            true => Ok(()),
            false => {
                Err(requester.denied(action.permission, resource, &format!("because {reason}")))
            }
        };
        let parameters = &ActionParameters { request, target: *target, tags };
        let enforce = |check: Check<'_>, tagging: Option<&str>| {
            Check { parameters, ..check }.enforce(decisions)?;
            let tagging = tagging.filter(|_| !tags.is_empty());
            tagging
                .map_or(Ok(()), |action| Check { action, parameters, ..check }.enforce(decisions))
        };
        let check = Check {
            tags: target.map(|target| &target.tags),
            ..requester.identity_check(action.permission, resource)
        };
        let kind = identity.entity.map(|entity| entity.kind);
        match (action.handler, identity.session_kind()) {
            (H::GetCallerIdentity, _) => Ok(()),
            (_, Some(SessionKind::Forwarded { .. } | SessionKind::Service { .. })) => {
                require(false, "a service's session can only call KMS")
            }
            (H::CreateForwardAccessSession | H::CreateServiceSession | H::AuthorizeRequest, _) => {
                require(kind == Some(EntityKind::Service), "the caller is not a service")
            }
            (H::GetSessionToken, session) => require(
                kind == Some(EntityKind::User) && session.is_none(),
                "it needs a user's long-term credentials",
            ),
            (H::AssumeRole, _) if identity.is_operator() => {
                require(false, "operators cannot assume roles")
            }
            // The role's session would outlast break-glass and its alarm.
            (H::AssumeRole, Some(SessionKind::BreakGlass)) => {
                require(false, "break-glass cannot assume roles")
            }
            (H::AssumeRole, _) => {
                let role =
                    target.ok_or_else(|| requester.opaque_denial(action.permission, resource))?;
                enforce(requester.role_check(action.permission, role), Some("sts:TagSession"))
            }
            (H::OpenBreakGlass, _) => {
                require(self.seal_of_secret().is_some(), "the shares are invalid or were replaced")
            }
            (H::ApproveRequest | H::DenyRequest, _) => require(
                self.may_decide(self.approval()?),
                "the caller is not an approver of this request, or has no certificate",
            ),
            _ if identity.is_operator() => Ok(()),
            (H::CloseBreakGlass, _) => require(
                self.has_opened_break_glass(),
                "it has not opened break-glass, and is not an operator",
            ),
            (H::SetApprovalRule | H::SealBreakGlass | H::ListBreakGlass, _) => {
                require(false, "the caller is not an operator")
            }
            _ if self.account != requester.account() => {
                require(false, "only operators can choose the account")
            }
            // The list has only the caller's own requests, and those that it may decide.
            (H::ListApprovals, _) => Ok(()),
            (_, Some(SessionKind::User)) => {
                require(false, "a session of GetSessionToken cannot call IAM")
            }
            (H::Read(_, Read::Get | Read::Version | Read::Versions), _)
                if resource.starts_with(BUILT_IN_PREFIX) =>
            {
                Ok(())
            }
            // A malicious Region could give its own principals any policy.
            (H::Write(..), _) if !identity.is_local(self.state) => {
                require(false, "it belongs to another Region: call IAM at that Region's endpoint")
            }
            (H::Write(_, Write::Create), _) => {
                enforce(check, Some(&action.permission.replace("Create", "Tag")))
            }
            _ => enforce(check, None),
        }
    }

    /// Returns a page of a list, as the member `name` of a response. Sorts and deduplicates the
    /// items by their sort keys.
    fn page<T>(
        &self,
        name: &str,
        items: impl IntoIterator<Item = (String, T)>,
        show: impl FnMut(T) -> Json,
    ) -> Result<Json, KmsError> {
        let after = resolve::marker::<String>('e', self.request.get("Marker"))?.unwrap_or_default();
        let mut items: Vec<_> = items.into_iter().filter(|(text, _)| *text > after).collect();
        items.sort_by(|a, b| a.0.cmp(&b.0));
        items.dedup_by(|a, b| a.0 == b.0);
        // Approvals can be large.
        let default = if self.request.action.handler == Handler::ListApprovals { 5 } else { 100 };
        let limit = self.request.number("MaxItems").unwrap_or(default) as usize;
        let marker = (items.len() > limit).then(|| resolve::marker_of('e', &items[limit - 1].0));
        let items: Json = items.into_iter().take(limit).map(|(_, item)| item).map(show).collect();
        Ok(json!({name: items, "IsTruncated": marker.is_some(), "Marker": marker}))
    }
}

/// Returns a time in RFC 3339, in whole seconds.
fn date(time: Timestamp) -> Option<String> {
    OffsetDateTime::from_unix_timestamp(time.0 / 1000).ok()?.format(&Rfc3339).ok()
}
