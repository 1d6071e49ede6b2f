//! Writes the audit record of a call before its response is sent, also if the call is rejected or its
//! caller disconnects. If the record cannot be written, the call fails. If a change was already made
//! by then, the error says that its outcome is unknown.
//!
//! Each account has budgets for its records: see [`Coverage`].

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use keyward_audit::{EventSource, Pair, Record, UserIdentity};
use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::{Asked, Author, State};
use keyward_trail::{AppendFuture, AuditError, Trail};

use super::Kind;
use crate::access::authenticate::{Identity, authenticate};
use crate::access::call::Caller;
use crate::audit::authors::Authorship;
use crate::audit::{Trace, audit_failed, may_have_changed};
use crate::kms::Kms;

/// The size of the unique id of a user, role or service, as in AWS.
const PRINCIPAL_ID_BYTES: usize = 21;

/// Appends a record. Returns `None` if that fails, and else the record's event id, if it has one yet.
pub(crate) type Put<'a> = &'a mut dyn FnMut(&Record<'_>) -> Option<Option<[u8; 16]>>;

/// The values that a change replaces, by their names.
pub(crate) type Replaced = BTreeMap<String, String>;

/// Returns what a call replaces in a state.
pub(crate) type Replacing<'a> = Box<dyn Fn(&State) -> Replaced + Send + Sync + 'a>;

/// A longer value, such as a policy, is recorded as its hash. The record that set it has its text.
const REPLACED_BYTES_MAX: usize = 256;

/// Returns what a call would replace in the caller's own account.
pub(super) fn replaced_by(state: &State, asked: &Asked<'_>) -> Replaced {
    let effects = state.effects(asked).into_iter().filter(|it| it.before != it.after);
    let values = effects.filter_map(|it| Some((it.what, it.before?)));
    let policies = state.policy_changes(asked).into_iter().filter(|it| it.new.is_some());
    let policies =
        policies.filter_map(|it| Some((it.place.text().to_lowercase().into(), it.present?.into())));
    let shown = |(what, value): (Cow<'_, str>, Cow<'_, str>)| match value.len() {
        ..=REPLACED_BYTES_MAX => (what.into(), value.into()),
        _ => (
            what.into(),
            format!("SHA-256 {}", hex::encode(crate::digest::sha256(value.as_bytes()))),
        ),
    };
    values.chain(policies).filter(|_| !asked.is_across_accounts()).map(shown).collect()
}

/// What has allowed a call.
pub(crate) enum Basis {
    /// A policy or a grant has allowed at least one of its actions.
    Policy,
    /// Like `Policy`, for a request that a service asks about. The service may now change
    /// something.
    PolicyForService,
    /// No policy: the call needs none, or none allows it.
    NoPolicy,
    /// A service has passed on a request that is invalid or throttled. Anybody can cause that.
    Stranger,
    /// The call has failed, like too many others from its address.
    Flood,
}

/// How the trail covers a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    /// Like [`Self::Always`], with all parameters in full.
    Whole,
    /// A record, which is charged to the account's budget for permitted calls.
    Always,
    /// A record while the account's budget for other calls lasts, and else a count in its summary.
    Budgeted,
    /// No record: the call is only counted in the summary.
    Counted,
}

/// The additional facts in the audit record of a call that changes something.
struct ChangeFacts {
    /// The values that the change would replace, in the state in which it was authorized.
    expected: Replaced,
    /// The values that the change has actually replaced, once this node has applied it.
    replaced: OnceLock<Replaced>,
    place: OnceLock<String>,
}

/// The facts that are collected for a call's audit record as it moves through the pipeline.
#[derive(Default)]
pub(crate) struct Progress {
    is_permitted: AtomicBool,
    /// Whether the call is a permitted one of an operator or a backup identity.
    needs_no_budget: AtomicBool,
    /// The unique id of the caller's principal. A copy, so that it needs no allocation.
    principal_id: OnceLock<[u8; PRINCIPAL_ID_BYTES]>,
    change: OnceLock<Box<ChangeFacts>>,
    /// Held here so that it is dropped only after the record is written.
    authorship: OnceLock<Arc<Authorship>>,
}

