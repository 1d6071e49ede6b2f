//! Writes this node's audit trail.

pub(crate) mod authors;
pub(crate) mod budgets;
pub(crate) mod events;
pub(crate) mod unreported;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use budgets::{RecordBudget, Spending};
use keyward_audit::{Audience, ClientDetails, Pair, Record, Value};
use keyward_env::{Env, LogLimit};
use keyward_model::{ErrorCode, KmsError, Reason, Region, Timestamp};
use keyward_trail::{AuditError, Health, Trail};
use unreported::Unreported;

/// Maximum time to close the audit trail when the node stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

const IN_RESERVE: &str = "only the reserve for operators and backups is left of its disk: enlarge the disk, or \
                          run `keyward audit prune --keep-days DAYS`";

/// The origin and the id of a call.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// The client. None for calls that did not arrive through an API.
    pub client: Option<Arc<ClientDetails>>,
    /// The request id that the caller receives.
    pub request_id: [u8; 16],
}

impl Trace {
    /// Adds the request id to the message of a denial, for `keyward explain`.
    pub(crate) fn add_id_to_denial(&self, error: KmsError) -> KmsError {
        match error.code {
            ErrorCode::AccessDeniedException => {
                let id = uuid(self.request_id);
                let error = KmsError {
                    message: format!("{} (request id {id})", error.message).into(),
                    ..error
                };
                let is_more_exact =
                    error.subject.is_some() || error.reason() == Reason::InvitationEnded;
                if is_more_exact { error } else { error.about(Reason::Denied, id) }
            }
            _ => error,
        }
    }
}

/// Returns a request id in the format of the audit trail: a UUID.
#[must_use]
pub fn uuid(id: [u8; 16]) -> String {
    String::from_utf8(keyward_model::uuid_digits(&id).into()).unwrap_or_default()
}

/// The audit trail of one node.
pub struct Audit {
    pub(crate) trail: Option<Arc<Trail>>,
    pub(crate) region: Region,
    /// The upper half of all request ids. Random for each start of the node.
    pub(crate) boot: [u8; 8],
    requests: AtomicU64,
    /// See [`Self::set_in_reserve`].
    is_in_reserve: AtomicBool,
    /// Limits the records of requests that reach a service without a valid signature.
    pub(crate) strangers: LogLimit,
    pub(crate) spending: Spending,
    pub(crate) unreported: Unreported,
    pub(crate) unrecorded: authors::Unrecorded,
}

/// Returns whether a change with this error, or without one, may have taken effect.
pub(crate) fn may_have_changed(failure: Option<&KmsError>) -> bool {
    failure.is_none_or(|failure| failure.outcome_unknown)
}

pub(crate) fn audit_failed(error: &AuditError, changed: bool) -> KmsError {
    let why = format!("this node cannot write its audit trail: {error}");
    if changed {
        return KmsError::unknown_outcome(format!("{why}, and the change may have taken effect"))
            .because(Reason::CannotRecord);
    }
    KmsError::new(ErrorCode::DependencyTimeoutException, format!("{why}; try another node"))
        .because(Reason::CannotRecord)
}

impl Audit {
    /// Creates an audit that records into `trail`. Only simulated nodes have no trail, because
    /// their disks are not files.
    #[must_use]
    pub fn new(trail: Option<Trail>, region: Region, boot: [u8; 8]) -> Self {
        Self {
            trail: trail.map(Arc::new),
            region,
            boot,
            requests: AtomicU64::new(0),
            is_in_reserve: AtomicBool::new(false),
            strangers: LogLimit::new(),
            spending: Spending::default(),
            unreported: Unreported::default(),
            unrecorded: Arc::default(),
        }
    }

    /// Replaces the default budget for the records of permitted calls.
    #[must_use]
    pub fn with_budget(self, budget: RecordBudget) -> Self {
        Self { spending: Spending::new(budget), ..self }
    }

