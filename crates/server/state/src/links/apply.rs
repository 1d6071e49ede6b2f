//! Writes links and the transfer key.

use std::sync::Arc;

use keyward_model::{KmsError, Region, RegionVersion};

use super::rows::{PeerRegion, RegionKey};
use crate::links::LinksPart;
use crate::links::rows::{PeerRegionsTable, RegionKeyRow};
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl LinksPart {
    pub(crate) fn linked_region(&self, region: &Region) -> Result<&Arc<PeerRegion>, KmsError> {
        self.peer_region(region).ok_or_else(|| {
            let linked: Vec<&str> = self.peer_regions().map(|peer| peer.region.as_str()).collect();
            KmsError::validation(format!(
                "this Region has no link with {region}: it is linked with {}",
                if linked.is_empty() { "no Region".to_owned() } else { linked.join(", ") }
            ))
        })
    }
}

impl Tx<'_, LinksPart> {
    pub(crate) fn set_region_key(&mut self, key: &RegionKey) -> Outcome {
        if self.state.region_key.is_none() {
            self.put_region_key(key.clone());
        }
        DONE
    }

    /// Remembers that an operator has declared a Region lost, until its feed is merged again.
    pub(crate) fn mark_lost(&mut self, region: &Region) {
        if self.state.version() >= RegionVersion::HISTORIES
            && let Some(peer) = self.state.peer_region(region)
        {
            self.put_peer_region(PeerRegion { is_lost: true, ..PeerRegion::clone(peer) });
        }
    }

    pub(crate) fn remove_peer_region(&mut self, region: &Region) {
        self.batch.delete::<PeerRegionsTable>(region);
        Arc::make_mut(&mut self.state.peer_regions).remove(region);
    }

    pub(crate) fn remove_region_key(&mut self) {
        self.state.region_key = None;
        self.batch.delete::<RegionKeyRow>(&());
    }
}
