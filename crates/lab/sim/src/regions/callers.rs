//! Callers of several Regions. They create and change multi-Region keys through any Region, and use
//! the keys in all Regions.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{
    CancelKeyDeletionRequest, CreateKeyRequest, DecryptRequest, DescribeKeyRequest,
    DisableKeyRequest, DisableKeyRotationRequest, EnableKeyRequest, EnableKeyRotationRequest,
    EncryptRequest, EncryptResponse, PutKeyPolicyRequest, ReplicateKeyRequest, Request, Response,
    RotateKeyOnDemandRequest, ScheduleKeyDeletionRequest, UpdatePrimaryRegionRequest,
};
use keyward_model::{ErrorCode, KeyId, KeyState, KmsError};
use keyward_service::{Call, Pipeline};
use keyward_state::{State, default_key_policy};
use tower::ServiceExt;

use super::{MultiRegionSample, Regions, RegionsPlan};
use crate::cluster::Running;
use crate::rng::SimRng;
use crate::runtime::HARNESS;
use crate::simulation::described_key;
use crate::sleep;

/// The maximum number of keys in a run.
const KEYS_MAX: usize = 8;
/// Keys that are created before the first fault.
const KEYS_FIRST: usize = 3;
/// Ciphertexts that are kept for the final checks.
const SAMPLES_MAX: usize = 150;
/// How long it may take to create the first keys and replicas.
const FIRST_WITHIN: Duration = Duration::from_secs(10);
/// The waiting period of every deletion: the shortest that the API allows.
const WINDOW_DAYS: i32 = 7;

/// A change that a caller requests.
#[derive(Clone, Debug)]
pub(super) enum MultiRegionChange {
    Create,
    Replicate(KeyId, usize),
    MovePrimary(KeyId, usize),
    Rotate(KeyId),
    SetEnabled(KeyId, bool),
    SetRotation(KeyId, Option<i32>),
    ScheduleDeletion(KeyId),
    CancelDeletion(KeyId),
    Describe(KeyId),
}

impl Regions {
    fn request(&self, change: &MultiRegionChange) -> Request {
        let name = |number: &usize| self.name(*number).to_string();
        match change {
            MultiRegionChange::Create => {
                CreateKeyRequest { multi_region: Some(true), ..CreateKeyRequest::default() }.into()
            }
            MultiRegionChange::Replicate(key, to) => ReplicateKeyRequest {
                key_id: key.to_string(),
                replica_region: name(to),
                ..ReplicateKeyRequest::default()
            }
            .into(),
            MultiRegionChange::MovePrimary(key, to) => {
                UpdatePrimaryRegionRequest { key_id: key.to_string(), primary_region: name(to) }
                    .into()
            }
            MultiRegionChange::Rotate(key) => RotateKeyOnDemandRequest {
                key_id: key.to_string(),
                ..RotateKeyOnDemandRequest::default()
            }
            .into(),
            MultiRegionChange::SetEnabled(key, true) => {
                EnableKeyRequest { key_id: key.to_string() }.into()
            }
            MultiRegionChange::SetEnabled(key, false) => {
                DisableKeyRequest { key_id: key.to_string() }.into()
            }
            MultiRegionChange::SetRotation(key, None) => {
                DisableKeyRotationRequest { key_id: key.to_string() }.into()
            }
            MultiRegionChange::SetRotation(key, days) => {
                EnableKeyRotationRequest { key_id: key.to_string(), rotation_period_in_days: *days }
                    .into()
            }
            MultiRegionChange::ScheduleDeletion(key) => ScheduleKeyDeletionRequest {
                key_id: key.to_string(),
                pending_window_in_days: Some(WINDOW_DAYS),
            }
            .into(),
            MultiRegionChange::CancelDeletion(key) => {
                CancelKeyDeletionRequest { key_id: key.to_string() }.into()
            }
            MultiRegionChange::Describe(key) => {
                DescribeKeyRequest { key_id: key.to_string(), ..Default::default() }.into()
            }
        }
    }

