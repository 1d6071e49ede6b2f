//! Callers with quotas. Each has one limit, of a different kind, and exceeds it. An operator
//! changes the quotas at times. At the end, without faults, each caller must get its full quota.
//!
//! `invariants/quotas.rs` checks that no caller gets more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{
    CreateKeyRequest, DescribeKeyRequest, GenerateRandomRequest, Operation, Request, Response,
    UpdateKeyDescriptionRequest,
};
use keyward_check::QuotaChecker;
use keyward_model::{ErrorCode, KmsError};
use keyward_quota::{Covers, Limit, Pool, Quota, QuotaName, Scope};
use keyward_service::{Call, Caller};
use parking_lot::Mutex;

use crate::cluster::{Cluster, CrashKind, operator, quota_caller};
use crate::plan::QuotaSettings;
use crate::rng::SimRng;
use crate::runtime::{HARNESS, ProcessId};
use crate::simulation::{Simulation, described_key};
use crate::sleep;

/// How long a call of an operator may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a call of one of these callers may take.
const CALL_TIMEOUT: Duration = Duration::from_millis(1000);
/// How long a failed attempt to change a quota may still take effect: processes are frozen for 6 s
/// at most, and messages are 1.5 s late at most.
const SETTLED: Duration = Duration::from_secs(10);
/// How soon the nodes that get calls must admit the whole rate, even if it is only one node.
const FULL_RATE_WITHIN: Duration = Duration::from_millis(400);
/// How long admitted calls are counted.
const MEASURED: Duration = Duration::from_secs(2);
/// How long a caller calls at 1.5 times its rate before admitted calls are counted. The burst is
/// spent after two seconds. From then on, calls are throttled.
const BURST_SPENT: Duration = Duration::from_millis(2100);
/// How long a caller rests, so that its burst is available again.
const REST: Duration = Duration::from_secs(2);
/// How many bunches of calls a caller below its quota sends.
const BUNCHES: usize = 20;
/// The part of the quota that must be admitted at least, in thousandths.
const ADMITTED_PERMILLE: u64 = 950;

/// The kind of a caller's quota, and the calls that it makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuotaKind {
    /// GenerateRandom, with a share of the rate on each node.
    Shared,
    /// GenerateRandom, with a rate that is too low to share.
    Small,
    /// UpdateKeyDescription.
    Change,
    /// DescribeKey, with a limit a minute.
    Minute,
}

const QUOTA_KINDS: [QuotaKind; 4] =
    [QuotaKind::Shared, QuotaKind::Small, QuotaKind::Change, QuotaKind::Minute];

impl QuotaKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Shared => "a shared quota",
            Self::Small => "a small quota",
            Self::Change => "a quota of changes",
            Self::Minute => "a quota a minute",
        }
    }

    const fn pool(self) -> Pool {
        match self {
            Self::Shared | Self::Small => Pool::SymmetricCrypto,
            Self::Change => Pool::Operation(Operation::UpdateKeyDescription),
            Self::Minute => Pool::Operation(Operation::DescribeKey),
        }
    }

    const fn limit(self, quota_settings: &QuotaSettings) -> Limit {
        match self {
            Self::Shared => quota_settings.shared,
            Self::Small => quota_settings.small,
            Self::Change => quota_settings.changes,
            Self::Minute => quota_settings.minute,
        }
    }
}

/// The callers with quotas of one run.
pub struct QuotaCallers {
    sim: Arc<Simulation>,
    callers: Vec<Arc<Caller>>,
    /// Each caller's connection to each process. A node stores the caller's quotas with the
    /// connection.
    connections: Mutex<BTreeMap<(ProcessId, usize), Arc<Caller>>>,
    /// A key that only these callers use.
    key: String,
    ended: AtomicBool,
}

fn quota(kind: QuotaKind, caller: &Caller, limit: Limit) -> Result<Quota, String> {
    let scope = Scope::Principal(caller.principal.clone());
    let name = QuotaName { scope, covers: Covers::Pool(kind.pool()) };
    Quota::new(name, vec![limit]).map_err(|why| why.to_string())
}

