//! What a Region begins with, and the row of its facts.

use keyward_model::{NodeId, PrincipalArn, Region, RegionVersion, Timestamp};
use keyward_sealed::{RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use super::rows::{Purpose, Timers};
use crate::ids::Fingerprint;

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
