//! The ways in which a Region returns to older state, copies beside it, and the outage of all
//! machines.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{NodeId, Timestamp};
use keyward_raft::{
    force_single_member, initialize_restored, resume, state_position, summarize_stores,
};
use keyward_state::{Batch, MemStore, RestorePlan, RestoreSource, State, Store, restore};

use super::oracle::Seen;
use super::{Operator, REGIONS, TIMEOUT};
use crate::cluster::{Cluster, CrashKind, DiskCopy, operator};
use crate::env::SimEnv;
use crate::sleep;

/// Longer than a waiting period.
const OUTAGE: Duration = Duration::from_millis(8 * Timestamp::DAY_MS.unsigned_abs());
/// How soon a node must serve after its start.
pub(super) const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// After this, a node has written all that it has acknowledged to its state store.
pub(super) const WRITTEN_WITHIN: Duration = Duration::from_millis(300);

/// The disks of a Region at one moment. Their state also serves as a snapshot.
#[derive(Clone)]
pub(super) struct Image {
    disks: DiskCopy,
    pub seen: Seen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Return {
    /// The node starts from the image, and nobody tells it.
    OldDisks,
    /// The image is that of a survivor who has missed the later changes.
    Recovery,
    Restore,
    /// A restore that merges the disks which the Region has now.
    RestoreWithSource,
}

impl Return {
    pub const ALL: [Self; 5] =
        [Self::OldDisks, Self::OldDisks, Self::Recovery, Self::Restore, Self::RestoreWithSource];
}

pub(super) fn source_of(store: &MemStore) -> io::Result<RestoreSource> {
    let mut source = None;
    store.read_snapshot(&mut |rows| RestoreSource::read(rows, &[]).map(|it| source = Some(it)))?;
    source.ok_or_else(|| io::Error::other("it has no state"))
}

/// Makes the stores of an image those of a survivor, as `keyward cluster recover` does. `lost` is the id of
/// a node that it has never had.
pub(super) fn recover(
    (node, log, state): (NodeId, &MemStore, &MemStore),
    (history, lost): ([u8; 16], NodeId),
) -> io::Result<()> {
    let mut summary = summarize_stores::<SimEnv>(log, state)?;
    summary.members.insert(lost, ("lost:4410".to_owned(), true));
    force_single_member::<SimEnv>(log, &summary, node, history)
}

/// Restores the state in `store` as `keyward backup restore` does, with the roots of the machine. Returns
/// the new log.
pub(super) fn restore_into(
    cluster: &Cluster,
    store: &MemStore,
    sources: &[RestoreSource],
    (history, node): ([u8; 16], NodeId),
) -> io::Result<MemStore> {
    let mut state = State::load(store)?;
    let inherited = sources.iter().flat_map(|source| source.state().journal().restored.clone());
    let domain_keys = sources.iter().flat_map(|source| source.state().domain_keys.values());
    let copies =
        domain_keys.flat_map(|key| key.sealed.copies.iter().map(|it| (key.sealed.id, it.clone())));
    let plan = RestorePlan {
        history,
        node,
        began: Timestamp(cluster.wall_clocks.now_ms(0)),
        lost: state_position(store)?.members,
        roots: cluster.recorded_roots(0).into_iter().map(|(root, _)| root).collect(),
        copies: copies.collect(),
        passed: inherited.filter(|_| on(Bug::MergesInherited)).collect(),
        ..RestorePlan::from_sources(&state, sources, &[], &|_| !on(Bug::LaterMaterialIgnored))
    };
    let (mut batch, log) = (Batch::default(), MemStore::default());
    restore(&mut state, &mut batch, &plan).map_err(io::Error::other)?;
    store.write(batch, true)?;
    initialize_restored(&log, store, node, &cluster.address(0))?;
    Ok(log)
}

impl Operator {
    pub(super) async fn take_image(&mut self, at: usize) {
        sleep(WRITTEN_WITHIN).await;
        let (disks, seen) = (self.regions.clusters[at].copy_of(0), self.oracle.seen[at].clone());
        self.images[at].push(Image { disks, seen });
    }