async fn put(cluster: &Cluster, index: usize, quota: Quota) -> Result<(), String> {
    let put = move |kms: Arc<keyward_service::Kms<crate::env::SimEnv>>| async move {
        kms.operate("SetQuota", &operator(), TIMEOUT, |call| kms.quotas.put_quota(call, quota))
            .await
    };
    cluster.operate(index, put).await.map(drop)
}

impl QuotaCallers {
    /// Creates the principals, the quotas and the key, before any fault.
    ///
    /// # Errors
    /// Returns the reason if something could not be created.
    pub async fn set_up(
        sim: &Arc<Simulation>,
        quota_settings: &QuotaSettings,
    ) -> Result<Arc<Self>, String> {
        let cluster = &sim.cluster;
        let mut callers = Vec::new();
        for (number, kind) in (0..).zip(QUOTA_KINDS) {
            let caller = quota_caller(number);
            let arn = caller.principal.to_string();
            let create = move |kms: Arc<keyward_service::Kms<crate::env::SimEnv>>| async move {
                let kinds = ["administrator".to_owned(), "user".to_owned()];
                kms.operate("CreatePrincipal", &operator(), TIMEOUT, |call| {
                    kms.identities.create_principal(call, &arn, &kinds, None, None)
                })
                .await
            };
            cluster.operate(0, create).await?;
            let limit = kind.limit(quota_settings);
            let quota = quota(kind, &caller, limit)?;
            put(cluster, 0, quota.clone()).await?;
            let meter = QuotaChecker::new(kind.name(), limit, cluster.world.now());
            let mut meters = sim.invariants.meters();
            meters.meters.push(meter);
            meters.names.push(quota.name);
            drop(meters);
            callers.push(caller);
        }
        let response = sim.call_node(0, CreateKeyRequest::default().into()).await;
        let created = response.as_ref().and_then(|result| described_key(result.as_ref().ok()?));
        let key = created.ok_or_else(|| format!("no key: {response:?}"))?.key_id.clone();
        let ended = AtomicBool::new(false);
        let connections = Mutex::default();
        Ok(Arc::new(Self { sim: Arc::clone(sim), callers, connections, key, ended }))
    }

    /// Starts the callers, each with its own kind of calls, and the operator who changes their
    /// quotas. They run until [`Self::end`].
    pub fn start(self: &Arc<Self>, rng: &mut SimRng, quota_settings: &QuotaSettings) {
        let world = &self.sim.cluster.world;
        for kind in QUOTA_KINDS {
            let own_rng = rng.fork();
            drop(world.spawn_in(HARNESS, Arc::clone(self).exceed_quota(kind, own_rng)));
        }
        if quota_settings.quota_changes {
            drop(world.spawn_in(HARNESS, Arc::clone(self).change_quotas(rng.fork())));
        }
    }

    /// Stops the callers.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Makes calls in bursts of some seconds, at 1.5 to 3 times the rate, on one node or on all.
    async fn exceed_quota(self: Arc<Self>, kind: QuotaKind, mut rng: SimRng) {
        let cluster = &self.sim.cluster;
        let world = &cluster.world;
        loop {
            let limit = self.sim.invariants.meters().meters[kind as usize].limit();
            let a_second = match kind {
                QuotaKind::Minute => (limit.limit / 15).max(2),
                _ => limit.limit,
            };
            let offered = a_second * (1500 + rng.below(1500)) / 1000 + 1;
            let alone = rng.permille(500).then(|| rng.pick(&cluster.members()));
            let until = world.now() + rng.between_ms(500, 4000);
            while world.now() < until {
                if self.ended.load(Ordering::Relaxed) {
                    return;
                }
                let index = alone.unwrap_or_else(|| rng.pick(&cluster.members()));
                // A frozen process gets no calls, so that they do not pile up.
                if !self.sim.cluster.is_frozen(index) {
                    self.call(kind, index);
                }
                let mean_us = 1_000_000 / offered;
                sleep(Duration::from_micros(mean_us / 2 + rng.below(mean_us))).await;
            }
            sleep(rng.between_ms(200, 4000)).await;
        }
    }

