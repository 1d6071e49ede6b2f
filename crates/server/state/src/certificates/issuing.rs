//! Issuing and renewing the certificates of principals, in families.

use std::collections::BTreeMap;

use keyward_model::limits::{CERTIFICATES_PER_PRINCIPAL_MAX, PRINCIPALS_MAX};
use keyward_model::{EntityKind, ErrorCode, KmsError, PrincipalArn, RegionVersion, Timestamp};

use super::families::CertificateFamily;
use crate::certificates::CertificatesPart;
use crate::certificates::families::CertificateFamiliesTable;
use crate::identities::built_in::policies_of_kinds;
use crate::identities::entity::Entity;
use crate::identities::holders::Holders;
use crate::identities::rows::{CertificateRecord, Certifier, Principal, PrincipalKinds};
use crate::identities::service_scope::ServiceScope;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl Tx<'_, CertificatesPart> {
    pub(crate) fn issue_certificate(
        &mut self,
        arn: &PrincipalArn,
        create_as: Option<PrincipalKinds>,
        certificate: &(Vec<u8>, Timestamp),
        by: &PrincipalArn,
        holders: &Holders,
    ) -> Outcome {
        let (serial, not_after) = certificate;
        match create_as {
            Some(kinds) => self.create_principal(arn, kinds, Some(certificate))?,
            None => self.add_certificate(arn, serial, *not_after)?,
        };
        self.put_family(CertificateFamily {
            principal: arn.clone(),
            serial: serial.clone(),
            issued_by: by.clone(),
            issued: self.date(),
            holders: holders.clone(),
        });
        DONE
    }

    pub(crate) fn add_certificate(
        &mut self,
        arn: &PrincipalArn,
        serial: &[u8],
        not_after: Timestamp,
    ) -> Outcome {
        let principal = self.state.known_principal(arn)?;
        self.record_certificate(principal, serial, CertificateRecord::first(not_after))
    }

    pub(crate) fn renew_certificate(
        &mut self,
        arn: &PrincipalArn,
        renewed: &[u8],
        (serial, not_after): &(Vec<u8>, Timestamp),
        lifetime_seconds: Option<u32>,
    ) -> Outcome {
        let mut principal = self.state.known_principal(arn)?;
        // The revocation can have been committed after the caller was authenticated.
        let valid =
            principal.certificates.get(renewed).filter(|one| !one.revoked && !one.superseded);
        let Some(record) = valid else {
            return Err(KmsError::new(
                ErrorCode::UnrecognizedClientException,
                "the caller's certificate is revoked, superseded or expired: ask an operator for a \
                 new one",
            ));
        };
        let family = record.family_or(renewed).to_vec();
        if lifetime_seconds.is_some() {
            for (other, record) in &mut principal.certificates {
                record.superseded |= other != renewed && record.family_or(other) == family;
            }
            let superseded = principal.certificates.values().filter(|one| one.superseded);
            let kept = superseded.filter(|one| self.date() < one.not_after).count();
            if kept > CERTIFICATES_PER_PRINCIPAL_MAX / 2
                && !self.may_remove_certificates(&principal)
            {
                return Err(KmsError::limit_exceeded(format!(
                    "{arn} was renewed too often for a linked Region below version {}: wait until \
                     its earlier certificates expire, or finalize that Region's upgrade",
                    RegionVersion::GUARDS
                )));
            }
        }
        let first = CertificateRecord::first(*not_after);
        let record = CertificateRecord { family: Some(family), lifetime_seconds, ..first };
        self.record_certificate(principal, serial, record)
    }

    /// Whether a record can go before its certificate expires. A Region of an earlier version would
    /// keep it, and might then miss the revocation of its family.
    fn may_remove_certificates(&self, principal: &Principal) -> bool {
        let mut links = self.state.peer_regions();
        self.state.version() >= RegionVersion::GUARDS
            && (principal.kinds.is_local()
                || links.all(|link| link.version >= RegionVersion::GUARDS))
    }

    fn record_certificate(
        &mut self,
        mut principal: Principal,
        serial: &[u8],
        record: CertificateRecord,
    ) -> Outcome {
        // An expired certificate needs no record, because it is rejected by its date.
        let now = match principal.certificates.len() < CERTIFICATES_PER_PRINCIPAL_MAX / 2 {
            true => self.state.clock.witnessed(self.date()),
            false => self.state.clock.settled(self.date()),
        };
        principal.certificates.retain(|_, record| record.not_after > now);
        principal.certificates.insert(serial.to_vec(), record);
        if principal.certificates.len() > CERTIFICATES_PER_PRINCIPAL_MAX
            && !(self.may_remove_certificates(&principal)
                && principal.remove_spare_certificate(serial))
        {
            return Err(KmsError::limit_exceeded(format!(
                "{} has {CERTIFICATES_PER_PRINCIPAL_MAX} certificates, the most allowed",
                principal.arn
            )));
        }
        self.remove_ended_families(&principal);
        self.identities().publish_principal(principal);
        DONE
    }

    /// Removes the families of which the principal has no certificate any more.
    pub(crate) fn remove_ended_families(&mut self, principal: &Principal) {
        let has_certificate = |family: &[u8]| {
            principal.certificates.iter().any(|(serial, record)| record.family_or(serial) == family)
        };
        let families = self.state.certificate_families(&principal.arn);
        let ended: Vec<_> = families
            .filter(|family| !has_certificate(&family.serial))
            .map(|family| (family.principal.clone(), family.serial.clone()))
            .collect();
        for slot in ended {
            self.batch.delete::<CertificateFamiliesTable>(&slot);
            self.state.families.remove_mut(&slot);
        }
    }

    pub(crate) fn create_principal(
        &mut self,
        arn: &PrincipalArn,
        kinds: PrincipalKinds,
        certificate: Option<&(Vec<u8>, Timestamp)>,
    ) -> Outcome {
        if self.state.is_deleted(&self.state.region_id(), arn) && !kinds.is_local() {
            self.identities().insert_entity(Entity::of_principal(arn, policies_of_kinds(kinds)))?;
            return self.give_first_credential(arn, certificate);
        }
        if self.state.principal(arn).is_some() {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("principal {arn} already exists"),
            ));
        }
        if self.state.principal_rows().size() >= PRINCIPALS_MAX && !kinds.is_local() {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("the Region has {PRINCIPALS_MAX} principals, the most allowed"),
            ));
        }
        if arn.kind() == EntityKind::Service && self.state.version() >= RegionVersion::GUARDS {
            // The entity precedes the principal in the feed, so no Region knows it without limits.
            let service = Entity::of_principal(arn, policies_of_kinds(kinds));
            self.identities().insert_entity(Entity {
                service_scope: Some(ServiceScope::default()),
                ..service
            })?;
            return self.give_first_credential(arn, certificate);
        }
        let certifier = if certificate.is_some() { Certifier::Region } else { Certifier::Outside };
        let certificates = certificate
            .map(|(serial, not_after)| (serial.clone(), CertificateRecord::first(*not_after)))
            .into_iter()
            .collect::<BTreeMap<_, _>>();
        let principal = Principal {
            arn: arn.clone(),
            kinds,
            disable_counts: BTreeMap::new(),
            created: self.now,
            certificates,
            feed_index: 0,
            changed_at: self.now,
            certifier: certifier.stored_at(self.state.version()),
        };
        self.identities().publish_principal(principal);
        DONE
    }

    /// Gives the principal of a new entity its certificate, or else leaves it to outside authorities.
    fn give_first_credential(
        &mut self,
        arn: &PrincipalArn,
        certificate: Option<&(Vec<u8>, Timestamp)>,
    ) -> Outcome {
        if let Some((serial, not_after)) = certificate {
            return self.add_certificate(arn, serial, *not_after);
        }
        if self.state.version() >= RegionVersion::OUTSIDE_PRINCIPALS {
            let principal = self.state.known_principal(arn)?;
            let principal = Principal { certifier: Certifier::Outside, ..principal };
            self.identities().publish_principal(principal);
        }
        DONE
    }
}
