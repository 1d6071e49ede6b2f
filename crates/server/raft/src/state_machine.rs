//! The state machine that openraft drives. It applies entries to the state, writes the rows and the
//! last applied index in one batch, and then publishes the new state to calls.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::types::NodeEnv;
use arc_swap::ArcSwap;
use futures_util::{Stream, StreamExt};
use keyward_env::sabotage::{Bug, on};
use keyward_state::{Batch, Change, Checkpoint, State, Store, Table};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::impls::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use parking_lot::Mutex;

use crate::lease::LeaseManager;
use crate::log_store::LogStore;
use crate::types::{Applied, LogId, SnapshotData, StoredMembership, TypeConfig};
use crate::wire;
use crate::witness::Witnesses;

/// Key of the last applied entry and membership.
pub const APPLIED: &[u8] = b"applied";

/// The most entries in one batch. Without a limit, the first entry would wait for a very large
/// write.
const GROUP_MAX: usize = 256;

/// The state that calls see.
pub struct VisibleState {
    state: ArcSwap<State>,
    pub(crate) witnesses: Arc<Witnesses>,
}

impl VisibleState {
    /// Returns the current state. The returned value never changes: each change publishes a new
    /// one.
    #[must_use]
    pub fn load(&self) -> Arc<State> {
        self.state.load_full()
    }
}

/// The last applied entry, and the last applied membership.
pub(crate) type Position = (Option<LogId>, StoredMembership);
/// A checkpoint, and the position in the log at which it was made.
type PositionedCheckpoint = (Arc<dyn Checkpoint>, Position);

/// The state machine's position in the log, and its latest checkpoint. The task that purges disks
/// shares it.
#[derive(Default)]
pub(crate) struct StateMachineProgress {
    /// Locked while entries are applied, a checkpoint is made or a snapshot is installed. So only
    /// one of them changes the state at a time.
    apply_lock: tokio::sync::Mutex<()>,
    position: Mutex<Position>,
    /// `None` after a start: openraft requests a checkpoint when it needs one.
    latest_checkpoint: Mutex<Option<PositionedCheckpoint>>,
    /// How many snapshots were installed since the start.
    installs: AtomicU64,
}

impl StateMachineProgress {
    fn position(&self) -> Position {
        self.position.lock().clone()
    }

    /// Makes a checkpoint. The caller must hold `apply_lock`.
    async fn create_checkpoint<E: NodeEnv>(
        &self,
        env: &E,
        store: &Arc<dyn Store>,
    ) -> io::Result<PositionedCheckpoint> {
        let store = Arc::clone(store);
        let checkpoint = env.blocking(move || store.checkpoint()).await?;
        let positioned = (checkpoint, self.position());
        *self.latest_checkpoint.lock() = Some(positioned.clone());
        Ok(positioned)
    }

    /// Purges deleted rows from the files of `tables`. Then it replaces the latest checkpoint,
    /// which still contains the old files.
    pub(crate) async fn purge<E: NodeEnv>(
        &self,
        env: &E,
        store: &Arc<dyn Store>,
        tables: &'static [Table],
    ) -> io::Result<()> {
        let purged = Arc::clone(store);
        env.blocking(move || purged.purge(tables)).await?;
        let _guard = self.apply_lock.lock().await;
        if self.latest_checkpoint.lock().is_some() {
            self.create_checkpoint(env, store).await?;
        }
        Ok(())
    }

    pub(crate) fn installs(&self) -> u64 {
        self.installs.load(Ordering::Acquire)
    }

    /// Records that the first `number` deleted keys are purged from this node's disks. `installs`
    /// is the number of installed snapshots when the purge began. If another snapshot was installed
    /// since, this records nothing, because the files of that snapshot may contain deleted keys.
    pub(crate) async fn note_purged<E: NodeEnv>(
        &self,
        log: &LogStore<E>,
        number: u64,
        installs: u64,
    ) -> io::Result<()> {
        let _guard = self.apply_lock.lock().await;
        if self.installs() == installs { log.save_purged_deletions(number).await } else { Ok(()) }
    }
}

/// Reads the state, and its position in the log, from a store.
pub(crate) fn load(store: &dyn Store) -> io::Result<(State, Position)> {
    let mut state = State::load(store)?;
    let position: Position = match store.get(Table::Meta, APPLIED)? {
        Some(bytes) => wire::decode(&bytes).map_err(io::Error::other)?,
        None => (None, StoredMembership::default()),
    };
    state.applied = position.0.map_or(0, |id| id.index);
    Ok((state, position))
}

/// The state machine of one node.
pub(crate) struct StateMachine<E: NodeEnv> {
    env: E,
    store: Arc<dyn Store>,
    leases: Arc<LeaseManager>,
    log: LogStore<E>,
    visible: Arc<VisibleState>,
    progress: Arc<StateMachineProgress>,
}

impl<E: NodeEnv> StateMachine<E> {
    pub(crate) fn new(
        env: E,
        store: Arc<dyn Store>,
        leases: Arc<LeaseManager>,
        log: LogStore<E>,
        state: State,
        position: Position,
    ) -> (Self, Arc<VisibleState>, Arc<StateMachineProgress>) {
        let visible = Arc::new(VisibleState {
            state: ArcSwap::from_pointee(state),
            witnesses: Arc::default(),
        });
        let progress = Arc::new(StateMachineProgress {
            position: Mutex::new(position),
            ..StateMachineProgress::default()
        });
        let machine = Self {
            env,
            store,
            leases,
            log,
            visible: Arc::clone(&visible),
            progress: Arc::clone(&progress),
        };
        machine.notify_leases();
        (machine, visible, progress)
    }

