//! Replacing the authority of this Region, or of a linked one.
//!
//! Every node can open the private key of the Region's certificate authority, so a removed node
//! knows it. Removing a node therefore replaces the authority. A certificate of the former
//! authority is valid only if it is registered: a caller's certificate with its principal, a node's
//! certificate in the part `cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::limits::FORMER_AUTHORITIES_MAX;
use keyward_model::{KmsError, PrincipalArn, Region, RegionVersion, Timestamp};
use keyward_sealed::SealedToken;

use super::rows::FormerAuthority;
use crate::certificates::CertificatesPart;
use crate::cluster::rows::RegionFacts;
use crate::identities::rows::{CertificateRecord, Principal};
use crate::links::bounds::check_authority_size;
use crate::links::rows::PeerRegion;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// How long a replaced authority is kept: as long as the longest certificate of a caller is valid.
const FORMER_KEPT_MS: i64 = 398 * Timestamp::DAY_MS;

impl CertificatesPart {
    /// Returns the principals that may lose a valid certificate, which they have not renewed, if the Region
    /// replaces its authority now. It then drops the oldest former one.
    #[must_use]
    pub fn principals_of_oldest_authority(&self, now: Timestamp) -> Vec<&PrincipalArn> {
        let former = self.former_authorities.get(&self.region_id());
        let Some([oldest, ..]) =
            former.filter(|it| it.len() >= FORMER_AUTHORITIES_MAX).map(|it| &it[..])
        else {
            return Vec::new();
        };
        let has_old_family = |principal: &&Arc<Principal>| {
            let valid = || principal.certificates.iter().filter(|(_, it)| it.is_valid(now));
            let later: BTreeSet<_> = valid()
                .filter(|(serial, it)| self.earliest_issue(principal, serial, it) > oldest.replaced)
                .map(|(serial, it)| it.family_or(serial))
                .collect();
            valid().any(|(serial, it)| !later.contains(it.family_or(serial)))
        };
        self.principals().filter(has_old_family).map(|principal| &principal.arn).collect()
    }

    /// Returns a time before which a certificate cannot have been issued. Its record names no issuer.
    fn earliest_issue(
        &self,
        principal: &Principal,
        serial: &[u8],
        record: &CertificateRecord,
    ) -> Timestamp {
        let lifetime_ms = record.lifetime_seconds.map_or(FORMER_KEPT_MS, |it| i64::from(it) * 1000);
        let family = self.family_of(principal, serial).map_or(principal.created, |it| it.issued);
        family.max(Timestamp(record.not_after.0 - lifetime_ms))
    }
}

impl Tx<'_, CertificatesPart> {
    pub(crate) fn replace_authority(
        &mut self,
        former: &[u8],
        certificate: &[u8],
        private_key: &SealedToken,
    ) -> Outcome {
        let Some(facts) = self.state.region.clone() else { return DONE };
        // The authority is replaced already if two nodes were removed at once, or if this is a
        // retry.
        if facts.ca_certificate != former {
            return DONE;
        }
        self.keep_former_authority(
            facts.region_id,
            &facts.ca_certificate,
            Some(&facts.ca_private_key),
        );
        self.cluster().put_region(RegionFacts {
            ca_certificate: certificate.to_vec(),
            ca_private_key: private_key.clone(),
            has_retired: false,
            ..RegionFacts::clone(&facts)
        });
        DONE
    }

    pub(crate) fn replace_peer_authority(
        &mut self,
        region: &Region,
        certificate: &[u8],
    ) -> Outcome {
        let peer = PeerRegion::clone(self.state.linked_region(region)?);
        check_authority_size(region, certificate)?;
        if peer.ca_certificate != certificate {
            self.keep_former_authority(peer.region_id, &peer.ca_certificate, None);
            self.links()
                .put_peer_region(PeerRegion { ca_certificate: certificate.to_vec(), ..peer });
        }
        DONE
    }

    pub(crate) fn set_former_peer_authorities(
        &mut self,
        region: &Region,
        current: &[u8],
        former: &[Vec<u8>],
    ) -> Outcome {
        let peer = self.state.linked_region(region)?;
        if former.len() > FORMER_AUTHORITIES_MAX {
            return Err(KmsError::validation(format!(
                "{region} lists {} former authorities: at most {FORMER_AUTHORITIES_MAX} are allowed",
                former.len()
            )));
        }
        former.iter().try_for_each(|certificate| check_authority_size(region, certificate))?;
        // Otherwise the list is outdated, and a removed node may have sent it.
        if peer.ca_certificate == current {
            let mut all = BTreeMap::clone(&self.state.former_authorities);
            let row = |certificate: &Vec<u8>| FormerAuthority {
                certificate: certificate.clone(),
                private_key: None,
                replaced: self.now,
            };
            all.insert(peer.region_id, former.iter().map(row).collect());
            self.put_former_authorities(all);
        }
        DONE
    }

    fn keep_former_authority(
        &mut self,
        region: [u8; 16],
        certificate: &[u8],
        key: Option<&SealedToken>,
    ) {
        let mut all = BTreeMap::clone(&self.state.former_authorities);
        let former = all.entry(region).or_default();
        let now = self.now;
        // After a jump of the clocks, the stamp stays ahead.
        let passed = match self.state.version() >= RegionVersion::RETIREMENT {
            true => self.state.clock.witnessed(self.date()),
            false => now,
        };
        former.retain(|one| one.replaced.0 + FORMER_KEPT_MS > passed.0);
        former.push(FormerAuthority {
            certificate: certificate.to_vec(),
            private_key: key.cloned(),
            replaced: now,
        });
        let surplus = former.len().saturating_sub(FORMER_AUTHORITIES_MAX);
        former.drain(..surplus);
        self.put_former_authorities(all);
    }
}
