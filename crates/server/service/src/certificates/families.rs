//! Certificate families: a certificate that an operator obtained for a principal, and its renewals.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_authority::CERTIFICATE_BACKDATED_MS;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KmsError, PrincipalArn, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{CertificateFamily, CertificateRecord, Command, Holders, PrincipalKinds};

use super::Certificates;
use crate::access::call::OperatorCall;
use crate::access::holders::{holders_of, holders_of_family};
use crate::resolve::principal_arn;

/// A certificate family, as it is listed for operators.
#[derive(Debug)]
pub struct ListedFamily {
    /// The serial number of the first certificate.
    pub serial: Vec<u8>,
    /// Where the first certificate comes from, if this Region knows.
    pub origin: Option<Arc<CertificateFamily>>,
    /// Who could hold the certificates, if this Region knows.
    pub holders: Holders,
    /// The certificates that are not superseded, with their serial numbers, by expiry.
    pub certificates: Vec<(Vec<u8>, CertificateRecord)>,
}

/// Returns the longest lifetime of the caller's next certificate in seconds: that of the first one
/// of its family.
pub(super) fn family_lifetime(call: &OperatorCall, now: Timestamp) -> Option<u32> {
    let OperatorCall { state, caller, .. } = call;
    if on(Bug::RenewalOutlivesSource) {
        return None;
    }
    let record =
        state.principal(&caller.principal).and_then(|one| one.certificates.get(&caller.serial));
    let issued = caller.not_before.map_or(now.0, |from| from.0 + CERTIFICATE_BACKDATED_MS);
    let ends = record.map_or(caller.not_after, |record| record.not_after.min(caller.not_after));
    let own = u32::try_from((ends.0.saturating_sub(issued) / 1000).max(1)).unwrap_or(u32::MAX);
    Some(record.and_then(|record| record.lifetime_seconds).unwrap_or(own))
}

impl<E: NodeEnv> Certificates<E> {
    /// Returns the command that records a certificate which an operator obtains for a principal.
    /// With `create_as`, it also creates the principal.
    pub(crate) fn issuing_command(
        &self,
        call: &OperatorCall,
        arn: PrincipalArn,
        create_as: Option<PrincipalKinds>,
        issued: &keyward_authority::IssuedCertificate,
    ) -> Command {
        call.note_certificate(issued);
        let certificate = (issued.serial.clone(), issued.not_after);
        let holders = match call.is_holder_key {
            true => Holders::default().with([&arn]),
            false => holders_of(&call.state, &call.caller).with([&arn]),
        };
        let by = call.caller.principal.clone();
        Command::IssueCertificate { arn, create_as, certificate, by, holders }
    }

    /// Returns the command that records the caller's next certificate.
    pub(crate) fn renewing_command(
        &self,
        call: &OperatorCall,
        issued: &keyward_authority::IssuedCertificate,
        lifetime_seconds: Option<u32>,
    ) -> Command {
        call.note_certificate(issued);
        let certificate = (issued.serial.clone(), issued.not_after);
        let (arn, renewed) = (call.caller.principal.clone(), call.caller.serial.clone());
        if on(Bug::RenewalOutlivesSource) {
            return Command::AddCertificate {
                arn,
                serial: certificate.0,
                not_after: certificate.1,
            };
        }
        Command::RenewCertificate { arn, renewed, certificate, lifetime_seconds }
    }

    /// Lists the certificates of the principals with this ARN, by family.
    pub async fn list_certificate_families(
        &self,
        call: OperatorCall,
        arn: &str,
    ) -> Result<Vec<ListedFamily>, KmsError> {
        let arn = principal_arn(arn)?;
        let state = call.state;
        let own = state.principal(&arn).map(|own| &**own);
        let foreign = state.foreign_principals_named(&arn).map(|row| &row.principal);
        let principals: Vec<_> = own.into_iter().chain(foreign).collect();
        if principals.is_empty() {
            return Err(KmsError::not_found(format!(
                "principal {arn} does not exist: `keyward principal list` lists principals"
            )));
        }
        let mut families = BTreeMap::<&[u8], Vec<_>>::new();
        let records = principals.iter().flat_map(|principal| &principal.certificates);
        for (serial, record) in records.filter(|(_, record)| !record.superseded) {
            let family = families.entry(record.family_or(serial)).or_default();
            family.push((serial.clone(), record.clone()));
        }
        let listed = families.into_iter().map(|(serial, mut certificates)| {
            certificates.sort_by_key(|(_, record)| record.not_after);
            let origin = state.certificate_families(&arn).find(|family| family.serial == serial);
            let holders =
                origin.map(|family| holders_of_family(&state, family)).unwrap_or_default();
            ListedFamily { serial: serial.to_vec(), origin: origin.cloned(), holders, certificates }
        });
        Ok(listed.collect())
    }
}