    fn request(&self, kind: QuotaKind) -> Request {
        match kind {
            QuotaKind::Shared | QuotaKind::Small => {
                GenerateRandomRequest { number_of_bytes: Some(16), custom_key_store_id: None }
                    .into()
            }
            QuotaKind::Change => {
                let description = "metered".to_owned();
                UpdateKeyDescriptionRequest { key_id: self.key.clone(), description }.into()
            }
            QuotaKind::Minute => {
                DescribeKeyRequest { key_id: self.key.clone(), ..Default::default() }.into()
            }
        }
    }

    fn connection(&self, kind: QuotaKind, process: ProcessId) -> Arc<Caller> {
        let number = kind as usize;
        let mut connections = self.connections.lock();
        let new_connection = || quota_caller(u8::try_from(number).unwrap_or(u8::MAX));
        Arc::clone(connections.entry((process, number)).or_insert_with(new_connection))
    }

    /// Makes one call on the given node, in a task of its own.
    fn call(self: &Arc<Self>, kind: QuotaKind, index: usize) {
        self.call_within(kind, index, CALL_TIMEOUT);
    }

    fn call_within(self: &Arc<Self>, kind: QuotaKind, index: usize, timeout: Duration) {
        let Some(running) = self.sim.cluster.running(index) else { return };
        let this = Arc::clone(self);
        drop(self.sim.cluster.world.spawn_in(running.process, async move {
            let began = this.sim.cluster.world.now();
            let caller = this.connection(kind, running.process);
            let call = Call::new(caller, this.request(kind), timeout);
            let callers = Arc::clone(&this);
            let note = move |result| {
                callers.note(kind, &result, (began, callers.sim.cluster.world.now()));
            };
            this.sim.send((index, &running), call, note).await
        }));
    }

    fn note(
        &self,
        kind: QuotaKind,
        result: &Result<Response, KmsError>,
        (began, ended): (Duration, Duration),
    ) {
        let mut meters = self.sim.invariants.meters();
        let meter = &mut meters.meters[kind as usize];
        let wrong = match result {
            Ok(_) => {
                meter.admit(began, ended);
                None
            }
            Err(error) if error.code == ErrorCode::ThrottlingException => {
                meter.reject(began, ended, error.throttle.as_deref()).err()
            }
            // The call failed before or after it was counted.
            Err(error) if error.code == ErrorCode::DependencyTimeoutException => None,
            Err(error) => Some(format!("an unexpected error: {error:?}")),
        };
        drop(meters);
        if let Some(why) = wrong {
            self.sim
                .model
                .lock()
                .add_violation(format!("A WRONG ERROR for {}: {why}", kind.name()));
        }
    }

    // --- The operator.

    /// Lowers and raises the quotas with a limit a second, one at a time.
    async fn change_quotas(self: Arc<Self>, mut rng: SimRng) {
        loop {
            sleep(rng.between_ms(2000, 9000)).await;
            if self.ended.load(Ordering::Relaxed) {
                return;
            }
            let kind = rng.pick(&[QuotaKind::Shared, QuotaKind::Shared, QuotaKind::Small]);
            let before = self.sim.invariants.meters().meters[kind as usize].limit();
            let part = rng.pick(&[300, 500, 800, 1500, 2500]);
            let limit = (before.limit * part / 1000).clamp(2, 200);
            let burst = (before.burst * part / 1000).clamp(limit.div_ceil(20), 200);
            let limit = Limit { limit, burst, ..before };
            if !self.redefine(kind, limit).await {
                sleep(SETTLED).await;
            }
        }
    }

