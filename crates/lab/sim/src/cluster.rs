//! The nodes of a Region. An operator creates the Region and adds the nodes as in production. The
//! stores of the nodes lose unsynced writes in a power cut.

mod audit_disks;
mod disks;
mod operator;
mod root_devices;

use keyward_env::Env;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_hsm::{
    ARENA_BYTES_MIN, ArenaConfig, EnvClock, Hsm, HsmConfig, RootId, RootWatchConfig,
};
use keyward_model::{NodeId, Region};
use keyward_raft::{BoxFuture, Node, NodeConfig, SnapshotConfig, StartError, Transport};
use keyward_service::{Kms, Pipeline};
use keyward_state::{MemStore, Purpose, Timers};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;

use crate::audit_disk::AuditDisk;
use crate::env::{GeneratedKeys, SimEntropy, SimEnv};
use crate::key_stores::SimStores;
use crate::network::{SimNetwork, SimTransport, raft_handler};
use crate::plan::Plan;
use crate::regions::InterRegionNetwork;
use crate::rng::{RngStream, SimRng};
use crate::roots::{CrashPoint, RootDevices, SimRoots, recorded_roots};
use crate::runtime::{ClockId, ProcessId, SimRuntime, World};
use crate::upgrade::{Edge, SharedUpgrade, Upgrade};
use crate::wall_clocks::WallClocks;
use keyward_check::Step;

use audit_disks::after_power_cut;
pub use disks::{DiskCopy, Rejection};
pub use operator::{
    access_caller, client, cross_region_caller, expired_client, fixed_signing_request, operator,
    quota_caller,
};

/// The number of machines that a Region starts with, unless the plan has fewer.
pub const INITIAL_NODES: usize = 3;

/// How roots are monitored. Runs are short, so the intervals are shorter than in the server.
const ROOT_WATCH: RootWatchConfig = RootWatchConfig {
    grace: ROOT_GRACE,
    probe_interval: Duration::from_secs(1),
    probe_timeout: Duration::from_millis(1500),
    operation_timeout: Duration::from_secs(3),
};
/// How long keys stay usable after the last response of a root.
pub const ROOT_GRACE: Duration = Duration::from_secs(8);

/// How a process crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. Its writes are in the page cache and survive.
    Kill,
    /// The machine loses power. Unsynced writes may be lost, and the machine's clock restarts.
    PowerCut,
}

/// A node that has started.
#[derive(Clone)]
pub struct Running {
    /// The process that the node runs in.
    pub process: ProcessId,
    /// The service of the node.
    pub kms: Arc<Kms<SimEnv>>,
    /// The layers that the gRPC server calls in production.
    pub pipeline: Arc<Pipeline<SimEnv>>,
}

/// The role of a machine in the Region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MachineRole {
    /// The machine is switched off. No node has joined on it.
    Spare,
    /// Its node is a member, or is joining.
    Member,
    /// Its node was removed, and still runs. The removal was acknowledged in this step.
    Removed(Step),
}

struct Machine {
    role: MachineRole,
    /// An operator is working on the machine: its node joins, leaves or is replaced.
    in_maintenance: bool,
    /// The id of its node. A node that replaces another one on this machine has a new id.
    id: NodeId,
    clock: ClockId,
    boots: u32,
    log: MemStore,
    state: MemStore,
    /// The rest of the data directory: the record of the node's roots.
    record_store: MemStore,
    /// The disk of the audit trail.
    audit: AuditDisk,
    /// Since when the process has been frozen or down.
    halted_since: Option<Duration>,
    /// The devices that hold the node's roots.
    root_devices: Arc<RootDevices>,
    booted: Duration,
    process: Option<ProcessId>,
    running: Option<Running>,
    frozen: bool,
    /// The disk is stale, foreign or corrupt, so the Region must reject the node.
    must_reject: bool,
    /// The disk failed, and no node has run on a working disk since.
    disk_failed: bool,
    /// Why the node was rejected.
    rejection: Option<Rejection>,
    /// The last error of an operator who worked on the machine, for the text of a violation.
    last_error: String,
    copies: VecDeque<DiskCopy>,
}

