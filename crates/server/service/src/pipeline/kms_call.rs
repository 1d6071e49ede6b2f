//! The operations of KMS in the pipeline.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use keyward_api::{Operation, Plane, Request, Response, dispatch, time, validate};
use keyward_audit::{Audience, Record, UserIdentity, Value};
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{AccountId, KeyArn, KmsError, key_arn};
use keyward_quota::Pool;
use keyward_raft::BoxFuture;
use keyward_raft::NodeEnv;
use keyward_state::{Asked, KeyUse, RegionVersion, State};
use keyward_usage::OwnedKey;

use super::audiences::is_denial;
use super::load::Load;
use super::metrics::CallName;
use super::parameters::{arns_of, elements_of, with_parameters};
use super::record::{Basis, PendingRecord, Progress, Put, Replacing, replaced_by, traced};
use super::{Attempt, Kind, Properties};
use crate::access::authorize::Requester;
use crate::access::call::{Call, InvocationId, Standing};
use crate::access::service_scope;
use crate::audit::uuid;
use crate::host::ADMIT_TIMEOUT;
use crate::identities::approvals::{GuardedCall, parameters_of};
use crate::identities::request_digest;
use crate::keys::context::{CallContext, PermittedKey};
use crate::keys::grants::{check_tokens, named_by_token};
use crate::keys::store_quota;
use crate::kms::Kms;
use crate::resolve::account_in;

/// The entry of the operations into the pipeline. It is always ready.
pub struct Pipeline<E: NodeEnv> {
    kms: Arc<Kms<E>>,
    /// A pointer, so that only the crate that calls [`Self::new`] compiles the operations.
    run: Run<E>,
}

pub(super) type Run<E> = fn(Arc<Kms<E>>, Call) -> ResponseFuture;

/// The future of a call of KMS.
pub type ResponseFuture = BoxFuture<'static, Result<Response, KmsError>>;

impl<E: NodeEnv> Pipeline<E> {
    /// Creates the entry to a node's service.
    pub fn new(kms: Arc<Kms<E>>) -> Self {
        let run: Run<E> = |kms, call| match kms.faults.may_apply() {
            _ if kms.reports_calls() => Box::pin(super::watch::serve(kms, call, plain)),
            true => Box::pin(super::faults::serve(kms, call, plain)),
            false => plain(kms, call),
        };
        Self { kms, run }
    }

    /// Starts to serve a call.
    pub fn handle(&self, call: Call) -> ResponseFuture {
        (self.run)(Arc::clone(&self.kms), call)
    }
}

impl Pipeline<RealEnv> {
    /// [`Self::new`] in production. It is not generic, so the operations are compiled in this crate,
    /// and not in the server of each protocol.
    #[inline(never)]
    pub fn on_host(kms: Arc<Kms<RealEnv>>) -> Self {
        Self::new(kms)
    }
}

impl<E: NodeEnv> Clone for Pipeline<E> {
    fn clone(&self) -> Self {
        Self { kms: Arc::clone(&self.kms), run: self.run }
    }
}

impl<E: NodeEnv> tower::Service<Call> for Pipeline<E> {
    type Response = Response;
    type Error = KmsError;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), KmsError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: Call) -> Self::Future {
        self.handle(call)
    }
}

fn plain<E: NodeEnv>(kms: Arc<Kms<E>>, call: Call) -> ResponseFuture {
    match on(Bug::AuditAfterResponse) {
        true => Box::pin(record_later(kms, call)),
        false => Box::pin(super::run(kms, call)),
    }
}

/// [`Bug::AuditAfterResponse`]: writes the record some time after the response was sent.
async fn record_later<E: NodeEnv>(kms: Arc<Kms<E>>, call: Call) -> Result<Response, KmsError> {
    let result = super::under_lease(&kms, &call, &Progress::default(), kms.host.boot_now()).await;
    kms.host.env().clone().spawn(async move {
        kms.host.env().sleep(Duration::from_millis(5)).await;
        drop(PendingRecord::begin(&kms, &call));
    });
    result
}

/// The keys that a call may use.
pub(crate) struct PermittedKeys {
    key: Option<PermittedKey>,
    ciphertext_key: Option<PermittedKey>,
    /// The state with the AWS managed key that the call has created.
    later_state: Option<Arc<State>>,
}

