//! Critical moments of leadership transfers (rule 6 in `docs/decisions/0006-serving-leases.md`, and
//! `docs/decisions/0011-region-time.md`).

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Timestamp;

use super::{AFTERMATH, SceneContext};
use crate::invariants::health;
use crate::runtime::HARNESS;
use crate::sleep;

/// How far a wall clock is ahead: beyond the validity of the callers' certificates.
const AHEAD_MS: i64 = 365 * Timestamp::DAY_MS;
/// After this, a restarted node takes part in elections again.
const VOTES_AFTER: Duration = Duration::from_secs(1);
/// How often a late vote is staged at most. Another node than the expected one may win an election.
const TRIES: usize = 12;

impl SceneContext {
    /// Leadership is transferred, and the new leader is isolated as soon as it leads. The lease
    /// that it had as a follower would last for two more seconds. The next leader exempts it, so
    /// that lease must have ended with the election.
    pub(super) async fn a_brief_leader(&mut self) -> Option<()> {
        let first = self.leader().await?;
        let (brief, _) = self.others(first)?;
        self.transfer_leadership(first, brief);
        self.until_leads(brief).await?;
        self.isolate(brief);
        self.watch(brief).await;
        Some(())
    }

    /// The leader sends the request for a transfer, and hears nothing afterwards. So it does not
    /// learn of the election, which is over long before a self-lease would expire.
    pub(super) async fn an_unanswered_transfer(&mut self) -> Option<()> {
        let first = self.leader().await?;
        let (next, third) = self.others(first)?;
        self.cut_both(first, third);
        self.cut(next, first);
        self.transfer_leadership(first, next);
        self.until_leads(next).await?;
        self.isolate(first);
        self.watch(first).await;
        Some(())
    }

    /// A transfer among five voters fails, and one of its requests for a vote is delayed. Its receiver
    /// lacks the entries of the next leader, so it grants the vote, although that leader serves on
    /// its acknowledgements. It must not then help to elect a third node, which exempts that leader.
    pub(super) async fn a_late_transfer_vote(&mut self) -> Option<()> {
        self.join_all().await?;
        for _ in 0..TRIES {
            let staged = self.stage_late_vote().await;
            self.heal();
            if staged.is_some() {
                return staged;
            }
        }
        None
    }

    async fn stage_late_vote(&mut self) -> Option<()> {
        let first = self.leader().await?;
        let sim = Arc::clone(&self.sim);
        let (cluster, network) = (&sim.cluster, &sim.cluster.network);
        // Of two candidates in one term, the one with the higher id replaces the other.
        let mut rest = cluster.others(first);
        rest.sort_by_key(|machine| cluster.id(*machine));
        let chosen = rest.pop()?;
        let lagging = rest.swap_remove(self.rng.index(rest.len()));
        rest.push(first);
        network.block_entries(cluster.id(lagging));
        network.hold_vote(cluster.id(chosen), cluster.id(lagging));
        for other in &rest {
            self.block_connections(chosen, *other);
            self.block_connections(lagging, *other);
        }
        self.transfer_leadership(first, chosen);
        let vote = self.until(|_| network.held_vote()).await?;
        self.isolate(chosen);
        let before = self.last_log(first)?;
        let has_won = |machine: &usize| {
            let leads = cluster.running(*machine).is_some_and(|it| it.kms.node().leads());
            leads && self.last_log(*machine) > Some(before) && cluster.leader() == Some(*machine)
        };
        sleep(AFTERMATH).await;
        let second = self.until(|_| rest.iter().copied().find(has_won)).await?;
        sleep(self.rng.between_ms(100, 300)).await;
        let third = rest.iter().copied().find(|machine| *machine != second)?;
        network.heal();
        network.block_entries(cluster.id(lagging));
        self.cut_both(second, chosen);
        // A candidate that hears of a longer log asks less often.
        for other in rest.iter().filter(|machine| **machine != third) {
            self.cut_both(*other, third);
        }
        // By then the third node asks for votes again and again.
        sleep(self.rng.between_ms(1300, 1900)).await;
        network.heal();
        self.isolate(second);
        network.release(cluster.id(chosen), cluster.id(lagging), vote);
        self.watch(second).await;
        Some(())
    }

    /// Restarts `next` with a wall clock that is a year ahead, and lets it take over from `first`
    /// before any grant has told it Region time.
    pub(super) async fn elect_without_time(&self, first: usize, next: usize) -> Option<()> {
        self.sim.cluster.wall_clocks.set_offset(next, AHEAD_MS);
        self.block_connections(next, first);
        self.restart(next).await;
        sleep(VOTES_AFTER).await;
        self.transfer_leadership(first, next);
        self.until_leads(next).await
    }

    /// A follower restarts with a wall clock that is a year ahead. It becomes leader before any
    /// grant has told it Region time, and no other clock reaches it for a while. Its own clock says
    /// that all certificates have expired, so it must not serve yet, nor count as healthy.
    pub(super) async fn a_leader_without_time(&mut self) -> Option<()> {
        let first = self.leader().await?;
        let (next, third) = self.others(first)?;
        self.elect_without_time(first, next).await?;
        self.block_connections(first, next);
        self.block_connections(third, next);
        let sim = Arc::clone(&self.sim);
        drop(self.sim.cluster.world.spawn_in(HARNESS, health::must_report_missing_time(sim, next)));
        sleep(self.rng.between_ms(200, 500)).await;
        self.heal();
        sleep(AFTERMATH).await;
        Some(())
    }
}
