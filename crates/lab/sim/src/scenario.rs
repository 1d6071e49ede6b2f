//! A run. The Region is created, used and changed while faults are injected. Then everything heals,
//! and the final checks run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::access_callers;
use crate::cluster::Cluster;
use crate::counters::Counters;
use crate::faults::{
    ExcludedFaults, Fault, FaultKind, FaultSchedule, break_audit_disks, break_clocks, break_disks,
    break_links, break_roots, change_members, disrupt_transfers, end_streams, heal,
    inject_numbered_faults, prepare_stops, reach_dates, replace_disks, stop_nodes,
};
use crate::final_checks;
use crate::invalid_requests::{send_invalid_quotas, send_invalid_requests};
use crate::invariants;
use crate::network::NetworkConditions;
use crate::plan::{Deletions, Plan};
use crate::quota_callers::QuotaCallers;
use crate::reference_model::{Change, ObservedKeyState};
use crate::regions;
use crate::retrying_callers::retry_changes;
use crate::rng::{RngStream, SimRng};
use crate::runtime::{HARNESS, JoinHandle, Limits, World};
use crate::scenes::Scene;
use crate::simulation::Simulation;
use crate::sleep;
use crate::upgrade::{self, Course, Run};
use crate::web_identity_callers;

/// Clients that change keys and aliases.
const CLIENTS: u32 = 2;
/// Aliases that the clients compete for.
const ALIASES: usize = 3;
/// Keys that are created before the first fault.
const KEYS_FIRST: usize = 4;
/// How long a client's last change may take.
const CLIENTS_END_WITHIN: Duration = Duration::from_secs(40);
/// The plans from which the operator of an upgrade draws one.
const COURSES: &[Course] = &[
    Course::Finalizes,
    Course::Finalizes,
    Course::Finalizes,
    Course::GoesBack,
    Course::StaysMixed,
];

/// Options of a run, in addition to its seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// How long faults are injected. The default is 20 to 40 s, by the seed.
    pub faults: Option<Duration>,
    /// Faults to leave out.
    pub without: ExcludedFaults,
    /// Simulates several Regions, and faults between them.
    pub regions: bool,
    /// Adds callers whose access is given and revoked.
    pub access: bool,
    /// Adds a caller who retries changes.
    pub retries: bool,
    /// Adds workloads with web identities, whose providers are deleted and created again.
    pub web_identity: bool,
    /// Starts each Region on old binaries, and upgrades it.
    pub upgrade: bool,
    /// Simulates only peers that found a Region by themselves.
    pub founding: bool,
    /// Whether only nodes that unlock each other are simulated.
    pub splits: bool,
    /// Simulates an operator who returns three Regions to older state.
    pub restores: bool,
    /// Simulates a continuous backup, and a restore from it.
    pub backups: bool,
    /// Whether an operator restores from a store again and again.
    pub histories: bool,
    /// Plays one scene, without other faults.
    pub scene: Option<Scene>,
    /// The limits of the run. The default fits `faults`, in a process with few other runs.
    pub limits: Option<Limits>,
}

impl Options {
    /// Returns the limits of the run.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits.unwrap_or_else(|| Limits::new(self.faults, 1))
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The hash of every scheduling decision, delivery and outcome.
    pub trace_hash: u64,
    /// How often everything happened.
    pub counters: Counters,
    /// Violated invariants. Empty if the run passed.
    pub violations: Vec<String>,
    /// The injected faults, in order.
    pub faults: Vec<Fault>,
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    if options.splits {
        return crate::splits::run(seed);
    }
    if options.founding {
        return crate::founding::run(seed);
    }
    if options.histories {
        return regions::restores::histories::run(seed, options);
    }
    if options.backups {
        return regions::restores::disaster::run(seed, options);
    }
    if options.restores {
        return regions::restores::run(seed, options);
    }
    if options.regions || matches!(options.scene, Some(Scene::Regions(_))) {
        return regions::run(seed, options);
    }
    let plan = match options.scene {
        Some(scene) => scene.plan(seed),
        // A jump of days would end the window for retries, and all sessions.
        None if options.retries || options.web_identity => {
            Plan { deletions: Deletions::None, ..Plan::new(seed, options.faults) }
        }
        None => Plan { upgrade: options.upgrade, ..Plan::new(seed, options.faults) },
    };
    let world = World::new(seed, plan.stall_permille);
    let cluster = Cluster::new(seed, &plan, &world);
    let schedule = FaultSchedule::without(options.without.clone());
    let rng = SimRng::new(seed, RngStream::Client(0));
    let sim = Simulation::new(cluster, schedule, rng, ALIASES, plan.streams);
    let scenario = run_scenario(&sim, seed, &plan, options);
    let ended = world.run(options.limits(), scenario, || sim.cluster.shut_down());
    let mut model = sim.model.lock();
    for panic in world.take_panics() {
        model.add_violation(format!("A PANIC: {panic}"));
    }
    // `add_violation` would drop this one after many others.
    model.violations.extend(ended.err().map(|stopped| stopped.to_string()));
    let (trace_hash, steps) = world.trace();
    model.counters.steps = steps;
    model.counters.snapshots = sim.cluster.installed_snapshots();
    model.counters.messages = sim.cluster.network.delivered();
    model.counters.simulated_ms = u64::try_from(world.now().as_millis()).unwrap_or(u64::MAX);
    let (mut counters, mut violations) = (model.counters, model.violations.clone());
    sim.cluster.report_upgrade(&mut counters, &mut violations);
    Outcome { seed, trace_hash, counters, violations, faults: sim.schedule.take() }
}