/// The nodes of a Region.
pub struct Cluster {
    /// The world that the nodes run in.
    pub world: Arc<World>,
    /// The network between the nodes.
    pub network: Arc<SimNetwork>,
    /// The machines' wall clocks.
    pub wall_clocks: Arc<WallClocks>,
    /// The token and the proxy that all nodes reach.
    pub key_stores: SimStores,
    /// The upgrade of the Region, if it starts on old binaries.
    pub upgrade: Option<SharedUpgrade>,
    seed: u64,
    region: Region,
    /// The network to other Regions, if there are any.
    inter_region: Option<Arc<InterRegionNetwork>>,
    /// The place of the first machine in that network. Other Regions know only those from zero.
    first_address: usize,
    timers: Timers,
    rates_ppm: Vec<i64>,
    snapshots: SnapshotConfig,
    purpose: Purpose,
    machines: Mutex<Vec<Machine>>,
    disk_rng: Mutex<SimRng>,
    audit_rng: Mutex<SimRng>,
    /// Decides whether a process crashes between two steps of a change of roots. The number is how
    /// often, in a thousand.
    crash_rng: Mutex<(SimRng, u64)>,
    failures: Mutex<Vec<(NodeId, String)>>,
    generated_keys: GeneratedKeys,
}

/// Calls `Node::start` and boxes the future while the environment is still generic. With a concrete
/// environment, rustc fails to prove that the future is `Send` (rust-lang/rust#100013).
fn start_node<E: keyward_raft::NodeEnv>(
    config: NodeConfig,
    env: E,
    log: MemStore,
    state: MemStore,
    transport: Arc<dyn Transport>,
) -> BoxFuture<'static, Result<Arc<Node<E>>, StartError>> {
    Box::pin(Node::start(config, env, Arc::new(log), Arc::new(state), transport))
}

/// Returns the address of the node on machine `index`.
pub fn address_of(index: usize) -> String {
    format!("machine-{index}:4410")
}

impl Cluster {
    /// Creates the machines of the plan, switched off.
    #[must_use]
    pub fn new(seed: u64, plan: &Plan, world: &Arc<World>) -> Arc<Self> {
        let region = match "eu-west-1".parse() {
            Ok(region) => region,
            Err(_) => unreachable!("the name above is well formed"),
        };
        Self::of_region(seed, plan, world, region, None)
    }

    /// Creates the machines of one Region among several.
    #[must_use]
    pub fn of_region(
        seed: u64,
        plan: &Plan,
        world: &Arc<World>,
        region: Region,
        inter_region: Option<Arc<InterRegionNetwork>>,
    ) -> Arc<Self> {
        let machines = plan
            .clocks
            .iter()
            .zip(1..)
            .map(|((clock, _), id)| Machine {
                role: if id <= INITIAL_NODES as NodeId {
                    MachineRole::Member
                } else {
                    MachineRole::Spare
                },
                in_maintenance: false,
                id,
                clock: world.add_clock(*clock),
                boots: 0,
                log: MemStore::default(),
                state: MemStore::default(),
                record_store: MemStore::default(),
                audit: AuditDisk::default(),
                halted_since: None,
                root_devices: RootDevices::new(
                    Arc::clone(world),
                    [seed.to_le_bytes(), u64::to_le_bytes(id)].concat(),
                ),
                booted: Duration::ZERO,
                process: None,
                running: None,
                frozen: false,
                must_reject: false,
                disk_failed: false,
                rejection: None,
                last_error: String::new(),
                copies: VecDeque::new(),
            })
            .collect();
        Arc::new(Self {
            world: Arc::clone(world),
            network: SimNetwork::new(Arc::clone(world), seed),
            wall_clocks: WallClocks::new(
                Arc::clone(world),
                plan.clocks.iter().map(|(_, error_ms)| *error_ms),
            ),
            key_stores: SimStores::new(seed, world),
            upgrade: plan.upgrade.then(|| Upgrade::shared(plan.clocks.len())),
            seed,
            region,
            inter_region,
            first_address: 0,
            timers: plan.timers,
            rates_ppm: plan.clocks.iter().map(|(clock, _)| clock.rate_ppm()).collect(),
            snapshots: plan.snapshots,
            purpose: plan.purpose(),
            machines: Mutex::new(machines),
            disk_rng: Mutex::new(SimRng::new(seed, RngStream::PowerCuts)),
            audit_rng: Mutex::new(SimRng::new(seed, RngStream::AuditDisks)),
            crash_rng: Mutex::new((SimRng::new(seed, RngStream::ProcessCrashes), 0)),
            failures: Mutex::default(),
            generated_keys: GeneratedKeys::default(),
        })
    }

    // --- Machines.

    /// Returns the number of machines, including spare ones.
    #[must_use]
    pub fn size(&self) -> usize {
        self.machines.lock().len()
    }