impl Progress {
    /// Notes that the call has passed authentication.
    pub(crate) fn identify(&self, identity: Option<&Identity<'_>>) {
        if let Some(id) = identity.and_then(|identity| identity.id().as_bytes().try_into().ok()) {
            self.principal_id.get_or_init(|| id);
        }
    }

    /// Adds the principal's id, unless the record is about somebody else than the caller.
    fn identified<'a>(&'a self, record: &Record<'a>) -> Record<'a> {
        let id = self.principal_id.get().and_then(|id| str::from_utf8(id).ok());
        let mut record = Record { principal_id: record.principal_id.or(id), ..*record };
        if let Some(change) = self.change.get().filter(|_| may_have_changed(record.failure)) {
            let replaced = change.replaced.get().unwrap_or(&change.expected);
            record.replaced = Some(replaced).filter(|it| !it.is_empty());
            record.place = change.place.get().map(String::as_str);
        }
        record
    }

    /// Notes what the call's change would replace.
    pub(crate) fn will_replace(&self, expected: Replaced) {
        let (replaced, place) = Default::default();
        self.change.get_or_init(|| Box::new(ChangeFacts { expected, replaced, place }));
    }

    /// Notes what the change has replaced, and where it stands in the lineage. `now` is this node's state, unless
    /// that is behind the fence. It has what the leader, or an earlier attempt, has done for the call.
    pub(crate) fn has_changed(&self, replacing: Option<Replacing<'_>>, now: Option<Arc<State>>) {
        let Some(change) = self.change.get() else { return };
        let witnessed = self.authorship.get().and_then(|it| it.take_witnessed());
        let (before, place) = witnessed.unwrap_or_else(|| (None, now.and_then(|it| it.place())));
        if let Some((replacing, before)) = replacing.zip(before) {
            change.replaced.get_or_init(|| replacing(&before));
        }
        if let Some(place) = place.and_then(|it| it.label()) {
            change.place.get_or_init(|| place);
        }
    }

    /// Describes a permitted change for the trails of the other nodes.
    pub(crate) fn author<E: NodeEnv>(
        &self,
        kms: &Kms<E>,
        call: &impl Kind<E>,
    ) -> Option<&Arc<Authorship>> {
        let (audit, node) = (&kms.host.audit, kms.host.node.id());
        audit.trail.as_ref()?;
        call.record(kms, Err(&KmsError::unknown_outcome("")), &mut |record| {
            self.authorship.get_or_init(|| {
                let author = Author {
                    node,
                    id: audit.next_request_id(),
                    call: self.identified(record).excerpt(),
                };
                Authorship::new(author, &audit.unrecorded)
            });
            None
        });
        self.authorship.get()
    }

    /// Notes that the call has passed authorization. Only from here on can it change something.
    pub(crate) fn permit(&self, identity: Option<&Identity<'_>>) {
        self.is_permitted.store(true, Ordering::Relaxed);
        let needs_no_budget = identity.is_some_and(|it| it.is_operator() || it.is_backup());
        self.needs_no_budget.store(needs_no_budget, Ordering::Relaxed);
    }
}

/// A call that is not in the audit trail yet. If the caller disconnects, this is dropped, and then
/// writes the record.
pub(crate) struct PendingRecord<'a, E: NodeEnv, K: Kind<E>> {
    kms: &'a Kms<E>,
    call: &'a K,
    pub(crate) progress: Progress,
    /// Whether nothing is left to do: the record is in the trail's ring buffer, or it could not be
    /// written and the call failed for that reason.
    recorded: AtomicBool,
}

impl<'a, E: NodeEnv, K: Kind<E>> PendingRecord<'a, E, K> {
    /// Fails if the call could not be recorded.
    pub(crate) fn begin(kms: &'a Kms<E>, call: &'a K) -> Result<Self, KmsError> {
        let (progress, recorded) = Default::default();
        let checked = kms.host.audit.check_with_reserve().or_else(|error| {
            let (super::Properties { name, caller, .. }, state) =
                (call.properties(), kms.host.node.state());
            let repairs = |caller| {
                authenticate(&state, caller, kms.host.now())
                    .is_ok_and(|it| it.is_operator() || it.is_backup())
            };
            match matches!(name, super::CallName::Rpc(_)) && caller.is_none_or(repairs) {
                true => kms.host.audit.check(),
                false => Err(error),
            }
        });
        checked.map(|()| Self { kms, call, progress, recorded })
    }