    /// Makes a change once, through a node of a Region. Returns true if it is acknowledged.
    pub(super) async fn change(&self, number: usize, change: &MultiRegionChange) -> bool {
        if let MultiRegionChange::ScheduleDeletion(key) = change {
            self.model.lock().deletion_requested.insert((number, *key));
        }
        let timeout = Duration::from_millis(self.with_rng(|rng| rng.pick(&[1000, 2000, 5000])));
        let result = self.call_region(number, self.request(change), timeout).await;
        let mut model = self.model.lock();
        let counters = &mut model.counters;
        match result {
            Some(Ok(response)) => {
                counters.acknowledged += 1;
                match change {
                    MultiRegionChange::Replicate(..) => counters.replicated += 1,
                    MultiRegionChange::MovePrimary(..) => counters.primaries_moved += 1,
                    MultiRegionChange::Rotate(_) => counters.rotated += 1,
                    MultiRegionChange::ScheduleDeletion(_) => counters.scheduled += 1,
                    MultiRegionChange::CancelDeletion(_) => counters.cancelled += 1,
                    _ => {}
                }
                if let Some(made) = described_key(&response)
                    && matches!(change, MultiRegionChange::Create)
                {
                    model.keys.extend(made.key_id.parse::<KeyId>().ok());
                }
                true
            }
            Some(Err(error)) if !error.outcome_unknown => {
                counters.rejected += 1;
                if error.code == ErrorCode::KMSInternalException {
                    let name = self.name(number);
                    model.add_violation(format!(
                        "AN UNEXPECTED ERROR: {change:?} in {name}: {error:?}"
                    ));
                }
                false
            }
            _ => {
                counters.unknown += 1;
                false
            }
        }
    }

    /// Chooses the next change, and the Region to request it in. For most changes, this is the
    /// primary's Region.
    fn choose(&self, rng: &mut SimRng) -> (usize, MultiRegionChange) {
        let keys = self.model.lock().keys.clone();
        let (somewhere, elsewhere) =
            (rng.index(self.clusters.len()), rng.index(self.clusters.len()));
        if keys.is_empty() || keys.len() < KEYS_MAX && rng.permille(30) {
            return (somewhere, MultiRegionChange::Create);
        }
        let key = rng.pick(&keys);
        let primary = self.primary_of(&key).filter(|_| rng.permille(850)).unwrap_or(somewhere);
        match rng.below(100) {
            0..=21 => (primary, MultiRegionChange::Replicate(key, elsewhere)),
            22..=35 => (primary, MultiRegionChange::MovePrimary(key, elsewhere)),
            36..=53 => (primary, MultiRegionChange::Rotate(key)),
            54..=60 => (somewhere, MultiRegionChange::SetEnabled(key, false)),
            61..=74 => (somewhere, MultiRegionChange::SetEnabled(key, true)),
            75..=80 => (somewhere, MultiRegionChange::ScheduleDeletion(key)),
            81..=88 => (somewhere, MultiRegionChange::CancelDeletion(key)),
            89..=93 => {
                (primary, MultiRegionChange::SetRotation(key, Some(rng.pick(&[90, 180, 365]))))
            }
            94..=96 => (primary, MultiRegionChange::SetRotation(key, None)),
            _ => (somewhere, MultiRegionChange::Describe(key)),
        }
    }

