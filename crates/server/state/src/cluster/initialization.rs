//! What a Region begins with, and the row of its facts.

use std::sync::Arc;

use keyward_model::{NodeId, PrincipalArn, Region, RegionVersion, Timestamp};
use keyward_sealed::{RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use super::META_REGION;
use super::rows::{Purpose, RegionFacts, Timers};
use crate::cluster::ClusterPart;
use crate::codec;
use crate::ids::Fingerprint;
use crate::store::Table;
use crate::tx::Tx;

/// The basic facts and the first rows of a new Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Initialization {
    /// The Region's name.
    pub region: Region,
    /// Distinguishes Regions of the same name.
    pub region_id: [u8; 16],
    /// The timers of every node.
    pub timers: Timers,
    /// The purpose of the Region.
    pub purpose: Purpose,
    /// The certificate of the Region's certificate authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The private key of the certificate authority, sealed.
    pub ca_private_key: SealedToken,
    /// The first domain key.
    pub domain_key: SealedDomainKey,
    /// The first node.
    pub node: NodeId,
    /// The first node's root.
    pub root: RootId,
    /// The first operator.
    pub operator: PrincipalArn,
    /// Serial number and expiry of the first operator's certificate.
    pub operator_certificate: (Vec<u8>, Timestamp),
    /// Outside authorities that are trusted from the start: SHA-256 of the certificate, and the
    /// certificate, DER.
    pub authorities: Vec<(Fingerprint, Vec<u8>)>,
    /// The Region's version.
    #[serde(with = "crate::codec::Since::<4>")]
    pub version: RegionVersion,
    /// The public part of the recovery key.
    #[serde(with = "crate::codec::Since::<7>")]
    pub recovery_key: Option<Vec<u8>>,
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn put_region(&mut self, facts: RegionFacts) {
        self.batch.put(Table::Meta, META_REGION, codec::encode(&facts));
        self.state.rows.region = Some(Arc::new(facts));
    }
}