    /// Sets a quota through any node until the change is acknowledged. Returns true if the first
    /// attempt succeeded.
    async fn redefine(&self, kind: QuotaKind, limit: Limit) -> bool {
        let cluster = &self.sim.cluster;
        let now = || cluster.world.now();
        self.sim.invariants.meters().meters[kind as usize].define(limit, now());
        for number in 0_usize.. {
            let index = self.sim.with_rng(|rng| rng.pick(&cluster.members()));
            let put = match quota(kind, &self.callers[kind as usize], limit) {
                Ok(quota) => put(cluster, index, quota).await,
                Err(why) => {
                    self.sim.model.lock().add_violation(format!("AN INVALID QUOTA: {why}"));
                    return false;
                }
            };
            if put.is_ok() {
                self.sim.invariants.meters().meters[kind as usize].defined(now());
                return number == 0;
            }
            sleep(Duration::from_millis(100)).await;
        }
        unreachable!("the loop ends only with a return")
    }

    // --- The full quota, without faults.

    /// Checks that a caller who requests 1.5 times its quota gets at least 95 % of the quota. This
    /// must hold within 400 ms on one node alone and on all nodes, and within the lease time plus
    /// 400 ms after the loss of a node.
    pub async fn must_get_full_quota(self: &Arc<Self>, rng: &mut SimRng) {
        let kind = rng.pick(&[QuotaKind::Shared, QuotaKind::Shared, QuotaKind::Small]);
        let all = self.sim.cluster.members();
        let alone = rng.pick(&all);
        while !self.sim.invariants.meters().meters[kind as usize].is_settled() {
            sleep(Duration::from_millis(100)).await;
        }
        match rng.below(3) {
            0 => self.measure(kind, &[alone], FULL_RATE_WITHIN, "one node alone").await,
            1 => self.measure(kind, &all, FULL_RATE_WITHIN, "all nodes").await,
            _ => self.measure_without_one(kind, alone).await,
        }
    }

    /// Checks that these nodes admit the whole shared rate.
    pub(crate) async fn must_get_shared_quota(self: &Arc<Self>, nodes: &[usize]) {
        self.measure(QuotaKind::Shared, nodes, FULL_RATE_WITHIN, "the running nodes").await;
    }

    async fn measure_without_one(self: &Arc<Self>, kind: QuotaKind, lost: usize) {
        let cluster = &self.sim.cluster;
        let all = cluster.members();
        self.offer(kind, &all, BURST_SPENT).await;
        cluster.kill(lost, CrashKind::Kill);
        let rest: Vec<usize> = all.into_iter().filter(|index| *index != lost).collect();
        let ttl = Duration::from_millis(cluster.timers().lease_ttl_ms);
        self.measure(kind, &rest, ttl + FULL_RATE_WITHIN, "the nodes that are left").await;
        // A task that killed the node earlier may already have started it again.
        if cluster.process(lost).is_none() {
            cluster.boot(lost);
        }
        crate::final_checks::must_heal(&self.sim).await;
    }

    /// Calls at 1.5 times the rate for at least `within`, and until the burst is spent. Then checks
    /// that enough calls are admitted.
    async fn measure(
        self: &Arc<Self>,
        kind: QuotaKind,
        nodes: &[usize],
        within: Duration,
        what: &str,
    ) {
        let admitted = || self.sim.invariants.meters().meters[kind as usize].admitted();
        self.offer(kind, nodes, within.max(BURST_SPENT)).await;
        let before = admitted();
        self.offer(kind, nodes, MEASURED).await;
        let got = admitted() - before;
        let cluster = &self.sim.cluster;
        let limit = self.sim.invariants.meters().meters[kind as usize].limit();
        let Limit { limit: rate, burst, .. } = limit;
        // Slow clocks admit proportionally less.
        let clock_ppm = 1_000_000 - u64::try_from(cluster.slowest_ppm()).unwrap_or(0);
        let seconds = MEASURED.as_secs();
        // A bucket of one token does not refill while it is full. At 1.5 times the rate, even an ideal one
        // admits only every second call (docs/reference/account-limits.md).
        let ideal = if burst == 1 { rate * seconds * 3 / 4 } else { rate * seconds };
        let least = ideal * ADMITTED_PERMILLE / 1000 * clock_ppm / 1_000_000;
        // One call may fall just outside the measured period.
        if got + 1 < least {
            let nodes = cluster.describe();
            self.sim.model.lock().add_violation(format!(
                "LESS THAN THE QUOTA: {got} calls in {seconds} s on {what}, of {} of {rate} a second with a burst of {burst}; {nodes}",
                kind.name()
            ));
        }
        self.sim.model.lock().counters.quota_measurements += 1;
    }

