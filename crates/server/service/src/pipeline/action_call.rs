//! The actions of IAM and STS, and Keyward's own actions on access, in the pipeline.

use std::sync::OnceLock;
use std::time::Duration;

use keyward_api::actions::parameters as p;
use keyward_api::actions::{Handler, Retry, Write};
use keyward_api::{ActionRequest, ActionResponse};
use keyward_audit::{Audience, EventSource, Record, ResponseElements, Value};
use keyward_model::{KmsError, SERVICE_ARN_PREFIX};
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_state::Asked;

use super::audiences::{self, is_denial};
use super::load::Load;
use super::metrics::CallName;
use super::record::{Basis, Put, Replacing, replaced_by};
use super::{Attempt, Kind, Properties};
use crate::access::call::{Caller, InvocationId};
use crate::analysis::policies::Analysis;
use crate::audit::{Trace, uuid};
use crate::host::ADMIT_TIMEOUT;
use crate::identities::approvals::{Concern, GuardedCall};
use crate::identities::context::{ActionContext, ActionNotes};
use crate::identities::request_digest;

use crate::kms::Kms;

struct ActionCall<'a> {
    caller: &'a Caller,
    request: &'a ActionRequest,
    trace: &'a Trace,
    timeout: Duration,
    invocation_id: Option<InvocationId>,
    /// The request id of the earlier attempt that has made the change.
    retry_of: OnceLock<String>,
    notes: ActionNotes,
    /// Set once the call is authorized.
    concern: OnceLock<Concern>,
}

impl<E: NodeEnv> Kms<E> {
    /// Serves a call of an action.
    pub fn call_action<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a ActionRequest,
        trace: &'a Trace,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ActionResponse, KmsError>> {
        self.invoke_action(caller, request, trace, timeout, None)
    }

    /// Like [`Self::call_action`]. A change with an invocation id is safe to retry.
    pub fn invoke_action<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a ActionRequest,
        trace: &'a Trace,
        timeout: Duration,
        invocation_id: Option<InvocationId>,
    ) -> BoxFuture<'a, Result<ActionResponse, KmsError>> {
        let (retry_of, notes, concern) = Default::default();
        let call =
            ActionCall { caller, request, trace, timeout, invocation_id, retry_of, notes, concern };
        Box::pin(super::run(self, call))
    }
}

impl ActionCall<'_> {
    fn context<'a, E: NodeEnv>(
        &'a self,
        attempt: &Attempt<'a, E>,
    ) -> Result<ActionContext<'a>, KmsError> {
        ActionContext::new(
            attempt.state,
            attempt.requester()?,
            self.caller,
            self.request,
            attempt.deadline,
        )
    }
}