    /// Returns the number of machines that the Region is created on.
    #[must_use]
    pub fn initial_nodes(&self) -> usize {
        INITIAL_NODES.min(self.size())
    }

    /// Returns the name of the Region.
    #[must_use]
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Returns the machines in use: those of members, and those of removed nodes that still run.
    #[must_use]
    pub fn machines(&self) -> Range<usize> {
        let machines = self.machines.lock();
        0..machines.iter().take_while(|machine| machine.role != MachineRole::Spare).count()
    }

    /// Returns the machines whose nodes are members of the Region, or are joining.
    #[must_use]
    pub fn members(&self) -> Vec<usize> {
        let machines = self.machines.lock();
        (0..machines.len()).filter(|index| machines[*index].role == MachineRole::Member).collect()
    }

    /// Returns the machines of the other members, starting after machine `index` and wrapping
    /// around.
    #[must_use]
    pub fn others(&self, index: usize) -> Vec<usize> {
        let (before, after): (Vec<usize>, Vec<usize>) = self
            .members()
            .into_iter()
            .filter(|other| *other != index)
            .partition(|other| *other < index);
        [after, before].concat()
    }

    /// Returns the next machine that can join.
    #[must_use]
    pub fn next_spare(&self) -> Option<usize> {
        Some(self.machines().end).filter(|index| *index < self.size())
    }

    /// Notes that the removal of the node on machine `index` has just been acknowledged.
    pub fn mark_removed(&self, index: usize) {
        self.machines.lock()[index].role = MachineRole::Removed(self.world.step());
    }

    /// Returns true if the removal of the node on machine `index` had been acknowledged at `step`.
    /// The node must not serve calls that start at `step` or later.
    #[must_use]
    pub fn was_removed_at(&self, index: usize, step: Step) -> bool {
        matches!(self.machines.lock()[index].role, MachineRole::Removed(since) if since <= step)
    }

    /// Reserves machine `index` for an operator. Returns false if another operator is already
    /// working on it.
    #[must_use]
    pub fn begin_maintenance(&self, index: usize) -> bool {
        !std::mem::replace(&mut self.machines.lock()[index].in_maintenance, true)
    }

    /// Releases machine `index`, after [`Self::begin_maintenance`].
    pub fn end_maintenance(&self, index: usize) {
        self.machines.lock()[index].in_maintenance = false;
    }

    // --- Processes.

    /// Starts the node of machine `index` on its disks.
    pub fn boot(self: &Arc<Self>, index: usize) {
        let mut machines = self.machines.lock();
        let machine = &mut machines[index];
        // Another fault has started the machine already. A second process would write to the same
        // disks.
        if machine.process.is_some() {
            return;
        }
        let process = self.world.start_process(machine.clock);
        let node = u32::try_from(index).unwrap_or(u32::MAX);
        let entropy =
            SimEntropy::new(self.seed, node, machine.boots, Arc::clone(&self.generated_keys));
        let wall = (Arc::clone(&self.wall_clocks), index);
        let env = SimEnv::new(Arc::clone(&self.world), machine.clock, wall, entropy);
        let (id, log, state) = (machine.id, machine.log.clone(), machine.state.clone());
        machine.boots += 1;
        machine.process = Some(process);
        machine.frozen = false;
        machine.booted = self.world.now();
        drop(machines);
        let this = Arc::clone(self);
        drop(self.world.spawn_in(process, async move {
            match this.start(index, (id, process), env, log, state).await {
                Ok(running) => this.machines.lock()[index].running = Some(running),
                Err(why) => this.start_failed(index, why),
            }
        }));
    }

    /// Returns the timers in a node's configuration, which normally equal the Region's.
    fn timers_of(&self, index: usize) -> Timers {
        let differs = on(Bug::DifferentTimers) && index == INITIAL_NODES - 1;
        match self.timers {
            Timers::DEFAULT if differs => Timers::QUICK,
            _ if differs => Timers::DEFAULT,
            timers => timers,
        }
    }

