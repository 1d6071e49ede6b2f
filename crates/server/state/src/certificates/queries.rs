//! Queries of outside authorities and credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;

use super::rows::OutsideAuthority;
use crate::certificates::CertificatesPart;
use crate::identities::ancestor::Credential;
use crate::identities::rows::DisableCount;
use crate::identities::session::PrincipalRef;
use crate::ids::Fingerprint;

fn total(counts: &BTreeMap<HistoryId, DisableCount>) -> u64 {
    counts.values().map(|count| count.total).fold(0, u64::saturating_add)
}

impl CertificatesPart {
    /// Returns how often a principal and its credential were ever disabled. `None` if one of them
    /// is deleted, disabled or revoked now. Allocates nothing.
    #[must_use]
    pub fn disablings_of(&self, of: &PrincipalRef, credential: &Credential) -> Option<u64> {
        let principal = self
            .principal_of(&of.home, &of.arn)
            .filter(|one| one.created == of.created && !one.is_disabled())?;
        let of_credential = match credential {
            Credential::AccessKey(id) => {
                let key = self.access_key(id).filter(|key| key.active)?;
                key.replication
                    .as_ref()
                    .map_or(key.local_disablings, |of| total(&of.disable_counts))
            }
            Credential::Certificate(family) => {
                let mut records = principal.certificates.iter();
                records.find(|(serial, one)| !one.revoked && one.family_or(serial) == family)?;
                0
            }
            Credential::Outside(fingerprint) => {
                let authority =
                    self.authority(fingerprint, &of.home).filter(|one| self.trusts(one));
                total(&authority?.removal_counts)
            }
        };
        Some(total(&principal.disable_counts).saturating_add(of_credential))
    }

    /// Returns the outside authority with that fingerprint that the Region `home_id` added.
    #[must_use]
    pub fn authority(
        &self,
        fingerprint: &Fingerprint,
        home_id: &[u8; 16],
    ) -> Option<&Arc<OutsideAuthority>> {
        self.authorities.get(&(*fingerprint, *home_id))
    }

    /// Returns the outside authority with that fingerprint, once for each Region that added it.
    pub fn authorities_of(
        &self,
        fingerprint: &Fingerprint,
    ) -> impl Iterator<Item = &Arc<OutsideAuthority>> {
        self.authorities
            .range((*fingerprint, [0; 16])..=(*fingerprint, [0xff; 16]))
            .map(|(_, authority)| authority)
    }

    /// Returns all outside authorities, including removed ones.
    pub fn authorities(&self) -> impl Iterator<Item = &Arc<OutsideAuthority>> {
        self.authorities.values()
    }

    /// Whether this Region trusts the authority.
    #[must_use]
    pub fn trusts(&self, authority: &OutsideAuthority) -> bool {
        let is_own = self.region.as_ref().is_some_and(|own| own.region_id == authority.home_id);
        authority.is_trusted() && (is_own || self.is_linked(&authority.home, &authority.home_id))
    }
}