    /// Creates the first keys and their replicas, before any fault.
    pub(super) async fn make_first_keys(self: &Arc<Self>) {
        for number in 0..KEYS_FIRST {
            let region = number % self.clusters.len();
            let made = self.change(region, &MultiRegionChange::Create).await;
            let key = self.model.lock().keys.last().copied();
            let Some(key) = key.filter(|_| made) else {
                return self.add_violation("CREATING A KEY FAILED without any fault".to_owned());
            };
            // The last key has no replica yet.
            for to in (0..KEYS_FIRST - 1 - number).map(|n| (region + 1 + n) % self.clusters.len()) {
                if !self.change(region, &MultiRegionChange::Replicate(key, to)).await {
                    self.add_violation("REPLICATING A KEY FAILED without any fault".to_owned());
                }
                let end = self.world.now() + FIRST_WITHIN;
                while self.leaders_state(to).is_none_or(|state| state.key(&key).is_none()) {
                    if self.world.now() > end {
                        return self.add_violation(format!("NO REPLICA within {FIRST_WITHIN:?}"));
                    }
                    sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }

    // --- Uses.

    fn check_decrypt(&self, number: usize, running: &Running, used: &DecryptCall<'_>) -> bool {
        let (name, after) = (self.name(number), running.kms.node().state());
        let DecryptCall { sample, before, result } = used;
        let had = before.key(&sample.key).is_some() && after.key(&sample.key).is_some();
        let mut model = self.model.lock();
        model.counters.calls += 1;
        let wrong = match result {
            Ok(Response::Decrypt(response)) if response.plaintext == sample.plaintext => {
                model.counters.decrypted_elsewhere += u64::from(number != sample.region);
                return true;
            }
            Ok(_) => "wrong plaintext".to_owned(),
            Err(error) => match error.code {
                // Another node may serve the call.
                ErrorCode::DependencyTimeoutException | ErrorCode::KeyUnavailableException => {
                    model.counters.without_lease += 1;
                    return false;
                }
                ErrorCode::DisabledException | ErrorCode::KMSInvalidStateException => return false,
                // The key may have come back without its policy.
                ErrorCode::AccessDeniedException
                    if [before, &*after]
                        .iter()
                        .any(|it| it.key(&sample.key).is_some_and(|key| key.is_closed())) =>
                {
                    return false;
                }
                _ if !had => return false,
                // A Region with old disks has forgotten some changes of the key. It has to receive
                // them from the other Regions again.
                _ if model.restored.contains(&sample.key)
                    && !self.healed.load(Ordering::Relaxed) =>
                {
                    return false;
                }
                _ => format!("{error:?}"),
            },
        };
        let from = self.name(sample.region);
        model.add_violation(format!(
            "A CIPHERTEXT DOES NOT DECRYPT: of {}, made in {from}, on node {} of {name}: {wrong}",
            sample.key,
            running.kms.node().id()
        ));
        false
    }

    /// Decrypts a sample on a random node of a Region. Returns false if that is not possible now.
    pub(super) async fn decrypt(
        self: &Arc<Self>,
        number: usize,
        sample: &MultiRegionSample,
    ) -> bool {
        let Some(index) = self.some_node(number) else { return false };
        let Some(running) = self.clusters[number].running(index) else { return false };
        let timeout = Duration::from_millis(self.with_rng(|rng| rng.pick(&[200, 1000, 4000])));
        let (this, sample, process) = (Arc::clone(self), sample.clone(), running.process);
        let opened = self.world.spawn_in(process, async move {
            let before = running.kms.node().state();
            let request = DecryptRequest {
                ciphertext_blob: sample.blob.clone(),
                ..DecryptRequest::default()
            };
            let call = Call::new(Arc::clone(&this.caller), request.into(), timeout);
            let result = Pipeline::clone(&running.pipeline).oneshot(call).await;
            let used = DecryptCall { sample: &sample, before: &before, result: &result };
            this.check_decrypt(number, &running, &used)
        });
        opened.await.unwrap_or(false)
    }

    /// Encrypts in a Region until it succeeds, and keeps the ciphertext for the final checks.
    #[cfg(test)]
    pub(super) async fn encrypt_once(self: &Arc<Self>, number: usize, key: KeyId) {
        let kept = || self.model.lock().samples.len();
        let (before, end) = (kept(), self.world.now() + FIRST_WITHIN);
        let mut rng =
            SimRng::new(self.with_rng(SimRng::next_u64), crate::rng::RngStream::Client(300));
        while kept() == before {
            if self.world.now() > end {
                let name = self.name(number);
                return self
                    .add_violation(format!("NO NODE ENCRYPTS in {name} within {FIRST_WITHIN:?}"));
            }
            self.encrypt(number, key, &mut rng).await;
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Encrypts in a Region. Some ciphertexts are decrypted in the other Regions at once.
    async fn encrypt(self: &Arc<Self>, number: usize, key: KeyId, rng: &mut SimRng) {
        let plaintext = rng.next_u64().to_le_bytes().to_vec();
        let request = EncryptRequest {
            key_id: key.to_string(),
            plaintext: plaintext.clone(),
            ..EncryptRequest::default()
        };
        let timeout = Duration::from_millis(rng.pick(&[200, 1000]));
        let result = self.call_region(number, request.into(), timeout).await;
        self.model.lock().counters.calls += 1;
        let Some(Ok(response)) = result else { return };
        let Ok(EncryptResponse { ciphertext_blob: blob, .. }) = response.try_into() else { return };
        let sample = MultiRegionSample { key, region: number, blob, plaintext };
        if rng.permille(400) {
            for other in (0..self.clusters.len()).filter(|other| *other != number) {
                let (this, sample) = (Arc::clone(self), sample.clone());
                drop(
                    self.world.spawn_in(HARNESS, async move { this.decrypt(other, &sample).await }),
                );
            }
        }
        let mut model = self.model.lock();
        if model.samples.len() < SAMPLES_MAX {
            model.samples.push(sample);
        } else if rng.permille(200) {
            let at = rng.index(SAMPLES_MAX);
            model.samples[at] = sample;
        }
    }

    /// Enables a key of a Region, or cancels its deletion.
    pub(super) async fn restore_key(&self, number: usize, key: KeyId, state: KeyState) {
        let now = self.leaders_state(number);
        if let Some(closed) = now.and_then(|now| now.key(&key).filter(|it| it.is_closed()).cloned())
        {
            let policy = default_key_policy(closed.account).document.text().to_owned();
            let request =
                PutKeyPolicyRequest { key_id: key.to_string(), policy, ..Default::default() };
            drop(self.call_region(number, request.into(), Duration::from_secs(2)).await);
        }
        let change = match state {
            KeyState::Disabled => MultiRegionChange::SetEnabled(key, true),
            KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => {
                MultiRegionChange::CancelDeletion(key)
            }
            _ => return,
        };
        self.change(number, &change).await;
    }
}

/// A Decrypt call and its result.
struct DecryptCall<'a> {
    sample: &'a MultiRegionSample,
    /// The state of the node when the call started.
    before: &'a State,
    result: &'a Result<Response, KmsError>,
}

/// Changes keys until the run ends.
pub(super) fn change_keys(
    regions: Arc<Regions>,
    mut rng: SimRng,
    plan: &RegionsPlan,
    ended: Arc<AtomicBool>,
) -> impl Future<Output = ()> + Send + use<> {
    let pace_ms = plan.pace_ms;
    async move {
        while !ended.load(Ordering::Relaxed) {
            let (number, change) = regions.choose(&mut rng);
            regions.change(number, &change).await;
            sleep(rng.between_ms(pace_ms.0, pace_ms.1)).await;
        }
    }
}

/// Uses keys in one Region until the run ends.
pub(super) async fn use_keys(
    regions: Arc<Regions>,
    mut rng: SimRng,
    number: usize,
    ended: Arc<AtomicBool>,
) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(10, 60)).await;
        let (keys, samples) = {
            let model = regions.model.lock();
            (model.keys.clone(), model.samples.len())
        };
        if samples == 0 || rng.permille(500) {
            regions.encrypt(number, rng.pick(&keys), &mut rng).await;
        } else {
            let sample = regions.model.lock().samples[rng.index(samples)].clone();
            regions.decrypt(number, &sample).await;
        }
    }
}
