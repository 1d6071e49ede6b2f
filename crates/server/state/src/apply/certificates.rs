//! Certificates of nodes, and the authorities that issue them.
//!
//! Every node can open the private key of the Region's certificate authority, so a removed node
//! knows it. Removing a node therefore replaces the authority. A certificate of the former
//! authority is valid only if it is registered: a caller's certificate with its principal, a node's
//! certificate here.

use std::collections::BTreeMap;

use keyward_model::limits::{AUTHORITY_BYTES_MAX, FORMER_AUTHORITIES_MAX};
use keyward_model::{KmsError, NodeId, Region, Timestamp};
use keyward_sealed::SealedToken;

use super::{DONE, Tx};
use crate::command::Outcome;
use crate::multi_region::PeerRegion;
use crate::rows::{FormerAuthority, NodeCertificate, RegionFacts};

/// How long a replaced authority is kept: as long as the longest certificate of a caller is valid.
const FORMER_KEPT_MS: i64 = 398 * Timestamp::DAY_MS;

/// Rejects an authority of another Region whose certificate is too large.
pub(super) fn check_authority_size(region: &Region, certificate: &[u8]) -> Result<(), KmsError> {
    if certificate.len() <= AUTHORITY_BYTES_MAX {
        return Ok(());
    }
    Err(KmsError::validation(format!(
        "the certificate of {region}'s authority has {} bytes: at most {AUTHORITY_BYTES_MAX} are \
         allowed",
        certificate.len()
    )))
}

impl Tx<'_> {
    pub(super) fn record_node_certificate(
        &mut self,
        node: NodeId,
        certificate: &NodeCertificate,
    ) -> Outcome {
        // The node may have been removed before this command was applied.
        if self.state.roots_of(node).next().is_some() {
            let mut certificates = BTreeMap::clone(&self.state.node_certificates);
            certificates.insert(node, certificate.clone());
            self.put_node_certificates(certificates);
        }
        DONE
    }

    pub(super) fn remove_node_certificate(&mut self, node: NodeId) {
        if self.state.node_certificates.contains_key(&node) {
            let mut certificates = BTreeMap::clone(&self.state.node_certificates);
            certificates.remove(&node);
            self.put_node_certificates(certificates);
        }
    }

    pub(super) fn replace_authority(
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
        self.put_region(RegionFacts {
            ca_certificate: certificate.to_vec(),
            ca_private_key: private_key.clone(),
            has_retired: false,
            ..RegionFacts::clone(&facts)
        });
        DONE
    }

    pub(super) fn replace_peer_authority(
        &mut self,
        region: &Region,
        certificate: &[u8],
    ) -> Outcome {
        let peer = PeerRegion::clone(self.linked_region(region)?);
        check_authority_size(region, certificate)?;
        if peer.ca_certificate != certificate {
            self.keep_former_authority(peer.region_id, &peer.ca_certificate, None);
            self.put_peer_region(PeerRegion { ca_certificate: certificate.to_vec(), ..peer });
        }
        DONE
    }

    pub(super) fn set_former_peer_authorities(
        &mut self,
        region: &Region,
        current: &[u8],
        former: &[Vec<u8>],
    ) -> Outcome {
        let peer = self.linked_region(region)?;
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
        let passed = match self.state.version() >= crate::RegionVersion::RETIREMENT {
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
