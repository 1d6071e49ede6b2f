//! A node of a Region: consensus, serving leases and the state that calls see.
//!
//! A *fence* is a log index that a node must have applied before it serves calls.
//! `docs/decisions/0006-serving-leases.md` explains leases and fences, and has the rules that
//! comments here and in `node/` refer to.

mod config;
mod disk_verification;
mod elections;
mod log_fetch;
mod lost_nodes;
mod membership;
mod peers;
mod purge;
mod retirement;
mod snapshots;
mod tasks;
mod time;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::types::NodeEnv;
use futures_util::future::Either;
use keyward_env::sabotage::{Bug, on};
use keyward_env::{LocalBoxFuture, RealEnv};
use keyward_model::{KeyId, NodeId, PeerAction, PeerRole, Timestamp};
use keyward_state::{
    Batch, Command, DiskCounter, Envelope, Install, Outcome, State, Store, Table, Timers, codec,
};
use openraft::Raft;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::BasicNode;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use config::raft_config;
pub use config::{NodeConfig, SnapshotConfig, StartError};
pub use peers::LeaderCallError;

pub use self::membership::MembershipError;
use crate::addresses::{AddressChange, RedirectingTransport, are_registered};
use crate::disk::{DiskVerdict, DiskVerifier};
use crate::exclusion::Exclusion;
use crate::lease::{FenceStatus, LeaseManager, PendingFence};
use crate::log_store::{self, IDENTITY, LogStore};
use crate::messages::{
    BoxFuture, Member, NodeStatus, PeerRequest, PeerResponse, ProposeError, Transport,
};
use crate::network::{NetworkFactory, RoundTrips};
use crate::opaque::Opaque;
use crate::recover::Recovery;
use crate::region_time::RegionTime;
use crate::state_machine::{self, StateMachine, StateMachineProgress, VisibleState};
use crate::types::{LeaderId, Proposal, SnapshotData, TypeConfig};
use crate::witness::{Witness, Witnessed};

/// How often a waiting task checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a waiting call sleeps at most before it checks its condition again. A notification
/// wakes it earlier. The limit is needed because timers stand still while the machine is suspended.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// How long a follower that has received a fence waits until it has applied the fence's entry. Then
/// it acknowledges the fence in any case. If the entry is still not applied, calls wait for it.
const FENCE_APPLY_TIMEOUT: Duration = Duration::from_millis(5);
/// How long the leader waits for the acknowledgement of a fence before it sends the fence again.
const FENCE_CALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Pause between attempts to reach a leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The reason why this node cannot serve a call from memory now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotServing {
    /// This node has no lease: it does not reach a majority, or it has just started.
    #[error("this node has no serving lease: it does not reach a majority of the Region's nodes")]
    NoLease,
    /// This node has no lease, and needs no other node to get one.
    #[error("this node has no serving lease: it is starting, stopping or overloaded")]
    NoLeaseAlone,
    /// This node has a lease, but it has not applied a change that calls must see.
    #[error("this node has not received the latest acknowledged change yet")]
    Behind,
    /// This node has a lease, but it has not learned Region time since its start.
    #[error("this node has just started and does not know Region time yet")]
    NoTime,
}

/// Handles the messages that the service layers of nodes exchange.
pub trait AppHandler: Send + Sync + 'static {
    /// Handles a message that `from` sent with [`Node::call_app`]. The handler must authorize it by
    /// the sender's `role`.
    fn handle(
        &self,
        from: NodeId,
        role: PeerRole,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>>;
}

