//! A simulated Region with its clients. The clients change keys through any node that runs, and
//! retry like real clients. They also use keys on every node all the time.

mod send;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use keyward_api::{
    CancelKeyDeletionRequest, CreateAliasRequest, CreateKeyRequest, DecryptRequest,
    DeleteAliasRequest, DescribeKeyRequest, DisableKeyRequest, EnableKeyRequest, EncryptRequest,
    EncryptResponse, KeyMetadata, Request, Response, RotateKeyOnDemandRequest,
    ScheduleKeyDeletionRequest, UpdateAliasRequest, UpdateKeyDescriptionRequest, time,
};
use keyward_model::{ErrorCode, KeyState, KmsError};
use keyward_service::{Call, Caller};
use parking_lot::Mutex;

use crate::cluster::{Cluster, Running, client, expired_client};
use crate::faults::{Fault, FaultKind, FaultSchedule};
use crate::invariants::{Invariants, ObservedResponse, RootAvailability};
use crate::reference_model::{
    Acknowledgement, Change, ChangeOutcome, CiphertextSample, ObservedKeyState, PendingChange,
    ReferenceModel, SharedReferenceModel, alias_name,
};
use crate::rng::SimRng;
use crate::rotation_probe::probe_rotation;
use crate::runtime::{HARNESS, JoinHandle};
use crate::streams::Streams;
use keyward_check::Step;
use send::Waiting;

/// Ciphertexts that are kept for the final checks.
const SAMPLES_MAX: usize = 240;
/// One in this many ciphertexts is kept.
const SAMPLE_ONE_IN: u64 = 8;
/// How many times a client tries to make a change.
const TRIES_MAX: usize = 5;
/// The waiting period of every deletion: the shortest that the API allows.
pub const WINDOW_DAYS: i32 = 7;
/// A call that took longer than this waited for a lease or a fence.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Returns the key that a response describes.
pub(crate) fn described_key(response: &Response) -> Option<&KeyMetadata> {
    match response {
        Response::CreateKey(response) => response.key_metadata.as_ref(),
        Response::DescribeKey(response) => response.key_metadata.as_ref(),
        _ => None,
    }
}

/// Returns the state of a key, as its metadata shows it.
pub(crate) fn view_of(key: &KeyMetadata) -> ObservedKeyState {
    KeyState::named(&key.key_state).map_or(ObservedKeyState::Absent, ObservedKeyState::from)
}

/// A simulated Region with its clients, faults and invariants.
pub struct Simulation {
    /// The nodes of the Region.
    pub cluster: Arc<Cluster>,
    /// What the clients know.
    pub model: SharedReferenceModel,
    /// Set when no fault may be injected any more.
    pub healed: AtomicBool,
    /// The injected faults, and those to leave out.
    pub schedule: FaultSchedule,
    /// Invariants that are checked during the run.
    pub invariants: Invariants,
    caller: Arc<Caller>,
    /// The clients' principal, with an expired certificate.
    expired: Arc<Caller>,
    rng: Mutex<SimRng>,
    /// The streams that clients send calls over, if they use any.
    pub streams: Streams,
    /// Calls without a response yet.
    waiting: Mutex<Waiting>,
}

/// A use of a key or an alias, by its index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyUse {
    Encrypt(usize),
    DryRun(usize),
    /// Decrypts a stored sample.
    Decrypt(usize),
    /// Decrypts a ciphertext that was made right after a rotation.
    DecryptRotationSample(usize),
    Describe(usize),
    Alias(usize),
    /// A call with an expired certificate.
    Expired(usize),
}

/// A use in flight.
#[derive(Debug)]
struct PendingUse {
    usage: KeyUse,
    key: Option<usize>,
    roots: RootAvailability,
    began: Step,
    at: Duration,
}

fn context() -> BTreeMap<String, String> {
    BTreeMap::from([("purpose".to_owned(), "simulation".to_owned())])
}

fn code_number(error: &KmsError) -> u64 {
    error.code.name().len() as u64
}