/// Returns the grant that a call names by its token, as a parameter.
fn grant_in_token(call: &Call) -> Option<(String, String)> {
    named_by_token(&call.request).map(|(_, grant)| ("grantId".to_owned(), hex::encode(grant)))
}

fn context<'a, E: NodeEnv>(
    call: &'a Call,
    attempt: &Attempt<'a, E>,
    later_state: Option<&'a State>,
) -> Result<CallContext<'a>, KmsError> {
    let state = later_state.unwrap_or(attempt.state);
    let requester = Requester { state, ..attempt.requester()? };
    Ok(CallContext {
        state,
        region: requester.region,
        requester,
        request: &call.request,
        decisions: &call.request.decisions,
        operation: call.request.operation(),
        request_id: &call.trace.request_id,
        deadline: attempt.deadline,
        key: None,
        ciphertext_key: None,
    })
}

impl<E: NodeEnv> Kind<E> for Call {
    type Permit = PermittedKeys;
    type Response = Response;

    fn properties(&self) -> Properties<'_> {
        let operation = self.request.operation();
        Properties {
            name: CallName::Operation(operation),
            changes: operation.plane() == Plane::Manage,
            load: if operation == Operation::WaitForChange { Load::Waits } else { Load::Keys },
            lease: Some(ADMIT_TIMEOUT),
            caller: Some(&self.caller),
            trace: &self.trace,
            timeout: self.timeout,
            waited: self.waited,
        }
    }

    async fn take_quota(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        let Attempt { kms, state, began, deadline, .. } = *attempt;
        if attempt.identity.is_some_and(|identity| !identity.is_operator()) {
            self.request.standing.set(Standing::InOwnAccount);
        }
        kms.quotas.throttle(state, &self.caller, Pool::of(&self.request), began, deadline).await
    }

    fn validate(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError> {
        if attempt.identity.is_some_and(|identity| identity.is_operator()) {
            return Err(attempt.requester()?.denied(
                self.request.operation().action(),
                self.request.key().map_or("*", |name| name.text),
                "because operators can neither use nor manage keys",
            ));
        }
        let operation = self.request.operation();
        if operation.since() > 0 {
            let since = RegionVersion::new(operation.since());
            attempt.state.version().require(since, operation.name())?;
        }
        if let Some(rule) = self.request.fault.get() {
            super::faults::check(rule, &attempt.requester()?, self)?;
        }
        if self.request.chosen_material.is_some() {
            attempt.kms.keys.check_chosen_material(operation)?;
        }
        validate(&self.request)?;
        check_tokens(&self.request)
    }

    fn invocation(&self) -> Option<(InvocationId, [u8; 32])> {
        Some((self.invocation_id?, request_digest::of_operation(&self.request, None)))
    }

    async fn authorize(&self, attempt: &Attempt<'_, E>) -> Result<PermittedKeys, KmsError> {
        let (keys, mut later_state) = (&attempt.kms.keys, None);
        let mut ctx = context(self, attempt, None)?;
        service_scope::check(&ctx.requester, &self.request)?;
        if let Some(missing) = ctx.missing_managed_key() {
            later_state = Some(Box::pin(keys.create_managed_key(&ctx, missing)).await?);
            ctx = context(self, attempt, later_state.as_deref())?;
        }
        let inline = ctx.authorize();
        match ctx.decisions.are_too_costly() {
            true => Box::pin(keys.authorize_again(&mut ctx)).await?,
            false => inline?,
        }
        // Otherwise whoever may give the client's user an access key would get the objects.
        let operation = self.request.operation();
        if operation.is_only_for_clients() && self.caller.issuer != Issuer::Registered {
            let why = "because a KMIP client must call on the KMIP port, with its own certificate";
            return Err(ctx.requester.denied(operation.action(), ctx.key()?.arn.as_str(), why));
        }
        if let Request::AddKmipClient(r) = &**self.request {
            Box::pin(keys.check_voucher(&ctx, r)).await?;
        }
        if ctx.key.as_ref().is_some_and(|key| key.tests_last_use) {
            Box::pin(keys.confirm_last_use(&ctx)).await?;
        }
        let own = self.caller.principal.account();
        let is_foreign =
            |key: &Option<PermittedKey>| key.as_ref().is_some_and(|it| it.key.account != own);
        if is_foreign(&ctx.key) || is_foreign(&ctx.ciphertext_key) {
            self.request.standing.set(Standing::AcrossAccounts);
        }
        // The call's own change may have left the key in a state that rejects it.
        if attempt.receipt().is_none() {
            for permitted in ctx.ciphertext_key.iter().chain(&ctx.key) {
                keys.check_state(&ctx, permitted)?;
            }
        }
        Ok(PermittedKeys { key: ctx.key, ciphertext_key: ctx.ciphertext_key, later_state })
    }

    fn guarded(
        &self,
        attempt: &Attempt<'_, E>,
        permit: &PermittedKeys,
    ) -> Result<Option<GuardedCall>, KmsError> {
        if self.request.operation().plane() != Plane::Manage {
            return Ok(None);
        }
        let (state, key) = (attempt.state, permit.key.as_ref().map(|key| &key.arn));
        let mut guarded = match &**self.request {
            // The repeated call can have a newer voucher for the same certificate.
            Request::AddKmipClient(r) => {
                let mut asked = r.clone();
                asked.voucher = None;
                GuardedCall::of_operation(state, &Request::AddKmipClient(asked), key)
            }
            request => GuardedCall::of_operation(state, request, key),
        };
        if let Some(guarded) = &mut guarded {
            guarded.parameters.extend(grant_in_token(self));
        }
        Ok(guarded)
    }

    fn replacing(&self, _: &Attempt<'_, E>, permit: &PermittedKeys) -> Option<Replacing<'_>> {
        let mut parameters = parameters_of(&self.request, permit.key.as_ref().map(|key| &key.arn));
        parameters.extend(grant_in_token(self));
        let (operation, account) =
            (self.request.operation().name(), self.caller.principal.account());
        Some(Box::new(move |state| {
            let parameters = &parameters;
            replaced_by(
                state,
                &Asked { operation, parameters, account, is_of_operator: false, requester: None },
            )
        }))
    }

    async fn execute(
        &self,
        attempt: &Attempt<'_, E>,
        permit: PermittedKeys,
    ) -> Result<Response, KmsError> {
        let PermittedKeys { key, ciphertext_key, later_state } = permit;
        let ctx =
            CallContext { key, ciphertext_key, ..context(self, attempt, later_state.as_deref())? };
        if let Some(receipt) = attempt.receipt() {
            self.request.retry_of.get_or_init(|| uuid(receipt.attempt.request_id));
            if let Some(response) =
                Box::pin(attempt.kms.keys.repeat_response(&ctx, receipt)).await?
            {
                return Ok(response);
            }
        } else if ctx.operation.plane() == Plane::Manage {
            let (identities, key) = (&attempt.kms.identities, ctx.key.as_ref().map(|key| &key.arn));
            Box::pin(identities.list_changing_operation(
                &ctx.requester,
                ctx.request,
                key,
                ctx.deadline,
            ))
            .await?;
        }
        let stores = store_quota::stores_of(&ctx);
        if stores != [None, None] {
            Box::pin(store_quota::take(&attempt.kms.quotas, &ctx, stores)).await?;
        }
        dispatch!(attempt.kms.keys, &ctx, &**self.request)
    }

    fn discard_attempt(&self) {
        self.request.decisions.clear();
        self.request.standing.set(Standing::Unknown);
    }

    fn basis(&self, result: Result<&Response, &KmsError>) -> Basis {
        match result.is_ok() || self.request.decisions.allowed_any() {
            true => Basis::Policy,
            false => Basis::NoPolicy,
        }
    }

    fn record(&self, kms: &Kms<E>, result: Result<&Response, &KmsError>, put: Put<'_>) {
        let caller = &*self.caller;
        let operation = self.request.operation();
        let changes = operation.plane() == Plane::Manage;
        let (keys, unnamed_key);
        let material: Value<'_> = result.ok().and_then(Response::used_material).into();
        let mut date = Value::Absent;
        let [first, second] = match result {
            Ok(response) if response.used_keys()[0].is_some() => response.used_keys(),
            Ok(Response::CreateKey(r)) => {
                [r.key_metadata.as_ref().map(|key| key.arn.as_str()), None]
            }
            Ok(Response::ScheduleKeyDeletion(r)) => {
                date =
                    r.deletion_date.as_ref().map_or(Value::Absent, |date| Value::Date(time(date)));
                [Some(r.key_id.as_str()), None]
            }
            Ok(Response::GetKeyDeletionStatus(r)) => [Some(r.key_id.as_str()), None],
            _ if result.err().is_none_or(|error| error.outcome_unknown)
                && let Some(key) = self.request.unnamed_key.get() =>
            {
                unnamed_key = key_arn(&kms.host.audit.region, caller.principal.account(), *key);
                [Some(unnamed_key.as_str()), None]
            }
            _ => {
                keys = arns_of(&kms.host.node.state(), caller, &self.request);
                keys.each_ref().map(|key| key.as_ref().map(KeyArn::as_str))
            }
        };
        let both = [first, second].map(Option::unwrap_or_default);
        let arns = &both[..usize::from(first.is_some()) + usize::from(second.is_some())];
        let owners = || [first, second].map(|arn| account_in(arn?));
        let (own, standing) = (caller.principal.account(), self.request.standing.get());
        let is_across = standing == Standing::AcrossAccounts && !result.is_err_and(is_denial);
        let audience = &match (own, is_across) {
            // A service has no account, so its call belongs to the key's.
            (AccountId::NONE, _) => {
                let own = Audience { account: owners()[0], ..Audience::default() };
                own.with_owners(owners().map(|owner| owner.filter(|_| is_across)))
            }
            (_, true) => Audience::of(own).with_owners(owners()),
            _ if standing == Standing::Unknown => kms.audience_of_rejected(Some(caller)),
            _ => Audience::of(own),
        };
        let created_grant = match result {
            Ok(Response::CreateGrant(r)) => Value::Str(&r.grant_id),
            _ => Value::Absent,
        };
        let retired_grant = named_by_token(&self.request).map(|(_, id)| hex::encode(id));
        // The records of a KMIP client's calls have this as their `certificateSerial`.
        let added_certificate = match result {
            Ok(Response::AddKmipClient(r)) => Some(hex::encode(fingerprint(&r.certificate))),
            _ => None,
        };
        let response = [
            ("keyId", first.into()),
            ("deletionDate", date),
            ("grantId", created_grant),
            ("fingerprint", added_certificate.as_deref().into()),
        ];
        let key_store = self.request.key_store.get().map(ToString::to_string);
        let elements = result.ok().and_then(elements_of);
        let now = kms.host.node.record_time();
        with_parameters(&self.request, |parameters| {
            let region = &kms.host.audit.region;
            let record =
                Record::call(operation, now, region, UserIdentity::Principal(&caller.actor));
            self.request.decisions.with_audit_member(|reasons| {
                let record = Record {
                    parameters: Some(parameters),
                    response: (changes && result.is_ok()).then_some(&response),
                    elements: elements.as_ref(),
                    additional: &[
                        ("keyMaterialId", material),
                        ("customKeyStoreId", key_store.as_deref().into()),
                        ("grantId", retired_grant.as_deref().into()),
                        ("retryOf", self.request.retry_of.get().map(String::as_str).into()),
                        (
                            "faultRuleId",
                            self.request.fault.get().map(|rule| rule.id.as_str()).into(),
                        ),
                        reasons,
                    ],
                    key_arns: arns,
                    failure: result.err(),
                    audience,
                    ..traced(record, &self.trace)
                };
                if let Some(event_id) = put(&record) {
                    count(kms, self, &record, result, event_id);
                }
            });
        });
    }
}

/// Counts a recorded call for usage reports, and remembers the last use of its keys.
fn count<E: NodeEnv>(
    kms: &Kms<E>,
    call: &Call,
    record: &Record<'_>,
    result: Result<&Response, &KmsError>,
    event_id: Option<[u8; 16]>,
) {
    let keys = [0, 1].map(|index| owned_key(record.key_arns.get(index)?));
    let at = kms.host.node.region_now();
    kms.usage.count_call(&call.caller, &call.request, keys, result, at);
    if result.is_ok_and(|response| response.used_keys()[0].is_some()) {
        let used = KeyUse {
            at,
            operation: call.request.operation(),
            request_id: call.trace.request_id,
            event_id,
        };
        keys.into_iter().flatten().for_each(|(key, _)| kms.keys.record_key_use(key, used));
    }
}

/// Returns the key and the account in a key's ARN.
pub(super) fn owned_key(arn: &str) -> Option<OwnedKey> {
    let (rest, key) = arn.rsplit_once('/')?;
    let (_, account) = rest.strip_suffix(":key")?.rsplit_once(':')?;
    Some((key.parse().ok()?, account.parse().ok()?))
}