/// A running node.
pub struct Node<E: NodeEnv> {
    config: NodeConfig,
    env: E,
    raft: Opaque<Raft<TypeConfig<E>, StateMachine<E>>>,
    leases: Arc<LeaseManager>,
    visible: Opaque<VisibleState>,
    transport: Arc<RedirectingTransport>,
    /// New addresses of nodes that an operator set and that the membership does not contain yet.
    address_changes: Mutex<Vec<AddressChange>>,
    /// Whether this node is sending its new address to the other members.
    announcing_address: AtomicBool,
    log: Opaque<LogStore<E>>,
    state_store: Arc<dyn Store>,
    progress: Arc<StateMachineProgress>,
    disks: Arc<DiskVerifier>,
    /// When this node last heard from a leader, in nanoseconds on its boot clock.
    leader_contact_ns: AtomicU64,
    /// When this node last saw that it had a working leader. Decides whether it offers its log.
    had_leader_at: Mutex<Option<Duration>>,
    time: RegionTime,
    incoming: Mutex<Option<snapshots::IncomingSnapshot>>,
    installing: Mutex<Option<snapshots::InstallingSnapshot<E>>>,
    /// This node neither votes nor starts an election before this time (rule 6).
    abstains_until: Duration,
    /// The number of reasons why this node starts no election. Its start is the first.
    election_holds: Mutex<u32>,
    /// Held while this node decides about a vote, so that none overtakes one in a leadership transfer.
    voting: tokio::sync::Mutex<()>,
    /// Set if this node was recovered as the single member of its Region (`recover.rs`). The
    /// replicated state may not contain the recovery yet.
    recovery: Option<Recovery>,
    /// Whether the state has contained the recovery. A later history can remove its traces.
    is_recovery_recorded: AtomicBool,
    /// Whether the Region exists twice: it was recovered or restored on another node, although this
    /// node belongs to a running majority.
    contested: AtomicBool,
    /// See [`Self::expect_members`].
    expects_members: AtomicBool,
    /// See [`Self::add_reported_keys`].
    reported_keys: Mutex<BTreeMap<NodeId, keyward_state::NodeKey>>,
    /// The number of times that a recovered or restored node has declared this node lost, and this
    /// node kept running.
    rejected_exclusions: AtomicU64,
    /// The recovered or restored node that has declared this node lost while it had no leader.
    given_up_by: Mutex<Option<NodeId>>,
    /// Notified when a change requests a fence.
    fence_requested: Notify,
    /// Notified when a node has acknowledged a fence.
    fence_acknowledged: Notify,
    /// Nodes that have not responded to a fence message yet.
    fences_in_flight: Mutex<BTreeSet<NodeId>>,
    app_handler: OnceCell<Arc<dyn AppHandler>>,
    stopped: AtomicBool,
    /// When a slow call to the leader was last logged, in seconds on the boot clock.
    slow_call_logged_at: AtomicU64,
    round_trips: RoundTrips,
}

impl Node<RealEnv> {
    /// [`Node::start`] in production. It is not generic, so openraft is compiled in this crate, and
    /// not in each caller.
    pub fn start_on_host(
        config: NodeConfig,
        log_store: Arc<dyn Store>,
        state_store: Arc<dyn Store>,
        transport: Arc<dyn Transport>,
    ) -> LocalBoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(Self::start(config, RealEnv, log_store, state_store, transport))
    }
}