async fn run_scenario(sim: &Arc<Simulation>, seed: u64, plan: &Plan, options: &Options) {
    let (world, scene) = (&sim.cluster.world, options.scene);
    if let Err(why) = sim.cluster.set_up().await {
        sim.model.lock().add_violation(format!("THE REGION COULD NOT BE SET UP: {why}"));
        return;
    }
    for _ in 0..KEYS_FIRST {
        if !sim.change(Change::Create).await {
            sim.model.lock().add_violation("CREATING A KEY FAILED without any fault".to_owned());
            return;
        }
    }
    let quota_callers = match &plan.quota_settings {
        Some(quota_settings) => match QuotaCallers::set_up(sim, quota_settings).await {
            Ok(quota_callers) => Some((quota_callers, SimRng::new(seed, RngStream::QuotaCallers))),
            Err(why) => {
                sim.model
                    .lock()
                    .add_violation(format!("QUOTA SETUP FAILED without any fault: {why}"));
                return;
            }
        },
        None => None,
    };
    let ended = Arc::new(AtomicBool::new(false));
    let mut clients: Vec<JoinHandle<()>> = Vec::new();
    if options.access {
        let rng = SimRng::new(seed, RngStream::AccessCallers);
        match access_callers::start(sim, rng, plan, &ended).await {
            Ok(tasks) => clients.extend(tasks),
            Err(why) => {
                let what = format!("ACCESS SETUP FAILED without any fault: {why}");
                return sim.model.lock().add_violation(what);
            }
        }
    }
    if options.web_identity {
        let rng = SimRng::new(seed, RngStream::WebIdentityCallers);
        match web_identity_callers::start(sim, rng, &ended).await {
            Ok(tasks) => clients.extend(tasks),
            Err(why) => {
                let what = format!("WEB IDENTITY SETUP FAILED without any fault: {why}");
                return sim.model.lock().add_violation(what);
            }
        }
    }
    if options.retries {
        let rng = SimRng::new(seed, RngStream::RetryingCallers);
        let changes = retry_changes(Arc::clone(sim), rng, Arc::clone(&ended));
        clients.push(world.spawn_in(HARNESS, changes));
    }
    if scene.is_none() {
        clients.extend((1..=CLIENTS).map(|number| {
            let rng = SimRng::new(seed, RngStream::Client(number));
            let changes = change_keys(Arc::clone(sim), rng, plan, Arc::clone(&ended));
            world.spawn_in(HARNESS, changes)
        }));
    }
    for (number, index) in (CLIENTS + 1..).zip(0..sim.cluster.size()) {
        let rng = SimRng::new(seed, RngStream::Client(number));
        let uses = use_keys(Arc::clone(sim), rng, index, Arc::clone(&ended));
        clients.push(world.spawn_in(HARNESS, uses));
    }
    let invalid_requests = send_invalid_requests(
        Arc::clone(sim),
        SimRng::new(seed, RngStream::InvalidRequests),
        Arc::clone(&ended),
    );
    clients.push(world.spawn_in(HARNESS, invalid_requests));
    drop(world.spawn_in(HARNESS, invariants::watch(Arc::clone(sim))));
    drop(world.spawn_in(HARNESS, invariants::health::watch(Arc::clone(sim))));
    let mut quota_callers = quota_callers;
    match scene {
        Some(scene) => {
            let quota_callers = quota_callers.as_ref().map(|(quota_callers, _)| quota_callers);
            scene.play(sim, quota_callers, seed).await;
            // The final checks retry each call, which takes hours if the Region is broken.
            if !sim.model.lock().violations.is_empty() {
                return;
            }
            heal(sim);
        }
        None => {
            if let (Some((quota_callers, rng)), Some(quota_settings)) =
                (&mut quota_callers, &plan.quota_settings)
            {
                quota_callers.start(rng, quota_settings);
                let rng = SimRng::new(seed, RngStream::InvalidQuotas);
                let invalid_quotas = send_invalid_quotas(Arc::clone(sim), rng, Arc::clone(&ended));
                clients.push(world.spawn_in(HARNESS, invalid_quotas));
            }
            inject_faults(sim, seed, plan).await;
            if plan.link_faults && !sim.schedule.excludes(FaultKind::Links) {
                final_checks::must_heal(sim).await;
                break_links(sim, SimRng::new(seed, RngStream::Links).fork()).await;
            }
            if plan.planned_stops && !sim.schedule.excludes(FaultKind::Stops) {
                prepare_stops(sim).await;
                stop_nodes(sim, SimRng::new(seed, RngStream::PlannedStops).fork()).await;
            }
        }
    }
    final_checks::must_heal(sim).await;
    ended.store(true, Ordering::Relaxed);
    if let Some((quota_callers, _)) = &quota_callers {
        quota_callers.end();
    }
    let end = world.now() + CLIENTS_END_WITHIN;
    for client in clients {
        let left = end.saturating_sub(world.now());
        if crate::timeout(left, client).await.is_none() {
            sim.model.lock().add_violation("A CALL DID NOT END long after its deadline".to_owned());
        }
    }
    if let Some((quota_callers, rng)) = &mut quota_callers {
        quota_callers.must_get_full_quota(rng).await;
    }
    sim.invariants.check_quotas(&sim.cluster, &mut sim.model.lock());
    final_checks::roots_agree(sim).await;
    if plan.root_faults {
        final_checks::restart_all(sim).await;
    }
    invariants::health::must_recover(sim).await;
    final_checks::deleted_keys_are_purged(sim).await;
    invariants::acknowledged::nothing_is_lost(sim).await;
    invariants::ciphertexts::all_decrypt(sim).await;
    final_checks::replicas_agree(sim).await;
    let members = sim.cluster.members();
    let machine = members[usize::try_from(seed % members.len() as u64).unwrap_or(0)];
    let records = final_checks::audit_trails_are_complete(sim, machine).await;
    sim.check_no_call_waits();
    let failures = sim.cluster.failures();
    let mut model = sim.model.lock();
    model.check_commands();
    sim.invariants.check_secrets(&sim.cluster, (machine, records), &mut model);
    for failure in failures {
        model.add_violation(format!("A NODE FAILED: {failure}"));
    }
}