    /// Returns a new request id. It is unique, but not secret.
    #[must_use]
    pub fn next_request_id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.boot);
        id[8..].copy_from_slice(&self.requests.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        id
    }

    /// Returns why the trail cannot be written at the moment. None if it can.
    #[must_use]
    pub fn failing(&self) -> Option<String> {
        match self.trail.as_ref()?.health() {
            Health::Healthy => self.is_in_reserve().then(|| IN_RESERVE.to_owned()),
            Health::Failing { reason, .. } => Some(reason.to_string()),
        }
    }

    /// Returns how many calls have only a count in a summary, since the node started.
    #[must_use]
    pub fn summarized_calls(&self) -> u64 {
        self.trail.as_deref().map_or(0, Trail::summarized_calls)
    }

    /// Writes and syncs all records, and frees the unused space of the trail's files. Calls that are
    /// not recorded yet are rejected from now on. A disk that hangs does not delay the caller for
    /// long: the next start recovers the records.
    pub async fn close<E: Env>(&self, env: &E) {
        let Some(trail) = &self.trail else { return };
        match env.timeout(CLOSE_TIMEOUT, trail.close()).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::warn!(%error, "failed to close the audit trail"),
            None => tracing::warn!("the disk of the audit trail did not respond in time"),
        }
    }

    /// Returns the sequence number of the trail's next record. None if the node has no trail.
    pub(crate) fn next_sequence(&self) -> Option<u64> {
        self.trail.as_deref().map(Trail::next_sequence)
    }

    /// Rejects a call before it begins if it could not be recorded.
    pub fn check(&self) -> Result<(), KmsError> {
        match &self.trail {
            Some(trail) => trail.check().map_err(|error| audit_failed(&error, false)),
            None => Ok(()),
        }
    }

    /// Says whether the trail's disk is nearly full. The rest lets the node start, take part in
    /// consensus, and serve operators and backup jobs.
    pub fn set_in_reserve(&self, is_in_reserve: bool) {
        self.is_in_reserve.store(is_in_reserve, Ordering::Relaxed);
    }

    pub(crate) fn is_in_reserve(&self) -> bool {
        self.is_in_reserve.load(Ordering::Relaxed)
    }

    /// Like [`Self::check`], for a call that may not use the reserve.
    pub(crate) fn check_with_reserve(&self) -> Result<(), KmsError> {
        if self.is_in_reserve() {
            let why =
                format!("this node cannot write its audit trail: {IN_RESERVE}; try another node");
            return Err(KmsError::new(ErrorCode::DependencyTimeoutException, why)
                .because(Reason::CannotRecord));
        }
        self.check()
    }

    /// Records something that Keyward did without a call. If the trail cannot take the record now,
    /// it waits in memory.
    pub(crate) fn event(&self, name: &str, now: Timestamp, key_arn: &str, details: &[Pair<'_>]) {
        self.event_for((&owner_of(key_arn), None), name, now, key_arn, details);
    }

    /// Like [`Self::event`], for these readers. The state at `place` has the change.
    pub(crate) fn event_for(
        &self,
        (audience, place): (&Audience, Option<&str>),
        name: &str,
        now: Timestamp,
        key_arn: &str,
        details: &[Pair<'_>],
    ) {
        let Some(trail) = &self.trail else { return };
        if let Err(error) = trail.append_or_defer(&Record {
            audience,
            place,
            ..self.event_record(name, now, &[key_arn], details)
        }) {
            tracing::error!(%error, name, "failed to write an audit record of an event");
        }
    }

    /// Like [`Self::event`], for something that must not go on without its record. Returns once the
    /// operating system has it.
    pub(crate) async fn required_event<E: Env>(
        &self,
        env: &E,
        name: &str,
        key_arn: &str,
        details: &[Pair<'_>],
    ) -> Result<(), KmsError> {
        self.required_event_for(&owner_of(key_arn), env, (name, key_arn), details).await
    }

    /// Like [`Self::required_event`], for other readers than the key's account.
    pub(crate) async fn required_event_for<E: Env>(
        &self,
        audience: &Audience,
        env: &E,
        (name, key_arn): (&str, &str),
        details: &[Pair<'_>],
    ) -> Result<(), KmsError> {
        let Some(trail) = &self.trail else { return Ok(()) };
        let arns = [key_arn];
        let record = Record { audience, ..self.event_record(name, trail.now(), &arns, details) };
        let written = trail.append_and_wait(env, |trail| trail.append(&record)).await;
        written.map_err(|error| audit_failed(&error, false))
    }

    fn event_record<'a>(
        &'a self,
        name: &'a str,
        now: Timestamp,
        key_arn: &'a [&'a str; 1],
        details: &'a [Pair<'a>],
    ) -> Record<'a> {
        let key_arns = if key_arn[0].is_empty() { &[][..] } else { key_arn };
        Record { key_arns, ..Record::service_event(name, now, &self.region, details) }
    }

    /// Records that the secrets or signing keys of access keys are sent to another Region.
    pub(crate) async fn access_keys_exported<E: Env>(
        &self,
        env: &E,
        event: &'static str,
        to: &Region,
        ids: &[String],
    ) -> Result<(), KmsError> {
        let details =
            [("destinationRegion", Value::Str(to.as_str())), ("accessKeyIds", Value::StrList(ids))];
        self.required_event(env, event, "", &details).await
    }
}

/// Returns the audience of a key's events, which is its account. An event without a key concerns
/// the Region.
fn owner_of(key_arn: &str) -> Audience {
    crate::resolve::account_in(key_arn).map(Audience::of).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_change_that_may_have_taken_effect_says_so() {
        let rejected = KmsError::new(ErrorCode::NotFoundException, "no such key");
        let unknown = KmsError::unknown_outcome("late");
        for (failure, changed) in [(None, true), (Some(&unknown), true), (Some(&rejected), false)] {
            let error = audit_failed(&AuditError::Closed, may_have_changed(failure));
            assert_eq!(error.outcome_unknown, changed, "{failure:?}");
            assert!(error.code.is_retryable() && error.message.contains("audit trail"));
        }
    }
}