impl<E: NodeEnv> Node<E> {
    /// Starts a node on its two stores. It takes part in consensus once it has been added to a
    /// Region or has initialized one.
    pub async fn start(
        config: NodeConfig,
        env: E,
        log_store: Arc<dyn Store>,
        state_store: Arc<dyn Store>,
        transport: Arc<dyn Transport>,
    ) -> Result<Arc<Self>, StartError> {
        let store = Arc::clone(&log_store);
        let node = config.node;
        env.blocking(move || check_identity(&*store, node)).await?;
        let store = Arc::clone(&log_store);
        let record = env.blocking(move || log_store::read_node_record(&*store)).await?;
        if let Some(why) = record.exclusion {
            return Err(StartError::Excluded(why.to_string()));
        }
        let transport = Arc::new(RedirectingTransport::new(transport, &record.address_changes));
        let store = Arc::clone(&state_store);
        let (state, position) = env.blocking(move || state_machine::load(&*store)).await?;
        if let Some(facts) = &state.region
            && facts.timers != config.timers
            && !on(Bug::DifferentTimers)
        {
            return Err(StartError::Timers { region: facts.timers, local: config.timers });
        }
        let now = env.boot_now();
        let boot = random_u64(&env);
        let leases = Arc::new(LeaseManager::new(node, boot, config.timers, now));
        let store = Arc::clone(&log_store);
        let verified = Arc::new(AtomicBool::new(false));
        let log = LogStore::open(
            node,
            env.clone(),
            store,
            Arc::clone(&leases),
            position.clone(),
            Arc::clone(&verified),
        )?;
        let disks =
            Arc::new(DiskVerifier::new(node, boot, log.counter(), record.counters, verified));
        disks.record_counters(state.counters.iter().map(|(node, counter)| (*node, *counter)));
        disks.check(node, disks.counter_at_start()).map_err(StartError::Excluded)?;
        if let Some(purged) = log.purged_index()
            && state.applied < purged
        {
            return Err(StartError::StateBehind { applied: state.applied, purged });
        }
        let (machine, visible, progress) = StateMachine::new(
            env.clone(),
            Arc::clone(&state_store),
            Arc::clone(&leases),
            log.clone(),
            state,
            position,
        );
        let round_trips = RoundTrips::default();
        let network = NetworkFactory {
            round_trips: Arc::clone(&round_trips),
            env: env.clone(),
            leases: Arc::clone(&leases),
            disks: Arc::clone(&disks),
            transport: Arc::<RedirectingTransport>::clone(&transport),
            transfers: Arc::new(AtomicU64::new(random_u64(&env))),
        };
        let raft = Raft::new(
            node,
            raft_config(config.timers, config.snapshots)?,
            network,
            log.clone(),
            machine,
        )
        .await
        .map_err(|e| StartError::Raft(e.to_string()))?;
        let abstains_until = now + Duration::from_millis(config.timers.election_ms_max);
        let node = Arc::new(Self {
            config,
            env,
            raft: Opaque::new(Box::new(raft)),
            leases,
            visible: Opaque::new(visible),
            transport,
            address_changes: Mutex::new(record.address_changes),
            announcing_address: AtomicBool::new(false),
            log: Opaque::new(Box::new(log)),
            state_store,
            progress,
            disks,
            leader_contact_ns: AtomicU64::new(0),
            had_leader_at: Mutex::default(),
            time: RegionTime::default(),
            incoming: Mutex::new(None),
            installing: Mutex::new(None),
            abstains_until,
            election_holds: Mutex::new(1),
            voting: tokio::sync::Mutex::new(()),
            recovery: record.recovery,
            is_recovery_recorded: AtomicBool::new(false),
            contested: AtomicBool::new(false),
            expects_members: AtomicBool::new(false),
            reported_keys: Mutex::default(),
            rejected_exclusions: AtomicU64::new(0),
            given_up_by: Mutex::new(None),
            fence_requested: Notify::new(),
            fence_acknowledged: Notify::new(),
            fences_in_flight: Mutex::default(),
            app_handler: OnceCell::new(),
            stopped: AtomicBool::new(false),
            slow_call_logged_at: AtomicU64::new(0),
            round_trips,
        });
        node.spawn(Self::verify_disk);
        node.spawn(Self::fetch_longer_logs);
        node.spawn(Self::maintain_disk_counters);
        node.spawn(Self::reject_lost_nodes);
        node.spawn(Self::suspend_if_given_up);
        node.spawn(Self::enable_elections);
        node.spawn(Self::renew_leases);
        node.spawn(Self::send_fences);
        node.spawn(Self::ping_silent_voters);
        node.spawn(Self::purge_deleted_keys);
        Ok(node)
    }

