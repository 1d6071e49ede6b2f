//! Critical moments of leadership transfers (rule 6 in `docs/decisions/0006-serving-leases.md`, and
//! `docs/decisions/0011-region-time.md`).

use std::time::Duration;

use keyward_model::Timestamp;

use super::{AFTERMATH, SceneContext};
use crate::sleep;

/// How far a wall clock is ahead: beyond the validity of the callers' certificates.
const AHEAD_MS: i64 = 365 * Timestamp::DAY_MS;
/// After this, a restarted node takes part in elections again.
const VOTES_AFTER: Duration = Duration::from_secs(1);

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

    /// A follower restarts with a wall clock that is a year ahead. It becomes leader before any
    /// grant has told it Region time, and no other clock reaches it for a while. Its own clock says
    /// that all certificates have expired, so it must not serve yet.
    pub(super) async fn a_leader_without_time(&mut self) -> Option<()> {
        let first = self.leader().await?;
        let (next, third) = self.others(first)?;
        self.sim.cluster.wall_clocks.set_offset(next, AHEAD_MS);
        self.block_connections(next, first);
        self.restart(next).await;
        sleep(VOTES_AFTER).await;
        self.transfer_leadership(first, next);
        self.until_leads(next).await?;
        self.block_connections(first, next);
        self.block_connections(third, next);
        sleep(self.rng.between_ms(200, 500)).await;
        self.heal();
        sleep(AFTERMATH).await;
        Some(())
    }
}
