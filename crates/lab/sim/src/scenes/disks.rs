//! Critical moments of disks and snapshots (`docs/decisions/0009-detecting-stale-disks.md`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{AFTERMATH, CHANGES_UNTIL_SNAPSHOT, DOWN, SceneContext};
use crate::cluster::CrashKind;
use crate::faults::{advance_clock, must_be_rejected, replace};
use crate::final_checks::deleted_keys_are_purged;
use crate::reference_model::Change;
use crate::runtime::HARNESS;
use crate::sleep;

/// The minimum age of a copy when it replaces the disk.
const COPY_AGE: Duration = Duration::from_secs(4);
/// How long the node waits in isolation. If its disk counter increased meanwhile, it would exceed
/// the value that the others remember, and they would accept the old copy.
const ISOLATED_FOR: Duration = Duration::from_secs(60);

/// How often a disk stalls.
const STALLS: usize = 5;
/// How long a disk stalls, in milliseconds: as long as the leader's own lease, or longer.
const STALL_MS: (u64, u64) = (600, 1200);
/// How long a change may take meanwhile.
const CHANGED_WITHIN: Duration = Duration::from_secs(5);
/// The pause between two checks of whether the leader serves.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The key that is deleted. The final checks use the first one.
const DELETED_KEY: usize = 1;
/// How far the leader's wall clock is ahead: not so far that it transfers leadership.
const TOLERATED_AHEAD_MS: i64 = 9_000;

impl SceneContext {
    /// One follower is down, and the disk of the other one stalls repeatedly. The leader must keep
    /// serving.
    pub(super) async fn a_slow_disk(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (down, slow) = self.others(leader)?;
        self.sim.cluster.kill(down, CrashKind::Kill);
        for _ in 0..STALLS {
            sleep(self.rng.between_ms(300, 1500)).await;
            let lasts = self.rng.between_ms(STALL_MS.0, STALL_MS.1);
            self.stall(leader, slow, lasts)?;
            let cluster = &self.sim.cluster;
            let end = cluster.world.now() + lasts;
            while cluster.world.now() < end {
                let serves = cluster.running(leader).is_some_and(|r| r.kms.node().still_serving());
                if !serves {
                    let what = format!(
                        "A SLOW DISK STOPS THE LEADER: the disk of machine {slow} stalls for {lasts:?}; {}",
                        cluster.describe()
                    );
                    self.sim.model.lock().add_violation(what);
                    return Some(());
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.heal();
        self.a_slow_voter().await
    }

    /// Stalls a disk, and makes a change that it has to write. From then on, its node serves no
    /// append.
    fn stall(&self, leader: usize, slow: usize, lasts: Duration) -> Option<()> {
        let cluster = &self.sim.cluster;
        cluster.stall_disk(slow, lasts);
        let (sim, running) = (Arc::clone(&self.sim), cluster.running(leader)?);
        drop(cluster.world.spawn_in(HARNESS, async move {
            sim.change_through((leader, running), &Change::Create, CHANGED_WITHIN).await
        }));
        Some(())
    }

    /// One follower does not hear the leader, and asks the other one for its vote. The disk of that
    /// voter stalls, so for a while the voter has acknowledged only pings. The leader serves
    /// because of these pings, so the voter must not elect another leader yet.
    async fn a_slow_voter(&mut self) -> Option<()> {
        for _ in 0..STALLS {
            let leader = self.leader().await?;
            let (candidate, slow) = self.others(leader)?;
            self.cut_both(leader, candidate);
            sleep(self.rng.between_ms(0, 500)).await;
            let lasts = self.rng.between_ms(STALL_MS.0, STALL_MS.1);
            self.stall(leader, slow, lasts)?;
            self.watch(leader).await;
            self.heal();
        }
        Some(())
    }

    /// An isolated follower comes back with an old copy of its disk, waits, and restarts. The
    /// Region must reject it as soon as it reaches the others.
    pub(super) async fn a_stale_disk_that_waits(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let cluster = &self.sim.cluster;
        let machine = self.rng.pick(&cluster.others(leader));
        if !cluster.begin_maintenance(machine) {
            return None;
        }
        let copy = cluster.copy_of(machine);
        sleep(COPY_AGE + self.rng.between_ms(0, 3000)).await;
        self.isolate(machine);
        let cluster = &self.sim.cluster;
        cluster.swap_disks(machine, Some(&copy), true);
        cluster.boot(machine);
        sleep(ISOLATED_FOR).await;
        cluster.kill(machine, CrashKind::Kill);
        self.heal();
        // From here on, the rejection has a time limit.
        self.sim.healed.store(true, Ordering::Relaxed);
        // An accepted copy can stop consensus. Then the operator would try the replacement forever.
        if must_be_rejected(&self.sim, machine, false).await {
            replace(&self.sim, machine).await;
        }
        self.sim.cluster.end_maintenance(machine);
        Some(())
    }

    /// A follower forwards a change. The leader replicates it, loses power before its own disk has
    /// it, and restarts at once. It must not continue its term, because it would write another
    /// entry with the same log id. And the follower's retry must not apply the change a second
    /// time.
    pub(super) async fn an_unsynced_leader(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (through, _) = self.others(leader)?;
        let (cluster, before) = (&self.sim.cluster, self.last_log(leader)?);
        let power_cut = async {
            cluster.stall_disk(leader, CHANGED_WITHIN);
            self.until(|_| self.last_log(through).filter(|last| *last > before)).await?;
            sleep(POLL_INTERVAL).await;
            cluster.kill(leader, CrashKind::PowerCut);
            cluster.stall_disk(leader, Duration::ZERO);
            sleep(DOWN).await;
            cluster.boot(leader);
            let next = self.until(|sim| sim.cluster.leader()).await?;
            self.create_key_through(next).await
        };
        futures_util::join!(self.create_key_through(through), power_cut).1?;
        sleep(AFTERMATH).await;
        Some(())
    }

    /// A key is deleted while the leader's wall clock is ahead. The deletion must get Region time,
    /// and the sealed material must leave the disks. Then a node joins, when the log no longer has
    /// the deletion. The snapshot that it receives must tell it that the key is deleted.
    pub(super) async fn a_missed_deletion(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let cluster = &self.sim.cluster;
        cluster.wall_clocks.set_offset(leader, TOLERATED_AHEAD_MS);
        self.change_through(leader, &Change::ScheduleDeletion(DELETED_KEY)).await?;
        advance_clock(&self.sim, leader).await.then_some(())?;
        self.until(|sim| sim.model.lock().keys[DELETED_KEY].deleted_since).await?;
        deleted_keys_are_purged(&self.sim).await;
        for _ in 0..CHANGES_UNTIL_SNAPSHOT {
            self.create_key_through(leader).await?;
        }
        let before = cluster.installed_snapshots();
        self.join(cluster.next_spare()?, true).await?;
        (cluster.installed_snapshots() > before).then_some(())
    }
}