/// Injects all faults that the plan contains, then heals the Region.
async fn inject_faults(sim: &Arc<Simulation>, seed: u64, plan: &Plan) {
    let world = &sim.cluster.world;
    sleep(Duration::from_secs(1)).await;
    let is_enabled = |kind| !sim.schedule.excludes(kind);
    let conditions = if is_enabled(FaultKind::Network) {
        sim.record_fault(FaultKind::Network, || format!("{:?}", plan.conditions));
        plan.conditions
    } else {
        NetworkConditions::FAIR
    };
    sim.cluster.network.set_conditions(conditions);
    if plan.disk_faults && is_enabled(FaultKind::Disks) {
        let rng = SimRng::new(seed, RngStream::DiskFaults);
        let disks = break_disks(Arc::clone(sim), rng, plan.faults);
        drop(world.spawn_in(HARNESS, disks));
    }
    if plan.clock_faults && is_enabled(FaultKind::Clocks) {
        sim.record_fault(FaultKind::Clocks, || "a wall clock is set wrong at times".to_owned());
        let rng = SimRng::new(seed, RngStream::WallClocks);
        let clocks = break_clocks(Arc::clone(sim), rng, plan.faults);
        drop(world.spawn_in(HARNESS, clocks));
    }
    let rng = SimRng::new(seed, RngStream::DeletionDates);
    let dates = reach_dates(Arc::clone(sim), rng, plan.deletions, plan.faults);
    drop(world.spawn_in(HARNESS, dates));
    if plan.root_faults && is_enabled(FaultKind::Roots) {
        sim.record_fault(FaultKind::Roots, || {
            "root devices fail, and roots are changed".to_owned()
        });
        let rng = SimRng::new(seed, RngStream::Roots);
        let roots = break_roots(Arc::clone(sim), rng, plan.faults);
        drop(world.spawn_in(HARNESS, roots));
    }
    if plan.audit_faults && is_enabled(FaultKind::Audit) {
        sim.record_fault(FaultKind::Audit, || "disks of audit trails fail".to_owned());
        let rng = SimRng::new(seed, RngStream::AuditFaults);
        let disks = break_audit_disks(Arc::clone(sim), rng, plan.faults);
        drop(world.spawn_in(HARNESS, disks));
    }
    if plan.transfer_faults && is_enabled(FaultKind::Transfers) {
        sim.record_fault(FaultKind::Transfers, || "leadership transfers fail".to_owned());
        let rng = SimRng::new(seed, RngStream::LeadershipTransfers);
        let transfers = disrupt_transfers(Arc::clone(sim), rng, plan.faults, conditions);
        drop(world.spawn_in(HARNESS, transfers));
    }
    if plan.stream_faults && is_enabled(FaultKind::Streams) {
        sim.record_fault(FaultKind::Streams, || "clients abort and close streams".to_owned());
        let rng = SimRng::new(seed, RngStream::Streams);
        let streams = end_streams(Arc::clone(sim), rng, plan.faults);
        drop(world.spawn_in(HARNESS, streams));
    }
    // These operators must be able to finish what they have begun, after the last fault.
    let rng = SimRng::new(seed, RngStream::Upgrades);
    let mut operators = upgrade::start(Arc::<Simulation>::clone(sim), rng, COURSES, plan.faults);
    if let Some(leaving) = plan.growing
        && is_enabled(FaultKind::Members)
    {
        let rng = SimRng::new(seed, RngStream::Members);
        let changes = change_members(Arc::clone(sim), rng, leaving, plan.faults, conditions);
        operators.push(world.spawn_in(HARNESS, changes));
    }
    if plan.stale_disks && is_enabled(FaultKind::StaleDisks) {
        let rng = SimRng::new(seed, RngStream::StaleDisks);
        let replacements = replace_disks(Arc::clone(sim), rng, plan.faults);
        operators.push(world.spawn_in(HARNESS, replacements));
    }
    inject_numbered_faults(Arc::clone(sim), seed, plan.faults).await;
    heal(sim);
    for work in operators {
        final_checks::must_complete(sim, work).await;
    }
}

