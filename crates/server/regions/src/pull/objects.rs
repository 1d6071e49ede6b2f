//! Fetches the objects of multi-Region keys. It reads a few pages between two pulls, and the keys take turns.
//! So no revocation waits for the many objects of a new replica.

use keyward_env::sabotage::{Bug, on};
use keyward_state::{Cursor, ObjectCommand, ObjectCursor, State};

use super::{LocalRegion, PullError, Puller, RESPONSE_TIMEOUT, unexpected};
use crate::messages::{RegionRequest, RegionResponse};

const PAGES_BETWEEN_PULLS: usize = 4;

impl<L: LocalRegion> Puller<L> {
    /// Returns the key whose objects are next, and the place after which to ask for them.
    pub(super) fn wanted_objects(&self, state: &State) -> Option<(ObjectCursor, Cursor)> {
        let mut missing = state.missing_objects(&self.region, self.objects_of);
        let wanted = missing.find_map(|it| Some((it.clone(), state.next_objects(it)?)));
        wanted.filter(|_| !on(Bug::ObjectsNotFetched))
    }

    pub(super) async fn pull_objects(&mut self) -> Result<(), PullError> {
        for _ in 0..PAGES_BETWEEN_PULLS {
            let state = self.local.state();
            let wanted = state.peer_region(&self.region).zip(self.wanted_objects(&state));
            let Some((peer, (cursor, after))) = wanted else { break };
            let key = *self.objects_of.insert(cursor.key);
            let response =
                self.call(peer, &RegionRequest::Objects { key, after }, RESPONSE_TIMEOUT).await?;
            let RegionResponse::Objects(mut page) = response else { return Err(unexpected()) };
            let state = self.local.state();
            // If the Region's authority was replaced since the request, a removed node may have responded.
            if state
                .peer_region(&self.region)
                .is_none_or(|it| it.ca_certificate != peer.ca_certificate)
            {
                break;
            }
            // Keep objects that this Region already has, or has purged, out of its Raft log.
            let mut invalid = None;
            page.objects.retain(|it| {
                let row = state.received_object(key, it, state.date());
                row.map_err(|error| invalid = Some(error)).is_ok_and(|row| row.is_some())
            });
            // An object that has arrived must open, also if its Region is lost at this moment.
            if !page.objects.iter().all(|it| state.has_material_of(it)) {
                return Err(PullError::Rejected(format!(
                    "objects of {key} wait for their key material"
                )));
            }
            let merged = self.local.change(ObjectCommand::Merge(cursor, page).into());
            merged.await.map_err(PullError::ApplyFailed)?;
            if let Some(error) = invalid {
                return Err(PullError::Failed(format!(
                    "the peer Region sent an invalid change: {error}"
                )));
            }
        }
        Ok(())
    }
}
