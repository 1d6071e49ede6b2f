//! Queries of links.

use std::sync::Arc;

use keyward_model::Region;

use super::rows::{ChangeToken, PeerRegion};
use crate::ids::HomeId;
use crate::links::LinksPart;

impl LinksPart {
    /// Returns the ids of this Region and then of the linked ones.
    pub fn homes(&self) -> impl Iterator<Item = HomeId> {
        std::iter::once(self.region_id()).chain(self.peer_regions().map(|peer| peer.region_id))
    }

    /// Whether that Region is linked with this one. Principals and authorities of another Region
    /// are valid only while the Region is linked.
    #[must_use]
    pub fn is_linked(&self, region: &Region, region_id: &[u8; 16]) -> bool {
        self.peer_region(region).is_some_and(|peer| peer.region_id == *region_id)
    }

    /// Returns the linked Region of that name.
    #[must_use]
    pub fn peer_region(&self, region: &Region) -> Option<&Arc<PeerRegion>> {
        self.peer_regions.get(region)
    }

    /// Returns all linked Regions, by name.
    pub fn peer_regions(&self) -> impl Iterator<Item = &Arc<PeerRegion>> {
        self.peer_regions.values()
    }

    /// Returns the token that names the change with that feed index.
    #[must_use]
    pub fn change_token(&self, index: u64) -> Option<ChangeToken> {
        let facts = self.region.as_ref()?;
        Some(ChangeToken { region: facts.region.clone(), history: self.history_id(), index })
    }
}
