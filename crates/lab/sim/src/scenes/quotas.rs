//! Critical moments of quotas (`docs/decisions/0012-quotas.md`).

use std::sync::Arc;
use std::time::Duration;

use super::SceneContext;
use crate::cluster::CrashKind;
use crate::quota_callers::QuotaCallers;
use crate::runtime::HARNESS;
use crate::simulation::Simulation;
use crate::sleep;

/// How often the scene is repeated.
const TRIES: usize = 3;
/// How long it takes to spend the burst at 1.5 times the rate. By then, a node that gets all calls
/// holds the whole rate.
const FULL_RATE_AFTER: Duration = Duration::from_millis(2500);
/// How long both nodes get calls: as long as a lease lasts.
const LEASE_TIME: Duration = Duration::from_millis(2500);

impl SceneContext {
    /// A follower holds the whole rate of a quota, and gets more calls than the rate allows. Then
    /// another node gets as many calls, while the follower does not hear the leader. The leader
    /// must not give any part of the rate to another node until the follower has released that
    /// part, or can no longer hold a lease.
    pub(super) async fn an_unreachable_holder(
        &mut self,
        quota_callers: &Arc<QuotaCallers>,
    ) -> Option<()> {
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let (holder, other) = self.others(leader)?;
            let other = if self.rng.permille(300) { leader } else { other };
            quota_callers.offer_shared(&[holder], FULL_RATE_AFTER).await;
            let world = &self.sim.cluster.world;
            let this = Arc::clone(quota_callers);
            let more_calls = world
                .spawn_in(HARNESS, async move { this.offer_shared(&[holder], LEASE_TIME).await });
            sleep(self.rng.between_ms(1, 150)).await;
            self.cut(leader, holder);
            quota_callers.offer_shared(&[other], LEASE_TIME).await;
            // The calls end even if the node that served them is down.
            let _ = more_calls.await;
            self.heal();
        }
        Some(())
    }

    /// A follower holds the whole burst, and loses its lease. Another node gets that burst anew, spends
    /// it, and then leads. The follower still responds, but its tokens must not be spent too.
    pub(super) async fn a_lapsed_share(&mut self, quota_callers: &Arc<QuotaCallers>) -> Option<()> {
        let leader = self.leader().await?;
        let (holder, other) = self.others(leader)?;
        quota_callers.offer_shared(&[holder], FULL_RATE_AFTER).await;
        self.block_connections(holder, leader);
        self.block_connections(holder, other);
        sleep(2 * LEASE_TIME).await;
        quota_callers.offer_shared(&[other], FULL_RATE_AFTER).await;
        self.transfer_leadership(leader, other);
        // Twice as many calls can spend a second burst in time.
        let (this, world) = (Arc::clone(quota_callers), &self.sim.cluster.world);
        let more_calls = world
            .spawn_in(HARNESS, async move { this.offer_shared(&[other], 2 * LEASE_TIME).await });
        quota_callers.offer_shared(&[other], 2 * LEASE_TIME).await;
        let _ = more_calls.await;
        self.heal();
        Some(())
    }

    /// Each node throttles so rarely that it forgets the shortage, and asks for all tokens again.
    /// The shares must stay where they are used, but must still move for a bunch of calls.
    pub(super) async fn busy_nodes(&mut self, quota_callers: &Arc<QuotaCallers>) -> Option<()> {
        self.join_all().await?;
        self.leader().await?;
        for _ in 0..TRIES {
            // The burst fills up, and the nodes forget the last shortage.
            sleep(self.rng.between_ms(1000, 2000)).await;
            quota_callers.must_get_shared_quota(&self.sim.cluster.members()).await;
        }
        quota_callers.must_not_be_throttled(&mut self.rng).await;
        Some(())
    }

    /// The quota of a minute is used up. Only one follower reaches the next leader, which is too few
    /// to tell it Region time. That leader's own clock shows a later minute, but the follower must
    /// get no tokens.
    pub(super) async fn a_window_without_time(
        &mut self,
        quota_callers: &Arc<QuotaCallers>,
    ) -> Option<()> {
        self.join_all().await?;
        let first = self.leader().await?;
        let others = self.sim.cluster.others(first);
        let (next, asking) = (*others.first()?, *others.last()?);
        // After this, every clock shows the same minute.
        sleep(LEASE_TIME).await;
        quota_callers.offer_minute(first).await;
        // The use is recorded.
        sleep(2 * LEASE_TIME).await;
        self.elect_without_time(first, next).await?;
        for other in self.sim.cluster.others(next).into_iter().filter(|other| *other != asking) {
            self.block_connections(other, next);
        }
        quota_callers.offer_minute(asking).await;
        self.heal();
        Some(())
    }

    /// The leader dies while the others need its tokens of a quota per minute.
    pub(super) async fn a_minute_without_leader(
        &mut self,
        quota_callers: &Arc<QuotaCallers>,
    ) -> Option<()> {
        let leader = self.leader().await?;
        // After this, the leader grants tokens.
        sleep(LEASE_TIME).await;
        if self.rng.permille(500) {
            self.isolate(leader);
        }
        self.sim.cluster.kill(leader, CrashKind::Kill);
        quota_callers.must_get_minute(&self.sim.cluster.others(leader)).await;
        Some(())
    }

    /// The leader dies, and its successor loses the other node for a moment. The leader after that
    /// cannot tell from the log that the first one holds no lease. Callers must still get their
    /// quota at once.
    pub(super) async fn a_second_election(
        &mut self,
        quota_callers: &Arc<QuotaCallers>,
    ) -> Option<()> {
        let first = self.leader().await?;
        let (one, other) = self.others(first)?;
        quota_callers.offer_shared(&[first, one, other], FULL_RATE_AFTER).await;
        let cluster = &self.sim.cluster;
        cluster.kill(first, CrashKind::Kill);
        let term = |sim: &Simulation| {
            let serving = |machine| sim.cluster.running(machine)?.kms.node().serving_term();
            serving(one).max(serving(other))
        };
        let second = self.until(term).await?;
        self.cut_both(one, other);
        self.until(|sim| (term(sim) != Some(second)).then_some(())).await?;
        cluster.network.heal();
        self.until(|sim| term(sim).filter(|term| *term > second)).await?;
        quota_callers.must_get_shared_quota(&[one, other]).await;
        self.heal();
        Some(())
    }
}
