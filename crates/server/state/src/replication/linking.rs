//! Adds, changes and removes links, with the effects on access keys and multi-Region keys.

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, Region, RegionVersion};

use crate::keys::multi_region::MultiRegionKey;
use crate::keys::replica_deletion::ReplicaDeletion;
use crate::links::bounds::check_authority_size;
use crate::links::rows::{Cursor, PeerRegion};
use crate::links::trust::LinkTrust;
use crate::outcome::{DONE, Outcome};
use crate::replication::ReplicationPart;
use crate::tx::Tx;

/// The most Regions that one Region is linked with.
const LINKS_MAX: usize = 32;

impl Tx<'_, ReplicationPart> {
    pub(crate) fn add_region(&mut self, peer: &PeerRegion) -> Outcome {
        let facts = self.state.region.clone();
        if facts.as_ref().is_some_and(|facts| facts.region == peer.region) {
            return Err(KmsError::validation(format!(
                "{} is this Region's own name: two Regions of one name cannot be linked",
                peer.region
            )));
        }
        check_authority_size(&peer.region, &peer.ca_certificate)?;
        let mut peer = PeerRegion {
            approved: self.now,
            cursor: Cursor::default(),
            version: RegionVersion::OLDEST,
            ..peer.clone()
        };
        match self.state.peer_region(&peer.region) {
            Some(known) if known.region_id != peer.region_id => {
                return Err(KmsError::new(
                    ErrorCode::AlreadyExistsException,
                    format!(
                        "another Region of the name {} is linked already: if that one never comes \
                         back, `keyward region forget {}` first",
                        peer.region, peer.region
                    ),
                ));
            }
            Some(known) => (peer.cursor, peer.version) = (known.cursor, known.version),
            None if self.state.peer_regions().count() >= LINKS_MAX => {
                return Err(KmsError::new(
                    ErrorCode::LimitExceededException,
                    format!("this Region is linked with {LINKS_MAX} others, the most allowed"),
                ));
            }
            None => {}
        }
        let known = self.state.peer_region(&peer.region);
        peer.trust = match &peer.trust {
            Some(trust) => Some(self.narrowed(known.map(|known| &**known), trust)),
            None => known.and_then(|known| known.trust.clone()),
        };
        self.put_link(peer);
        DONE
    }

    pub(crate) fn trust_region(&mut self, region: &Region, trust: Option<&LinkTrust>) -> Outcome {
        let known = PeerRegion::clone(self.state.linked_region(region)?);
        let trust = trust.map(|trust| self.narrowed(Some(&known), trust));
        self.put_link(PeerRegion { trust, ..known });
        DONE
    }

    /// Stores a link that an operator has added or changed.
    fn put_link(&mut self, peer: PeerRegion) {
        let known = self.state.peer_region(&peer.region);
        if peer.trust.is_some() && known.is_none_or(|known| known.trust.is_none()) {
            self.identities().add_signer(&peer.region);
        }
        self.links().put_peer_region(peer);
    }

    /// Returns `trust` as the link `known` stores it.
    fn narrowed(&self, known: Option<&PeerRegion>, trust: &LinkTrust) -> LinkTrust {
        let narrowed =
            known.and_then(|known| known.trust.as_ref().map_or(Some(self.now), |old| old.narrowed));
        LinkTrust { narrowed, ..trust.clone() }
    }

    /// Removes the link with a Region that never comes back. Keys no longer wait for that Region.
    pub(crate) fn remove_link(&mut self, region: &Region) -> Outcome {
        if self.state.peer_region(region).is_none() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("this Region has no link with {region}"),
            ));
        }
        let still_primary =
            self.state.multi_region_keys().find(|row| row.primary() == Some(region));
        if let Some(row) = still_primary {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "{region} is the primary Region of {} and maybe of other keys: `keyward region \
                     promote --lost {region}` first",
                    row.key
                ),
            ));
        }
        let own_region = self.state.own_region()?;
        let waiting: Vec<Arc<MultiRegionKey>> = self
            .state
            .multi_region_keys()
            .filter(|row| {
                row.replication.as_ref().is_some_and(|replication| {
                    replication.version.epoch.region == own_region
                        && (replication.related.contains_key(region)
                            || row
                                .deletions
                                .get(region)
                                .is_some_and(ReplicaDeletion::is_replicated_since)
                            || replication.former_primary.as_ref() == Some(region))
                })
            })
            .cloned()
            .collect();
        for row in waiting {
            let mut row = MultiRegionKey::clone(&row);
            if let Some(replication) = &mut row.replication {
                replication.related.remove(region);
                replication.version.sequence += 1;
                if replication.former_primary.as_ref() == Some(region) {
                    replication.former_primary = None;
                }
                if replication.offer.as_ref().is_some_and(|offer| offer.to == *region) {
                    replication.offer = None;
                }
            }
            let id = row.key;
            if self.state.key(&id).is_some_and(|key| key.key_type.origin.stays_in_region()) {
                row.revoke_replica(region);
            }
            self.keys().publish_multi_region(row);
            self.keys().update_key_state(id)?;
        }
        self.links().remove_peer_region(region);
        DONE
    }
}
