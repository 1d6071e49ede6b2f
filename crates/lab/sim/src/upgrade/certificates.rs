//! Certificates that are issued, renewed and revoked during an upgrade.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_authority::Issuer;
use keyward_model::{PrincipalArn, Region, Timestamp};
use keyward_service::Caller;

use super::UpgradedRegion;
use crate::cluster::{access_caller, fixed_signing_request, operator};
use crate::rng::SimRng;
use crate::sleep;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a certificate is valid: longer than clocks are moved ahead.
const VALID_DAYS: u32 = 90;

/// Returns the principal that holds the certificates of a Region.
#[must_use]
pub fn holder_of(region: &Region) -> PrincipalArn {
    access_caller(&format!("user/holder-{region}")).principal.clone()
}

/// A certificate that the holder has received.
#[derive(Clone)]
struct Certificate {
    serial: Vec<u8>,
    not_after: Timestamp,
    /// The first certificate of its family.
    family: Vec<u8>,
}

/// The certificates of one holder.
#[derive(Default)]
struct Held {
    certificates: Vec<Certificate>,
    /// The families whose revocation the holder's Region has acknowledged.
    revoked: BTreeSet<Vec<u8>>,
    /// How often the Region had come back with old disks before these were issued.
    restores: u32,
}

impl UpgradedRegion {
    /// Changes the certificates of the Region's holder until the faults end.
    pub(super) async fn change_certificates(self, mut rng: SimRng) {
        let mut held = Held::default();
        while !self.run.is_healed() {
            sleep(rng.between_ms(100, 900)).await;
            // Old disks lack certificates and revocations.
            let restores = self.upgrade.lock().restores;
            if held.restores != restores {
                held = Held { restores, ..Held::default() };
            }
            let index = rng.pick(&self.cluster.members());
            let recent = held.certificates.iter().rev().nth(rng.index(3)).cloned();
            let changed = match (recent, rng.below(100)) {
                (Some(recent), 0..=54) => self.renew(index, recent, &mut held).await,
                (Some(recent), 55..=74) => self.revoke(&mut rng, recent, &mut held).await,
                _ => self.issue(index, &mut held).await,
            };
            self.upgrade.lock().counters.certificate_changes += u64::from(changed.is_ok());
        }
    }

    async fn issue(&self, index: usize, held: &mut Held) -> Result<(), String> {
        let (arn, request) = (holder_of(self.cluster.region()), fixed_signing_request()?);
        let issued = self.cluster.operate(index, |kms| async move {
            let (who, days) = (operator(), Some(VALID_DAYS));
            if kms.node().state().principal(&arn).is_none() {
                let (kinds, request) = (["user".to_owned()], Some(request.as_slice()));
                kms.operate("CreatePrincipal", &who, TIMEOUT, |call| {
                    kms.identities.create_principal(call, arn.as_str(), &kinds, request, days)
                })
                .await?;
            }
            kms.operate("IssueCertificate", &who, TIMEOUT, |call| {
                kms.identities.issue_certificate(call, arn.as_str(), &request, days)
            })
            .await
        });
        let issued = issued.await?;
        let (family, not_after) = (issued.serial.clone(), issued.not_after);
        held.certificates.push(Certificate { serial: issued.serial, not_after, family });
        Ok(())
    }

    /// Renews a certificate, which must fail if its family is revoked.
    async fn renew(&self, index: usize, last: Certificate, held: &mut Held) -> Result<(), String> {
        let (arn, request) = (holder_of(self.cluster.region()), fixed_signing_request()?);
        let caller = Arc::new(Caller::new(arn, last.serial, last.not_after, Issuer::Own));
        let renewed = self.cluster.operate(index, |kms| async move {
            let valid = Duration::from_secs(u64::from(VALID_DAYS) * 86_400);
            let (issued, _) = kms
                .operate("RenewCertificate", &caller, TIMEOUT, |call| {
                    kms.certificates.renew_certificate(call, &request, valid)
                })
                .await?;
            Ok(issued)
        });
        let renewed = renewed.await;
        let mut upgrade = self.upgrade.lock();
        if held.revoked.contains(&last.family) && upgrade.restores == held.restores {
            upgrade.counters.revoked_renewals += 1;
            if renewed.is_ok() {
                upgrade.add_violation(format!("A REVOKED FAMILY IS RENEWED on machine {index}"));
            }
        }
        let issued = renewed?;
        let (serial, not_after, family) = (issued.serial, issued.not_after, last.family);
        held.certificates.push(Certificate { serial, not_after, family });
        Ok(())
    }

    /// Revokes a certificate in a random Region.
    async fn revoke(
        &self,
        rng: &mut SimRng,
        certificate: Certificate,
        held: &mut Held,
    ) -> Result<(), String> {
        let (home, clusters) = (self.cluster.region(), self.run.clusters());
        let cluster = &clusters[rng.index(clusters.len())];
        let arn = holder_of(home);
        let serial: String = certificate.serial.iter().map(|byte| format!("{byte:02x}")).collect();
        let revoked = cluster.operate(rng.pick(&cluster.members()), |kms| async move {
            kms.operate("RevokeCertificate", &operator(), TIMEOUT, |call| {
                kms.identities.revoke_certificate(call, arn.as_str(), &serial)
            })
            .await
        });
        revoked.await?;
        if cluster.region() == home {
            held.revoked.insert(certificate.family);
        }
        Ok(())
    }
}