    async fn start(
        self: &Arc<Self>,
        index: usize,
        (id, process): (NodeId, ProcessId),
        env: SimEnv,
        log: MemStore,
        state: MemStore,
    ) -> Result<Running, Rejection> {
        let (entropy, clock) = (env.entropy(), EnvClock::shared(env.clone()));
        let audit_env = env.clone();
        for store in [&log, &state] {
            store.check().map_err(|error| Rejection::Storage(error.to_string()))?;
        }
        let edge = Edge::start(self, index)?;
        let record_store = self.record_store(index);
        // The name decides which root the device holds. Recorded seeds depend on it.
        let first = format!("first of node {id}");
        let crash_point = self.crash_point(index);
        let (root_store, open_roots) =
            SimRoots::open(env.clone(), record_store, &first, crash_point).await?;
        let mut open_roots = open_roots.into_iter();
        let root = open_roots.next().ok_or(Rejection::RootsUnavailable)?;
        let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
        // A small cache: keys are evicted, and opened again from their tokens.
        let config = HsmConfig { cache_max_entries: 64, arena };
        let hsm = Hsm::new(root, entropy, &config).map_err(|e| e.to_string())?;
        for root in open_roots {
            hsm.add_root(root).map_err(|e| e.to_string())?;
        }
        drop(SimRuntime::spawn(hsm.watch_roots(clock, ROOT_WATCH)));
        drop(SimRuntime::spawn(Arc::clone(&root_store).retry(Arc::downgrade(&hsm))));
        let mut config = NodeConfig::new(id, address_of(index), self.timers_of(index));
        config.snapshots = self.snapshots;
        let transport = SimTransport::new(Arc::clone(&self.network), id, process);
        let transport = edge.peer_transport(transport);
        let node = start_node(config, env, log, state, transport).await.map_err(Rejection::from)?;
        let region = self.region.clone();
        let audit = self
            .audit_disk(index)
            .open(&audit_env, id, region)
            .await
            .map_err(Rejection::AuditTrailUnavailable)?;
        self.note_running(index);
        let kms = Kms::new(Arc::clone(&node), hsm, root_store, audit, true);
        if let Some(inter_region) = &self.inter_region {
            let address = self.first_address + index;
            let transport = inter_region.transport(&self.region, address, process);
            kms.links.set_region_transport(edge.link_transport(transport));
            inter_region.register(&self.region, address, process, (&kms, &edge));
        }
        kms.issuers.set_client(Arc::new(crate::web_identity_callers::SimulatedIssuers));
        kms.key_stores.set_connector(self.key_stores.connector(index));
        kms.start();
        self.network.register(id, process, edge.peer_handler(raft_handler(node)));
        Ok(Running { process, pipeline: Arc::new(Pipeline::new(Arc::clone(&kms))), kms })
    }

    /// Ends the process of machine `index`, if it has one.
    pub fn kill(&self, index: usize, crash: CrashKind) {
        let mut machines = self.machines.lock();
        let machine = &mut machines[index];
        let Some(process) = machine.process.take() else { return };
        let surviving_writes = |store: &MemStore| match crash {
            CrashKind::Kill => usize::MAX,
            CrashKind::PowerCut => self.disk_rng.lock().index(store.unsynced() + 1),
        };
        // Dropping the tasks of the process runs their `Drop` code, which must not write. So the
        // stores and the network are disconnected first.
        machine.log = machine.log.crash(surviving_writes(&machine.log));
        machine.state = machine.state.crash(surviving_writes(&machine.state));
        machine.record_store = machine.record_store.crash(surviving_writes(&machine.record_store));
        machine.halted_since = machine.halted_since.or_else(|| Some(self.world.now()));
        if crash == CrashKind::PowerCut {
            machine.audit = after_power_cut(machine, &mut self.audit_rng.lock(), self.world.now());
        }
        let running = machine.running.take();
        let (id, clock) = (machine.id, machine.clock);
        drop(machines);
        self.network.unregister(id);
        if let Some(inter_region) = &self.inter_region {
            inter_region.unregister(&self.region, self.first_address + index);
        }
        self.world.kill(process);
        drop(running);
        if crash == CrashKind::PowerCut {
            let uptime = self.disk_rng.lock().between_ms(20_000, 90_000);
            self.world.reboot_clock(clock, uptime);
        }
    }

    /// Freezes or thaws the process of machine `index`. `suspended` matters only when it thaws: how
    /// long the whole machine was suspended, or zero if only the process was frozen.
    pub fn freeze(&self, index: usize, frozen: bool, suspended: Duration) {
        let mut machines = self.machines.lock();
        let machine = &mut machines[index];
        let Some(process) = machine.process else { return };
        if machine.frozen == frozen {
            return;
        }
        machine.frozen = frozen;
        if frozen {
            machine.halted_since = machine.halted_since.or_else(|| Some(self.world.now()));
        }
        drop(machines);
        if !frozen && self.running(index).is_some() {
            self.note_running(index);
        }
        if frozen {
            self.world.freeze(process);
        } else {
            self.world.thaw(process, suspended);
        }
    }

