//! The leader removes expired sessions, and the tombstones that every linked Region has.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, PeerRegion};

use super::RegionLinks;

/// How often a node checks whether a search is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The Region time between two searches. Each reads all access keys and entities.
const SEARCH_INTERVAL_MS: u64 = 60_000;
/// Maximum number of rows that one command removes, so that a command stays short.
const ROWS_PER_COMMAND: usize = 512;

impl<E: NodeEnv> RegionLinks<E> {
    pub(crate) async fn run_removal_of_ended_rows(self: Arc<Self>) {
        let mut searched = 0_i64;
        while !self.host.node.is_stopped() {
            self.host.env().sleep(POLL_INTERVAL).await;
            let now = self.host.node.region_now().0;
            if !self.host.node.leads()
                || self.host.node.state().is_paused()
                || now.abs_diff(searched) < SEARCH_INTERVAL_MS
            {
                continue;
            }
            match self.remove_ended_rows(Timestamp(now)).await {
                Ok(ROWS_PER_COMMAND) => {}
                Ok(_) => searched = now,
                Err(error) => tracing::debug!(%error, "failed to remove ended rows; trying again"),
            }
        }
    }

    /// Returns the number of rows that it has found.
    async fn remove_ended_rows(&self, now: Timestamp) -> Result<usize, KmsError> {
        let state = self.host.node.state();
        let applied = |peer: &Arc<PeerRegion>| {
            let cursor = self.links.applied(&peer.region, &state);
            if cursor.history == state.history_id() { cursor.index } else { 0 }
        };
        let delivered = state.peer_regions().map(applied).fold(state.feed_head(), u64::min);
        let search = move || state.ended_rows(now, delivered).take(ROWS_PER_COMMAND).collect();
        let rows: Vec<_> = self.host.env().blocking(search).await;
        let count = rows.len();
        if count > 0 {
            let command = Command::RemoveEndedRows { rows, delivered };
            self.host.change(self.host.step_deadline(), command).await?;
        }
        Ok(count)
    }
}
