//! An operator who returns a Region under the backup rule to older state in every way, while its jobs run
//! and its clock moves back and forth (`docs/internals/simulation.md`, "Histories in a store").

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use keyward_api::{CreateKeyRequest, RotateKeyOnDemandRequest};
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyId, KeyState, NodeId};
use keyward_state::{MemStore, RestoreSource, State};
use parking_lot::Mutex;

use super::backup_job::Job;
use super::backup_store::BackupStore;
use super::callers::visitor;
use super::objects::SeenObjects;
use super::returns::{SERVES_WITHIN, WRITTEN_WITHIN, recover, restore_into, source_of};
use crate::cluster::{Cluster, CrashKind, DiskCopy};
use crate::faults::{FaultKind, FaultSchedule};
use crate::regions::{MultiRegionSample, Regions, RegionsPlan};
use crate::rng::{RngStream, SimRng};
use crate::runtime::World;
use crate::simulation::described_key;
use crate::{Options, Outcome, sleep};

const STEPS: u32 = 40;
/// How far the clock is ahead, in minutes.
const CLOCK_OFFSETS: [i64; 4] = [0, 10, 180, 2880];
/// How soon jobs must have stored everything, once their store works.
const STORED_WITHIN: Duration = Duration::from_secs(60);

struct Operator {
    regions: Arc<Regions>,
    cluster: Arc<Cluster>,
    store: Arc<Mutex<BackupStore>>,
    rng: SimRng,
    images: Vec<DiskCopy>,
    /// What the clock showed at the end of each step.
    times: Vec<i64>,
    /// One ciphertext of each material that a caller has received.
    samples: BTreeMap<String, MultiRegionSample>,
    visitors: usize,
    /// The visitors whose disabling is in the store. Nobody enables one.
    revoked: BTreeSet<usize>,
    /// The objects that callers have received, and those whose revocation is in the store.
    objects: SeenObjects,
    /// The runs of the jobs before the Region's last return.
    runs_before: u64,
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    let (plan, world) = (RegionsPlan::calm(seed, [1; 3]), World::new(seed, 0));
    let regions =
        Regions::new(seed, &plan, &world, FaultSchedule::without(options.without.clone()));
    let mut operator = Operator {
        regions: Arc::clone(&regions),
        cluster: Arc::clone(&regions.clusters[0]),
        store: Arc::default(),
        rng: SimRng::new(seed, RngStream::Scene),
        images: Vec::new(),
        times: Vec::new(),
        samples: BTreeMap::new(),
        visitors: 0,
        revoked: BTreeSet::new(),
        objects: SeenObjects::default(),
        runs_before: 0,
    };
    regions.run_within(options.limits(), async move {
        if let Err(why) = operator.work_beside_jobs(seed).await {
            operator.regions.add_violation(why);
        }
    });
    regions.outcome(seed)
}