    /// Checks that no call of a caller below its quota is throttled. After heavy load and a rest,
    /// the caller sends its calls in bunches, to one node at a time or to all.
    pub(crate) async fn must_not_be_throttled(self: &Arc<Self>, rng: &mut SimRng) {
        let nodes = self.sim.cluster.members();
        for kind in [QuotaKind::Small, QuotaKind::Shared] {
            let rejected = || self.sim.invariants.meters().meters[kind as usize].rejected();
            let limit = self.sim.invariants.meters().meters[kind as usize].limit();
            self.offer(kind, &nodes, BURST_SPENT).await;
            sleep(REST).await;
            let before = rejected();
            for _ in 0..BUNCHES {
                let calls = 1 + rng.below(limit.burst * 4 / 5);
                let alone = rng.permille(700).then(|| rng.pick(&nodes));
                for _ in 0..calls {
                    self.call(kind, alone.unwrap_or_else(|| rng.pick(&nodes)));
                    sleep(Duration::from_micros(rng.below(3000))).await;
                }
                // This pause keeps the caller at 70 % of its rate limit.
                sleep(Duration::from_millis(calls * 10_000 / (7 * limit.limit))).await;
            }
            sleep(CALL_TIMEOUT).await;
            let throttled = rejected() - before;
            if throttled > 0 {
                self.sim.model.lock().add_violation(format!(
                    "THROTTLED BELOW THE QUOTA: {throttled} calls of {}",
                    kind.name()
                ));
            }
        }
    }

    /// Makes half as many calls as the quota per minute allows, on each of the nodes in turn. They can
    /// wait for an election, and none may be throttled.
    pub(crate) async fn must_get_minute(self: &Arc<Self>, nodes: &[usize]) {
        let kind = QuotaKind::Minute;
        let rejected = || self.sim.invariants.meters().meters[kind as usize].rejected();
        let limit = self.sim.invariants.meters().meters[kind as usize].limit();
        let before = rejected();
        for (_, node) in (0..limit.limit / 2).zip(nodes.iter().cycle()) {
            self.call_within(kind, *node, TIMEOUT);
            sleep(Duration::from_millis(70)).await;
        }
        sleep(TIMEOUT).await;
        let throttled = rejected() - before;
        if throttled > 0 {
            let what = format!("THROTTLED BELOW THE QUOTA: {throttled} calls of {}", kind.name());
            self.sim.model.lock().add_violation(what);
        }
    }

    /// Makes twice as many calls on a node as the quota per minute allows, 5 ms apart.
    pub(crate) async fn offer_minute(self: &Arc<Self>, node: usize) {
        let limit = self.sim.invariants.meters().meters[QuotaKind::Minute as usize].limit();
        for _ in 0..2 * limit.limit {
            self.call(QuotaKind::Minute, node);
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Calls at 1.5 times the shared rate, evenly, on each of the nodes in turn.
    pub(crate) async fn offer_shared(self: &Arc<Self>, nodes: &[usize], lasts: Duration) {
        self.offer(QuotaKind::Shared, nodes, lasts).await;
    }

    /// Calls at 1.5 times the rate, evenly, on each of the nodes in turn.
    async fn offer(self: &Arc<Self>, kind: QuotaKind, nodes: &[usize], lasts: Duration) {
        let world = &self.sim.cluster.world;
        let rate = self.sim.invariants.meters().meters[kind as usize].limit().limit;
        let pause = Duration::from_micros(1_000_000 * 2 / (3 * rate));
        let until = world.now() + lasts;
        for turn in 0.. {
            if world.now() >= until {
                return;
            }
            self.call(kind, nodes[turn % nodes.len()]);
            sleep(pause).await;
        }
    }
}
