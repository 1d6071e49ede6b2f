//! Writes links and the transfer key.

use std::sync::Arc;

use keyward_model::{KmsError, Region, RegionVersion};

use super::META_REGION_KEY;
use super::rows::{PeerRegion, RegionKey};
use crate::codec;
use crate::links::LinksPart;
use crate::outcome::{DONE, Outcome};
use crate::store::Table;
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

    pub(crate) fn put_peer_region(&mut self, peer: PeerRegion) {
        let row = peer.region.as_str().as_bytes();
        self.batch.put(Table::PeerRegions, row, codec::encode(&peer));
        Arc::make_mut(&mut self.state.peer_regions).insert(peer.region.clone(), Arc::new(peer));
    }

    pub(crate) fn remove_peer_region(&mut self, region: &Region) {
        self.batch.delete(Table::PeerRegions, region.as_str().as_bytes());
        Arc::make_mut(&mut self.state.peer_regions).remove(region);
    }

    pub(crate) fn put_region_key(&mut self, key: RegionKey) {
        self.batch.put(Table::Meta, META_REGION_KEY, codec::encode(&key));
        self.state.region_key = Some(Arc::new(key));
    }

    pub(crate) fn remove_region_key(&mut self) {
        self.state.region_key = None;
        self.batch.delete(Table::Meta, META_REGION_KEY);
    }
}
