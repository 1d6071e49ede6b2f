//! Certificate families: a certificate that an operator obtained for a principal, and its renewals.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_env::Env;
use keyward_model::{KmsError, PrincipalArn, Timestamp};
use keyward_state::{CertificateFamily, CertificateRecord, Command, PrincipalKinds, RegionVersion};

use super::Certificates;
use crate::access::call::{Caller, OperatorCall};
use crate::resolve::principal_arn;

/// A family, for operators.
#[derive(Debug)]
pub struct ListedFamily {
    /// The serial number of the first certificate.
    pub serial: Vec<u8>,
    /// Where the first certificate comes from, if this Region knows.
    pub origin: Option<Arc<CertificateFamily>>,
    /// The certificates on record, with their serial numbers, by expiry.
    pub certificates: Vec<(Vec<u8>, CertificateRecord)>,
}

impl<E: Env> Certificates<E> {
    fn has_families(&self) -> bool {
        self.host.node.writable_version() >= RegionVersion::CERTIFICATE_FAMILIES
    }

    /// Returns the command that records a certificate which `operator` obtains for a principal.
    /// With `create_as`, it also creates the principal.
    pub(crate) fn issuing_command(
        &self,
        operator: &Caller,
        arn: PrincipalArn,
        create_as: Option<PrincipalKinds>,
        certificate: (Vec<u8>, Timestamp),
    ) -> Command {
        if self.has_families() {
            let by = operator.principal.clone();
            return Command::IssueCertificate { arn, create_as, certificate, by };
        }
        match create_as {
            Some(kinds) => Command::CreatePrincipal { arn, kinds, certificate: Some(certificate) },
            None => {
                Command::AddCertificate { arn, serial: certificate.0, not_after: certificate.1 }
            }
        }
    }

    /// Returns the command that records the caller's next certificate.
    pub(crate) fn renewing_command(
        &self,
        caller: &Caller,
        certificate: (Vec<u8>, Timestamp),
    ) -> Command {
        let arn = caller.principal.clone();
        match self.has_families() {
            true => Command::RenewCertificate { arn, renewed: caller.serial.clone(), certificate },
            false => {
                Command::AddCertificate { arn, serial: certificate.0, not_after: certificate.1 }
            }
        }
    }

    /// Lists the certificates of the principals with this ARN, by family.
    pub async fn list_certificate_families(
        &self,
        call: OperatorCall,
        arn: &str,
    ) -> Result<Vec<ListedFamily>, KmsError> {
        let arn = principal_arn(arn)?;
        let state = call.state;
        let needed = RegionVersion::CERTIFICATE_FAMILIES;
        state.version().require(needed, "listing certificate families")?;
        let own = state.principal(&arn).map(|own| &**own);
        let foreign = state.foreign_principals_named(&arn).map(|row| &row.principal);
        let principals: Vec<_> = own.into_iter().chain(foreign).collect();
        if principals.is_empty() {
            return Err(KmsError::not_found(format!(
                "principal {arn} does not exist: `keyward principal list` lists principals"
            )));
        }
        let mut families = BTreeMap::<&[u8], Vec<_>>::new();
        for (serial, record) in principals.iter().flat_map(|principal| &principal.certificates) {
            let family = families.entry(record.family_or(serial)).or_default();
            family.push((serial.clone(), record.clone()));
        }
        let listed = families.into_iter().map(|(serial, mut certificates)| {
            certificates.sort_by_key(|(_, record)| record.not_after);
            let origin = state.certificate_families(&arn).find(|family| family.serial == serial);
            ListedFamily { serial: serial.to_vec(), origin: origin.cloned(), certificates }
        });
        Ok(listed.collect())
    }
}
