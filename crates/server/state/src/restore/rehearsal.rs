//! Cuts a restored Region off from its original, so that it can be tested beside it.

use std::collections::BTreeMap;

use keyward_model::{EntityKind, KmsError};
use keyward_sealed::SealedToken;

use crate::certificates::rows::OutsideAuthority;
use crate::cluster::rows::RegionFacts;
use crate::identities::apply::principals::disable;
use crate::identities::rows::Principal;
use crate::state::State;
use crate::tx::Tx;

/// The certificate authority of a rehearsal. The original has never certified it.
#[derive(Clone, Debug)]
pub struct RehearsalAuthority {
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// Its private key, sealed under a domain key of the backup.
    pub private_key: SealedToken,
}

impl Tx<'_, State> {
    /// Removes everything with which the Region could reach its original, or accept its callers.
    pub(super) fn isolate(&mut self, authority: &RehearsalAuthority) -> Result<(), KmsError> {
        let original = self.state.clone();
        let Some(facts) = &original.region else { return Ok(()) };
        self.cluster().put_region(RegionFacts {
            ca_certificate: authority.certificate.clone(),
            ca_private_key: authority.private_key.clone(),
            ..RegionFacts::clone(facts)
        });
        self.certificates().put_former_authorities(BTreeMap::new());
        self.cluster().put_node_certificates(BTreeMap::new());
        self.put_recovery(original.history_id(), BTreeMap::new());
        for peer in original.peer_regions() {
            self.links().remove_peer_region(&peer.region);
        }
        // Linked Regions seal material to this key.
        self.links().remove_region_key();
        if let Some(key) = &original.recovery_key {
            self.cluster().remove_recovery_key(&key.public_key)?;
        }
        self.set_approval_rule(None)?;
        self.forget_token_tasks();

        for key in original.access_keys().values() {
            if self.state.access_keys().contains_key(&key.id) {
                self.identities().remove_access_key(key);
            }
        }
        // The principals stay, so that the new operator can test their permissions.
        for known in original.principals().filter(|known| !known.certificates.is_empty()) {
            let mut principal = Principal::clone(known);
            principal.certificates.values_mut().for_each(|record| record.revoked = true);
            self.identities().put_principal(principal);
        }
        for known in original.authorities().filter(|known| known.is_trusted()) {
            let mut authority = OutsideAuthority::clone(known);
            disable(&mut authority.removal_counts, original.history_id());
            self.certificates().put_authority(authority);
        }
        for entity in original.entities().values().flat_map(|all| all.rows.values()) {
            if entity.kind == EntityKind::OidcProvider && !entity.deleted {
                let now = self.now;
                self.identities().delete_restored_entity(entity, now);
            }
        }
        Ok(())
    }
}