    /// Writes the record, and then returns the result.
    pub(crate) async fn finish(
        self,
        result: Result<K::Response, KmsError>,
    ) -> Result<K::Response, KmsError> {
        let Self { kms, call, recorded, .. } = &self;
        let coverage = self.coverage(result.as_ref());
        let Some(trail) = &kms.host.audit.trail else {
            call.record(kms, result.as_ref(), &mut |_| Some(None));
            return result;
        };
        if self.is_repeated_poll(result.as_ref().err()) {
            recorded.store(true, Ordering::Relaxed);
            return result;
        }
        let append = |trail: &Trail| self.append(trail, coverage, result.as_ref());
        let first = append(trail);
        if first.as_ref().is_ok_and(AppendFuture::is_done) {
            return result;
        }
        // Boxed: most records wait neither for room nor for a disk.
        let written = Box::pin(trail.finish_append(kms.host.env(), first, append)).await;
        if !recorded.swap(true, Ordering::Relaxed) && self.is_permitted_change() {
            self.defer(trail, coverage, result.as_ref());
        }
        let changed = call.properties().changes && may_have_changed(result.as_ref().err());
        written.map_err(|error| audit_failed(&error, changed)).and(result)
    }

    /// Returns whether a backup job has made this call with this outcome before, and the trail has a recent record of that.
    fn is_repeated_poll(&self, error: Option<&KmsError>) -> bool {
        let (host, super::Properties { name, caller, .. }) =
            (&self.kms.host, self.call.properties());
        let (super::CallName::Rpc(rpc), Some(caller)) = (name, caller) else { return false };
        rpc.polled
            && host.node.state().principal(&caller.principal).is_some_and(|it| it.kinds.backup)
            && !self
                .kms
                .trails
                .polls
                .is_due((rpc.name, error.map(|it| it.code.name()), &caller.serial), host.boot_now())
    }

    fn is_permitted_change(&self) -> bool {
        self.call.properties().changes && self.progress.is_permitted.load(Ordering::Relaxed)
    }

    /// Decides how the trail covers the call. The first arm that matches applies.
    fn coverage(&self, result: Result<&K::Response, &KmsError>) -> Coverage {
        let (host, is_change) = (&self.kms.host, self.is_permitted_change());
        match self.call.basis(result) {
            Basis::PolicyForService => Coverage::Whole,
            _ if is_change && may_have_changed(result.err()) => Coverage::Whole,
            _ if self.progress.needs_no_budget.load(Ordering::Relaxed) => Coverage::Always,
            // A change that fails may have asked for an approval.
            Basis::Policy if is_change || result.is_ok() => Coverage::Always,
            Basis::Stranger if host.audit.strangers.allow(host.boot_now()).is_none() => {
                Coverage::Counted
            }
            Basis::Flood => Coverage::Counted,
            Basis::Policy | Basis::NoPolicy | Basis::Stranger => Coverage::Budgeted,
        }
    }

    fn append(
        &self,
        trail: &Trail,
        coverage: Coverage,
        result: Result<&K::Response, &KmsError>,
    ) -> Result<AppendFuture, AuditError> {
        let mut appended = Err(AuditError::Closed);
        self.call.record(self.kms, result, &mut |record| {
            let record = &self.progress.identified(record);
            appended = match coverage {
                Coverage::Whole => trail.append(&Record { in_full: true, ..*record }),
                Coverage::Always => trail.append(record),
                Coverage::Budgeted => trail.append_within_budget(record),
                Coverage::Counted => trail.count(record),
            };
            let appended = appended.as_ref().ok()?;
            if matches!(coverage, Coverage::Whole | Coverage::Always) {
                self.charge(record, appended.bytes());
            }
            Some((appended.sequence() > 0).then(|| trail.event_id(appended)))
        });
        // If the ring buffer is full, the record waits for room. The caller may disconnect meanwhile.
        self.recorded.store(appended.is_ok(), Ordering::Relaxed);
        appended
    }

