//! Starts of all nodes, after which the node with the longest log can open no connection
//! (`docs/decisions/0009-detecting-stale-disks.md`).

use std::sync::Arc;
use std::time::Duration;

use keyward_state::{Store, Table};

use super::{STEP_TIMEOUT, SceneContext};
use crate::cluster::CrashKind;
use crate::faults::must_serve_after_cold_start;
use crate::reference_model::Change;
use crate::runtime::HARNESS;
use crate::sleep;

/// After this, an entry in a log is on its disk.
const SYNCED_AFTER: Duration = Duration::from_millis(100);
/// How many changes only one log has. The larger number needs several messages.
const TAILS: &[u64] = &[1, 1, 40];
/// After this, an isolated follower has no lease, and changes do not wait for it.
const LEASE_ENDS_AFTER: Duration = Duration::from_secs(3);
/// How often a change is tried, until the leader has saved no disk counters meanwhile.
const ATTEMPTS: usize = 10;
/// The key of the other nodes' disk counters in a log (`crates/server/raft/src/log_store.rs`).
const KNOWN_COUNTERS: &[u8] = b"known_counters";

impl SceneContext {
    /// Only one node has the last entries when power fails: the leader, or a follower that was
    /// faster than the leader's disk. The others must serve without that node.
    pub(super) async fn a_longest_log(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (follower, third) = self.others(leader)?;
        let longest = self.rng.pick(&[leader, follower]);
        let cluster = &self.sim.cluster;
        self.cut(leader, third);
        if longest == leader {
            self.cut(leader, follower);
        } else {
            cluster.stall_disk(leader, STEP_TIMEOUT);
        }
        let tail = if longest == leader { self.rng.pick(TAILS) } else { 1 };
        let end = self.last_log(leader)? + tail;
        for _ in 0..tail {
            let (sim, running) = (Arc::clone(&self.sim), cluster.running(leader)?);
            drop(cluster.world.spawn_in(HARNESS, async move {
                sim.try_change((leader, running), &Change::Create, SYNCED_AFTER * 4).await
            }));
        }
        self.until(|_| self.last_log(longest).filter(|last| *last >= end)).await?;
        sleep(SYNCED_AFTER).await;
        self.cut_power();
        cluster.stall_disk(leader, Duration::ZERO);
        self.start_without_connections_from(longest).await;
        Some(())
    }

    /// The leader and one follower acknowledge a change, and power fails. That follower comes back
    /// with a disk from just before the change, which no saved counter reveals. So the change must
    /// come from the former leader, although the others are a majority without it.
    pub(super) async fn an_only_copy(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (stale, third) = self.others(leader)?;
        let cluster = &self.sim.cluster;
        self.isolate(third);
        sleep(LEASE_ENDS_AFTER).await;
        let saved_counters = || cluster.log_store(leader).get(Table::LogMeta, KNOWN_COUNTERS).ok();
        for _ in 0..ATTEMPTS {
            let (copy, saved) = (cluster.copy_of(stale), saved_counters());
            self.create_key_through(leader).await?.then_some(())?;
            if saved_counters() == saved {
                self.cut_power();
                cluster.swap_disks(stale, Some(&copy), false);
                self.start_without_connections_from(leader).await;
                return Some(());
            }
        }
        None
    }

    fn cut_power(&self) {
        let cluster = &self.sim.cluster;
        cluster.machines().for_each(|machine| cluster.kill(machine, CrashKind::PowerCut));
    }

    /// Starts `faulty`, which can open no connection, and then the others, which must serve.
    async fn start_without_connections_from(&self, faulty: usize) {
        let cluster = &self.sim.cluster;
        cluster.network.heal();
        let healthy = cluster.others(faulty);
        healthy.iter().for_each(|other| self.block_connections(faulty, *other));
        cluster.boot(faulty);
        self.until(|sim| sim.cluster.running(faulty)).await;
        healthy.iter().for_each(|other| cluster.boot(*other));
        let fault = || format!("all machines started, and machine {faulty} could not connect");
        must_serve_after_cold_start(&self.sim, faulty, fault).await;
    }
}
