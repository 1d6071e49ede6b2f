//! Which Regions get signing keys of this Region's access keys, and the renewal of those that this
//! Region has got.

use std::collections::BTreeSet;

use keyward_model::Region;

use crate::identities::IdentitiesPart;
use crate::identities::rows::AccessKey;
use crate::identities::signing_keys::{SIGNERS_MAX, SecretRenewal};
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl Tx<'_, IdentitiesPart> {
    /// Returns the Regions that get signing keys of a new access key.
    pub(super) fn signers(&self) -> BTreeSet<Region> {
        let narrow = self.state.peer_regions().filter(|peer| peer.trust.is_some());
        narrow.map(|peer| peer.region.clone()).collect()
    }

    /// Records that a Region gets signing keys of the existing access keys. All of them enter the
    /// feed again, because that Region may have just asked for a secret in vain.
    pub(crate) fn add_signer(&mut self, region: &Region) {
        let keys: Vec<_> = self.state.shared_access_keys().cloned().collect();
        for key in keys {
            let mut key = AccessKey::clone(&key);
            if let Some(replication) = &mut key.replication
                && replication.signers.len() < SIGNERS_MAX
            {
                replication.signers.insert(region.clone());
            }
            self.publish_access_key(key);
        }
    }

    /// Stores what the Region `from` has sent for its own access keys. That is no change for other
    /// Regions, so it is not in the feed.
    pub(crate) fn renew_secrets(&mut self, from: &Region, renewals: &[SecretRenewal]) -> Outcome {
        let home = self.state.linked_region(from)?.region_id;
        for SecretRenewal { id, secret, signing_scopes } in renewals {
            let is_theirs = |key: &AccessKey| {
                self.state.foreign_replication(key).is_some_and(|of| of.home_id == home)
            };
            if let Some(key) = self.state.access_key(id).filter(|key| is_theirs(key)) {
                let (secret, signing_scopes) = (secret.clone(), signing_scopes.clone());
                self.put_access_key(AccessKey { secret, signing_scopes, ..AccessKey::clone(key) });
            }
        }
        DONE
    }
}
