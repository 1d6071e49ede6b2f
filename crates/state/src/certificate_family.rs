//! Certificate families: a certificate that was issued to a principal, and all of its renewals.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::rows::{CertificateRecord, Principal};
use crate::state::State;

/// Where a family comes from. The row stays while a certificate of the family is on record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFamily {
    /// The holder of the certificates.
    #[serde(with = "codec::Requires::<4>")]
    pub principal: PrincipalArn,
    /// The serial number of the first certificate.
    pub serial: Vec<u8>,
    /// The operator who obtained the first certificate.
    pub issued_by: PrincipalArn,
    /// When the first certificate was issued.
    pub issued: Timestamp,
}

impl CertificateRecord {
    /// Returns the serial number of the first certificate of the family. `serial` is this one's.
    #[must_use]
    pub fn family_or<'a>(&'a self, serial: &'a [u8]) -> &'a [u8] {
        self.family.as_deref().unwrap_or(serial)
    }
}

impl Principal {
    /// Revokes the certificate with this serial number, and its family. The first certificate
    /// stands for its family even after it has expired. Returns false if there is none.
    pub(crate) fn revoke_family(&mut self, serial: &[u8]) -> bool {
        let mut found = false;
        for (own, record) in &mut self.certificates {
            if own == serial || record.family.as_deref() == Some(serial) {
                (record.revoked, found) = (true, true);
            }
        }
        self.end_revoked_families();
        found
    }

    /// Revokes all certificates of each family that has a revoked one.
    pub(crate) fn end_revoked_families(&mut self) {
        let revoked = self.certificates.iter().filter(|(_, record)| record.revoked);
        let ended: BTreeSet<Vec<u8>> =
            revoked.map(|(serial, record)| record.family_or(serial).to_vec()).collect();
        for (serial, record) in &mut self.certificates {
            record.revoked |= ended.contains(record.family_or(serial));
        }
    }
}

impl State {
    /// Returns the families of a principal of this Region whose origin is known. It is unknown for
    /// certificates from before Region version 4, and for those that were issued on a node's host.
    pub fn certificate_families<'a>(
        &'a self,
        principal: &'a PrincipalArn,
    ) -> impl Iterator<Item = &'a Arc<CertificateFamily>> {
        let rows = self.certificate_families.range((principal.clone(), Vec::new())..);
        rows.map(|(_, family)| family).take_while(move |family| family.principal == *principal)
    }

    pub(crate) fn index_certificate_family(&mut self, family: CertificateFamily) {
        let slot = (family.principal.clone(), family.serial.clone());
        self.certificate_families.insert_mut(slot, Arc::new(family));
    }
}
