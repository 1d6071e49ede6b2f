//! Several Regions in one world. Each one is a cluster on its own machines. The network between
//! them is slow, loses messages, and can be cut. Callers use multi-Region keys in all Regions, and
//! operators move and promote the primaries. At the end, all Regions must agree.

mod callers;
mod cross_region_callers;
mod derived_access;
mod faults;
mod final_checks;
mod inter_region_network;
mod plan;
mod reference_model;
pub mod restores;
mod scenes;
#[cfg(test)]
pub mod steps;
mod upgrades;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{Request, Response};
use keyward_model::{KeyId, KmsError, Region};
use keyward_service::{Call, Caller, Pipeline};
use keyward_state::{LinkTrust, State};
use parking_lot::Mutex;
use tower::ServiceExt;

use crate::cluster::{Cluster, client, operator};
use crate::faults::{Fault, FaultKind, FaultSchedule};
use crate::invariants::RegionInvariants;
use crate::rng::{RngStream, SimRng};
use crate::runtime::{HARNESS, JoinHandle, Limits, Stopped, World};
use crate::{Options, Outcome, Scene};

pub use derived_access::SourceKind;
pub use inter_region_network::InterRegionNetwork;
pub use plan::RegionsPlan;
pub use reference_model::{MultiRegionModel, MultiRegionSample};
pub use scenes::RegionsScene;

/// The Regions of a staged operation: that of the primary, the other one, and a third one.
const HERE: usize = 0;
const THERE: usize = 1;
const THIRD: usize = 2;
/// Callers that change keys.
const CHANGING_CALLERS: u32 = 2;
/// How long a call of an operator may take while Regions are linked.
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a caller's last change may take.
const CALLERS_END_WITHIN: Duration = Duration::from_secs(40);
/// The pause between two checks of the invariants.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The Regions of a run, with their callers, faults and invariants.
pub struct Regions {
    /// The world that the nodes run in.
    pub world: Arc<World>,
    /// The nodes of each Region.
    pub clusters: Vec<Arc<Cluster>>,
    /// The network between the Regions.
    pub inter_region: Arc<InterRegionNetwork>,
    /// What the callers know.
    pub model: Mutex<MultiRegionModel>,
    /// Invariants that are checked during the run.
    rules: Mutex<RegionInvariants>,
    /// Set when no fault may be injected any more.
    healed: AtomicBool,
    schedule: FaultSchedule,
    caller: Arc<Caller>,
    /// What every link names. `None` if the links are wide.
    trust: Option<LinkTrust>,
    rng: Mutex<SimRng>,
}

/// Runs one seed with several Regions.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    let (scene, mut plan) = match options.scene {
        Some(Scene::Regions(scene)) => (Some(scene), scene.plan(seed)),
        _ => (None, RegionsPlan::new(seed, options.faults)),
    };
    plan.regions.iter_mut().for_each(|(_, plan)| plan.upgrade = options.upgrade);
    if options.upgrade {
        // Derived access and narrow links both need the newest Region version.
        (plan.derived_access, plan.narrow_links) = (false, None);
    }
    let world = World::new(seed, plan.stall_permille);
    let regions =
        Regions::new(seed, &plan, &world, FaultSchedule::without(options.without.clone()));
    regions.run_within(options.limits(), regions.run_scenario(seed, &plan, scene));
    regions.outcome(seed)
}

impl Regions {
    fn outcome(&self, seed: u64) -> Outcome {
        let mut model = self.model.lock();
        let (trace_hash, steps) = self.world.trace();
        let messages: u64 = self.clusters.iter().map(|cluster| cluster.network.delivered()).sum();
        model.counters.steps = steps;
        model.counters.messages = messages + self.inter_region.network.delivered();
        model.counters.simulated_ms =
            u64::try_from(self.world.now().as_millis()).unwrap_or(u64::MAX);
        let (mut counters, mut violations) =
            (model.counters, std::mem::take(&mut model.violations));
        for cluster in &self.clusters {
            cluster.report_upgrade(&mut counters, &mut violations);
        }
        Outcome { seed, trace_hash, counters, violations, faults: self.schedule.take() }
    }