    /// Publishes the state to calls, then updates the leases.
    fn publish(&self, state: State) {
        self.visible.state.store(Arc::new(state));
        self.notify_leases();
        self.leases.changed().notify_waiters();
    }

    fn notify_leases(&self) {
        let (last, membership) = self.progress.position();
        let index = last.map_or(0, |id| id.index);
        self.leases.on_applied(index, membership.membership(), self.env.boot_now());
    }

    /// Applies a group of entries in one batch.
    async fn apply_group(
        &mut self,
        group: &mut Vec<EntryResponder<TypeConfig<E>>>,
    ) -> io::Result<()> {
        let _guard = self.progress.apply_lock.lock().await;
        let mut state = State::clone(&self.visible.load());
        let mut position = self.progress.position();
        let mut batch = Batch::default();
        let mut responses = Vec::with_capacity(group.len());
        for (entry, responder) in group.drain(..) {
            let outcome = match &entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(proposal) => {
                    Some(self.visible.witnesses.apply(&mut state, &mut batch, &proposal.0))
                }
                EntryPayload::Membership(_) => None,
            };
            if let Some(membership) = entry.get_membership() {
                position.1 = StoredMembership::new(Some(entry.log_id), membership);
            }
            position.0 = Some(entry.log_id);
            state.applied = entry.log_id.index;
            responses.push((responder, outcome));
        }
        for invariant in &batch.broken_invariants {
            crate::report_broken(invariant);
        }
        if on(Bug::AppliedOutsideBatch) {
            let mut before = Batch::default();
            before.put(Table::Meta, APPLIED, wire::encode(&position));
            let store = Arc::clone(&self.store);
            self.env.blocking(move || store.write(before, false)).await?;
        } else {
            batch.put(Table::Meta, APPLIED, wire::encode(&position));
        }
        let store = Arc::clone(&self.store);
        // The log is synced, and a state that loses its end in a power cut is restored from the log.
        // But with an empty state, a node checks its certificate by the CA file, which changes now.
        let authorities = self.visible.load().region.clone().zip(state.region.clone());
        let sync = authorities.is_some_and(|(old, new)| old.ca_certificate != new.ca_certificate);
        self.env.blocking(move || store.write(batch, sync)).await?;
        *self.progress.position.lock() = position;
        self.publish(state);
        for (responder, outcome) in responses {
            if let Some(responder) = responder {
                responder.send(Applied(outcome));
            }
        }
        Ok(())
    }
}

impl<E: NodeEnv> RaftStateMachine<TypeConfig<E>> for StateMachine<E> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> io::Result<Position> {
        Ok(self.progress.position())
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig<E>>>> + Unpin + OptionalSend,
    {
        let mut group = Vec::new();
        while let Some(entry) = entries.next().await {
            group.push(entry?);
            if group.len() >= GROUP_MAX {
                self.apply_group(&mut group).await?;
            }
        }
        if group.is_empty() { Ok(()) } else { self.apply_group(&mut group).await }
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        // Make the checkpoint here and not in the builder: openraft applies no entries before this
        // returns. So the checkpoint contains exactly the entries up to the recorded position.
        let _guard = self.progress.apply_lock.lock().await;
        CheckpointBuilder {
            snapshot: Some(self.progress.create_checkpoint(&self.env, &self.store).await),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig<E>>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let SnapshotData::Received(slot) = snapshot else {
            return Err(io::Error::other("a snapshot of this node cannot be installed on it"));
        };
        let install = slot
            .lock()
            .take()
            .ok_or_else(|| io::Error::other("this snapshot is already installed"))?;
        let _guard = self.progress.apply_lock.lock().await;
        self.progress.installs.fetch_add(1, Ordering::AcqRel);
        // The sender's files may still contain deleted keys, so this node has to purge them again.
        self.log.save_purged_deletions(0).await?;
        let store = Arc::clone(&self.store);
        let (state, position) = self
            .env
            .blocking(move || {
                install.commit()?;
                if on(Bug::SnapshotWithoutTombstones) {
                    let mut batch = Batch::default();
                    let all = Change::DeleteRange(Table::Tombstones, Vec::new(), vec![0xff; 64]);
                    batch.changes.push(all);
                    store.write(batch, false)?;
                }
                load(&*store)
            })
            .await?;
        if position.0 != meta.last_log_id {
            return Err(io::Error::other("the received snapshot ends at an unexpected entry"));
        }
        self.log.set_base_membership(position.clone());
        *self.progress.position.lock() = position;
        self.publish(state);
        self.progress.create_checkpoint(&self.env, &self.store).await?;
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig<E>, SnapshotData>>> {
        Ok(self.progress.latest_checkpoint.lock().clone().map(snapshot::<E>))
    }
}

fn snapshot<E: NodeEnv>(
    (checkpoint, (last_log_id, last_membership)): PositionedCheckpoint,
) -> SnapshotOf<TypeConfig<E>, SnapshotData> {
    openraft::Snapshot {
        meta: SnapshotMetaOf::<TypeConfig<E>> { last_log_id, last_membership },
        snapshot: SnapshotData::Local(checkpoint),
    }
}

/// Passes a checkpoint to openraft. [`StateMachine`] has made it already.
pub(crate) struct CheckpointBuilder {
    snapshot: Option<io::Result<PositionedCheckpoint>>,
}

impl<E: NodeEnv> RaftSnapshotBuilder<TypeConfig<E>> for CheckpointBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig<E>, SnapshotData>> {
        let checkpoint = self.snapshot.take();
        checkpoint
            .unwrap_or_else(|| Err(io::Error::other("this snapshot is already built")))
            .map(snapshot::<E>)
    }
}
