//! Critical moments of retries (`docs/decisions/0023-safe-retries.md`).

use std::time::Duration;

use super::{STEP_TIMEOUT, SceneContext};
use crate::invariants::retries::check_made_once;
use crate::retrying_callers::RetriedCall;

/// Long enough to commit a change, and much shorter than a lease.
const IMPATIENT: Duration = Duration::from_millis(400);

impl SceneContext {
    /// The first attempt of a change is committed, but ends before its fence, because a follower
    /// with a lease does not hear the leader. The retry must wait for that follower. Then two attempts
    /// of another change run at once, and a third follows on the restarted leader.
    pub(super) async fn retried_changes(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (deaf, other) = self.others(leader)?;
        let unfenced = RetriedCall::new(&self.sim, "CreateKey", "unfenced", "");
        self.cut(leader, deaf);
        unfenced.attempt(leader, IMPATIENT)?.await.ok().filter(|succeeded| !succeeded)?;
        unfenced.attempt(other, STEP_TIMEOUT)?.await.ok().filter(|succeeded| *succeeded)?;
        self.heal();

        let leader = self.leader().await?;
        let (one, other) = self.others(leader)?;
        let concurrent = RetriedCall::new(&self.sim, "CreateKey", "concurrent", "");
        for attempt in [one, other].map(|machine| concurrent.attempt(machine, STEP_TIMEOUT)) {
            attempt?.await.ok().filter(|succeeded| *succeeded)?;
        }
        self.restart(leader).await;
        let state = self.until(|sim| sim.cluster.running(leader)?.kms.node().admit_now().ok());
        let state = state.await?;
        concurrent.attempt(leader, STEP_TIMEOUT)?.await.ok().filter(|succeeded| *succeeded)?;
        for name in ["unfenced", "concurrent"] {
            check_made_once(&state, &mut self.sim.model.lock(), name);
        }
        Some(())
    }
}
