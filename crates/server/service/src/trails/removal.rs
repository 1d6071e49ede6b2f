//! Decides which old audit segments may go: by their age, after a backup, for lack of space, or at an
//! operator's request.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{ErrorCode, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{AuditHead, State};

use super::Trails;
use crate::access::call::OperatorCall;
use crate::errors::{internal_error, invalid_state};
use crate::messages::{Pruning, TrailRequest, TrailResponse};

/// How far the node that dates a backup can be ahead of the log. While Region time stands still, later
/// heads would otherwise count as copied.
const NODE_AHEAD_MS: i64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const KEEP_DAYS_MAX: u32 = 36_500;

impl<E: NodeEnv> Trails<E> {
    /// Removes the segments that are old enough.
    pub fn release_old(&self, pruning: Pruning) {
        if let (Ok(state), Some(trail)) = (self.host.node.admit_now(), &self.host.audit.trail)
            && let Some(first) = self.first_kept(&state, pruning)
        {
            trail.release_before(first);
        }
    }

    /// Removes the oldest segments that a store has, until `bytes` are freed. Blocks on the disk.
    pub fn release_stored(&self, bytes: u64) {
        let (Ok(state), Some(trail)) = (self.host.node.admit_now(), &self.host.audit.trail) else {
            return;
        };
        // A trail that contradicts its heads is evidence, which its copy does not replace.
        let is_sound = self.chain.lock().as_ref().is_some_and(|it| !it.broken);
        let stored = state.stored_trails().get(&self.host.node.id());
        if let Some(stored) = stored.filter(|_| is_sound && state.lost_stores().is_empty())
            && let Err(error) = trail.release_bytes(bytes, stored.sequence.saturating_add(1))
        {
            tracing::warn!(%error, "cannot remove stored audit segments");
        }
    }

    /// Returns the oldest record that must stay, if any may go. The age comes from the committed heads,
    /// so neither a job nor this node's clock can shorten it.
    fn first_kept(&self, state: &State, pruning: Pruning) -> Option<u64> {
        let copied = state.last_backup().as_ref().and_then(|last| last.audit_copied);
        let is_due = |head: &&AuditHead| {
            let due = head.committed.plus_days(pruning.keep_days);
            (pruning.without_backup || Some(Timestamp(head.committed.0 + NODE_AHEAD_MS)) < copied)
                && due <= state.clock.witnessed(state.date())
                && state.clock.end_of_wait(head.committed, due) <= state.date()
        };
        // A trail that contradicts its heads is evidence, which its copy does not replace.
        let progress =
            self.chain.lock().clone().filter(|it| !it.broken || pruning.without_backup)?;
        let heads = &state.audit_chains().get(&self.host.node.id())?.heads;
        // The numbers of the heads up to a contradiction may name other records.
        let is_contradicted = |head: &AuditHead| progress.unmatched.contains(&head.sequence);
        Some(heads.rsplit(is_contradicted).next()?.iter().rfind(is_due)?.sequence + 1)
    }

    /// Removes old segments of a member whose disk is nearly full. Returns the number of their records,
    /// or `None` if the disk has room.
    pub async fn prune_audit_trail(
        &self,
        call: OperatorCall,
        node: NodeId,
        pruning: Pruning,
    ) -> Result<Option<u64>, KmsError> {
        if pruning.keep_days > KEEP_DAYS_MAX {
            return Err(KmsError::validation(format!("KeepDays must be at most {KEEP_DAYS_MAX}")));
        }
        self.host.announce_change(call.deadline).await?;
        match self
            .read_trail(node, TrailRequest::Prune(pruning), self.host.remaining(call.deadline))
            .await?
        {
            TrailResponse::Pruned(records) => Ok(records),
            _ => Err(super::queries::wrong_response(node)),
        }
    }

    pub(super) async fn prune_own_trail(
        &self,
        pruning: Pruning,
        deadline: Duration,
    ) -> Result<Option<u64>, KmsError> {
        let (host, env) = (&self.host, self.host.env());
        // Otherwise operators could erase their own records whenever they like.
        let Some(trail) = host.audit.trail.as_ref().filter(|_| host.audit.is_in_reserve()) else {
            return Ok(None);
        };
        // Only committed heads release records, and a node that has just started may have none.
        let is_committed = |state: &State| {
            let head =
                state.audit_chains().get(&host.node.id()).and_then(|chain| chain.heads.last());
            self.chain.lock().is_some() && head.map_or(0, |it| it.sequence) + 1 >= trail.opened_at()
        };
        let is_known = |state: &State| self.is_chain_broken() || is_committed(state);
        if !host.node.wait_for(host.remaining(deadline) / 2, is_known).await {
            return Err(KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "it has not committed the head of its trail since its start, and nothing was removed: try again",
            ));
        }
        if self.is_chain_broken() {
            return Err(invalid_state(
                "its trail contradicts its committed heads, and so is evidence: enlarge its disk"
                    .to_owned(),
            ));
        }
        let segments = || async {
            let trail = Arc::clone(trail);
            let listed = env.blocking(move || trail.segments()).await;
            listed.map_err(|error| internal_error("failed to list the audit trail", &error))
        };
        let first = self.first_kept(&*host.admit(deadline).await?, pruning);
        let before = segments().await?;
        let Some(&kept) = before.iter().rfind(|begins| Some(**begins) <= first) else {
            return Ok(Some(0));
        };
        trail.release_before(kept);
        while segments().await?.first().is_some_and(|oldest| *oldest < kept) {
            if host.remaining(deadline).is_zero() {
                return Err(KmsError::unknown_outcome(
                    "the removal goes on: see `keyward cluster status --check`",
                ));
            }
            env.sleep(POLL_INTERVAL).await;
        }
        Ok(Some(kept - before[0]))
    }
}
