//! Writes the audit record of a call before its response is sent, also if the call is rejected or its
//! caller disconnects. If the record cannot be written, the call fails. If a change was already made
//! by then, the error says that its outcome is unknown.

use std::sync::atomic::{AtomicBool, Ordering};

use keyward_audit::{AppendFuture, AuditError, EventSource, Pair, Record, Trail, UserIdentity};
use keyward_env::Env;
use keyward_model::{KmsError, Timestamp};

use super::Kind;
use crate::access::call::Caller;
use crate::audit::{Trace, audit_failed, may_have_changed};
use crate::kms::Kms;

/// Appends a record. Returns `None` if that fails, and else the record's event id, if the node has a trail.
pub(crate) type Put<'a> = &'a mut dyn FnMut(&Record<'_>) -> Option<Option<[u8; 16]>>;

/// A call that is not in the audit trail yet. If the caller disconnects, this is dropped, and then
/// writes the record.
pub(crate) struct PendingRecord<'a, E: Env, K: Kind<E>> {
    kms: &'a Kms<E>,
    call: &'a K,
    /// Whether nothing is left to do: the record is in the trail's ring buffer, or it could not be
    /// written and the call failed for that reason.
    recorded: AtomicBool,
}

impl<'a, E: Env, K: Kind<E>> PendingRecord<'a, E, K> {
    /// Fails if the call could not be recorded.
    pub(crate) fn begin(kms: &'a Kms<E>, call: &'a K) -> Result<Self, KmsError> {
        kms.host.audit.check().map(|()| Self { kms, call, recorded: AtomicBool::new(false) })
    }

    /// Writes the record, and then returns the result.
    pub(crate) async fn finish(
        self,
        result: Result<K::Response, KmsError>,
    ) -> Result<K::Response, KmsError> {
        let Self { kms, call, recorded } = &self;
        if !call.is_recorded(kms, result.as_ref()) {
            recorded.store(true, Ordering::Relaxed);
            return result;
        }
        let Some(trail) = &kms.host.audit.trail else {
            call.record(kms, result.as_ref(), &mut |_| Some(None));
            return result;
        };
        let first = self.append(trail, result.as_ref());
        if first.as_ref().is_ok_and(AppendFuture::is_done) {
            return result;
        }
        // Boxed: most records wait neither for room nor for a disk.
        let again = |trail: &Trail| self.append(trail, result.as_ref());
        let written = Box::pin(trail.finish_append(kms.host.env(), first, again)).await;
        recorded.store(true, Ordering::Relaxed);
        let changed = call.properties().changes && may_have_changed(result.as_ref().err());
        written.map_err(|error| audit_failed(&error, changed)).and(result)
    }

    fn append(
        &self,
        trail: &Trail,
        result: Result<&K::Response, &KmsError>,
    ) -> Result<AppendFuture, AuditError> {
        let mut appended = Err(AuditError::Closed);
        self.call.record(self.kms, result, &mut |record| {
            appended = trail.append(record);
            appended.as_ref().ok().map(|appended| Some(trail.event_id(appended)))
        });
        // If the ring buffer is full, the record waits for room. The caller may disconnect meanwhile.
        self.recorded.store(appended.is_ok(), Ordering::Relaxed);
        appended
    }
}

impl<E: Env, K: Kind<E>> Drop for PendingRecord<'_, E, K> {
    fn drop(&mut self) {
        if *self.recorded.get_mut() {
            return;
        }
        let Some(trail) = &self.kms.host.audit.trail else { return };
        let disconnected =
            KmsError::unknown_outcome("the caller disconnected before the response was sent");
        if let Err(error) = self.append(trail, Err(&disconnected)) {
            tracing::error!(%error, "failed to record a call whose caller disconnected");
        }
    }
}

/// A request that a protocol rejects before it becomes a call.
#[allow(missing_docs)]
pub struct RejectedRequest<'a> {
    pub source: EventSource,
    pub name: &'a str,
    /// Whether the call could have changed something.
    pub changes: bool,
    pub caller: Option<&'a Caller>,
    pub trace: &'a Trace,
    pub parameters: &'a [Pair<'a>],
}

impl<E: Env> Kms<E> {
    /// Records a rejected request. Returns its error, or that of the audit trail.
    pub async fn record_rejection(
        &self,
        request: RejectedRequest<'_>,
        error: KmsError,
    ) -> KmsError {
        let RejectedRequest { source, name, changes, caller, trace, parameters } = request;
        let record = Record {
            source,
            parameters: (!parameters.is_empty()).then_some(parameters),
            failure: Some(&error),
            ..self.new_record(name, changes, caller, trace)
        };
        let written = self.host.audit.put(self.host.env(), &record, false).await;
        written.err().unwrap_or(error)
    }

    /// Returns the members that the records of all calls have, except for those of KMS.
    pub(crate) fn new_record<'a>(
        &'a self,
        name: &'a str,
        changes: bool,
        caller: Option<&'a Caller>,
        trace: &'a Trace,
    ) -> Record<'a> {
        let identity =
            caller.map_or(UserIdentity::Unknown, |caller| UserIdentity::Principal(&caller.actor));
        let now = Timestamp(self.host.env().wall_now_ms());
        traced(Record::operator_call(name, !changes, now, &self.host.audit.region, identity), trace)
    }
}

pub(crate) fn traced<'a>(record: Record<'a>, trace: &'a Trace) -> Record<'a> {
    Record { client: trace.client.as_deref(), request_id: Some(trace.request_id), ..record }
}
