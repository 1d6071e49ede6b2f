//! The pipeline that every call passes: of KMS, of IAM and STS, and of operators. [`run`] has the
//! steps, in order. A [`Kind`] of call says what a step means for it.

pub(crate) mod action_call;
mod audiences;
pub(crate) mod change_queue;
pub(crate) mod failed_authentication;
mod faults;
pub(crate) mod kms_call;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod operator_call;
pub(crate) mod parameters;
mod pause;
pub(crate) mod record;
mod rehearsal;
mod retries;
mod watch;
mod web_identity_call;

use std::future::{Future, poll_fn};
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::limits::CALL_TIMEOUT_MAX;
use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Receipt, State};

use crate::access::authenticate::{Identity, authenticate};
use crate::access::authorize::Requester;
use crate::access::call::{Caller, InvocationId};
use crate::audit::Trace;
use crate::audit::authors::authored;
use crate::errors::not_initialized;
use crate::host::invocation::{Invocation, made_earlier, within};
use crate::identities::approvals::GuardedCall;
use crate::kms::Kms;
use load::{Load, Payer};
use metrics::CallName;
use record::{Basis, PendingRecord, Progress, Put, Replacing};

/// A call that checks its deadline itself knows more about its outcome. It gets this much longer.
const DEADLINE_GRACE: Duration = Duration::from_millis(50);

/// What the pipeline must know about a call. No field has a default.
#[derive(Clone, Copy)]
pub(crate) struct Properties<'a> {
    pub(crate) name: CallName,
    /// Whether the call can change something. Then it never runs twice.
    pub(crate) changes: bool,
    pub(crate) load: Load,
    /// How long the call waits for a lease. `None` for calls that need none: status and repair.
    pub(crate) lease: Option<Duration>,
    /// `None` if the Region stores no credential of the caller. Then the handler checks the proof.
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) trace: &'a Trace,
    pub(crate) timeout: Duration,
    /// How much of its timeout the call has lost behind other calls of its connection.
    pub(crate) waited: Duration,
}

/// One attempt to serve an authenticated call, on a state that does not change meanwhile.
pub(crate) struct Attempt<'a, E: NodeEnv> {
    pub(crate) kms: &'a Kms<E>,
    pub(crate) state: &'a Arc<State>,
    /// `None` if the Region stores no credential of the caller.
    pub(crate) identity: Option<Identity<'a>>,
    trace: &'a Trace,
    /// When the attempt began, in boot time.
    pub(crate) began: Duration,
    /// When the attempt began, in Region time.
    date: Timestamp,
    pub(crate) deadline: Duration,
    /// Whether an approver has confirmed that the holder of a new certificate made its key.
    pub(crate) is_holder_key: bool,
    /// What earlier attempts of the client have done, if the call has an invocation id.
    invocation: Option<&'a Arc<Invocation>>,
}

impl<'a, E: NodeEnv> Attempt<'a, E> {
    /// Returns the receipt of an earlier attempt of the client that has made the change.
    fn receipt(&self) -> Option<&'a Receipt> {
        self.invocation?.receipt.as_deref()
    }

    /// Returns the caller as policies see it.
    pub(crate) fn requester(&self) -> Result<Requester<'a>, KmsError> {
        let (state, client) = (&**self.state, self.trace.client.as_deref());
        let (facts, identity) =
            state.region.as_ref().zip(self.identity).ok_or_else(not_initialized)?;
        Ok(Requester { state, identity, region: &facts.region, now: self.date, client })
    }
}

/// A kind of call. No method has a default.
pub(crate) trait Kind<E: NodeEnv>: Send + Sync {
    /// What authorization has found out, for the handler.
    type Permit: Send + Sync;
    type Response: Send + Sync;

    fn properties(&self) -> Properties<'_>;

    fn take_quota(
        &self,
        attempt: &Attempt<'_, E>,
    ) -> impl Future<Output = Result<(), KmsError>> + Send;

