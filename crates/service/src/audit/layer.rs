//! The layer that records every call before its response is sent.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use keyward_api::{Plane, Response, time};
use keyward_audit::{AppendFuture, AuditError, Record, Trail, Value};
use keyward_env::Env;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyArn, KmsError, Timestamp};
use keyward_raft::BoxFuture;
use keyward_state::KeyUse;
use keyward_usage::OwnedKey;
use tower::Layer;

use super::parameters::{arns_of, with_parameters};
use super::{Trace, audit_failed, identity, may_have_changed, traced};
use crate::call::{Call, CallRequest, Caller};
use crate::grants::named_by_token;
use crate::kms::Kms;
use crate::stack::Handler;

/// A call that is not in the audit trail yet. If the caller disconnects, this is dropped, and then
/// writes the record.
struct PendingRecord<E: Env> {
    kms: Arc<Kms<E>>,
    caller: Arc<Caller>,
    request: Arc<CallRequest>,
    trace: Trace,
    /// Whether nothing is left to do: the record is in the trail's ring buffer, or it could not be
    /// written and the call failed for that reason.
    recorded: AtomicBool,
}

impl<E: Env> PendingRecord<E> {
    /// Builds the record of a completed call, and passes it to `put`.
    fn record<T>(
        &self,
        result: Result<&Response, &KmsError>,
        put: impl FnOnce(&Record<'_>) -> T,
    ) -> T {
        let caller = &*self.caller;
        let operation = self.request.operation();
        let changes = operation.plane() == Plane::Manage;
        let keys;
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
            _ => {
                keys = arns_of(&self.kms.node.state(), caller, &self.request);
                keys.each_ref().map(|key| key.as_ref().map(KeyArn::as_str))
            }
        };
        let both = [first, second].map(Option::unwrap_or_default);
        let arns = &both[..usize::from(first.is_some()) + usize::from(second.is_some())];
        let created_grant = match result {
            Ok(Response::CreateGrant(r)) => Value::Str(&r.grant_id),
            _ => Value::Absent,
        };
        let retired_grant = named_by_token(&self.request).map(|(_, id)| hex::encode(id));
        let response =
            [("keyId", first.into()), ("deletionDate", date), ("grantId", created_grant)];
        let now = Timestamp(self.kms.node.env().wall_now_ms());
        with_parameters(&self.request, |parameters| {
            let region = &self.kms.audit.region;
            let record = Record::call(operation, now, region, identity(Some(caller)));
            self.request.decisions.with_audit_member(|reasons| {
                put(&Record {
                    parameters: Some(parameters),
                    response: (changes && result.is_ok()).then_some(&response),
                    additional: &[
                        ("keyMaterialId", material),
                        ("grantId", retired_grant.as_deref().into()),
                        reasons,
                    ],
                    key_arns: arns,
                    failure: result.err(),
                    ..traced(record, &self.trace)
                })
            })
        })
    }

    /// [`Bug::AuditAfterResponse`]: writes the record some time after the response was sent.
    fn record_later(self) {
        let env = self.kms.node.env().clone();
        env.clone().spawn(async move {
            env.sleep(Duration::from_millis(5)).await;
            drop(self);
        });
    }

    /// Records the call. Returns the response immediately if the trail has room and responses do
    /// not wait for a disk. Otherwise it returns a future that resolves to the response.
    fn complete(self, result: Result<Response, KmsError>) -> Completion {
        if on(Bug::AuditAfterResponse) {
            self.record_later();
            return Completion::Recorded(result);
        }
        let Some(trail) = &self.kms.audit.trail else {
            self.record(result.as_ref(), |record| self.count(record, result.as_ref(), None));
            return Completion::Recorded(result);
        };
        match self.append(trail, result.as_ref()) {
            Ok(ticket) if ticket.is_done() => Completion::Recorded(result),
            first => Completion::Recording(Box::pin(self.finish_recording(first, result))),
        }
    }

    fn append(
        &self,
        trail: &Trail,
        result: Result<&Response, &KmsError>,
    ) -> Result<AppendFuture, AuditError> {
        let appended = self.record(result, |record| {
            trail
                .append(record)
                .inspect(|appended| self.count(record, result, Some(trail.event_id(appended))))
        });
        // If the ring buffer is full, the record waits for room. The caller may disconnect
        // meanwhile.
        self.recorded.store(appended.is_ok(), Ordering::Relaxed);
        appended
    }

