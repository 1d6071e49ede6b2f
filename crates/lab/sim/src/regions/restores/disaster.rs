//! A Region under the backup rule loses all its machines at a random moment, and is restored from its
//! store with the recovery key (`docs/internals/simulation.md`, "Continuous backup").

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, join_all, select};
use keyward_api::{
    CreateKeyRequest, ListKeysRequest, ListObjectsRequest, ReplicateKeyRequest, Response,
    RotateKeyOnDemandRequest,
};
use keyward_hsm::{CanonicalContext, Hsm, ParsedCiphertext, SealedToken, StoredObject};
use keyward_model::KeyId;
use keyward_state::{MemStore, RestorePlan, State, Store, Table, preview_restore};
use parking_lot::Mutex;

use super::TIMEOUT;
use super::backup_job::Job;
use super::backup_store::BackupStore;
use super::objects::Object;
use crate::cluster::{CrashKind, operator};
use crate::faults::FaultSchedule;
use crate::regions::callers::MultiRegionChange;
use crate::regions::{MultiRegionSample, Regions, RegionsPlan};
use crate::rng::{RngStream, SimRng};
use crate::runtime::World;
use crate::simulation::described_key;
use crate::{Options, Outcome, sleep};

/// The Region that is lost, and one that replicates keys to it.
const LOST: usize = 0;
const OTHER: usize = 1;
const NODES: usize = 3;
const CALLERS: u32 = 3;

struct Disaster {
    seed: u64,
    regions: Arc<Regions>,
    store: Arc<Mutex<BackupStore>>,
    /// One ciphertext of each material that callers have received.
    samples: Mutex<BTreeMap<String, MultiRegionSample>>,
    /// The objects whose ids callers have received.
    objects: Mutex<BTreeSet<Object>>,
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    let (plan, world) = (RegionsPlan::calm(seed, [NODES, 1, 1]), World::new(seed, 0));
    let regions =
        Regions::new(seed, &plan, &world, FaultSchedule::without(options.without.clone()));
    let (store, samples, objects) = Default::default();
    let disaster = Disaster { seed, regions: Arc::clone(&regions), store, samples, objects };
    regions.run_within(options.limits(), async move {
        if let Err(why) = disaster.play().await {
            disaster.regions.add_violation(why);
        }
    });
    regions.outcome(seed)
}

impl Disaster {
    fn rng(&self, number: u32) -> SimRng {
        SimRng::new(self.seed, RngStream::Fault(number))
    }

    async fn play(&self) -> Result<(), String> {
        self.regions.set_up().await?;
        let (cluster, mut rng) = (&self.regions.clusters[LOST], self.rng(0));
        cluster.set_recovery_key().await?;
        let jobs = 1..=1 + u32::from(rng.permille(400));
        let jobs = jobs.map(|number| Job::new(cluster, &self.store, self.rng(number)).run());
        let life = async {
            cluster.enable_backup_rule().await?;
            let callers = join_all((0..CALLERS).map(|number| self.call(self.rng(10 + number))));
            select(pin!(self.disturb(&mut rng)), callers).await;
            Ok(())
        };
        if let Either::Left((Err(why), _)) = select(pin!(life), join_all(jobs)).await {
            return Err(why);
        }
        if let Some(failure) = cluster.failures().first() {
            return Err(format!("A NODE FAILED: {failure}"));
        }
        self.check_restore()
    }

    /// Injects faults until the moment of the disaster.
    async fn disturb(&self, rng: &mut SimRng) {
        let cluster = &self.regions.clusters[LOST];
        for _ in 0..2 + rng.below(14) {
            let node = rng.index(NODES);
            self.store.lock().is_down = rng.permille(250);
            match rng.below(5) {
                0 if cluster.running(node).is_some() => cluster.restart_soon(node, CrashKind::Kill),
                1 => {
                    let rotated = cluster.operate(node, |kms| async move {
                        kms.operate("RotateDomainKey", &operator(), TIMEOUT, |call| {
                            kms.cluster.rotate_domain_key(call)
                        })
                        .await
                    });
                    drop(rotated.await);
                }
                _ => {}
            }
            sleep(rng.between_ms(0, 2000)).await;
        }
    }