impl<E: NodeEnv> Kind<E> for ActionCall<'_> {
    type Permit = ();
    type Response = ActionResponse;

    fn properties(&self) -> Properties<'_> {
        Properties {
            name: CallName::Action(self.request.action),
            changes: self.request.action.changes(),
            load: Load::Identities,
            lease: Some(ADMIT_TIMEOUT),
            caller: Some(self.caller),
            trace: self.trace,
            timeout: self.timeout,
            waited: Duration::ZERO,
        }
    }

    async fn take_quota(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        // The handler charges such a call to the signer's limits instead.
        if self.caller.asks_for_signer(self.request) {
            return Ok(());
        }
        attempt.kms.identities.check_action_rate(self.caller)
    }

    fn validate(&self, _: &Attempt<'_, E>) -> Result<(), KmsError> {
        self.request.validate()
    }

    /// An action that returns new credentials includes the caller's credential in its digest. They
    /// expire with that credential, so only a retry with the same one gets them again.
    fn invocation(&self) -> Option<(InvocationId, [u8; 32])> {
        let credential = (self.request.action.guards.retry == Retry::SameCredentials)
            .then_some(&self.caller.serial[..]);
        Some((self.invocation_id?, request_digest::of_action(self.request, credential)))
    }

    async fn authorize(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        let ctx = &self.context(attempt)?;
        attempt.kms.identities.authorize(ctx, &self.notes.decisions).await?;
        self.concern.get_or_init(|| audiences::of_action(ctx));
        Ok(())
    }

    fn guarded(&self, attempt: &Attempt<'_, E>, (): &()) -> Result<Option<GuardedCall>, KmsError> {
        GuardedCall::of_action(&self.context(attempt)?)
    }

    fn replacing(&self, attempt: &Attempt<'_, E>, (): &()) -> Option<Replacing<'_>> {
        let ctx = self.context(attempt).ok()?;
        let (operation, parameters) =
            (self.request.action.name(), self.request.public_parameters());
        let (account, is_of_operator) = (ctx.account, ctx.requester.identity.is_operator());
        Some(Box::new(move |state| {
            let parameters = &parameters;
            replaced_by(
                state,
                &Asked { operation, parameters, account, is_of_operator, requester: None },
            )
        }))
    }

    async fn execute(&self, attempt: &Attempt<'_, E>, (): ()) -> Result<ActionResponse, KmsError> {
        let (kms, ctx) = (attempt.kms, &self.context(attempt)?);
        let check_type = |it: &ActionResponse| {
            debug_assert!(it.is_of(ctx.request.action), "{}", ctx.request.action.name())
        };
        if let Some(receipt) = attempt.receipt() {
            self.retry_of.get_or_init(|| uuid(receipt.attempt.request_id));
            return kms.identities.repeat_response(ctx, receipt).await.inspect(check_type);
        }
        kms.identities.list_changing_action(ctx).await?;
        let response = match ctx.request.action.handler {
            Handler::List(kind) => ctx.list_entities(kind),
            Handler::Read(_, part) => ctx.read_entity(part),
            Handler::Write(kind, Write::Create) => kms.identities.create_entity(ctx, kind).await,
            Handler::Write(_, write) => kms.identities.write_entity(ctx, write).await,
            Handler::GetInstanceProfile => Err(KmsError::not_found(
                "The instance profile cannot be found: Keyward has none. With Ansible, set \
                 create_instance_profile: false",
            )),
            Handler::ListVirtualMfaDevices => ctx.no_items("VirtualMFADevices"),
            Handler::ListAccountAliases => ctx.no_items("AccountAliases"),
            Handler::GetCallerIdentity => Ok(ctx.caller_identity().into()),
            Handler::AssumeRole => kms.identities.assume_role(ctx).await.map(Into::into),
            Handler::AssumeRoleWithWebIdentity => unreachable!("it is denied as a signed call"),
            Handler::GetSessionToken => kms.identities.get_session_token(ctx).await.map(Into::into),
            Handler::CreateForwardAccessSession => {
                kms.identities.create_forward_access_session(ctx).await.map(Into::into)
            }
            Handler::CreateServiceSession => {
                kms.identities.create_service_session(ctx).await.map(Into::into)
            }
            Handler::AuthorizeRequest => {
                kms.identities.authorize_request(ctx, &self.notes, self.trace).await
            }
            Handler::GetUsage => kms.analyses.get_usage(ctx).await,
            Handler::ExplainRequest => kms.analyses.explain_request(ctx).await,
            Handler::SimulateRequest => kms.analyses.analyze(ctx, Analysis::simulate).await,
            Handler::WhoCan => kms.analyses.analyze(ctx, Analysis::who_can).await,
            Handler::LintPolicies => kms.analyses.analyze(ctx, Analysis::lint).await,
            Handler::SearchKeys => kms.analyses.search_keys(ctx, &kms.keys).await,
            Handler::SearchIdentities => kms.analyses.search_identities(ctx).await,
            Handler::CheckPermissions => kms.analyses.check_permissions(ctx).await,
            Handler::ListKeyAccess => kms.analyses.list_key_access(ctx).await,
            Handler::PreviewKeyPolicy => kms.analyses.preview_key_policy(ctx).await,
            Handler::LookupEvents => kms.analyses.lookup_events(ctx, &kms.trails).await,
            Handler::VerifyTrail => kms.analyses.verify_trail(ctx, &kms.trails).await,
            Handler::ReviewAccess => kms.analyses.review_access(ctx).await,
            Handler::SetApprovalRule => kms.identities.set_approval_rule(ctx).await,
            Handler::ListApprovals => ctx.list_approvals(),
            Handler::ReviewRequest => kms.analyses.review_request(ctx, &kms.keys).await,
            Handler::ApproveRequest => kms.identities.decide_approval(ctx, true).await,
            Handler::JustifyRequest => kms.identities.justify_request(ctx).await,
            Handler::DenyRequest => kms.identities.decide_approval(ctx, false).await,
            Handler::SealBreakGlass => kms.identities.seal_break_glass(ctx).await,
            Handler::OpenBreakGlass => kms.identities.open_break_glass(ctx).await.map(Into::into),
            Handler::CloseBreakGlass => kms.identities.close_break_glass(ctx).await.map(Into::into),
            Handler::ListBreakGlass => Ok(ctx.list_break_glass().into()),
            Handler::SetServiceScope => kms.identities.set_service_scope(ctx).await,
            Handler::ListServiceScopes => ctx.list_service_scopes(),
        };
        response.inspect(check_type)
    }

    fn discard_attempt(&self) {
        self.notes.decisions.clear();
        *self.notes.signed_request.lock() = (None, None);
    }

    fn basis(&self, result: Result<&ActionResponse, &KmsError>) -> Basis {
        let (signer, error) = &*self.notes.signed_request.lock();
        if (result.is_err() || error.is_some())
            && self.caller.asks_for_signer(self.request)
            && signer.is_none()
        {
            metrics::counter!("keyward_service_requests_rejected_total").increment(1);
            return Basis::Stranger;
        }
        match (self.notes.decisions.allowed_any(), signer) {
            (true, Some(_)) => Basis::PolicyForService,
            (true, None) => Basis::Policy,
            (false, _) => Basis::NoPolicy,
        }
    }

    /// For AuthorizeRequest, the record describes the request that the service asks about.
    fn record(&self, kms: &Kms<E>, result: Result<&ActionResponse, &KmsError>, put: Put<'_>) {
        let (action, parameters) = (self.request.action, self.request.public_parameters());
        let parameters: Vec<_> =
            parameters.iter().map(|(name, value)| (name.as_str(), Value::Str(value))).collect();
        // Later records name the new credentials by this id.
        let issued = ["Credentials", "AccessKey"]
            .into_iter()
            .find_map(|member| result.ok()?.0[member]["AccessKeyId"].as_str());
        let response = [("accessKeyId", issued.into())];
        let (signer, error) = &*self.notes.signed_request.lock();
        let service =
            signer.as_ref().and(self.caller.principal.as_str().strip_prefix(SERVICE_ARN_PREFIX));
        let caller = signer.as_deref().unwrap_or(self.caller);
        let signer_id = signer.as_deref().map(|signer| kms.signer_id(signer));
        let changed = result.ok().filter(|_| action.changes());
        let elements = changed.and_then(|response| ResponseElements::of(&response.0));
        let concern = self.concern.get();
        let key = concern.and_then(|it| it.key.as_deref());
        let audience = &match concern {
            // A service has only passed the request on.
            _ if signer.is_some() => kms.audience_of_rejected(Some(caller)),
            // The role's account has not been asked yet.
            Some(it) if action.handler == Handler::AssumeRole && result.is_err_and(is_denial) => {
                Audience { account: it.audience.account, ..Audience::default() }
            }
            Some(it) => it.audience.clone(),
            None => kms.audience_of_rejected(Some(caller)),
        };
        let of_request = audience
            .account
            .filter(|_| concern.is_some() && self.request.get(p::ApprovalId).is_some());
        let of_request = of_request.map(|id| id.to_string());
        self.notes.decisions.with_audit_member(|reasons| {
            put(&Record {
                source: match action.service() {
                    "iam" => EventSource::Iam,
                    "sts" => EventSource::Sts,
                    _ => EventSource::Operator,
                },
                parameters: (!parameters.is_empty()).then_some(&parameters),
                key_arns: key.as_slice(),
                principal_id: signer_id.as_deref(),
                response: issued.map(|_| &response[..]),
                elements: elements.as_ref(),
                additional: &[
                    ("service", service.into()),
                    ("retryOf", self.retry_of.get().map(String::as_str).into()),
                    ("requestAccountId", of_request.as_deref().into()),
                    reasons,
                ],
                failure: result.err().or(error.as_ref()),
                audience,
                ..kms.new_record(action.name(), action.changes(), Some(caller), self.trace)
            })
        });
    }
}