    /// Charges the record of a permitted call, unless it needs no budget.
    fn charge(&self, record: &Record<'_>, bytes: usize) {
        let (UserIdentity::Principal(actor), host) = (record.identity, &self.kms.host) else {
            return;
        };
        if !self.progress.needs_no_budget.load(Ordering::Relaxed) {
            // Applications make these calls at any rate that quotas and rate limits allow.
            let has_free_bytes =
                record.source == EventSource::Kms || record.name == "AuthorizeRequest";
            host.audit.spending.charge(actor.payer, (bytes, has_free_bytes), || host.boot_now());
        }
    }

    /// Leaves the record of a change to the trail, which writes it as soon as it can.
    fn defer(&self, trail: &Trail, coverage: Coverage, result: Result<&K::Response, &KmsError>) {
        self.call.record(self.kms, result, &mut |record| {
            let record =
                Record { in_full: coverage == Coverage::Whole, ..self.progress.identified(record) };
            let deferred = trail.append_or_defer(&record).inspect_err(|error| {
                tracing::error!(%error, name = record.name, "failed to record a change");
            });
            deferred.ok().map(|()| None)
        });
    }
}

impl<E: NodeEnv, K: Kind<E>> Drop for PendingRecord<'_, E, K> {
    fn drop(&mut self) {
        if *self.recorded.get_mut() {
            return;
        }
        let Some(trail) = &self.kms.host.audit.trail else { return };
        let result =
            Err(&KmsError::unknown_outcome("the caller disconnected before the response was sent"));
        let coverage = self.coverage(result);
        match self.append(trail, coverage, result) {
            Ok(_) => {}
            Err(_) if self.is_permitted_change() => self.defer(trail, coverage, result),
            Err(error) => {
                tracing::error!(%error, "failed to record a call whose caller disconnected");
            }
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

impl<E: NodeEnv> Kms<E> {
    /// Records a rejected request, within the budget of its account. Returns its error, or that of
    /// the audit trail.
    pub async fn record_rejection(
        &self,
        request: RejectedRequest<'_>,
        error: KmsError,
    ) -> KmsError {
        self.count_failed_authentication(request.caller, request.trace, &error);
        let Some(trail) = &self.host.audit.trail else { return error };
        if self.host.audit.check_with_reserve().is_err() {
            return self.count_rejection(&request, error);
        }
        let audience = &self.audience_of_rejected(request.caller);
        let record = Record { audience, ..self.rejection_record(&request, &error) };
        let append = |trail: &Trail| trail.append_within_budget(&record);
        let written = trail.append_and_wait(self.host.env(), append).await;
        written.err().map_or(error, |failure| audit_failed(&failure, false))
    }

    /// Like [`Self::record_rejection`], but only counts the request in its account's summary.
    pub fn count_rejection(&self, request: &RejectedRequest<'_>, error: KmsError) -> KmsError {
        let Some(trail) = &self.host.audit.trail else { return error };
        let counted = trail.count(&self.rejection_record(request, &error));
        counted.err().map_or(error, |failure| audit_failed(&failure, false))
    }

    fn rejection_record<'a>(
        &'a self,
        request: &RejectedRequest<'a>,
        error: &'a KmsError,
    ) -> Record<'a> {
        let RejectedRequest { source, name, changes, caller, trace, parameters } = *request;
        Record {
            source,
            parameters: (!parameters.is_empty()).then_some(parameters),
            failure: Some(error),
            ..self.new_record(name, changes, caller, trace)
        }
    }

    /// Returns the unique id of whoever signed a request to a service. Empty if it is unknown.
    pub(crate) fn signer_id(&self, signer: &Caller) -> String {
        let state = self.host.node.state();
        authenticate(&state, signer, self.host.now()).map_or("", |signer| signer.id()).to_owned()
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
        let now = self.host.node.record_time();
        traced(Record::operator_call(name, !changes, now, &self.host.audit.region, identity), trace)
    }
}

pub(crate) fn traced<'a>(record: Record<'a>, trace: &'a Trace) -> Record<'a> {
    Record { client: trace.client.as_deref(), request_id: Some(trace.request_id), ..record }
}
