//! The certificates of KMIP. They have an authority of their own, because appliances renew nothing: it
//! stays when the Region's authority is replaced, and none of them proves a caller on another port.

use keyward_env::Entropy;
use keyward_model::Timestamp;
use rcgen::string::Ia5String;
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType, SerialNumber,
    SigningKey, SubjectPublicKeyInfo,
};

use crate::authority::{authority_params, date, distinguished_name, random_serial};
use crate::{Authority, AuthorityError, CERTIFICATE_BACKDATED_MS, RequestError};

/// Lifetime of the authority's certificate. It outlasts the longest certificate that the authority
/// issues in its first ten years.
const AUTHORITY_DAYS: u32 = 30 * 365;

/// Who gets a certificate.
#[derive(Clone, Copy)]
pub enum KmipHolder<'a> {
    /// The port, at these host names and addresses. The first is its common name.
    Port(&'a [String]),
    /// The client with this name.
    Client(&'a str),
}

impl<K: SigningKey> Authority<K> {
    /// Creates the authority of a Region's KMIP port.
    pub fn create_for_kmip(
        key: K,
        region: &str,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        let name = format!("Keyward KMIP {region} {}", hex::encode(&random_serial(entropy)[12..]));
        let mut params = authority_params(&name, Some(0), entropy, now);
        params.not_after = date(now.plus_days(AUTHORITY_DAYS));
        let certificate = params.self_signed(&key).map_err(AuthorityError::Internal)?;
        Self::with_key(certificate.der(), key)
    }

    /// Issues a certificate (DER) for a public key (SubjectPublicKeyInfo, DER).
    pub fn issue_for_kmip(
        &self,
        public_key: &[u8],
        holder: KmipHolder<'_>,
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Vec<u8>, AuthorityError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(|_| RequestError::KeyType)?;
        let (name, hosts, usage) = match holder {
            KmipHolder::Port(hosts) => (
                hosts.first().map_or("", String::as_str),
                hosts,
                ExtendedKeyUsagePurpose::ServerAuth,
            ),
            KmipHolder::Client(name) => (name, &[][..], ExtendedKeyUsagePurpose::ClientAuth),
        };
        let mut params = CertificateParams::default();
        for host in hosts.iter().map(|host| host.trim_end_matches('.')) {
            params.subject_alt_names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    SanType::DnsName(Ia5String::try_from(host).map_err(AuthorityError::Internal)?)
                }
            });
        }
        params.distinguished_name = distinguished_name(name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![usage];
        params.serial_number = Some(SerialNumber::from_slice(&random_serial(entropy)));
        params.not_before = date(Timestamp(now.0 - CERTIFICATE_BACKDATED_MS));
        params.not_after = date(not_after);
        self.sign_params(params, &key)
    }
}
