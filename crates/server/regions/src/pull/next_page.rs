//! Reads the next page of a long feed while the current one is applied, which saves a round trip for each page.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use keyward_state::{Cursor, PeerRegion, RegionVersion};

use super::{LocalRegion, PullError, Puller, RESPONSE_TIMEOUT, page_in};
use crate::exchange::exchange;
use crate::messages::{FeedPage, RegionRequest};

pub(super) struct NextPage {
    /// The link as it must be for this page: as at the request, with the page before it applied.
    link: PeerRegion,
    page: FeedPage,
}

impl NextPage {
    /// Returns the page if it is the one that a pull would ask for now.
    pub(super) fn page_for(self, peer: &PeerRegion, after: Option<Cursor>) -> Option<FeedPage> {
        (after.is_none() && self.link == *peer).then_some(self.page)
    }
}

impl<L: LocalRegion> Puller<L> {
    /// Applies a page. If the feed goes on, also keeps the next page for the next pull.
    pub(super) async fn apply_and_read_on(
        &mut self,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        version: RegionVersion,
    ) -> Result<(), PullError> {
        let goes_on = page.end.index < page.head && version == peer.version;
        let Some(endpoint) = peer.endpoints.get(self.endpoint).filter(|_| goes_on) else {
            return self.apply_page(peer, page, version).await;
        };
        // The request confirms only what was applied before this page.
        let request = RegionRequest::Pull(self.pull_request(peer, Some(page.end)));
        let transport = Arc::clone(&self.transport);
        let read = pin!(exchange(&*transport, peer, endpoint, version, &request, RESPONSE_TIMEOUT));
        let read = match select(read, Box::pin(self.apply_page(peer, page, version))).await {
            Either::Left((read, applied)) => applied.await.map(|()| read)?,
            Either::Right((applied, read)) => {
                applied?;
                read.await
            }
        };
        // After any failure, the next pull asks again, and reports the cause.
        let next = read.ok().filter(|(_, read_in)| *read_in == version);
        let next = next.and_then(|(response, _)| page_in(response).ok());
        // A Region that has started again may have lost changes, which it can only tell from a confirmed cursor.
        let next = next.filter(|it| (it.history, it.end.run) == (page.history, page.end.run));
        let link = PeerRegion { cursor: page.end, ..PeerRegion::clone(peer) };
        self.next = next.map(|page| NextPage { link, page });
        Ok(())
    }
}
