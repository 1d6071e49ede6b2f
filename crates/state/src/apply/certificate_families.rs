//! Issuing and renewing the certificates of principals, in families.

use keyward_model::{ErrorCode, KmsError, PrincipalArn, Timestamp};

use super::{DONE, Tx};
use crate::certificate_family::CertificateFamily;
use crate::codec;
use crate::command::Outcome;
use crate::rows::{Principal, PrincipalKinds};
use crate::store::Table;

impl Tx<'_> {
    pub(super) fn issue_certificate(
        &mut self,
        arn: &PrincipalArn,
        create_as: Option<PrincipalKinds>,
        certificate: &(Vec<u8>, Timestamp),
        by: &PrincipalArn,
    ) -> Outcome {
        let (serial, not_after) = certificate;
        match create_as {
            Some(kinds) => self.create_principal(arn, kinds, Some(certificate))?,
            None => self.add_certificate(arn, serial, *not_after, None)?,
        };
        let family = CertificateFamily {
            principal: arn.clone(),
            serial: serial.clone(),
            issued_by: by.clone(),
            issued: self.now,
        };
        let row = codec::row_key(&(arn, serial));
        self.batch.put(Table::CertificateFamilies, row, codec::encode(&family));
        self.state.index_certificate_family(family);
        DONE
    }

    pub(super) fn renew_certificate(
        &mut self,
        arn: &PrincipalArn,
        renewed: &[u8],
        (serial, not_after): &(Vec<u8>, Timestamp),
    ) -> Outcome {
        let principal = self.known_principal(arn)?;
        // The revocation can have been committed after the caller was authenticated.
        let valid = principal.certificates.get(renewed).filter(|record| !record.revoked);
        let Some(record) = valid else {
            return Err(KmsError::new(
                ErrorCode::UnrecognizedClientException,
                "the caller's certificate is revoked or has expired: ask an operator for a new one",
            ));
        };
        self.add_certificate(arn, serial, *not_after, Some(record.family_or(renewed).to_vec()))
    }

    /// Removes the families of which the principal has no certificate any more.
    pub(super) fn remove_ended_families(&mut self, principal: &Principal) {
        let has_certificate = |family: &[u8]| {
            principal.certificates.iter().any(|(serial, record)| record.family_or(serial) == family)
        };
        let families = self.state.certificate_families(&principal.arn);
        let ended: Vec<_> = families
            .filter(|family| !has_certificate(&family.serial))
            .map(|family| (family.principal.clone(), family.serial.clone()))
            .collect();
        for slot in ended {
            self.batch.delete(Table::CertificateFamilies, codec::row_key(&slot));
            self.state.certificate_families.remove_mut(&slot);
        }
    }
}