    fn new(
        seed: u64,
        plan: &RegionsPlan,
        world: &Arc<World>,
        schedule: FaultSchedule,
    ) -> Arc<Self> {
        let names: Vec<Region> =
            plan::REGIONS.iter().filter_map(|name| name.parse().ok()).collect();
        let between = SimRng::new(seed, RngStream::Region(u32::MAX)).next_u64();
        let inter_region = InterRegionNetwork::new(world, between, names.clone());
        let clusters = names.into_iter().zip(&plan.regions).map(|(name, (seed, plan))| {
            Cluster::of_region(*seed, plan, world, name, Some(Arc::clone(&inter_region)))
        });
        Arc::new(Self {
            world: Arc::clone(world),
            clusters: clusters.collect(),
            inter_region,
            model: Mutex::default(),
            rules: Mutex::default(),
            healed: AtomicBool::new(false),
            schedule,
            caller: client(),
            trust: plan.narrow_links.map(|keys| LinkTrust {
                accounts: [client().principal.account()].into(),
                keys,
                narrowed: None,
            }),
            rng: Mutex::new(SimRng::new(seed, RngStream::Client(0))),
        })
    }

    /// Runs `main`, and shuts down all Regions. Records panics as violations. If the run exceeds a
    /// limit, records that too and returns `None`.
    fn run_within<F: Future>(&self, limits: Limits, main: F) -> Option<F::Output> {
        let shut_down = || self.clusters.iter().for_each(|cluster| cluster.shut_down());
        let ended = self.world.run(limits, main, shut_down);
        let mut model = self.model.lock();
        for panic in self.world.take_panics() {
            model.add_violation(format!("A PANIC: {panic}"));
        }
        // `add_violation` would drop this one after many others.
        model.violations.extend(ended.as_ref().err().map(Stopped::to_string));
        ended.ok()
    }

    async fn run_scenario(
        self: &Arc<Self>,
        seed: u64,
        plan: &RegionsPlan,
        scene: Option<RegionsScene>,
    ) {
        if let Err(why) = self.set_up().await {
            return self.add_violation(format!("THE REGIONS COULD NOT BE SET UP: {why}"));
        }
        if plan.cross_region_callers
            && let Err(why) = self.create_cross_region_callers().await
        {
            return self
                .add_violation(format!("CREATING PRINCIPALS FAILED without any fault: {why}"));
        }
        let sources = if plan.derived_access { self.create_sources().await } else { Ok(vec![]) };
        let sources = match sources {
            Ok(sources) => sources,
            Err(why) => {
                return self
                    .add_violation(format!("DERIVED ACCESS FAILS without any fault: {why}"));
            }
        };
        self.make_first_keys().await;
        drop(self.world.spawn_in(HARNESS, watch(Arc::clone(self))));
        if !self.schedule.excludes(FaultKind::Network) {
            self.inter_region.network.set_conditions(plan.conditions);
        }
        let ended = Arc::new(AtomicBool::new(false));
        let rng = SimRng::new(seed, RngStream::AccessCallers);
        let mut callers = self.start_revocations(&sources, rng, plan.faults, &ended);
        // A scene makes its own changes.
        let changing_callers = if scene.is_some() { 0 } else { CHANGING_CALLERS };
        for number in 1..=changing_callers {
            let rng = SimRng::new(seed, RngStream::Client(number));
            let changes = callers::change_keys(Arc::clone(self), rng, plan, Arc::clone(&ended));
            callers.push(self.world.spawn_in(HARNESS, changes));
        }
        for (number, region) in (CHANGING_CALLERS + 1..).zip(0..self.clusters.len()) {
            let rng = SimRng::new(seed, RngStream::Client(number));
            let uses = callers::use_keys(Arc::clone(self), rng, region, Arc::clone(&ended));
            callers.push(self.world.spawn_in(HARNESS, uses));
        }
        match scene {
            Some(scene) => {
                scene.play(self, seed).await;
                // The final checks would wait for minutes, and add nothing.
                if !self.model.lock().violations.is_empty() {
                    return;
                }
            }
            None => callers.extend(self.inject_faults(seed, plan, &ended).await),
        }
        ended.store(true, Ordering::Relaxed);
        let end = self.world.now() + CALLERS_END_WITHIN;
        for caller in callers {
            let left = end.saturating_sub(self.world.now());
            if crate::timeout(left, caller).await.is_none() {
                self.add_violation("A CALL DID NOT END long after its deadline".to_owned());
            }
        }
        if plan.cross_region_callers {
            self.all_callers_are_admitted().await;
        }
        if scene.is_none() {
            final_checks::promote_orphaned_replicas(self).await;
        }
        final_checks::must_agree(self).await;
        self.rules.lock().check_final(self);
        final_checks::all_decrypt(self).await;
        final_checks::must_agree(self).await;
        final_checks::must_come_to_rest(self).await;
        self.count_upgraded_links();
        let failures = self.clusters.iter().flat_map(|cluster| cluster.failures());
        failures.for_each(|failure| self.add_violation(format!("A NODE FAILED: {failure}")));
    }