    /// Spawns a background task of this node.
    fn spawn<F, Fut>(self: &Arc<Self>, task: F)
    where
        F: FnOnce(Arc<Self>) -> Fut,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.env.spawn(task(Arc::clone(self)));
    }

    /// Sets the handler for messages of other nodes' service layers. Call it once, right after the
    /// start.
    pub fn set_app_handler(&self, app: Arc<dyn AppHandler>) {
        // Setting a second handler would be a bug. The first one stays.
        let _ = self.app_handler.set(app);
    }

    /// Returns this node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.node
    }

    /// Returns the address at which other nodes reach this node, as host:port.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.config.address
    }

    /// Returns the node's timers.
    #[must_use]
    pub fn timers(&self) -> Timers {
        self.config.timers
    }

    /// Returns the node's environment.
    #[must_use]
    pub fn env(&self) -> &E {
        &self.env
    }

    /// Returns the state that calls see. Decide a call only on the state that [`Self::admit`]
    /// returns.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.visible.load()
    }

    /// Waits until the state meets a condition, for at most `timeout`. Returns whether it does. The
    /// condition is also tested now and then without a change.
    pub async fn wait_for(&self, timeout: Duration, condition: impl Fn(&State) -> bool) -> bool {
        let end = self.env.boot_now() + timeout;
        loop {
            // Subscribe before the check, so that no later change is missed.
            let changed = self.leases.changed().notified();
            let (holds, left) = (condition(&self.state()), end.saturating_sub(self.env.boot_now()));
            if holds || left.is_zero() || self.is_stopped() {
                return holds;
            }
            self.env.timeout(left.min(POLL_INTERVAL_MAX), changed).await;
        }
    }

    pub(crate) fn state_store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.state_store)
    }

    /// Reads a sealed token from the store. Tokens are not kept in memory.
    pub async fn token(
        &self,
        material: keyward_model::KeyMaterialId,
    ) -> io::Result<Option<Vec<u8>>> {
        // Switching threads costs more than reading a token that is in memory.
        if let Some(token) = self.state_store.get_cached(Table::Tokens, material.bytes())? {
            return Ok(Some(token));
        }
        let store = Arc::clone(&self.state_store);
        self.env.blocking(move || store.get(Table::Tokens, material.bytes())).await
    }

    // --- Data plane.

    /// Returns the state on which a call may be decided (rule 3). If this node cannot serve now but
    /// probably can soon, this waits for up to `timeout`. That is so right after an election,
    /// during a leadership transfer, and while the node has not applied its fence.
    pub async fn admit(&self, timeout: Duration) -> Result<Arc<State>, NotServing> {
        match self.admit_now() {
            Ok(state) => Ok(state),
            Err(_) => self.admit_soon(timeout).await,
        }
    }

    /// Like [`Self::admit`], without waiting.
    pub fn admit_now(&self) -> Result<Arc<State>, NotServing> {
        self.admit_at(self.env.boot_now())
    }

    /// Like [`Self::admit_now`], at a time just read from [`keyward_env::Env::boot_now`]. It reads a few atomics
    /// and one pointer.
    pub fn admit_at(&self, now: Duration) -> Result<Arc<State>, NotServing> {
        let cell = self.leases.cell();
        if !cell.is_valid(now) {
            return Err(NotServing::NoLease);
        }
        // Region time decides whether a certificate has expired. A new leader has a lease before it
        // knows Region time.
        if !self.time.is_known() && !on(Bug::ServesBeforeTime) {
            return Err(NotServing::NoTime);
        }
        let fence = cell.fence();
        let state = self.visible.load();
        if state.applied < fence && !on(Bug::FenceNotAwaited) {
            Err(NotServing::Behind)
        } else {
            Ok(state)
        }
    }

    fn admit_soon(&self, timeout: Duration) -> BoxFuture<'_, Result<Arc<State>, NotServing>> {
        Box::pin(async move {
            let end = self.env.boot_now() + timeout;
            loop {
                // Subscribe before the check, so that no later change is missed.
                let changed = self.leases.changed().notified();
                let rejection = match self.admit_now() {
                    Ok(state) => return Ok(state),
                    Err(rejection) => rejection,
                };
                let now = self.env.boot_now();
                let left = end.saturating_sub(now);
                let wait = match rejection {
                    NotServing::NoLease | NotServing::NoLeaseAlone => {
                        left.min(self.leases.cell().wait_left(now))
                    }
                    NotServing::NoTime => left.min(POLL_INTERVAL),
                    NotServing::Behind => left,
                };
                if wait.is_zero() || self.stopped.load(Ordering::SeqCst) {
                    let is_alone = rejection == NotServing::NoLease && self.members().len() == 1;
                    return Err(if is_alone { NotServing::NoLeaseAlone } else { rejection });
                }
                self.env.timeout(wait.min(POLL_INTERVAL_MAX), changed).await;
            }
        })
    }

    /// Returns whether this node still holds a lease. The service layer checks this again before it
    /// sends a response: a call that was delayed, for example in a paused process, must not be
    /// served after the lease has ended.
    #[must_use]
    pub fn still_serving(&self) -> bool {
        self.leases.cell().is_valid(self.env.boot_now())
    }

    /// Returns the log index that this node must have applied to serve.
    #[must_use]
    pub fn fence_index(&self) -> u64 {
        self.leases.cell().fence()
    }

    /// Returns the lease epoch: a number that increases whenever a lease begins after a gap. What
    /// this node may keep only while it holds a lease, such as a quota share, is void in a later
    /// epoch.
    #[must_use]
    pub fn lease_epoch(&self) -> u64 {
        self.leases.cell().epoch()
    }

    /// Returns the term that this node leads, once it may serve and grant leases.
    #[must_use]
    pub fn serving_term(&self) -> Option<LeaderId> {
        self.leases.serving_term()
    }

    /// Returns every other node that may hold a lease now, or `None` if this node does not lead.
    #[must_use]
    pub fn possible_lease_holders(&self) -> Option<BTreeSet<NodeId>> {
        self.leases.possible_lease_holders(self.env.boot_now())
    }

    /// Returns the leader before this one, if this node leads.
    #[must_use]
    pub fn former_leader(&self) -> Option<NodeId> {
        self.leases.former_leader()
    }

    /// Returns the other nodes that could hold a lease when this node last stopped leading. `None`
    /// unless that term is before the one of `successor`.
    #[must_use]
    pub fn lease_holders_left_to(&self, successor: LeaderId) -> Option<BTreeSet<NodeId>> {
        self.leases.lease_holders_left_to(successor)
    }

    // --- Control plane.

    /// Commits and fences a command through the leader. Any node can do this. It returns once every
    /// call that starts later, on any node, sees the change.
    ///
    /// `Err(NotLeader)` means that nothing was proposed in time. `Err(Unknown)` means that the
    /// command may still take effect. A command that needs a later Region version is rejected.
    ///
    /// A page of a feed is the exception: only the leader proposes it, and only once. From a former
    /// leader, it could arrive after the newer pages that the next leader has read.
    pub fn propose(
        &self,
        envelope: Envelope,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            let mut envelope = self.fit_to_paused_region(envelope);
            if let Err(error) = self.check_format(&envelope.command) {
                return Ok(Err(error));
            }
            if matches!(envelope.command, Command::MergeFeed { .. }) {
                return self.propose_here(envelope, timeout).await;
            }
            let end = self.env.boot_now() + timeout;
            let mut error = ProposeError::NotLeader;
            loop {
                let left = end.saturating_sub(self.env.boot_now());
                if left.is_zero() || self.stopped.load(Ordering::SeqCst) {
                    return Err(error);
                }
                match self.propose_once(&envelope, left).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(ProposeError::Unknown) => error = ProposeError::Unknown,
                    Err(ProposeError::NotLeader) => {}
                }
                if on(Bug::RetryAppliesTwice) {
                    self.env.entropy().fill(&mut envelope.id);
                }
                self.env.sleep(RETRY_DELAY.min(left)).await;
            }
        })
    }

    /// Begins to watch for a command that this node is about to propose.
    pub fn watch(&self, id: keyward_state::CommandId) -> Witness {
        self.visible.witnesses.watch(id)
    }

    /// Waits until this node has applied a command that was acknowledged. `None` if that takes longer than
    /// `timeout`, as when the command has arrived in a snapshot.
    pub fn witnessed<'a>(
        &'a self,
        witness: &'a Witness,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Witnessed>> {
        Box::pin(async move {
            let end = self.env.boot_now() + timeout;
            loop {
                let changed = self.leases.changed().notified();
                let left = end.saturating_sub(self.env.boot_now());
                if witness.get().is_some() || self.env.timeout(left, changed).await.is_none() {
                    return witness.get();
                }
            }
        })
    }

    async fn propose_once(
        &self,
        envelope: &Envelope,
        left: Duration,
    ) -> Result<Outcome, ProposeError> {
        let Some((leader, node)) = self.leader() else { return Err(ProposeError::NotLeader) };
        if leader == self.id() {
            return self.propose_here(envelope.clone(), left).await;
        }
        let request = PeerRequest::<E>::Propose {
            envelope: Box::new(envelope.clone()),
            timeout_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        };
        let response = std::pin::pin!(self.call_peer(leader, &node, &request, left));
        let replaced = std::pin::pin!(self.wait_for_other_leader(leader));
        match futures_util::future::select(response, replaced).await {
            Either::Left((Some(PeerResponse::Proposed(result)), _)) => result,
            Either::Left((Some(_), _)) => Err(ProposeError::NotLeader),
            // The leader may have received the command. It is safe to send it again, because a
            // command with the same id takes effect only once.
            Either::Left((None, _)) | Either::Right(_) => Err(ProposeError::Unknown),
        }
    }

    /// Waits until another node than `leader` leads, as far as this node knows.
    async fn wait_for_other_leader(&self, leader: NodeId) {
        while self.leader_id().is_none_or(|known| known == leader) || on(Bug::WaitsForLostLeader) {
            self.env.sleep(RETRY_DELAY).await;
        }
    }

    /// Marks a command with this process and its term. Disks that are older than others lead to
    /// another mark, since they need a start.
    fn as_writer(&self, mut envelope: Envelope) -> Proposal {
        if !self.visible.load().version().is_paused() {
            let term = self.leases.leader_term().map_or(0, |leader| leader.term);
            envelope.writer = self.disk_counter_at_start().boot.wrapping_add(term);
        }
        Proposal(Arc::new(envelope))
    }

    /// Proposes a command as the leader: sets its time, commits and applies it, and fences it.
    async fn propose_here(
        &self,
        mut envelope: Envelope,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        let end = self.env.boot_now() + timeout;
        let Some(leader) = self.leases.leader_term() else { return Err(ProposeError::NotLeader) };
        envelope.time = self.command_time();
        // No command may take a gap for time that has passed.
        if let Some(jump) = self.unrecorded_jump() {
            if !Box::pin(self.write_jump(jump, timeout)).await {
                return Err(ProposeError::NotLeader);
            }
            envelope.time = self.command_time();
        }
        if on(Bug::DeletionByOneClock) && matches!(envelope.command, Command::DeleteKey { .. }) {
            let offset_ms = self.visible.load().clock_offset_ms;
            envelope.time = Timestamp(self.env.wall_now_ms() + offset_ms).max(envelope.time);
        }
        let is_announcement =
            envelope.author.is_some() && matches!(envelope.command, Command::ChangeNothing { .. });
        let unfenced =
            matches!(envelope.command, Command::CommitAuditHead(_) | Command::NoteStoredTrails(_))
                || is_announcement
                || on(Bug::NoFence)
                || (on(Bug::RotationInOneStep)
                    && matches!(envelope.command, Command::IntroduceMaterial { .. }))
                || (on(Bug::AccessNotFenced)
                    && matches!(
                        envelope.command,
                        Command::PutKeyPolicy { .. }
                            | Command::ChangeEntity { .. }
                            | Command::CreateGrant { .. }
                            | Command::DeleteGrant { .. }
                            | Command::CreateSession { .. }
                            | Command::SetAccessKeyActive { .. }
                            | Command::DeleteAccessKey { .. }
                    ));
        let write = self.raft.client_write(self.as_writer(envelope));
        let written = match self.env.timeout(timeout, write).await {
            None => return Err(ProposeError::Unknown),
            Some(Ok(written)) => written,
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                // openraft also returns this if leadership was lost after the append.
                return Err(ProposeError::Unknown);
            }
            Some(Err(_)) => return Err(ProposeError::Unknown),
        };
        if written.log_id.leader_id != leader {
            return Err(ProposeError::Unknown);
        }
        if !unfenced {
            self.fence(leader, written.log_id.index, end).await?;
        }
        written.data.0.ok_or(ProposeError::Unknown)
    }

    /// Waits until no node can serve a state before `index` (rule 5).
    async fn fence(&self, leader: LeaderId, index: u64, end: Duration) -> Result<(), ProposeError> {
        self.leases.request_fence(index, self.env.boot_now());
        self.fence_requested.notify_one();
        loop {
            let acknowledged = self.fence_acknowledged.notified();
            let now = self.env.boot_now();
            match self.leases.fence_status(leader, index, now) {
                FenceStatus::Complete => return Ok(()),
                FenceStatus::LeadershipLost => return Err(ProposeError::Unknown),
                FenceStatus::Pending if now >= end => return Err(ProposeError::Unknown),
                FenceStatus::Pending => {}
            }
            self.env.timeout(POLL_INTERVAL * 4, acknowledged).await;
        }
    }

    /// Fences everything that this leader has applied. A leader calls this between the two steps of
    /// a change, so that every node that serves knows the first step before the second one begins.
    pub fn fence_applied(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let leader = self.leases.serving_term().ok_or(ProposeError::NotLeader)?;
            let end = self.env.boot_now() + timeout;
            self.fence(leader, self.leases.cell().applied(), end).await
        })
    }

    /// Returns whether this node leads, and may serve and grant leases.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leases.serving_term().is_some()
    }

    /// Returns the leader and its address, as far as this node knows.
    fn leader(&self) -> Option<(NodeId, BasicNode)> {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let node = metrics.membership_config.membership().get_node(&leader)?.clone();
        Some((leader, node))
    }

    /// Returns the leader's id, as far as this node knows.
    #[must_use]
    pub fn leader_id(&self) -> Option<NodeId> {
        self.leader().map(|(leader, _)| leader)
    }

    /// Returns the leader's id, unless this node has missed two of its heartbeats.
    #[must_use]
    pub fn heard_leader(&self) -> Option<NodeId> {
        let last_contact = Duration::from_nanos(self.leader_contact_ns.load(Ordering::Relaxed));
        let silent_from = last_contact + 2 * Duration::from_millis(self.config.timers.heartbeat_ms);
        self.leader_id().filter(|leader| *leader == self.id() || self.env.boot_now() < silent_from)
    }

    // --- Status and shutdown.

    /// Returns the index of the last committed entry, and that of the last one in this node's log.
    #[must_use]
    pub fn log_progress(&self) -> (u64, u64) {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.cluster_committed.map_or(0, |id| id.index), metrics.last_log_index.unwrap_or(0))
    }

    /// Returns this node's status.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let now = self.env.boot_now();
        let cell = self.leases.cell();
        let usage = self.env.usage();
        NodeStatus {
            node: self.id(),
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.cluster_committed.map_or(0, |id| id.index),
            applied: cell.applied(),
            lease: self.leases.lease_kind(now).to_owned(),
            lease_ms: u64::try_from(cell.remaining(now).as_millis()).unwrap_or(u64::MAX),
            fence: cell.fence(),
            clock_offsets_ms: self
                .leader_clocks()
                .map(|clocks| self.time.errors(&clocks).into_iter().collect())
                .unwrap_or_default(),
            purged: self.log.purged_deletions(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cpu_us: u64::try_from(usage.cpu.as_micros()).unwrap_or(u64::MAX),
            resident_bytes: usage.resident_bytes,
        }
    }

    /// Requests the status of another member.
    pub async fn status_of(&self, member: &Member, timeout: Duration) -> Option<NodeStatus> {
        if member.node == self.id() {
            return Some(self.status());
        }
        let node = BasicNode::new(member.address.clone());
        match self.call_peer(member.node, &node, &PeerRequest::Status, timeout).await {
            Some(PeerResponse::Status(status)) => Some(*status),
            _ => None,
        }
    }

    /// Returns the counter that this node's disk had when the node started (`disk.rs`).
    #[must_use]
    pub fn disk_counter_at_start(&self) -> DiskCounter {
        self.disks.counter_at_start()
    }

    /// Checks whether a node may take part, given the counter that its disk had at its start. The
    /// error says why not.
    pub fn check_disk(&self, node: NodeId, disk: DiskCounter) -> Result<(), String> {
        self.disks.check(node, disk)
    }

    /// Returns the error that stopped consensus on this node permanently, if any. For example, its
    /// disk has failed, or the node was removed.
    #[must_use]
    pub fn fatal_error(&self) -> Option<String> {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let stopped = metrics.running_state.as_ref().err().map(ToString::to_string);
        self.disks.exclusion().map(|exclusion| exclusion.to_string()).or(stopped)
    }

    /// Returns whether the Region has excluded this node. [`Self::fatal_error`] then says what to
    /// do.
    #[must_use]
    pub fn is_excluded(&self) -> bool {
        self.disks.exclusion().is_some()
    }

    /// Returns whether this node is a member of a Region.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.members().iter().any(|member| member.node == self.id())
    }

    /// Returns whether [`Self::stop`] was called.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Releases this node's lease and informs the leader, so that changes and quotas need not wait
    /// until the lease would have ended. They do wait if no leader responds within `timeout`. The
    /// node gets no new lease, so call [`Self::stop`] next.
    pub fn release_lease(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let end = self.env.boot_now() + timeout;
            self.leases.disable();
            let boot = self.leases.boot();
            while self.env.boot_now() < end {
                let vote = {
                    use openraft::async_runtime::WatchReceiver;
                    self.raft.metrics().borrow_watched().vote
                };
                let leader = *vote.leader_id();
                if let Some((to, node)) = self.leader().filter(|(to, _)| *to != self.id())
                    && to == leader.node_id
                {
                    let request = PeerRequest::Stopping { leader, boot };
                    if let Some(PeerResponse::Ok) =
                        self.call_peer(to, &node, &request, FENCE_CALL_TIMEOUT).await
                    {
                        return;
                    }
                }
                self.env.sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Stops the node. It serves no further calls.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stopped.store(true, Ordering::SeqCst);
            self.leases.changed().notify_waiters();
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(%error, "consensus did not stop cleanly");
            }
        })
    }
}

fn random_u64<E: NodeEnv>(env: &E) -> u64 {
    let mut bytes = [0; 8];
    env.entropy().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Checks that the data directory belongs to this node. A new directory is assigned to this node
/// permanently.
fn check_identity(store: &dyn Store, node: NodeId) -> Result<(), StartError> {
    match store.get(Table::LogMeta, IDENTITY)? {
        Some(bytes) => {
            let found: NodeId = codec::decode(&bytes).map_err(io::Error::other)?;
            if found == node {
                Ok(())
            } else {
                Err(StartError::ForeignDirectory { found, expected: node })
            }
        }
        None => {
            let mut batch = Batch::default();
            batch.put(Table::LogMeta, IDENTITY, codec::encode(&node));
            store.write(batch, true)?;
            Ok(())
        }
    }
}