impl Run for Simulation {
    fn clusters(&self) -> &[Arc<Cluster>] {
        std::slice::from_ref(&self.cluster)
    }

    fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    fn check_nodes(&self) {
        self.invariants.check(&self.cluster, &mut self.model.lock());
    }
}

// --- Clients.

fn change_keys(
    sim: Arc<Simulation>,
    mut rng: SimRng,
    plan: &Plan,
    ended: Arc<AtomicBool>,
) -> impl Future<Output = ()> + Send + use<> {
    let (pace_ms, deletions) = (plan.pace_ms, plan.deletions != Deletions::None);
    let mut number = 0;
    async move {
        loop {
            sleep(rng.between_ms(pace_ms.0, pace_ms.1)).await;
            if ended.load(Ordering::Relaxed) {
                return;
            }
            number += 1;
            let change = choose_change(&sim, &mut rng, number, deletions);
            sim.change(change).await;
        }
    }
}

/// Chooses the next change. Most changes enable or disable a key whose state is known for certain.
fn choose_change(sim: &Simulation, rng: &mut SimRng, number: u64, deletions: bool) -> Change {
    let model = sim.model.lock();
    let certain: Vec<usize> =
        (0..model.keys.len()).filter(|key| model.keys[*key].state.is_certain()).collect();
    let is_pending = |key: &usize| {
        model.keys[*key].state.last_acknowledged() == Some(&ObservedKeyState::Pending)
    };
    let pending: Vec<usize> = certain.iter().copied().filter(is_pending).collect();
    if certain.len() - pending.len() < KEYS_FIRST || rng.permille(60) {
        return Change::Create;
    }
    if deletions && !pending.is_empty() && rng.permille(80) {
        return Change::CancelDeletion(pending[rng.index(pending.len())]);
    }
    let young = certain.len().saturating_sub(6);
    let key = certain[young + rng.index(certain.len() - young)];
    let alias = rng.index(model.aliases.len());
    match rng.below(100) {
        0..=9 if deletions => Change::ScheduleDeletion(key),
        0..=59 => Change::SetEnabled(key, rng.permille(500)),
        60..=74 => {
            Change::UpdateDescription(key, format!("text {number} of {:08x}", rng.next_u64() >> 32))
        }
        75..=84 => Change::Rotate(key),
        85..=89 => Change::CreateAlias(alias, key),
        90..=96 => Change::UpdateAlias(alias, key),
        _ => Change::DeleteAlias(alias),
    }
}

/// Uses keys on one node until the run ends.
async fn use_keys(sim: Arc<Simulation>, mut rng: SimRng, index: usize, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(6, 24)).await;
        // A frozen process gets fewer calls, so that fewer pile up.
        if !sim.cluster.is_frozen(index) || rng.permille(100) {
            sim.use_random_key(index);
        }
    }
}