    /// Injects all faults that the plan contains, then heals the Regions. Returns the tasks of the
    /// operators and callers that it has started.
    async fn inject_faults(
        self: &Arc<Self>,
        seed: u64,
        plan: &RegionsPlan,
        ended: &Arc<AtomicBool>,
    ) -> Vec<JoinHandle<()>> {
        let mut callers = self.start_upgrades(seed, plan);
        if plan.cross_region_callers {
            let access = SimRng::new(seed, RngStream::Client(100));
            let changes =
                cross_region_callers::change_access(Arc::clone(self), access, Arc::clone(ended));
            callers.push(self.world.spawn_in(HARNESS, changes));
            let calls = SimRng::new(seed, RngStream::Client(101));
            let calls =
                cross_region_callers::call_everywhere(Arc::clone(self), calls, Arc::clone(ended));
            callers.push(self.world.spawn_in(HARNESS, calls));
        }
        let dates = faults::reach_dates(
            Arc::clone(self),
            SimRng::new(seed, RngStream::DeletionDates),
            plan,
        );
        callers.push(self.world.spawn_in(HARNESS, dates));
        if !self.schedule.excludes(FaultKind::Transfers) {
            let rng = SimRng::new(seed, RngStream::LeadershipTransfers);
            let replaced = faults::replace_primaries(Arc::clone(self), rng, plan);
            callers.push(self.world.spawn_in(HARNESS, replaced));
        }
        if plan.old_disks && !self.schedule.excludes(FaultKind::StaleDisks) {
            let rng = SimRng::new(seed, RngStream::StaleDisks);
            let old = faults::restore_old_disks(Arc::clone(self), rng, plan);
            callers.push(self.world.spawn_in(HARNESS, old));
        }
        faults::inject_numbered_faults(Arc::clone(self), seed, plan).await;
        faults::heal(self);
        callers
    }

    // --- Setup.

    /// Creates every Region, and links each one to all others, as operators do.
    async fn set_up(&self) -> Result<(), String> {
        for cluster in &self.clusters {
            cluster.set_up().await?;
        }
        for (number, cluster) in self.clusters.iter().enumerate() {
            let bundle = cluster.operate(0, |kms| async move {
                kms.operate("GetPeerBundle", &operator(), SETUP_TIMEOUT, |call| {
                    kms.links.peer_bundle(call)
                })
                .await
            });
            let bundle = bundle.await?;
            self.inter_region.set_id(&bundle.region, bundle.region_id);
            for (_, other) in self.clusters.iter().enumerate().filter(|(at, _)| *at != number) {
                let (bundle, trust) = (bundle.clone(), self.trust.clone());
                let added = other.operate(0, |kms| async move {
                    let (who, authority) = (operator(), bundle.ca_certificate);
                    let (attestation, endpoints) = (bundle.attestation, bundle.endpoints);
                    kms.operate("AddRegion", &who, SETUP_TIMEOUT, |call| {
                        kms.links.add_region(call, authority, &attestation, endpoints, trust)
                    })
                    .await
                });
                added.await?;
            }
        }
        Ok(())
    }