    /// Changes and uses keys for ever. It lists them, and so also tries those whose creation has not ended.
    async fn call(&self, mut rng: SimRng) {
        let regions = &self.regions;
        loop {
            sleep(rng.between_ms(1, 80)).await;
            let request = ListKeysRequest { limit: Some(1000), marker: None };
            let Some(Response::ListKeys(listed)) = &regions.succeeds(LOST, request).await else {
                continue;
            };
            let keys: Vec<KeyId> = listed.keys.iter().flat_map(|key| key.key_id.parse()).collect();
            let used: BTreeSet<_> = self.samples.lock().values().map(|sample| sample.key).collect();
            let unused: Vec<_> = keys.iter().copied().filter(|key| !used.contains(key)).collect();
            match (rng.below(15), (!keys.is_empty()).then(|| rng.pick(&keys))) {
                (0 | 1, _) | (_, None) => {
                    drop(regions.succeeds(LOST, CreateKeyRequest::default()).await)
                }
                (2, _) => drop(self.replicate_new_key().await),
                (3 | 4, Some(key)) => {
                    let request =
                        RotateKeyOnDemandRequest { key_id: key.to_string(), ..Default::default() };
                    let rotated = regions
                        .succeeds(if key.is_multi_region() { OTHER } else { LOST }, request)
                        .await;
                    regions.model.lock().counters.rotated += u64::from(rotated.is_some());
                    self.encrypt(key).await;
                }
                (5, Some(key)) => drop(
                    regions
                        .change(LOST, &MultiRegionChange::SetEnabled(key, rng.permille(600)))
                        .await,
                ),
                (6..=8, _) if !unused.is_empty() => self.encrypt(rng.pick(&unused)).await,
                (12.., Some(key)) => self.find_objects(key, rng.permille(700)).await,
                (_, Some(key)) => self.encrypt(key).await,
            }
        }
    }

    async fn replicate_new_key(&self) -> Option<Response> {
        let request = CreateKeyRequest { multi_region: Some(true), ..Default::default() };
        let key_id = described_key(&self.regions.succeeds(OTHER, request).await?)?.key_id.clone();
        let replica_region = self.regions.name(LOST).to_string();
        self.regions
            .succeeds(OTHER, ReplicateKeyRequest { key_id, replica_region, ..Default::default() })
            .await
    }

    /// Creates an object where the key has its primary, or lists those that the Region has.
    async fn find_objects(&self, key: KeyId, creates: bool) {
        if creates {
            let at = if key.is_multi_region() { OTHER } else { LOST };
            let created = self.regions.create_object(at, key).await;
            return self.objects.lock().extend(created.filter(|_| at == LOST));
        }
        let request =
            ListObjectsRequest { key_id: key.to_string(), ids_only: true, ..Default::default() };
        if let Some(Response::ListObjects(listed)) = &self.regions.succeeds(LOST, request).await {
            self.objects
                .lock()
                .extend(listed.object_ids.iter().map(|id| Object { key, id: id.clone() }));
        }
    }

    async fn encrypt(&self, key: KeyId) {
        let sample = self.regions.sample(LOST, key).await;
        self.samples.lock().extend(sample);
    }

    /// Checks that every ciphertext decrypts and every object opens, in an HSM that has none of the Region's roots.
    fn check_restore(&self) -> Result<(), String> {
        let (hsm, rows, state) =
            self.restore().map_err(|why| format!("THE BACKUP DOES NOT RESTORE: {why}"))?;
        let unseal = |key: KeyId, id| {
            let id = state.key(&key)?.material(&id)?.id;
            let token = SealedToken::from_bytes(rows.get(Table::Tokens, id.bytes()).ok()??);
            hsm.unseal(key, id, &token).ok()
        };
        for (material, sample) in &*self.samples.lock() {
            let decrypt = || {
                let blob = ParsedCiphertext::parse(&sample.blob).ok()?;
                let key = unseal(sample.key, blob.material_id())?;
                Some(
                    hsm.decrypt(&key, &blob, &CanonicalContext::new([]).ok()?)
                        .ok()?
                        .into_unprotected(),
                )
            };
            if decrypt().as_ref() != Some(&sample.plaintext) {
                return Err(format!(
                    "USED BEFORE IT WAS STORED: material {material} of {}",
                    sample.key
                ));
            }
            self.regions.model.lock().counters.decrypted_elsewhere += 1;
        }
        for object in &*self.objects.lock() {
            let open = || {
                let content = &state.object(object.key, &object.id)?.content;
                let key = unseal(object.key, content.material_id()?)?;
                hsm.open_object(StoredObject { key: &key, id: &object.id, content }).ok()
            };
            if open().map(|it| it.into_unprotected()) != Some(object.content()) {
                return Err(format!("RETURNED BEFORE IT WAS STORED: {object:?}"));
            }
            self.regions.model.lock().counters.objects_opened += 1;
        }
        Ok(())
    }

    fn restore(&self) -> Result<(Arc<Hsm>, MemStore, State), Box<dyn Error>> {
        let store = self.store.lock();
        let (newest, _) = *store.ends().first().ok_or("the store has no snapshot")?;
        let (hsm, rows) = store.open(newest, i64::MAX)?;
        let (state, _) = preview_restore(&State::load(&rows)?, &RestorePlan::default())?;
        Ok((hsm, rows, state))
    }
}