    /// Returns the id of the node on machine `index`.
    #[must_use]
    pub fn id(&self, index: usize) -> NodeId {
        self.machines.lock()[index].id
    }

    /// Returns the process of machine `index`, if it has one that starts, runs or is frozen.
    #[must_use]
    pub fn process(&self, index: usize) -> Option<ProcessId> {
        self.machines.lock()[index].process
    }

    /// Returns true if the process of machine `index` is frozen.
    #[must_use]
    pub fn is_frozen(&self, index: usize) -> bool {
        self.machines.lock()[index].frozen
    }

    /// Returns the node of machine `index`, once it has started.
    #[must_use]
    pub fn running(&self, index: usize) -> Option<Running> {
        self.machines.lock()[index].running.clone()
    }

    /// Returns the state store of machine `index`.
    #[must_use]
    pub fn state_store(&self, index: usize) -> MemStore {
        self.machines.lock()[index].state.clone()
    }

    /// Returns the log store of machine `index`.
    #[must_use]
    pub fn log_store(&self, index: usize) -> MemStore {
        self.machines.lock()[index].log.clone()
    }

    /// Returns the Region's timers.
    #[must_use]
    pub fn timers(&self) -> Timers {
        self.timers
    }

    /// Returns how fast the fastest clock runs, in parts per million; 0 if no clock is fast.
    #[must_use]
    pub fn fastest_ppm(&self) -> i64 {
        self.rates_ppm.iter().copied().max().unwrap_or(0).max(0)
    }

    /// Returns how slow the slowest clock runs, in parts per million; 0 if no clock is slow.
    #[must_use]
    pub fn slowest_ppm(&self) -> i64 {
        -self.rates_ppm.iter().copied().min().unwrap_or(0).min(0)
    }

    /// Returns the machine of the leader, if a node knows that it leads.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.machines()
            .find(|index| self.running(*index).is_some_and(|node| node.kms.node().leads()))
    }

    /// Returns the failures of nodes: those that did not start, and those whose consensus stopped
    /// permanently.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        let mut failures = self.failures.lock().clone();
        failures.retain(|(id, _)| !self.knows_removed(*id));
        let mut failures: Vec<String> = failures.into_iter().map(|(_, what)| what).collect();
        for index in self.machines() {
            if self.disk_is_broken(index) || self.knows_removed(self.id(index)) {
                continue;
            }
            if let Some(fatal) = self.running(index).and_then(|node| node.kms.node().fatal_error())
            {
                failures.push(format!("consensus stopped on node {}: {fatal}", self.id(index)));
            }
        }
        failures
    }

    /// Returns true if a member knows that node `id` was removed. A removed node stops, which is
    /// not a failure.
    fn knows_removed(&self, id: NodeId) -> bool {
        self.members().into_iter().filter_map(|index| self.running(index)).any(|node| {
            let node = node.kms.node();
            node.id() != id
                && node.state().was_removed(id)
                && node.members().iter().all(|member| member.node != id)
        })
    }

    /// Describes the state of every node in one line, for the text of a violation.
    #[must_use]
    pub fn describe(&self) -> String {
        let describe_node = |index: usize| match self.running(index) {
            None => format!("node {}: down", self.id(index)),
            Some(running) => {
                let s = running.kms.node().status();
                format!(
                    "node {}: version {} term {} leader {:?} log {} committed {} applied {} lease {} {} ms fence {} members {:?} changing {} fatal {:?}",
                    s.node,
                    running.kms.node().state().version(),
                    s.term,
                    s.leader,
                    s.last_log,
                    s.committed,
                    s.applied,
                    s.lease,
                    s.lease_ms,
                    s.fence,
                    running
                        .kms
                        .node()
                        .members()
                        .iter()
                        .map(|m| (m.node, m.voter))
                        .collect::<Vec<_>>(),
                    running.kms.node().in_joint_consensus(),
                    running.kms.node().fatal_error()
                )
            }
        };
        let all: Vec<String> = self.machines().map(describe_node).collect();
        let errors: Vec<String> =
            self.machines.lock().iter().map(|machine| machine.last_error.clone()).collect();
        format!(
            "at {} ms, {}; last errors of operators {errors:?}",
            self.world.now().as_millis(),
            all.join("; ")
        )
    }

    /// Kills all processes, so that nothing outlives the world.
    pub fn shut_down(&self) {
        for index in self.machines() {
            self.kill(index, CrashKind::Kill);
        }
    }
}