impl Operator {
    async fn work_beside_jobs(&mut self, seed: u64) -> Result<(), String> {
        self.cluster.set_up().await?;
        self.cluster.set_recovery_key().await?;
        let jobs = (0..=u32::from(self.rng.permille(400))).map(|number| {
            Job::new(&self.cluster, &self.store, SimRng::new(seed, RngStream::Client(number))).run()
        });
        let jobs = join_all(jobs.collect::<Vec<_>>());
        match select(pin!(self.work(seed)), jobs).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(()),
        }
    }

    async fn work(&mut self, seed: u64) -> Result<(), String> {
        self.cluster.enable_backup_rule().await?;
        for number in 0..STEPS {
            self.rng = SimRng::new(seed, RngStream::Fault(number));
            let kind = FaultKind::Numbered(number);
            if !self.regions.schedule.excludes(kind) {
                let mut what = self.step(number).await?;
                if !self.samples.is_empty() && self.rng.permille(250) {
                    what = format!("{what}; {}", self.change_object().await?);
                }
                self.regions.record_fault(kind, what);
                self.times.push(self.cluster.wall_clocks.now_ms(0));
            }
        }
        self.restore(None, STEPS).await?;
        let failures = self.cluster.failures();
        failures.first().map_or(Ok(()), |failure| Err(format!("A NODE FAILED: {failure}")))
    }

    /// Takes a random step, and describes it.
    async fn step(&mut self, number: u32) -> Result<String, String> {
        Ok(match self.rng.below(100) {
            0..=13 => self.use_new_material().await,
            14..=27 => {
                self.visitors += 1;
                let created = self.regions.create_user(0, visitor(self.visitors)).await;
                self.until_stored().await?;
                format!("visitor {} is created: {created:?}", self.visitors)
            }
            28..=43 => self.revoke().await?,
            44..=51 => {
                sleep(WRITTEN_WITHIN).await;
                self.images.push(self.cluster.copy_of(0));
                "an image is taken".to_owned()
            }
            52..=59 => {
                let minutes = self.rng.pick(&CLOCK_OFFSETS);
                self.cluster.wall_clocks.set_offset(0, minutes * 60_000);
                format!("the clock is {minutes} minutes ahead")
            }
            60..=67 if !self.images.is_empty() => self.start_image(number).await?,
            68..=71 => {
                self.store.lock().is_down = true;
                let used = self.use_new_material().await;
                self.store.lock().is_down = false;
                format!("the store throttles while {used}")
            }
            72..=75 => {
                self.until_stored().await?;
                let bare = BackupStore { is_bare: true, ..BackupStore::default() };
                let volume = std::mem::replace(&mut *self.store.lock(), bare);
                let known = BTreeSet::from_iter(self.samples.values().map(|it| it.key));
                let used = [self.use_new_material().await, self.use_new_material().await];
                *self.store.lock() = volume;
                if let Some(new) = self.samples.values().find(|it| !known.contains(&it.key)) {
                    return Err(format!(
                        "A KEY IS USED that only an emptied store has: {}",
                        new.key
                    ));
                }
                format!("the store is empty while {used:?}")
            }
            76..=78 => {
                let mut store = self.store.lock();
                store.archived = store.snapshots.len().saturating_sub(1);
                "old snapshots are archived".to_owned()
            }
            79..=93 if !self.times.is_empty() => {
                let at = self.rng.pick(&self.times);
                self.restore(Some(at), number).await?
            }
            _ => self.restore(None, number).await?,
        })
    }

    fn state(&self) -> Result<Arc<State>, String> {
        let running = self.cluster.running(0).map(|it| it.kms.node().state());
        running.ok_or_else(|| format!("A NODE FAILED: {}", self.cluster.describe()))
    }

    /// Creates or rotates a key, and encrypts with it.
    async fn use_new_material(&mut self) -> String {
        let known: Vec<KeyId> = self.samples.values().map(|sample| sample.key).collect();
        let key = if known.is_empty() || self.rng.permille(600) {
            let created = self.regions.succeeds(0, CreateKeyRequest::default()).await;
            created.as_ref().and_then(described_key).and_then(|it| it.key_id.parse().ok())
        } else {
            let key = self.rng.pick(&known);
            self.regions.restore_key(0, key, KeyState::Disabled).await;
            let request =
                RotateKeyOnDemandRequest { key_id: key.to_string(), ..Default::default() };
            self.regions.succeeds(0, request).await.map(|_| key)
        };
        if let Some(key) = key {
            self.samples.extend(self.regions.sample(0, key).await);
            self.regions.model.lock().counters.rotated += 1;
        }
        format!("new material is used: {key:?}")
    }

    /// Creates an object, or revokes one.
    async fn change_object(&mut self) -> Result<String, String> {
        let known = self.objects.created.difference(&self.objects.revoked).next().cloned();
        let known = known.filter(|_| self.rng.permille(400));
        let keys: Vec<KeyId> = self.samples.values().map(|sample| sample.key).collect();
        let key = known.as_ref().map_or_else(|| self.rng.pick(&keys), |it| it.key);
        let Some(object) = known else {
            let created = self.regions.create_object(0, key).await;
            self.objects.created.extend(created.clone());
            return Ok(format!("{created:?} is created"));
        };
        if self.regions.revoke_object(0, &object).await {
            self.until_stored().await?;
            self.objects.revoked.insert(object.clone());
        }
        Ok(format!("a client revokes {object:?}"))
    }

    async fn revoke(&mut self) -> Result<String, String> {
        let number = self.rng.index(self.visitors + 1);
        let is_done = self.regions.set_visitor_disabled(0, number, true).await;
        if is_done {
            self.until_stored().await?;
            self.revoked.insert(number);
            self.regions.model.lock().counters.principals_disabled += 1;
        }
        Ok(format!("visitor {number} is disabled: {is_done}"))
    }

    /// Waits until a job has run since the last return, and the store ends where the Region does.
    async fn until_stored(&self) -> Result<(), String> {
        let end = self.regions.world.now() + STORED_WITHIN;
        loop {
            sleep(Duration::from_millis(100)).await;
            let (place, store) = (self.state()?.place(), self.store.lock());
            let has_end = store.ends().iter().any(|(_, stored)| Some(stored.end) == place);
            if has_end && store.runs > self.runs_before {
                return Ok(());
            }
            if self.regions.world.now() > end {
                let ends = store.ends().into_iter().filter_map(|(_, stored)| stored.end.label());
                return Err(format!(
                    "CHANGES ARE NOT STORED: the Region is at {:?}, and the store ends at {:?} after {} new \
                     runs. A job has last failed with: {}",
                    place.and_then(|it| it.label()),
                    Vec::from_iter(ends),
                    store.runs.saturating_sub(self.runs_before),
                    store.last_failure
                ));
            }
        }
    }

    /// Stops the node, and lets the jobs store what they have received. Returns the id of a new history,
    /// and that of a new node.
    async fn stop(&mut self, step: u32) -> ([u8; 16], NodeId) {
        self.cluster.kill(0, CrashKind::Kill);
        sleep(WRITTEN_WITHIN).await;
        self.regions.model.lock().counters.old_copies += 1;
        let mut history = [0; 16];
        self.rng.fill(&mut history);
        (history, 1000 + NodeId::from(step))
    }

    async fn start(&mut self, node: NodeId, log: MemStore, state: MemStore) -> Result<(), String> {
        self.runs_before = self.store.lock().runs;
        self.cluster.install(0, node, log, state);
        self.cluster.boot(0);
        let end = self.regions.world.now() + SERVES_WITHIN;
        while self.cluster.running(0).is_none_or(|it| it.kms.node().admit_now().is_err()) {
            if self.regions.world.now() > end {
                return Err(format!("A REGION DOES NOT START: {}", self.cluster.describe()));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Starts from an image, as a survivor that has lagged or without telling the node.
    async fn start_image(&mut self, step: u32) -> Result<String, String> {
        let (image, is_recovery) = (self.rng.index(self.images.len()), self.rng.permille(600));
        self.until_stored().await?;
        let (before, ids) = (self.state()?.place(), self.stop(step).await);
        let (node, log, state) = self.images[image].clone().into_stores();
        if is_recovery {
            recover((node, &log, &state), ids).map_err(|why| format!("A RETURN FAILS: {why}"))?;
        }
        self.start(node, log, state).await?;
        // The image lacks nothing, so the jobs just go on.
        if !is_recovery && self.state()?.place() == before {
            self.runs_before = 0;
        }
        if let Some(lacked) = self.first_loss().await {
            self.until_stored().await?;
            if self.state()?.unmerged_snapshots().is_empty() {
                return Err(format!("A LOSS IS NOT REPORTED: {lacked}"));
            }
        }
        Ok(format!("the Region starts from image {image}, with a recovery: {is_recovery}"))
    }

    /// Describes a key material, an object or a revocation that the Region lacks.
    async fn first_loss(&self) -> Option<String> {
        let state = self.state().ok()?;
        for (material, sample) in &self.samples {
            let mut materials = state.key(&sample.key).into_iter().flat_map(|key| &key.materials);
            if materials.all(|it| it.id.to_string() != *material) {
                return Some(format!("A KEY IS LOST: material {material} of {}", sample.key));
            }
        }
        for number in &self.revoked {
            if self.regions.visit(0, *number).await == Some(Ok(())) {
                return Some(format!("A DISABLED CALLER IS ADMITTED: visitor {number}"));
            }
        }
        self.objects.created.iter().find_map(|object| match state.object(object.key, &object.id) {
            None => Some(format!("AN OBJECT IS LOST: {object:?}")),
            Some(it) if it.compromised.is_none() && self.objects.revoked.contains(object) => {
                Some(format!("A REVOCATION IS UNDONE: {object:?}"))
            }
            Some(_) => None,
        })
    }

    /// Restores the newest state, or that of a time, and checks all that callers may rely on.
    async fn restore(&mut self, at_ms: Option<i64>, step: u32) -> Result<String, String> {
        self.until_stored().await?;
        let (before, ids) = (self.state()?, self.stop(step).await);
        let read = self.read_store(at_ms);
        let (rows, sources, needed_archive) =
            read.map_err(|why| format!("THE BACKUP DOES NOT RESTORE: {why}"))?;
        if needed_archive && at_ms.is_none() && before.unmerged_snapshots().is_empty() {
            return Err("A RESTORE NEEDS AN OLD OBJECT, although nothing is unmerged".to_owned());
        }
        if at_ms.is_none()
            && State::load(&rows).is_ok_and(|it| it.history_id() != before.history_id())
        {
            return Err("ANOTHER HISTORY IS THE BASE than the one that was stored last".to_owned());
        }
        let log = restore_into(&self.cluster, &rows, &sources, ids)
            .map_err(|why| format!("A RETURN FAILS: {why}"))?;
        self.start(ids.1, log, rows).await?;
        if let Some(lost) = self.first_loss().await {
            return Err(format!("{lost}, after a restore to {at_ms:?}"));
        }
        self.until_stored().await?;
        if let Some(end) = self.state()?.unmerged_snapshots().first() {
            return Err(format!("AN END STAYS UNMERGED after a restore: {end}"));
        }
        for sample in self.samples.values().filter(|_| step == STEPS) {
            self.regions.restore_key(0, sample.key, KeyState::Disabled).await;
            if !self.regions.opens(&self.regions.caller, 0, sample).await {
                return Err(format!("A CIPHERTEXT DOES NOT DECRYPT at the end: of {}", sample.key));
            }
            self.regions.model.lock().counters.decrypted_elsewhere += 1;
        }
        for object in self.objects.created.iter().filter(|_| step == STEPS) {
            if !self.regions.opens_object(0, object).await {
                return Err(format!("AN OBJECT IS LOST: {object:?} does not open at the end"));
            }
            self.regions.model.lock().counters.objects_opened += 1;
        }
        Ok(format!("the store is restored to {at_ms:?}, and {} ends are merged", sources.len()))
    }

    /// Returns the rows of the base, the ends that it does not include, and whether one of those had to be
    /// taken from the archive.
    fn read_store(
        &self,
        at_ms: Option<i64>,
    ) -> Result<(MemStore, Vec<RestoreSource>, bool), Box<dyn Error>> {
        let store = self.store.lock();
        let (ends, catalog) = (store.ends(), store.catalog());
        let then = at_ms.and_then(|ms| Some((catalog.at(ms)?.object, ms)));
        let (snapshot, until_ms) = then.unwrap_or((ends.first().ok_or("it is empty")?.0, i64::MAX));
        let (_, rows) = store.open(snapshot, until_ms)?;
        let (base, mut sources, mut needed_archive) = (State::load(&rows)?, Vec::new(), false);
        let bug = if then.is_some() { Bug::MergesInherited } else { Bug::OnlyNewestEnd };
        let count = if on(bug) { 1 } else { ends.len() };
        for (snapshot, _) in ends[..count].iter().filter(|(_, stored)| !base.includes(&stored.end))
        {
            needed_archive |= *snapshot < store.archived;
            let mut source = source_of(&store.open(*snapshot, i64::MAX)?.1)?;
            if then.is_some() {
                source.go_back_to(&base, &[])?;
            }
            sources.push(source);
        }
        Ok((rows, sources, needed_archive))
    }
}
