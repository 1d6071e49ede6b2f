//! The recipients for which the HSM may seal keys.

use keyward_model::{KeyId, NodeId, Region};
use keyward_sealed::{Admissions, AdmittedLink, RootId};

use crate::region_summary::RegionSummary;
use crate::state::State;

impl Admissions for State {
    fn has_root(&self, node: NodeId, root: &RootId) -> bool {
        self.roots.get(root).is_some_and(|registered| registered.node == node)
    }

    fn link(&self, region: &Region) -> Option<AdmittedLink<'_>> {
        let (peer, own_key) = (self.peer_region(region)?, &self.region_key().as_ref()?.private_key);
        Some(AdmittedLink { own_key, public_key: &peer.public_key, is_wide: peer.trust.is_none() })
    }

    fn has_replica(&self, region: &Region, key: KeyId) -> bool {
        let replication = self.multi_region(&key).and_then(|row| row.replication.as_ref());
        replication.is_some_and(|here| here.related.contains_key(region))
            && !self.key(&key).is_some_and(|key| key.key_type.origin.stays_in_region())
    }
}

/// A backup's domain keys go only to the recovery key in its own rows.
impl Admissions for RegionSummary {
    fn recovery_key(&self) -> Option<&[u8]> {
        Some(&self.recovery_key.as_ref()?.public_key)
    }
}