    // --- State.

    /// Returns the name of a Region, by index.
    #[must_use]
    pub fn name(&self, number: usize) -> &Region {
        self.clusters[number].region()
    }

    /// Returns the state of a Region's leader.
    #[must_use]
    pub fn leaders_state(&self, number: usize) -> Option<Arc<State>> {
        let cluster = &self.clusters[number];
        cluster.running(cluster.leader()?).map(|running| running.kms.node().state())
    }

    /// Returns the index of the Region that is the primary of a key. If several Regions claim it,
    /// the highest epoch counts.
    fn primary_of(&self, key: &KeyId) -> Option<usize> {
        let epoch = |number: usize| {
            let state = self.leaders_state(number)?;
            let here = state.multi_region(key)?.replication.clone()?;
            (here.version.epoch.region == *self.name(number)).then_some(here.version.epoch)
        };
        (0..self.clusters.len()).filter(|n| epoch(*n).is_some()).max_by_key(|n| epoch(*n))
    }

    /// Returns the keys that exist in any Region now, and all keys that callers created.
    fn keys_of_all(&self) -> BTreeSet<KeyId> {
        let states = (0..self.clusters.len()).filter_map(|number| self.leaders_state(number));
        let keys = states
            .flat_map(|state| state.multi_region_keys().map(|row| row.key).collect::<Vec<_>>());
        keys.chain(self.model.lock().keys.clone()).collect()
    }

    /// Records a violated invariant.
    pub fn add_violation(&self, what: String) {
        self.model.lock().add_violation(what);
    }

    /// Checks every node of every Region now.
    pub fn check(&self) {
        self.rules.lock().check(self);
    }

    fn record_fault(&self, kind: FaultKind, what: String) {
        self.schedule.record(Fault { at: self.world.now(), kind, what });
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut SimRng) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    // --- Calls.

    /// Returns a random machine of a Region whose node runs.
    fn some_node(&self, number: usize) -> Option<usize> {
        let cluster = &self.clusters[number];
        let up: Vec<usize> =
            cluster.machines().filter(|index| cluster.running(*index).is_some()).collect();
        if up.is_empty() { None } else { Some(self.with_rng(|rng| rng.pick(&up))) }
    }

    /// Makes a call on a random node of a Region. Returns `None` if no node runs, or the node dies
    /// meanwhile.
    async fn call_region(
        &self,
        number: usize,
        request: Request,
        timeout: Duration,
    ) -> Option<Result<Response, KmsError>> {
        self.call_region_as(&self.caller, number, request, timeout).await
    }

    /// Like [`Self::call_region`], as the given caller.
    async fn call_region_as(
        &self,
        caller: &Arc<Caller>,
        number: usize,
        request: Request,
        timeout: Duration,
    ) -> Option<Result<Response, KmsError>> {
        let running = self.clusters[number].running(self.some_node(number)?)?;
        let call = Call::new(Arc::clone(caller), request, timeout);
        let pipeline = Pipeline::clone(&running.pipeline);
        let result =
            self.world.spawn_in(running.process, async move { pipeline.oneshot(call).await });
        let result = result.await.ok();
        self.world.add_to_trace(match &result {
            None => 1,
            Some(Ok(_)) => 2,
            Some(Err(error)) => (error.code.name().len() as u64) << 8,
        });
        result
    }
}

/// Checks the invariants at regular intervals.
async fn watch(regions: Arc<Regions>) {
    loop {
        regions.check();
        crate::sleep(POLL_INTERVAL).await;
    }
}