    /// Counts a recorded call for usage reports, and remembers the last use of its keys.
    fn count(
        &self,
        record: &Record<'_>,
        result: Result<&Response, &KmsError>,
        event_id: Option<[u8; 16]>,
    ) {
        let keys = [0, 1].map(|index| owned_key(record.key_arns.get(index)?));
        let at = self.kms.node.region_now();
        self.kms.count_call(&self.caller, &self.request, keys, result, at);
        if result.is_ok_and(|response| response.used_keys()[0].is_some()) {
            let used = KeyUse {
                at,
                operation: self.request.operation(),
                request_id: self.trace.request_id,
                event_id,
            };
            keys.into_iter().flatten().for_each(|(key, _)| self.kms.key_uses.record(key, used));
        }
    }

    async fn finish_recording(
        self,
        first: Result<AppendFuture, AuditError>,
        result: Result<Response, KmsError>,
    ) -> Result<Response, KmsError> {
        let Some(trail) = &self.kms.audit.trail else { return result };
        let changes = self.request.operation().plane() == Plane::Manage;
        let changed = changes && may_have_changed(result.as_ref().err());
        let env = self.kms.node.env();
        let put =
            trail.finish_append(env, first, |trail| self.append(trail, result.as_ref())).await;
        self.recorded.store(true, Ordering::Relaxed);
        match put {
            Ok(()) => result,
            Err(error) => Err(audit_failed(&error, changed)),
        }
    }
}

/// Returns the key and the account in a key's ARN.
fn owned_key(arn: &str) -> Option<OwnedKey> {
    let (rest, key) = arn.rsplit_once('/')?;
    let (_, account) = rest.strip_suffix(":key")?.rsplit_once(':')?;
    Some((key.parse().ok()?, account.parse().ok()?))
}

/// A completed call, on its way into the audit trail.
enum Completion {
    /// The call is recorded.
    Recorded(Result<Response, KmsError>),
    /// The record is still being written.
    Recording(BoxFuture<'static, Result<Response, KmsError>>),
}

impl<E: Env> Drop for PendingRecord<E> {
    fn drop(&mut self) {
        if *self.recorded.get_mut() {
            return;
        }
        let Some(trail) = &self.kms.audit.trail else { return };
        let disconnected =
            KmsError::unknown_outcome("the caller disconnected before the response was sent");
        if let Err(error) = self.append(trail, Err(&disconnected)) {
            tracing::error!(%error, "failed to record a call whose caller disconnected");
        }
    }
}

/// Records every call that passes through it.
pub struct AuditService<E: Env, S> {
    kms: Arc<Kms<E>>,
    inner: S,
}

impl<E: Env, S: Clone> Clone for AuditService<E, S> {
    fn clone(&self) -> Self {
        Self { kms: Arc::clone(&self.kms), inner: self.inner.clone() }
    }
}

pub(crate) struct AuditLayer<E: Env>(pub(crate) Arc<Kms<E>>);

impl<E: Env, S> Layer<S> for AuditLayer<E> {
    type Service = AuditService<E, S>;

    fn layer(&self, inner: S) -> Self::Service {
        AuditService { kms: Arc::clone(&self.0), inner }
    }
}

impl<E: Env, S: Handler> Handler for AuditService<E, S> {
    type Future = AuditFuture<E, S::Future>;

    fn handle(&self, call: Call) -> Self::Future {
        if let Err(failure) = self.kms.audit.check() {
            return AuditFuture(AuditState::Rejected(std::future::ready(Err(failure))));
        }
        let pending = PendingRecord {
            kms: Arc::clone(&self.kms),
            caller: Arc::clone(&call.caller),
            request: Arc::clone(&call.request),
            trace: call.trace.clone(),
            recorded: AtomicBool::new(false),
        };
        AuditFuture(AuditState::Serving(self.inner.handle(call), Some(pending)))
    }
}

/// The future of a call that is recorded when it completes.
pub struct AuditFuture<E: Env, F>(AuditState<E, F>);

enum AuditState<E: Env, F> {
    Serving(F, Option<PendingRecord<E>>),
    /// The record waits for a disk.
    Recording(BoxFuture<'static, Result<Response, KmsError>>),
    Rejected(std::future::Ready<Result<Response, KmsError>>),
}

impl<E: Env, F> Unpin for AuditFuture<E, F> {}

impl<E: Env, F> Future for AuditFuture<E, F>
where
    F: Future<Output = Result<Response, KmsError>> + Unpin,
{
    type Output = Result<Response, KmsError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            match &mut self.0 {
                AuditState::Serving(future, pending) => {
                    let result = ready!(Pin::new(future).poll(cx));
                    let Some(pending) = pending.take() else {
                        unreachable!("a call completes once")
                    };
                    match pending.complete(result) {
                        Completion::Recorded(result) => return Poll::Ready(result),
                        Completion::Recording(recording) => {
                            self.0 = AuditState::Recording(recording)
                        }
                    }
                }
                AuditState::Recording(recording) => return recording.as_mut().poll(cx),
                AuditState::Rejected(result) => return Pin::new(result).poll(cx),
            }
        }
    }
}