    /// Returns a Region to one of its images. `step` makes the ids of nodes unique.
    pub(super) async fn return_to(
        &mut self,
        at: usize,
        image: usize,
        how: Return,
        step: u32,
    ) -> Result<(), String> {
        sleep(WRITTEN_WITHIN).await;
        let (Image { disks, seen }, cluster) =
            (self.images[at][image].clone(), &self.regions.clusters[at]);
        cluster.kill(0, CrashKind::Kill);
        let (latest, seen_since) =
            (cluster.state_store(0), std::mem::replace(&mut self.oracle.seen[at], seen));
        let (mut node, mut log, state) = disks.into_stores();
        let (mut history, new_node) = ([0; 16], 1000 + NodeId::from(step));
        self.rng.fill(&mut history);
        self.untold[at] = None;
        let prepared = match how {
            Return::OldDisks => {
                State::load(&state).map(|it| self.untold[at] = Some(it.history_id()))
            }
            Return::Recovery => recover((node, &log, &state), (history, new_node)),
            Return::Restore | Return::RestoreWithSource => {
                let source = (how == Return::RestoreWithSource).then_some(&latest);
                if source.is_some() {
                    self.oracle.seen[at].merge(seen_since);
                }
                let sources: io::Result<Vec<_>> = source.into_iter().map(source_of).collect();
                let restored =
                    sources.and_then(|it| restore_into(cluster, &state, &it, (history, new_node)));
                restored.map(|new_log| (node, log) = (new_node, new_log))
            }
        };
        prepared.map_err(|why| format!("A RETURN FAILS ({how:?}): {why}"))?;
        cluster.install(0, node, log, state);
        self.regions.model.lock().counters.old_copies += 1;
        self.start(at).await
    }

    /// Restores a new or an earlier image on another machine, as if to test a backup.
    pub(super) async fn start_copy(&mut self, at: usize, step: u32) -> Result<(), String> {
        self.stop_copy(at);
        if self.images[at].is_empty() || self.rng.permille(700) {
            self.take_image(at).await;
        }
        let (cluster, images) = (&self.regions.clusters[at], &self.images[at]);
        let (_, _, state) = images[images.len() - 1].disks.clone().into_stores();
        let (mut history, node) = ([0; 16], 1000 + NodeId::from(step));
        self.rng.fill(&mut history);
        let log = restore_into(cluster, &state, &[], (history, node))
            .map_err(|why| format!("A RETURN FAILS (a copy): {why}"))?;
        let copy = cluster.machine_for_copy(self.rng.next_u64()).ok_or("no machine")?;
        copy.install(0, node, log, state);
        copy.boot(0);
        self.copies[at] = Some(copy);
        Ok(())
    }

    fn stop_copy(&mut self, at: usize) {
        if let Some(copy) = self.copies[at].take() {
            copy.shut_down();
        }
    }

    pub(super) fn stop_copies(&mut self) {
        (0..REGIONS).for_each(|at| self.stop_copy(at));
    }

    pub(super) async fn restart(&mut self, at: usize) -> Result<(), String> {
        self.regions.clusters[at].kill(0, CrashKind::Kill);
        self.start(at).await
    }

    /// Switches all machines off for longer than a waiting period. Afterwards, the operator asks the
    /// owners of the keys that are overdue.
    pub(super) async fn outage(&mut self) -> Result<(), String> {
        self.had_outage = true;
        self.stop_copies();
        self.oracle.note_waiting_period();
        self.regions.model.lock().counters.dates_reached += 1;
        for cluster in &self.regions.clusters {
            cluster.kill(0, CrashKind::Kill);
            cluster.wall_clocks.power_off_for(OUTAGE, &[0]);
        }
        for at in 0..REGIONS {
            self.start(at).await?;
            self.cancel_old_deletions(at).await;
            self.regions.clusters[at].confirm_overdue_deletions(0).await;
        }
        Ok(())
    }

    /// Starts a Region. Sometimes the operator then vouches for its disks, without knowing.
    async fn start(&mut self, at: usize) -> Result<(), String> {
        let cluster = Arc::clone(&self.regions.clusters[at]);
        cluster.boot(0);
        let end = self.regions.world.now() + SERVES_WITHIN;
        let serves = || {
            cluster.running(0).is_some_and(|it| {
                it.kms.node().admit_now().is_ok() && !it.kms.node().is_recovering()
            })
        };
        while !serves() {
            // The node has heard of its copy before it had a leader. The operator keeps the
            // original.
            if self.copies[at].is_some() && cluster.rejection(0).is_some() {
                self.stop_copy(at);
                sleep(WRITTEN_WITHIN).await;
                cluster.kill(0, CrashKind::Kill);
                resume(&cluster.log_store(0))
                    .map_err(|why| format!("A COPY DESTROYS ITS ORIGINAL: {why}"))?;
                cluster.boot(0);
            }
            if self.regions.world.now() > end {
                return Err(format!("A REGION DOES NOT START: {}", cluster.describe()));
            }
            sleep(Duration::from_millis(20)).await;
        }
        if self.rng.permille(500) {
            let admitted = cluster.operate(0, |kms| async move {
                kms.operate("AdmitRegion", &operator(), TIMEOUT, |call| {
                    kms.links.admit_region(call)
                })
                .await
            });
            drop(admitted.await);
        }
        Ok(())
    }
}
