//! Critical moments of elections (rule 6 in `docs/decisions/0006-serving-leases.md`).

use std::sync::Arc;
use std::time::Duration;

use super::{DOWN, OBSERVED_FOR, SceneContext};
use crate::cluster::CrashKind;
use crate::reference_model::Change;
use crate::runtime::HARNESS;
use crate::simulation::Simulation;
use crate::sleep;

/// How often the scene is repeated. Only some elections happen at the right time.
const TRIES: usize = 6;

/// How soon a change must be acknowledged that was forwarded to a leader before its loss. This
/// covers an election, and the rest of the lost leader's leases. The caller would wait longer.
const CHANGED_WITHIN: Duration = Duration::from_secs(5);
/// How long the caller would wait.
const CALLER_TIMEOUT: Duration = Duration::from_secs(20);

impl SceneContext {
    /// Isolates the leader and one follower of five voters. The other three elect a new leader,
    /// whose fences reach that follower before its log does. The follower restarts, and forgets the
    /// fences. Then the old leader may still grant it a lease, as long as the last acknowledgement
    /// of the old leader by a majority is valid.
    pub(super) async fn a_fence_before_the_vote(&mut self) -> Option<()> {
        self.join_all().await?;
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let mut far = self.sim.cluster.others(leader);
            let near = far.swap_remove(self.rng.index(far.len()));
            for other in &far {
                self.cut_both(leader, *other);
                let cluster = &self.sim.cluster;
                cluster.network.block_appends(cluster.id(*other), cluster.id(near));
            }
            let leads = |sim: &Simulation| {
                let leads = |index: &usize| {
                    sim.cluster.running(*index).is_some_and(|node| node.kms.node().leads())
                };
                far.iter().copied().find(leads)
            };
            let next = self.until(leads).await?;
            let running = self.sim.cluster.running(next)?;
            let sim = Arc::clone(&self.sim);
            drop(self.sim.cluster.world.spawn_in(HARNESS, async move {
                sim.change_through((next, running), &Change::Create, CALLER_TIMEOUT).await
            }));
            sleep(self.rng.between_ms(20, 150)).await;
            let cluster = &self.sim.cluster;
            cluster.kill(near, CrashKind::Kill);
            sleep(DOWN).await;
            cluster.boot(near);
            sleep(OBSERVED_FOR).await;
            self.heal();
        }
        Some(())
    }

    /// Forwards a change to a leader that has just been isolated. The others soon elect a new one,
    /// so the caller must not wait for the lost leader.
    pub(super) async fn a_lost_leader(&mut self) -> Option<()> {
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let (through, _) = self.others(leader)?;
            self.isolate(leader);
            let running = self.sim.cluster.running(through)?;
            let began = self.sim.cluster.world.now();
            let done =
                self.sim.change_through((through, running), &Change::Create, CALLER_TIMEOUT).await;
            let took = self.sim.cluster.world.now() - began;
            if !done || took > CHANGED_WITHIN {
                self.sim.model.lock().add_violation(format!(
                    "A CHANGE WAITS FOR A LOST LEADER: {took:?}, acknowledged: {done}"
                ));
            }
            self.heal();
        }
        Some(())
    }

    /// One follower does not hear the leader, and repeatedly asks the other one for its vote. The
    /// other one restarts, forgets the leader, and no longer hears it. Nobody may be elected until
    /// the leader's self-lease has expired.
    pub(super) async fn a_restarted_voter(&mut self) -> Option<()> {
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let (restarted, candidate) = self.others(leader)?;
            self.cut_both(leader, candidate);
            sleep(self.rng.between_ms(900, 1500)).await;
            // Either both other nodes verify the disk of the restarted one, or the candidate alone
            // does.
            let unheard = self.rng.permille(500);
            if unheard {
                self.cut(leader, restarted);
            }
            let cluster = &self.sim.cluster;
            cluster.kill(restarted, CrashKind::Kill);
            sleep(DOWN).await;
            cluster.boot(restarted);
            if !unheard {
                sleep(self.rng.between_ms(5, 80)).await;
            }
            self.cut_both(leader, restarted);
            self.watch(leader).await;
            self.heal();
        }
        Some(())
    }

    /// Leadership is transferred. One follower gets the first entry of the new leader, but no
    /// lease, so it still follows the old one. By then the old leader has a lease as a follower,
    /// and is isolated. The new leader crashes and restarts at once. The winner of the next
    /// election must wait for the old leader's lease, because the last leader was another node.
    pub(super) async fn a_missed_leader(&mut self) -> Option<()> {
        for _ in 0..TRIES {
            let first = self.leader().await?;
            let (last, follower) = self.others(first)?;
            let before = self.last_log(first)?;
            self.transfer_leadership(first, last);
            // From here on, the follower's requests for a lease are lost.
            self.until(|_| self.last_log(follower).filter(|log| *log > before)).await?;
            self.cut(follower, last);
            sleep(self.rng.between_ms(250, 600)).await;
            let cluster = &self.sim.cluster;
            cluster.network.heal();
            self.isolate(first);
            cluster.kill(last, CrashKind::Kill);
            sleep(DOWN).await;
            cluster.boot(last);
            self.watch(last).await;
            self.heal();
        }
        Some(())
    }
}