    fn validate(&self, attempt: &Attempt<'_, E>) -> Result<(), KmsError>;

    /// Returns the client's id of a change, and a hash of all that a retry must have in common with
    /// it, besides the caller.
    fn invocation(&self) -> Option<(InvocationId, [u8; 32])>;

    fn authorize(
        &self,
        attempt: &Attempt<'_, E>,
    ) -> impl Future<Output = Result<Self::Permit, KmsError>> + Send;

    /// Returns what a second person must approve, if the two-person rule guards the call.
    fn guarded(
        &self,
        attempt: &Attempt<'_, E>,
        permit: &Self::Permit,
    ) -> Result<Option<GuardedCall>, KmsError>;

    /// Returns a function that finds the values which a permitted change replaces, for its audit
    /// record.
    fn replacing(&self, attempt: &Attempt<'_, E>, permit: &Self::Permit) -> Option<Replacing<'_>>;

    fn execute(
        &self,
        attempt: &Attempt<'_, E>,
        permit: Self::Permit,
    ) -> impl Future<Output = Result<Self::Response, KmsError>> + Send;

    /// Forgets what an attempt has noted for the audit record.
    fn discard_attempt(&self);

    /// Returns what has allowed the call. That decides whether the audit trail may summarize it.
    fn basis(&self, result: Result<&Self::Response, &KmsError>) -> Basis;

    /// Builds the audit record, and passes it to `put`.
    fn record(&self, kms: &Kms<E>, result: Result<&Self::Response, &KmsError>, put: Put<'_>);
}

/// Serves a call. The numbers are the steps.
pub(crate) fn run<E: NodeEnv, K: Kind<E>>(
    kms: impl Deref<Target = Kms<E>> + Send + Sync,
    call: K,
) -> impl Future<Output = Result<K::Response, KmsError>> + Send {
    let began = kms.host.boot_now();
    let Properties { load, caller, trace, changes, waited, timeout, .. } = call.properties();
    let place = match !changes && load::is_late(waited, timeout) {
        true => Err(load::overloaded()),
        false => kms.in_flight.enter(load, Payer::of(caller, trace)),
    };
    async move {
        let (kms, call) = (&*kms, &call);
        // 2. Audit. A node that cannot record serves nothing. A call that is dropped is recorded too.
        let result = match PendingRecord::begin(kms, call) {
            Ok(record) => {
                // 3. Load shedding.
                let result = match place {
                    // 4. Deadline.
                    Ok(_place) => {
                        let steps = pin!(under_lease(kms, call, &record.progress, began));
                        within_deadline(kms, call.properties(), steps).await
                    }
                    Err(error) => Err(error),
                };
                record.finish(result).await
            }
            Err(error) => Err(error),
        };
        // 1. Metrics, around all other steps.
        if let Err(error) = &result {
            let Properties { caller, trace, .. } = call.properties();
            kms.count_failed_authentication(caller, trace, error);
        }
        let error = result.as_ref().err().map(|error| error.code);
        let duration = kms.host.boot_now().saturating_sub(began);
        kms.metrics.record(call.properties().name, error, duration);
        result
    }
}

async fn under_lease<E: NodeEnv, K: Kind<E>>(
    kms: &Kms<E>,
    call: &K,
    progress: &Progress,
    mut began: Duration,
) -> Result<K::Response, KmsError> {
    let Properties { name, changes, lease, caller, trace, timeout, .. } = call.properties();
    let (host, deadline) = (&kms.host, began + timeout.min(CALL_TIMEOUT_MAX));
    // Whether another attempt of the client has made the change while this one was in progress.
    let mut is_overtaken = false;
    loop {
        // 5. Lease and fence.
        let state = match (lease, host.node.admit_at(began)) {
            (_, Ok(state)) => state,
            (None, Err(_)) => host.node.state(),
            (Some(wait), Err(_)) => {
                let state = Box::pin(host.admit_within(wait.min(host.remaining(deadline)))).await;
                began = host.boot_now();
                state.map_err(|error| if is_overtaken { made_earlier(&error) } else { error })?
            }
        };
        let (epoch, wall) = (host.node.lease_epoch(), host.node.wall_at(began));
        let (mut retriable, mut replacing, has_paid) = (None, None, is_overtaken);
        let result = async {
            // 6. Authentication.
            let identity = caller.map(|caller| identify(&state, caller, wall)).transpose()?;
            caller.inspect(|caller| kms.identities.record_use(caller));
            progress.identify(identity.as_ref());
            confine_backup(name, identity.as_ref())?;
            if state.is_paused() {
                pause::confine(&state, name)?;
            }
            if state.is_rehearsal() {
                rehearsal::confine(name)?;
            }
            let date = Timestamp(wall.0 + state.clock_offset_ms);
            let is_holder_key = false;
            let attempt = &mut Attempt {
                kms,
                state: &state,
                identity,
                trace,
                began,
                date,
                deadline,
                is_holder_key,
                invocation: None,
            };
            // 7. Quota, and the account's budget for audit records.
            if let (Some(identity), Some(caller), Some(_)) = (&identity, caller, lease) {
                identity.check_audit_budget(&host.audit, caller, began)?;
            }
            if !has_paid {
                call.take_quota(attempt).await?;
            }
            // 8. Validation.
            call.validate(attempt)?;
            // 9. Authorization, also of a retry.
            if changes {
                retriable = retries::look_up(call, attempt);
            }
            if let Some(retries::Retriable { invocation, state }) = &retriable {
                (attempt.invocation, attempt.state) = (Some(invocation), state);
            }
            let permit = call.authorize(attempt).await?;
            // Load shedding of changes, before one uses up its approval.
            let queued = caller.filter(|_| changes && attempt.receipt().is_none());
            let enter = |it: &Caller| {
                kms.changes.enter((it.payer, name.index()), deadline, || host.boot_now())
            };
            let _queued = queued.map(enter).transpose()?;
            progress.permit(attempt.identity.as_ref());
            // The binary that a paused Region came from may know no authors.
            let has_author = changes && lease.is_some() && !state.is_paused();
            let author = if has_author { progress.author(kms, call) } else { None };
            // 10. Approval. A retry of a change that was made waits for its fence instead.
            if attempt.receipt().is_some() {
                Box::pin(host.fence_earlier_attempt(deadline)).await?;
            } else if let (Some(_), Some(identity), Some(caller)) =
                (state.approval_rule(), &identity, caller)
                && let Some(guarded) = call.guarded(attempt, &permit)?
            {
                let mut used = Box::pin(
                    kms.identities.use_approval(&state, identity, caller, guarded, deadline),
                );
                attempt.is_holder_key =
                    within(attempt.invocation, pin!(authored(author, used.as_mut()))).await?;
            }
            if changes {
                replacing =
                    call.replacing(attempt, &permit).filter(|_| attempt.receipt().is_none());
                progress.will_replace(
                    replacing.as_ref().map(|it| it(attempt.state)).unwrap_or_default(),
                );
            }
            // 11. Handler. Any change that it makes records this call as its author.
            let handler = pin!(call.execute(attempt, permit));
            within(attempt.invocation, pin!(authored(author, handler))).await
        }
        .await;
        if changes && result.is_ok() {
            progress.has_changed(replacing, host.node.admit_now().ok());
        }
        // 12. Lease again. A delayed call must not return what an expired lease has allowed, and the
        // node's quota shares end with its lease. A change is valid anyway: the leader has fenced it.
        // An attempt that another one has overtaken begins again, and finds the receipt.
        let held = host.node.still_serving() && host.node.lease_epoch() == epoch;
        is_overtaken = retriable.is_some_and(|one| one.invocation.is_overtaken());
        if !is_overtaken && (held || changes || lease.is_none() || on(Bug::NoLeaseRecheck)) {
            return result.map_err(|error| trace.add_id_to_denial(error));
        }
        call.discard_attempt();
        began = host.boot_now();
    }
}

/// Denies a backup identity every call but the RPCs that are declared for it. No policy and no
/// handler is asked, so none can allow more.
fn confine_backup(name: CallName, identity: Option<&Identity<'_>>) -> Result<(), KmsError> {
    match (identity.filter(|identity| identity.is_backup()), name) {
        (None, _) => Ok(()),
        (Some(_), CallName::Rpc(rpc)) if rpc.backup => Ok(()),
        (Some(identity), _) => Err(KmsError::access_denied(format!(
            "User: {} is a backup identity: it can only copy snapshots and audit trails",
            identity.principal.arn
        ))),
    }
}

/// Authenticates a caller.
fn identify<'a>(
    state: &'a State,
    caller: &Caller,
    wall: Timestamp,
) -> Result<Identity<'a>, KmsError> {
    state.region.as_ref().ok_or_else(not_initialized)?;
    authenticate(state, caller, wall)
}

/// Ends a call at its deadline. Most calls complete without waiting, and need no timer.
fn within_deadline<'a, E: NodeEnv, T>(
    kms: &'a Kms<E>,
    Properties { name, changes, timeout, .. }: Properties<'_>,
    mut call: Pin<&'a mut (impl Future<Output = Result<T, KmsError>> + Send)>,
) -> impl Future<Output = Result<T, KmsError>> + Send {
    let (mut timer, is_operation) = (None, matches!(name, CallName::Operation(_)));
    poll_fn(move |cx| {
        if let Poll::Ready(result) = call.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        let wait = timeout.min(CALL_TIMEOUT_MAX)
            + if is_operation && !changes { Duration::ZERO } else { DEADLINE_GRACE };
        ready!(timer.get_or_insert_with(|| Box::pin(kms.host.env().sleep(wait))).as_mut().poll(cx));
        Poll::Ready(Err(match changes {
            true => KmsError::unknown_outcome(
                "the deadline passed while the change was in progress: it may have taken effect",
            ),
            false => KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "the deadline passed before the call was served: try again, or allow more time",
            ),
        }))
    })
}

impl<E: NodeEnv> Kms<E> {
    /// Rejects a caller that cannot be authenticated, before the API reads the request. Returns
    /// `Ok` if this node has no lease and cannot decide that now. The caller is authenticated again
    /// when the call is served.
    pub fn check_caller(&self, caller: &Caller) -> Result<(), KmsError> {
        let node = self.node();
        let (now, epoch) = (node.env().boot_now(), node.lease_epoch());
        let Ok(state) = node.admit_at(now) else { return Ok(()) };
        let Err(error) = authenticate(&state, caller, node.wall_at(now)) else { return Ok(()) };
        if !node.still_serving() || node.lease_epoch() != epoch {
            return Ok(());
        }
        Err(error)
    }
}
