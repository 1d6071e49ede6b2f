//! Certificate families: a certificate that was issued to a principal, and all of its renewals.

use std::sync::Arc;

use keyward_model::{PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use crate::certificates::CertificatesPart;
use crate::codec;
use crate::identities::holders::Holders;
use crate::identities::rows::Principal;
use crate::tables::{encoded, table};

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
    /// Who could hold its certificates. Empty if the family began before Region version 5.
    #[serde(with = "codec::Since::<5>")]
    pub holders: Holders,
}

table! {
    /// Where the certificates of principals come from.
    CertificateFamiliesTable: CertificateFamilies = 27, "certificate_families" in certificates::CertificatesPart, since CERTIFICATE_FAMILIES,
    backup AtOnce, restore Changes, link Ignores, budget Ignores;
    row CertificateFamily, key (PrincipalArn, Vec<u8>) as encoded;
    key_of |family| (family.principal.clone(), family.serial.clone());
    index |part, family| part.index_certificate_family(family);
    fn put_family;
}

impl CertificatesPart {
    /// Returns the families of a principal of this Region whose origin is known. It is unknown for
    /// certificates from before Region version 4, and for those that were issued on a node's host.
    pub fn certificate_families<'a>(
        &'a self,
        principal: &'a PrincipalArn,
    ) -> impl Iterator<Item = &'a Arc<CertificateFamily>> {
        let rows = self.families.range((principal.clone(), Vec::new())..);
        rows.map(|(_, family)| family).take_while(move |family| family.principal == *principal)
    }

    /// Returns the family of a certificate of this Region's principal, if its origin is known.
    #[must_use]
    pub fn family_of(&self, principal: &Principal, serial: &[u8]) -> Option<&CertificateFamily> {
        let first = principal.certificates.get(serial)?.family_or(serial).to_vec();
        self.families.get(&(principal.arn.clone(), first)).map(|family| &**family)
    }

    pub(super) fn index_certificate_family(&mut self, family: CertificateFamily) {
        let slot = (family.principal.clone(), family.serial.clone());
        self.families.insert_mut(slot, Arc::new(family));
    }
}
