//! Reads the feed of a Region that has returned to older state once more, to find what that Region
//! has lost. It reads one page between two pulls, so that no revocation waits for it.

use std::sync::Arc;

use keyward_env::sabotage::{Bug, on};
use keyward_state::{Command, Comparison, Cursor, HistoryId, HomeRow};

use super::{LocalRegion, PAGE_CHANGES_MAX, PullError, Puller, RESPONSE_TIMEOUT, unexpected};
use crate::messages::{RegionRequest, RegionResponse};

/// A pass that has not reached the end of the feed. A new leader begins its own.
pub(super) struct Pass {
    after: Cursor,
    comparison: Comparison,
}

impl<L: LocalRegion> Puller<L> {
    /// Compares the next page, if the other Region has begun a history since the last pass.
    pub(super) async fn compare_next_page(&mut self) -> Result<(), PullError> {
        let (state, open) = (self.local.state(), self.pass.take());
        let peer = state.peer_region(&self.region).filter(|peer| state.must_compare_with(peer));
        let Some(peer) = peer.filter(|_| !on(Bug::LostRowsKept)).map(Arc::clone) else {
            return Ok(());
        };
        let history = peer.cursor.history;
        let mut pass = open.filter(|pass| pass.after.history == history).unwrap_or_else(|| Pass {
            after: Cursor { history, ..Cursor::default() },
            comparison: Comparison::new(&state, peer.region_id),
        });
        let request = RegionRequest::Pull(self.pull_request(&peer, Some(pass.after)));
        let RegionResponse::Page(page) = self.call(&peer, &request, RESPONSE_TIMEOUT).await? else {
            return Err(unexpected());
        };
        if page.history != history || page.ca_certificate != peer.ca_certificate {
            // The other Region's history or authority has changed. The next pull handles that.
            return Ok(());
        }
        let mut entities = page.entities;
        entities.retain(|entity| state.check_entity(&self.region, entity).is_ok());
        let (principals, keys) = (&page.principals, &page.access_keys);
        let rows = pass.comparison.compare(&state, &entities, principals, keys, &page.authorities);
        self.adopt(&rows).await?;
        if page.end.index < page.head {
            self.pass = Some(Pass { after: page.end, ..pass });
            return Ok(());
        }
        self.adopt(&pass.comparison.finish()).await?;
        self.propose(Vec::new(), Some(history)).await
    }

    async fn adopt(&self, rows: &[HomeRow]) -> Result<(), PullError> {
        for part in rows.chunks(PAGE_CHANGES_MAX as usize) {
            self.propose(part.to_vec(), None).await?;
        }
        Ok(())
    }

    async fn propose(
        &self,
        rows: Vec<HomeRow>,
        compared: Option<HistoryId>,
    ) -> Result<(), PullError> {
        let command = Command::AdoptHomeRows { from: self.region.clone(), rows, compared };
        self.local.change(command).await.map_err(PullError::ApplyFailed)
    }
}
