//! A revocation must not wait for the material of many keys before it in the feed. So the puller first
//! reads to the feed's end, and applies all but the keys, in order. The cursor stays where it is.

use std::sync::Arc;

use keyward_state::{Command, Cursor, PeerRegion};

use super::{LocalRegion, PullError, Puller, ValidChanges};
use crate::messages::{FeedPage, PullRequest};

/// A page that needs this many materials is worth a look ahead.
const BULK_MATERIALS: usize = 32;

#[derive(Default)]
pub(super) struct LookAhead {
    /// All changes except those of keys are applied up to this position.
    reached: Option<Cursor>,
    /// The keys have the next turn, so that a busy feed does not starve them.
    was_last: bool,
}

impl<L: LocalRegion> Puller<L> {
    /// Returns whether it has applied changes, which may be newer than those of `first`.
    pub(super) async fn look_ahead(
        &mut self,
        peer: &Arc<PeerRegion>,
        first: &FeedPage,
    ) -> Result<bool, PullError> {
        let state = self.local.state();
        let new = first.views.iter().map(|it| state.materials_to_request(&peer.region, it).len());
        if std::mem::take(&mut self.ahead.was_last)
            || first.history != peer.cursor.history
            || new.sum::<usize>() < BULK_MATERIALS
        {
            return Ok(false);
        }
        let known = self
            .ahead
            .reached
            .filter(|it| it.history == first.history && it.index >= first.end.index);
        if known.is_none() {
            self.apply_callers(peer, first).await?;
        }
        let mut after = known.unwrap_or(first.end);
        while after.index < first.head && self.local.leads() {
            let request =
                PullRequest { without_keys: true, ..self.pull_request(peer, Some(after)) };
            let (page, version) = self.read_page(peer, request).await?;
            let state = self.local.state();
            let is_same_link = state.peer_region(&self.region).is_some_and(|it| it == peer);
            let is_same_feed = (page.history, &page.ca_certificate, version)
                == (first.history, &peer.ca_certificate, peer.version);
            if !is_same_link || !is_same_feed || page.end.index <= after.index {
                self.ahead.was_last = true;
                break;
            }
            self.apply_callers(peer, &page).await?;
            after = page.end;
        }
        Ok(self.ahead.was_last)
    }

    async fn apply_callers(&mut self, peer: &PeerRegion, page: &FeedPage) -> Result<(), PullError> {
        let ValidChanges { principals, authorities, entities, access_keys, .. } =
            self.valid_changes(&self.local.state(), page);
        if principals.len() + authorities.len() + entities.len() + access_keys.len() > 0 {
            self.ahead.was_last = true;
            let (from, cursor, version) = (self.region.clone(), peer.cursor, peer.version);
            let command = Command::MergeFeed {
                from,
                cursor,
                keys: Vec::new(),
                principals,
                authorities,
                access_keys,
                entities,
                version,
            };
            self.local.change(command).await.map_err(PullError::ApplyFailed)?;
        }
        self.ahead.reached = Some(page.end);
        Ok(())
    }
}