impl Simulation {
    /// Creates the clients of a Region, which compete for `aliases` aliases. `streams` says whether
    /// they send calls over streams.
    #[must_use]
    pub fn new(
        cluster: Arc<Cluster>,
        schedule: FaultSchedule,
        rng: SimRng,
        aliases: usize,
        streams: bool,
    ) -> Arc<Self> {
        let mut model = ReferenceModel::default();
        model.aliases.resize_with(aliases, || keyward_check::History::new(None));
        Arc::new(Self {
            cluster,
            model: Mutex::new(model),
            healed: AtomicBool::new(false),
            schedule,
            invariants: Invariants::default(),
            caller: client(),
            expired: expired_client(),
            rng: Mutex::new(rng),
            streams: Streams::new(streams),
            waiting: Mutex::default(),
        })
    }

    /// Records a fault that is injected now.
    pub fn record_fault(&self, kind: FaultKind, what: impl FnOnce() -> String) {
        let at = self.cluster.world.now();
        self.schedule.record(Fault { at, kind, what: what() });
    }

    /// Calls `draw` with the random numbers of the clients.
    pub fn with_rng<T>(&self, draw: impl FnOnce(&mut SimRng) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    // --- Changes.

    fn request(&self, change: &Change) -> Request {
        let model = self.model.lock();
        let id = |key: &usize| model.keys[*key].id.clone();
        match change {
            Change::Create => CreateKeyRequest::default().into(),
            Change::SetEnabled(key, true) => EnableKeyRequest { key_id: id(key) }.into(),
            Change::SetEnabled(key, false) => DisableKeyRequest { key_id: id(key) }.into(),
            Change::UpdateDescription(key, text) => {
                UpdateKeyDescriptionRequest { key_id: id(key), description: text.clone() }.into()
            }
            Change::Rotate(key) => {
                RotateKeyOnDemandRequest { key_id: id(key), ..RotateKeyOnDemandRequest::default() }
                    .into()
            }
            Change::ScheduleDeletion(key) => {
                let pending_window_in_days = Some(WINDOW_DAYS);
                ScheduleKeyDeletionRequest { key_id: id(key), pending_window_in_days }.into()
            }
            Change::CancelDeletion(key) => CancelKeyDeletionRequest { key_id: id(key) }.into(),
            Change::CreateAlias(alias, key) => {
                CreateAliasRequest { alias_name: alias_name(*alias), target_key_id: id(key) }.into()
            }
            Change::UpdateAlias(alias, key) => {
                UpdateAliasRequest { alias_name: alias_name(*alias), target_key_id: id(key) }.into()
            }
            Change::DeleteAlias(alias) => {
                DeleteAliasRequest { alias_name: alias_name(*alias) }.into()
            }
        }
    }

    /// Tries once to make a change, on the given node. A task of that node records when the request
    /// starts and when the response leaves.
    pub async fn try_change(
        self: &Arc<Self>,
        (index, running): (usize, Running),
        change: &Change,
        timeout: Duration,
    ) -> ChangeOutcome {
        let (this, change) = (Arc::clone(self), change.clone());
        let outcome = self.cluster.world.spawn_in(running.process, async move {
            let request = this.request(&change);
            let pending = this.model.lock().begin(change.clone(), this.cluster.world.step());
            let roots = RootAvailability::now(&this.cluster, index, &running);
            let call = this.call(request, timeout);
            let (sim, on) = (Arc::clone(&this), running.clone());
            let note =
                move |result| sim.record_change((index, &on), &change, &pending, roots, result);
            this.send((index, &running), call, note).await
        });
        // If the process died, the outcome is unknown.
        outcome.await.ok().flatten().unwrap_or(ChangeOutcome::Unknown)
    }

    fn record_change(
        &self,
        (index, running): (usize, &Running),
        change: &Change,
        pending: &PendingChange,
        roots: RootAvailability,
        result: Result<Response, KmsError>,
    ) -> ChangeOutcome {
        let world = &self.cluster.world;
        let result = result.map(|response| match (&response, described_key(&response)) {
            (_, Some(key)) => Acknowledgement::Created(key.key_id.clone()),
            (Response::ScheduleKeyDeletion(r), _) => match &r.deletion_date {
                Some(date) => Acknowledgement::Date(time(date).0),
                None => Acknowledgement::Done,
            },
            _ => Acknowledgement::Done,
        });
        self.check_deletions(result.as_ref().err());
        let source = format!("node {} ({change:?})", running.kms.node().id());
        let rootless = self.is_root_failure(index, running, result.as_ref().err(), roots, &source);
        let outcome = self.model.lock().end(pending, &result, world.step(), rootless);
        world.add_to_trace(match &result {
            Ok(_) => 1,
            Err(error) => code_number(error) << 8,
        });
        outcome
    }

    /// Makes a change, and retries on other nodes like a real client. Returns true once it is
    /// acknowledged.
    pub async fn change(self: &Arc<Self>, change: Change) -> bool {
        if let Change::Rotate(key) = &change {
            let probe = probe_rotation(Arc::clone(self), *key);
            drop(self.cluster.world.spawn_in(HARNESS, probe));
        }
        let repeatable = matches!(
            change,
            Change::SetEnabled(..) | Change::UpdateDescription(..) | Change::CancelDeletion(_)
        );
        for _ in 0..TRIES_MAX {
            let index = self.with_rng(|rng| rng.pick(&self.cluster.members()));
            let Some(running) = self.cluster.running(index) else {
                crate::sleep(Duration::from_millis(20)).await;
                continue;
            };
            let timeout = Duration::from_millis(self.with_rng(|rng| rng.pick(&[1000, 2000, 5000])));
            match self.try_change((index, running), &change, timeout).await {
                ChangeOutcome::Done => {
                    self.use_after_change(&change);
                    return true;
                }
                ChangeOutcome::Rejected => return false,
                ChangeOutcome::Unknown if !repeatable || self.with_rng(|rng| rng.permille(300)) => {
                    return false;
                }
                ChangeOutcome::Unknown | ChangeOutcome::TryAgain => {
                    crate::sleep(Duration::from_millis(30)).await
                }
            }
        }
        false
    }

    /// Makes a change through the given node. Returns true once it is acknowledged.
    pub async fn change_through(
        self: &Arc<Self>,
        through: (usize, Running),
        change: &Change,
        timeout: Duration,
    ) -> bool {
        let done = self.try_change(through, change, timeout).await == ChangeOutcome::Done;
        if done {
            self.use_after_change(change);
        }
        done
    }

    /// Uses the changed key or alias on every node, right after the acknowledgement.
    fn use_after_change(self: &Arc<Self>, change: &Change) {
        let usage = match change {
            Change::SetEnabled(key, _)
            | Change::Rotate(key)
            | Change::ScheduleDeletion(key)
            | Change::CancelDeletion(key) => KeyUse::Encrypt(*key),
            Change::UpdateDescription(key, _) => KeyUse::Describe(*key),
            Change::Create => KeyUse::Encrypt(self.model.lock().keys.len() - 1),
            Change::CreateAlias(alias, _)
            | Change::UpdateAlias(alias, _)
            | Change::DeleteAlias(alias) => KeyUse::Alias(*alias),
        };
        for index in self.cluster.machines() {
            if let Some(running) = self.cluster.running(index) {
                drop(self.spawn_use(index, running, usage));
            }
        }
    }

    // --- Uses.

    /// Uses a random key on node `index`, if it runs.
    pub fn use_random_key(self: &Arc<Self>, index: usize) {
        let Some(running) = self.cluster.running(index) else { return };
        let (keys, aliases, samples) = {
            let model = self.model.lock();
            (model.keys.len(), model.aliases.len(), model.samples.len())
        };
        if keys == 0 {
            return;
        }
        let usage = self.with_rng(|rng| {
            // Young keys are used more often, since they are the ones that change.
            let young = keys.saturating_sub(6);
            let key =
                if rng.permille(800) { young + rng.index(keys - young) } else { rng.index(keys) };
            match rng.below(100) {
                0..=34 => KeyUse::Encrypt(key),
                35..=49 => KeyUse::DryRun(key),
                50..=64 => KeyUse::Describe(key),
                65..=71 => KeyUse::Alias(rng.index(aliases)),
                72..=74 => KeyUse::Expired(key),
                _ if samples > 0 => KeyUse::Decrypt(rng.index(samples)),
                _ => KeyUse::Encrypt(key),
            }
        });
        drop(self.spawn_use(index, running, usage));
    }

    fn spawn_use(
        self: &Arc<Self>,
        index: usize,
        running: Running,
        usage: KeyUse,
    ) -> JoinHandle<()> {
        let this = Arc::clone(self);
        self.cluster.world.spawn_in(running.process, async move {
            let plaintext = this.with_rng(|rng| rng.next_u64().to_le_bytes().to_vec());
            let timeout = Duration::from_millis(this.with_rng(|rng| rng.pick(&[200, 1000, 4000])));
            let blob = this.use_key((index, &running), usage, &plaintext, timeout).await;
            if let (KeyUse::Encrypt(key), Some(blob)) = (usage, blob) {
                this.store_some(CiphertextSample { key, blob, plaintext });
            }
        })
    }

    /// Uses a key on the given node, and checks the response. Runs in a task of that node. Returns
    /// the ciphertext, if the response has one.
    pub(crate) async fn use_key(
        self: &Arc<Self>,
        (index, running): (usize, &Running),
        usage: KeyUse,
        plaintext: &[u8],
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        let (request, key) = self.use_request(usage, plaintext);
        if matches!(usage, KeyUse::Encrypt(_) | KeyUse::DryRun(_)) {
            self.model.lock().texts.plaintexts.push(plaintext.to_vec());
        }
        let world = &self.cluster.world;
        let roots = RootAvailability::now(&self.cluster, index, running);
        let used = PendingUse { usage, key, roots, began: world.step(), at: world.now() };
        let expired = matches!(usage, KeyUse::Expired(_));
        let caller = if expired { &self.expired } else { &self.caller };
        let call = Call::new(Arc::clone(caller), request, timeout);
        let (this, on) = (Arc::clone(self), running.clone());
        let note = move |result| this.record_use((index, &on), &used, result);
        self.send((index, running), call, note).await.flatten()
    }

    fn record_use(
        &self,
        (index, running): (usize, &Running),
        used: &PendingUse,
        result: Result<Response, KmsError>,
    ) -> Option<Vec<u8>> {
        let world = &self.cluster.world;
        let (ended, waited) = (world.step(), world.now() > used.at + WAIT_MIN);
        world.add_to_trace(match &result {
            Ok(_) => 2,
            Err(error) => code_number(error) << 8 | 1,
        });
        if matches!(used.usage, KeyUse::Encrypt(_) | KeyUse::Decrypt(_)) {
            self.invariants.outages.record(
                running.kms.node().id(),
                result.as_ref().err(),
                world.now(),
            );
        }
        let source = format!("node {} ({:?})", self.cluster.id(index), used.usage);
        if self.is_root_failure(index, running, result.as_ref().err(), used.roots, &source) {
            self.model.lock().counters.without_lease += 1;
            return None;
        }
        let node = Some(running.kms.node().id());
        let observed = ObservedResponse { began: used.began, ended, node, source };
        self.check_use(used, &result, waited, &observed);
        EncryptResponse::try_from(result.ok()?).ok().map(|response| response.ciphertext_blob)
    }

    fn use_request(&self, usage: KeyUse, plaintext: &[u8]) -> (Request, Option<usize>) {
        let model = self.model.lock();
        match usage {
            KeyUse::Encrypt(key) | KeyUse::DryRun(key) => {
                let request = EncryptRequest {
                    key_id: model.keys[key].id.clone(),
                    plaintext: plaintext.to_vec(),
                    encryption_context: context(),
                    encryption_algorithm: None,
                    dry_run: matches!(usage, KeyUse::DryRun(_)),
                    ..Default::default()
                };
                (request.into(), Some(key))
            }
            KeyUse::Decrypt(number) => {
                let sample = &model.samples[number];
                (decrypt(sample).into(), Some(sample.key))
            }
            KeyUse::DecryptRotationSample(number) => {
                let sample = &model.rotation_samples[number];
                (decrypt(sample).into(), Some(sample.key))
            }
            KeyUse::Describe(key) | KeyUse::Expired(key) => (
                DescribeKeyRequest { key_id: model.keys[key].id.clone(), ..Default::default() }
                    .into(),
                Some(key),
            ),
            KeyUse::Alias(alias) => (
                DescribeKeyRequest { key_id: alias_name(alias), ..Default::default() }.into(),
                None,
            ),
        }
    }

    fn check_use(
        &self,
        used: &PendingUse,
        result: &Result<Response, KmsError>,
        waited: bool,
        observed: &ObservedResponse,
    ) {
        let (source, usage, key) = (&observed.source, used.usage, used.key);
        self.check_deletions(result.as_ref().err());
        let mut model = self.model.lock();
        match result {
            Err(error) if error.code == ErrorCode::DependencyTimeoutException => {
                model.counters.without_lease += 1;
                return;
            }
            _ => model.counters.calls += 1,
        }
        model.counters.waited += u64::from(waited);
        if let KeyUse::Expired(_) = usage {
            match result {
                Err(error) if error.code == ErrorCode::UnrecognizedClientException => {
                    model.counters.expired_rejected += 1;
                }
                other => model
                    .add_violation(format!("AN EXPIRED CALLER IS ADMITTED by {source}: {other:?}")),
            }
            return;
        }
        let view = match result {
            Ok(Response::DescribeKey(response)) => {
                let Some(metadata) = &response.key_metadata else {
                    return model.add_violation(format!("NO METADATA from {source}"));
                };
                if let KeyUse::Alias(alias) = usage {
                    return model.check_alias(alias, Some(&metadata.key_id), observed);
                }
                if let Some(key) = key {
                    model.check_description(key, &metadata.description, observed);
                }
                view_of(metadata)
            }
            Ok(Response::Decrypt(response)) => {
                let sample = match usage {
                    KeyUse::Decrypt(number) => model.samples.get(number),
                    KeyUse::DecryptRotationSample(number) => model.rotation_samples.get(number),
                    _ => None,
                };
                if sample.is_some_and(|sample| sample.plaintext != response.plaintext) {
                    model
                        .add_violation(format!("WRONG PLAINTEXT of a ciphertext through {source}"));
                }
                ObservedKeyState::Enabled
            }
            Ok(_) => ObservedKeyState::Enabled,
            Err(error) => match error.code {
                ErrorCode::DryRunOperationException => ObservedKeyState::Enabled,
                ErrorCode::DisabledException => ObservedKeyState::Disabled,
                ErrorCode::KMSInvalidStateException => ObservedKeyState::Pending,
                ErrorCode::NotFoundException => match usage {
                    KeyUse::Alias(alias) => return model.check_alias(alias, None, observed),
                    _ => ObservedKeyState::Absent,
                },
                // The error does not say whether the key is deleted or the caller has no access.
                ErrorCode::AccessDeniedException
                    if matches!(usage, KeyUse::Decrypt(_) | KeyUse::DecryptRotationSample(_)) =>
                {
                    ObservedKeyState::Absent
                }
                _ => {
                    return model
                        .add_violation(format!("AN UNEXPECTED ERROR through {source}: {error:?}"));
                }
            },
        };
        if let Some(key) = key {
            model.check_state(key, view, observed);
        }
    }

    /// Looks for deleted keys, if an error may mean that a key was deleted. The Region deletes keys
    /// by itself, and a caller may notice before the next regular check.
    pub fn check_deletions(&self, error: Option<&KmsError>) {
        let absent = [ErrorCode::NotFoundException, ErrorCode::AccessDeniedException];
        if error.is_some_and(|error| absent.contains(&error.code)) {
            self.invariants.check_deletions(&self.cluster, &mut self.model.lock());
        }
    }

    /// Returns true if a call failed because no root was available, or no domain key was sealed for
    /// one. That is allowed on a node that is joining, and on one whose roots were unavailable.
    fn is_root_failure(
        &self,
        index: usize,
        running: &Running,
        error: Option<&KmsError>,
        at_start: RootAvailability,
        source: &str,
    ) -> bool {
        if error.is_none_or(|error| error.code != ErrorCode::KeyUnavailableException) {
            return false;
        }
        let node = running.kms.node();
        let votes = node.members().iter().any(|member| member.node == node.id() && member.voter);
        let allowed = at_start.may_reject(&self.cluster, index);
        let mut model = self.model.lock();
        match allowed {
            Err(why) if votes => {
                model.add_violation(format!(
                    "REJECTED FOR LACK OF A ROOT by {source}: {why}: {error:?}"
                ));
            }
            _ => model.counters.without_root += 1,
        }
        true
    }

    /// Stores one in [`SAMPLE_ONE_IN`] ciphertexts.
    fn store_some(&self, sample: CiphertextSample) {
        let chosen = self.with_rng(|rng| rng.below(SAMPLE_ONE_IN) == 0);
        let mut model = self.model.lock();
        if chosen && model.samples.len() < SAMPLES_MAX {
            model.samples.push(sample);
        }
    }
}

/// Returns the request that decrypts a sample.
#[must_use]
pub fn decrypt(sample: &CiphertextSample) -> DecryptRequest {
    DecryptRequest {
        ciphertext_blob: sample.blob.clone(),
        encryption_context: context(),
        key_id: None,
        encryption_algorithm: None,
        dry_run: false,
        ..Default::default()
    }
}
