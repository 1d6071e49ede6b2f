//! The audit record of a call of IAM, of STS, or of Keyward's own actions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use keyward_api::{ActionRequest, ActionResponse};
use keyward_audit::{AppendFuture, AuditError, EventSource, Record, Trail, Value};
use keyward_env::Env;
use keyward_model::{KmsError, SERVICE_ARN_PREFIX, Timestamp};

use super::{Trace, audit_failed, identity, may_have_changed, traced};
use crate::authorize::Decisions;
use crate::call::Caller;
use crate::kms::Kms;

/// A call that is not in the audit trail yet. If the caller disconnects, this is dropped, and then
/// writes the record.
pub(crate) struct PendingActionRecord<'a, E: Env> {
    kms: &'a Kms<E>,
    caller: &'a Caller,
    request: &'a ActionRequest,
    pub(crate) trace: &'a Trace,
    /// For AuthorizeRequest: the signer and the error of the request that the service asks about.
    signed_request: OnceLock<(Option<Arc<Caller>>, Option<KmsError>)>,
    pub(crate) decisions: Decisions,
    recorded: AtomicBool,
}

impl<'a, E: Env> PendingActionRecord<'a, E> {
    pub(crate) fn new(
        kms: &'a Kms<E>,
        caller: &'a Caller,
        request: &'a ActionRequest,
        trace: &'a Trace,
    ) -> Self {
        Self {
            kms,
            caller,
            request,
            trace,
            signed_request: OnceLock::new(),
            decisions: Decisions::default(),
            recorded: AtomicBool::new(false),
        }
    }

    /// Makes the record describe the request that a service asks about, instead of the service's call.
    pub(crate) fn set_signed_request(&self, signer: Option<Arc<Caller>>, error: Option<KmsError>) {
        self.signed_request.get_or_init(|| (signer, error));
    }

    fn failure<'r>(
        &'r self,
        result: Result<&ActionResponse, &'r KmsError>,
    ) -> Option<&'r KmsError> {
        result.err().or_else(|| self.signed_request.get()?.1.as_ref())
    }

    fn signer(&self) -> Option<&Caller> {
        self.signed_request.get()?.0.as_deref()
    }

    /// Writes the record, and then returns the result.
    pub(crate) async fn finish(
        self,
        result: Result<ActionResponse, KmsError>,
    ) -> Result<ActionResponse, KmsError> {
        let Some(trail) = &self.kms.audit.trail else { return result };
        // Strangers and throttled principals must not fill the disk through a service.
        let has_failed = self.failure(result.as_ref()).is_some();
        if has_failed && self.caller.asks_for_signer(self.request) && self.signer().is_none() {
            metrics::counter!("keyward_service_requests_rejected_total").increment(1);
            if self.kms.audit.strangers.allow(self.kms.node.env().boot_now()).is_none() {
                self.recorded.store(true, Ordering::Relaxed);
                return result;
            }
        }
        let put = trail
            .append_and_wait(self.kms.node.env(), |trail| self.append(trail, result.as_ref()))
            .await;
        self.recorded.store(true, Ordering::Relaxed);
        let changed = self.request.action.changes() && may_have_changed(result.as_ref().err());
        put.map_err(|error| audit_failed(&error, changed)).and(result)
    }

    fn append(
        &self,
        trail: &Trail,
        result: Result<&ActionResponse, &KmsError>,
    ) -> Result<AppendFuture, AuditError> {
        let (action, parameters) = (self.request.action, self.request.public_parameters());
        let parameters: Vec<_> =
            parameters.iter().map(|(name, value)| (name.as_str(), Value::Str(value))).collect();
        // Later records name the new credentials by this id.
        let issued = ["Credentials", "AccessKey"]
            .into_iter()
            .find_map(|member| result.ok()?.0[member]["AccessKeyId"].as_str());
        let response = [("accessKeyId", issued.into())];
        let now = Timestamp(self.kms.node.env().wall_now_ms());
        let record = Record::operator_call(
            action.name(),
            !action.changes(),
            now,
            &self.kms.audit.region,
            identity(self.signer().or(Some(self.caller))),
        );
        let service =
            self.signer().and(self.caller.principal.as_str().strip_prefix(SERVICE_ARN_PREFIX));
        let appended = self.decisions.with_audit_member(|reasons| {
            trail.append(&Record {
                source: match action.service() {
                    "iam" => EventSource::Iam,
                    "sts" => EventSource::Sts,
                    _ => EventSource::Operator,
                },
                parameters: (!parameters.is_empty()).then_some(&parameters),
                response: issued.map(|_| &response[..]),
                additional: &[("service", service.into()), reasons],
                failure: self.failure(result),
                ..traced(record, self.trace)
            })
        });
        self.recorded.store(appended.is_ok(), Ordering::Relaxed);
        appended
    }
}

impl<E: Env> Drop for PendingActionRecord<'_, E> {
    fn drop(&mut self) {
        let disconnected =
            KmsError::unknown_outcome("the caller disconnected before the response was sent");
        if !*self.recorded.get_mut()
            && let Some(trail) = &self.kms.audit.trail
            && let Err(error) = self.append(trail, Err(&disconnected))
        {
            tracing::error!(%error, "failed to record a call whose caller disconnected");
        }
    }
}
