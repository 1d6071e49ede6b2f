//! Creates an authority, and issues its certificates.

use keyward_env::Entropy;
use keyward_model::limits::{CERTIFICATE_DAYS, CERTIFICATE_DAYS_DEFAULT};
use keyward_model::{KmsError, NodeId, PrincipalArn, Region, Timestamp};
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
    SigningKey, SubjectPublicKeyInfo,
};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use crate::request::{RequestError, verified_key};
use crate::succession::{name_of, new_name, path_limit};
use crate::{Subject, subject_of};

/// Lifetime of a Region's certificate, in days. It is renewed long before it expires.
const LINK_DAYS: u32 = 2;
/// The beginning of the SubjectPublicKeyInfo of an uncompressed P-256 point (RFC 5480, section 2).
const P256_SPKI: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// How far in the past the validity of a new certificate begins, for callers whose clocks are
/// behind.
pub const CERTIFICATE_BACKDATED_MS: i64 = 5 * 60 * 1000;
/// The longest common name (RFC 5280, appendix A.1).
pub(crate) const NAME_CHARS_MAX: usize = 64;
/// Lifetime of the authority's own certificate.
const AUTHORITY_DAYS: u32 = 3650;
/// Default lifetime of a node's certificate. Nodes renew their certificates automatically.
pub const NODE_CERTIFICATE_MS: i64 = 30 * Timestamp::DAY_MS;

/// The error of a certificate that could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The signing request is not acceptable.
    #[error("the certificate signing request {0}")]
    Request(#[from] RequestError),
    /// The private key of an authority belongs to another certificate.
    #[error("the private key does not belong to the authority's certificate")]
    KeyMismatch,
    /// The authority failed.
    #[error("failed to issue a certificate: {0}")]
    Internal(rcgen::Error),
}

/// A certificate authority, with its private key or with a handle that signs for it.
pub struct Authority<K = KeyPair> {
    certificate: Vec<u8>,
    key: K,
}

/// A newly issued certificate.
pub struct IssuedCertificate {
    /// The certificate, DER.
    pub certificate: Vec<u8>,
    /// The serial number.
    pub serial: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

/// rustls rejects a certificate with a date before 1970. Backdating gets there on a node that renews
/// its certificate in a new Region, whose time is still zero.
pub(crate) fn date(time: Timestamp) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(time.0.max(0).div_euclid(1000))
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

pub(crate) fn random_serial(entropy: &dyn Entropy) -> Vec<u8> {
    // 127 random bits: positive in ASN.1, and unpredictable (RFC 5280, section 4.1.2.2).
    let mut bytes = vec![0; 16];
    entropy.fill(&mut bytes);
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    bytes
}

/// Returns a serial number that is valid only for this subject, key and expiry. It consists of four
/// random bytes, and the first 128 bits of a SHA-256 digest of the random bytes and these values.
///
/// The Region registers the certificates of its callers by serial number. So an attacker who has
/// the private key of a replaced authority cannot issue another certificate with a registered
/// serial number.
pub(crate) fn bound_serial(
    random: [u8; 4],
    uri: &str,
    spki: &[u8],
    not_after: Timestamp,
) -> Vec<u8> {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    let seconds = not_after.0.div_euclid(1000).to_be_bytes();
    for part in [&random, uri.as_bytes(), spki, &seconds] {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    [&random, &context.finish().as_ref()[..16]].concat()
}

/// Returns whether a certificate's serial number matches its subject, key and expiry.
#[must_use]
pub fn has_bound_serial(certificate: &X509Certificate<'_>) -> bool {
    let Some(subject) = subject_of(certificate) else { return false };
    let not_after = certificate.validity().not_after.timestamp();
    let not_after = Timestamp(not_after.saturating_mul(1000));
    let spki = certificate.public_key().raw;
    let serial = certificate.raw_serial();
    let random = serial.first_chunk().copied();
    random.is_some_and(|random| serial == bound_serial(random, &subject.uri(), spki, not_after))
}

pub(crate) fn distinguished_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name.chars().take(NAME_CHARS_MAX).collect::<String>());
    subject
}

pub(crate) fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, AuthorityError> {
    let unread = |_| AuthorityError::Internal(rcgen::Error::CouldNotParseCertificate);
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(unread)
}

pub(crate) fn authority_params(
    name: &str,
    path_limit: Option<u8>,
    entropy: &dyn Entropy,
    now: Timestamp,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(name);
    params.is_ca =
        IsCa::Ca(path_limit.map_or(BasicConstraints::Unconstrained, BasicConstraints::Constrained));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(SerialNumber::from_slice(&random_serial(entropy)));
    params.not_before = date(Timestamp(now.0 - CERTIFICATE_BACKDATED_MS));
    params.not_after = date(now.plus_days(AUTHORITY_DAYS));
    params
}

impl Authority {
    /// Creates an authority with a new private key and a new name.
    pub fn generate(
        region: &str,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        Self::create(
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(AuthorityError::Internal)?,
            region,
            entropy,
            now,
        )
    }

    /// Like [`Self::generate`], but the authority allows only one intermediate authority, as those
    /// of earlier releases do.
    pub fn generate_with_path_limit(
        region: &str,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(AuthorityError::Internal)?;
        Self::with_name(key, &new_name(region, entropy), Some(1), entropy, now)
    }

    /// Opens an authority from its certificate and its private key (PKCS #8), both DER.
    pub fn open(certificate: &[u8], private_key: &[u8]) -> Result<Self, AuthorityError> {
        let key = KeyPair::try_from(&PrivatePkcs8KeyDer::from(private_key));
        Self::with_key(certificate, key.map_err(AuthorityError::Internal)?)
    }

    /// Returns the private key, PKCS #8 DER, so that it can be sealed when the Region is
    /// initialized.
    #[must_use]
    pub fn private_key(&self) -> zeroize::Zeroizing<Vec<u8>> {
        zeroize::Zeroizing::new(self.key.serialize_der())
    }
}

impl<K: SigningKey> Authority<K> {
    /// Creates an authority with this key and a new name.
    pub fn create(
        key: K,
        region: &str,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        Self::with_name(key, &new_name(region, entropy), None, entropy, now)
    }

    /// Creates the authority that replaces `former` (DER). `is_first` says that `former` is the
    /// Region's original authority.
    ///
    /// A path limit is inherited, and with it the name: [`crate::succession_chain`] says why. The
    /// limit leaves room for one new name. The first successor takes it, because nodes of earlier
    /// releases may still run, whose clients can tell authorities apart only by name. A
    /// successor allows two intermediate authorities, so that the chain needs fewer shortcuts.
    pub fn create_successor(
        key: K,
        region: &str,
        former: &[u8],
        is_first: bool,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        let former = parse(former)?;
        match (path_limit(&former), is_first) {
            (None, _) => Self::create(key, region, entropy, now),
            (Some(_), true) => {
                Self::with_name(key, &new_name(region, entropy), Some(2), entropy, now)
            }
            (Some(_), false) => Self::with_name(key, name_of(&former), Some(2), entropy, now),
        }
    }

    fn with_name(
        key: K,
        name: &str,
        path_limit: Option<u8>,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, AuthorityError> {
        let params = authority_params(name, path_limit, entropy, now);
        let certificate = params.self_signed(&key).map_err(AuthorityError::Internal)?;
        Ok(Self { certificate: certificate.der().to_vec(), key })
    }

    /// Creates an authority from its certificate (DER) and its key. The certificate is public, so
    /// this fails unless the key matches it.
    pub fn with_key(certificate: &[u8], key: K) -> Result<Self, AuthorityError> {
        match parse(certificate)
            .is_ok_and(|it| it.public_key().raw == key.subject_public_key_info())
        {
            true => Ok(Self { certificate: certificate.to_vec(), key }),
            false => Err(AuthorityError::KeyMismatch),
        }
    }

    /// Returns the authority's certificate, DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Issues a certificate to a principal, for the key of a signing request.
    pub fn issue(
        &self,
        request: &[u8],
        principal: &PrincipalArn,
        days: u32,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        self.issue_until(request, principal, now.plus_days(days), entropy, now)
    }

    /// Issues a certificate to a principal, with the given expiry.
    pub fn issue_until(
        &self,
        request: &[u8],
        principal: &PrincipalArn,
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let subject = Subject::Principal(principal.clone());
        self.sign(request, &subject, &[], not_after, entropy, now)
    }

    /// Certifies a later authority, so that clients that trust this one also trust the later one.
    /// Never certify an earlier authority: a removed node knows its private key.
    pub fn certify_successor(
        &self,
        successor: &Self,
        path_limit: Option<u8>,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Vec<u8>, AuthorityError> {
        let later = parse(&successor.certificate)?;
        let mut params = authority_params(name_of(&later), path_limit, entropy, now);
        params.not_after = date(Timestamp(later.validity().not_after.timestamp() * 1000));
        // The successor's certificates name their issuer by the identifier in its own certificate.
        for extension in later.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        self.sign_params(params, &successor.key)
    }

    /// Signs a certificate, and returns it in DER.
    pub(crate) fn sign_params(
        &self,
        mut params: CertificateParams,
        public_key: &impl PublicKeyData,
    ) -> Result<Vec<u8>, AuthorityError> {
        // Required by RFC 5280, section 4.2.1.1. It also tells authorities of one name apart.
        params.use_authority_key_identifier_extension = true;
        let own = CertificateDer::from(self.certificate.as_slice());
        let issuer = Issuer::from_ca_cert_der(&own, &self.key).map_err(AuthorityError::Internal)?;
        let certificate =
            params.signed_by(public_key, &issuer).map_err(AuthorityError::Internal)?;
        Ok(certificate.der().to_vec())
    }

    /// Issues the certificate of an invitation. It gives access to the join service only, and only
    /// once.
    pub fn issue_invitation(
        &self,
        request: &[u8],
        id: [u8; 16],
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        self.sign(request, &Subject::Invitation(id), &[], not_after, entropy, now)
    }

    /// Issues a certificate to a node that is reachable under `hosts` (names or IP addresses).
    pub fn issue_node(
        &self,
        request: &[u8],
        node: NodeId,
        hosts: &[String],
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let not_after = Timestamp(now.0 + NODE_CERTIFICATE_MS);
        self.renew_node(request, node, hosts, not_after, entropy, now)
    }

    /// Issues the next certificate of a node.
    pub fn renew_node(
        &self,
        request: &[u8],
        node: NodeId,
        hosts: &[String],
        not_after: Timestamp,
        entropy: &dyn Entropy,
        not_before: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        self.sign(request, &Subject::Node(node), hosts, not_after, entropy, not_before)
    }

    /// Issues a certificate to an invited machine. With this certificate the machine can catch up,
    /// but not take part in consensus. Once the machine is a member, it replaces the certificate.
    pub fn issue_joining_node(
        &self,
        request: &[u8],
        node: NodeId,
        hosts: &[String],
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let not_after = Timestamp(now.0 + NODE_CERTIFICATE_MS);
        self.sign(request, &Subject::JoiningNode(node), hosts, not_after, entropy, now)
    }

    /// Issues the certificate that a Region's nodes present to other Regions.
    pub fn issue_region(
        &self,
        request: &[u8],
        region: &Region,
        region_id: [u8; 16],
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let subject = Subject::Region(region.clone(), region_id);
        self.sign(request, &subject, &[], now.plus_days(LINK_DAYS), entropy, now)
    }

    /// Issues the certificate of the key that signs one snapshot. The certificate must be valid for
    /// as long as backups are kept.
    pub fn issue_snapshot(
        &self,
        request: &[u8],
        region: &Region,
        region_id: [u8; 16],
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let subject = Subject::Snapshot(region.clone(), region_id);
        self.sign(request, &subject, &[], now.plus_days(AUTHORITY_DAYS), entropy, now)
    }

    /// Attests that a public key (an uncompressed P-256 point) belongs to the Region. Other Regions
    /// seal key material to this public key. It is for key agreement, and signs nothing.
    pub fn attest_region_key(
        &self,
        public_key: &[u8],
        region: &Region,
        region_id: [u8; 16],
        is_for_development: bool,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let der = [&P256_SPKI, public_key].concat();
        let key = SubjectPublicKeyInfo::from_der(&der).map_err(AuthorityError::Internal)?;
        let subject = Subject::Region(region.clone(), region_id);
        let mark = is_for_development.then(|| DEVELOPMENT_MARK.to_owned());
        self.certify(&key, &subject, mark.as_slice(), now.plus_days(AUTHORITY_DAYS), entropy, now)
    }

    fn sign(
        &self,
        request: &[u8],
        subject: &Subject,
        hosts: &[String],
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        self.certify(&verified_key(request)?, subject, hosts, not_after, entropy, now)
    }

    pub(crate) fn certify(
        &self,
        public_key: &impl PublicKeyData,
        subject: &Subject,
        hosts: &[String],
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        // Only the public key is taken from the request.
        let mut params = CertificateParams::default();
        let uri = subject.uri();
        let spki = public_key.subject_public_key_info();
        let mut random = [0; 4];
        entropy.fill(&mut random);
        // Positive in ASN.1, and of constant length (RFC 5280, section 4.1.2.2).
        random[0] = (random[0] & 0x7f) | 0x40;
        let serial = bound_serial(random, &uri, &spki, not_after);
        let name = uri.rsplit([':', '/']).next().unwrap_or(&uri);
        params.distinguished_name = distinguished_name(name);
        let mut names = vec![SanType::URI(
            Ia5String::try_from(uri.as_str()).map_err(AuthorityError::Internal)?,
        )];
        // A name may end with the dot of DNS's root, which a certificate must not have.
        for host in hosts.iter().map(|host| host.trim_end_matches('.')) {
            names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    SanType::DnsName(Ia5String::try_from(host).map_err(AuthorityError::Internal)?)
                }
            });
        }
        params.subject_alt_names = names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match subject {
            Subject::Principal(_) | Subject::Invitation(_) | Subject::Region(..) => {
                vec![ExtendedKeyUsagePurpose::ClientAuth]
            }
            // No API accepts this key usage, so the certificate cannot authenticate a caller.
            Subject::Snapshot(..) => vec![ExtendedKeyUsagePurpose::CodeSigning],
            Subject::Node(_) | Subject::JoiningNode(_) | Subject::LockedNode(_) => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
        };
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.not_before = date(Timestamp(now.0 - CERTIFICATE_BACKDATED_MS));
        params.not_after = date(not_after);
        let certificate = self.sign_params(params, public_key)?;
        Ok(IssuedCertificate { certificate, serial, not_after })
    }
}

/// The identity of another Region, which its authority has attested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttestedRegion {
    /// The name of the Region.
    pub region: Region,
    /// The id of the Region, which distinguishes Regions of the same name.
    pub region_id: [u8; 16],
    /// The public key that key material is sealed to: an uncompressed P-256 point.
    pub public_key: Vec<u8>,
    /// Whether it says that it is a development Region.
    pub is_for_development: bool,
}

/// A name in the attestation of a development Region. No host can have it.
const DEVELOPMENT_MARK: &str = "development.invalid";

/// Reads an attestation ([`Authority::attest_region_key`]), and verifies that `authority` issued
/// it.
pub fn verify_attestation(
    certificate: &[u8],
    authority: &[u8],
) -> Result<AttestedRegion, KmsError> {
    let invalid =
        |why: &str| KmsError::validation(format!("the peer bundle of the other Region {why}"));
    let read = |der| {
        x509_parser::parse_x509_certificate(der)
            .map(|(_, certificate)| certificate)
            .map_err(|_| invalid("contains an invalid certificate"))
    };
    let (own, authority) = (read(certificate)?, read(authority)?);
    own.verify_signature(Some(authority.public_key())).map_err(|_| {
        invalid("is not signed by the authority that it contains, so it was altered")
    })?;
    let Some(Subject::Region(region, region_id)) = subject_of(&own) else {
        return Err(invalid("does not identify a Region"));
    };
    let public_key = own.public_key().subject_public_key.data.to_vec();
    let mark = x509_parser::extensions::GeneralName::DNSName(DEVELOPMENT_MARK);
    let names = own.subject_alternative_name().ok().flatten();
    let is_for_development = names.is_some_and(|names| names.value.general_names.contains(&mark));
    Ok(AttestedRegion { region, region_id, public_key, is_for_development })
}

/// Validates the requested validity of a certificate, in days.
pub fn validity_days(days: Option<u32>) -> Result<u32, KmsError> {
    let days = days.unwrap_or(CERTIFICATE_DAYS_DEFAULT);
    if CERTIFICATE_DAYS.contains(&days) {
        return Ok(days);
    }
    Err(KmsError::constraint_on(
        "validityInDays",
        &days.to_string(),
        "Member must have value between 1 and 397",
    ))
}

#[cfg(test)]
mod tests {
    use keyward_env::OsEntropy;

    use super::*;
    use crate::signing_request;

    #[test]
    fn certificates_name_their_subject_and_only_that() {
        let now = Timestamp(1_800_000_000_000);
        let authority = Authority::generate("eu-west-1", &OsEntropy, now).unwrap();
        let reopened = Authority::open(authority.certificate(), &authority.private_key()).unwrap();
        let (_, request) = signing_request().unwrap();
        let arn: PrincipalArn = "arn:aws:iam::111122223333:user/alice".parse().unwrap();
        let issued = reopened.issue(&request, &arn, 1, &OsEntropy, now).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued.certificate).unwrap();
        assert_eq!(parsed.raw_serial(), issued.serial);
        assert!(!parsed.is_ca() && has_bound_serial(&parsed));
        let names = parsed.subject_alternative_name().unwrap().unwrap().value;
        let [x509_parser::extensions::GeneralName::URI(uri)] = names.general_names.as_slice()
        else {
            panic!("one URI expected");
        };
        assert_eq!(Subject::from_uri(uri), Some(Subject::Principal(arn)));
        assert!(
            authority
                .issue(
                    b"junk",
                    &"arn:aws:iam::111122223333:user/a".parse().unwrap(),
                    1,
                    &OsEntropy,
                    now
                )
                .is_err()
        );
    }

    #[test]
    fn no_certificate_begins_before_1970() {
        let now = Timestamp(1_800_000_000_000);
        let authority = Authority::generate("eu-west-1", &OsEntropy, now).unwrap();
        let (_, request) = signing_request().unwrap();
        let issued = authority.renew_node(&request, 1, &[], now, &OsEntropy, Timestamp(0)).unwrap();
        assert_eq!(parse(&issued.certificate).unwrap().validity().not_before.timestamp(), 0);
    }

    #[test]
    fn a_registered_serial_number_holds_for_one_certificate_only() {
        let now = Timestamp(1_800_000_000_000);
        let arn: PrincipalArn = "arn:aws:iam::111122223333:user/alice".parse().unwrap();
        let not_after = now.plus_days(1);
        let (_, own) = signing_request().unwrap();
        let authority = Authority::generate("eu-west-1", &OsEntropy, now).unwrap();
        let issued = authority.issue_until(&own, &arn, not_after, &OsEntropy, now).unwrap();
        // An attacker with the authority's private key uses Alice's serial number in a certificate
        // for another key.
        let stolen = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(Ia5String::try_from(arn.as_str()).unwrap())];
        params.serial_number = Some(SerialNumber::from_slice(&issued.serial));
        params.not_after = date(not_after);
        let der = CertificateDer::from(authority.certificate());
        let issuer = Issuer::from_ca_cert_der(&der, &authority.key).unwrap();
        let forged = params.signed_by(&stolen, &issuer).unwrap();
        let (_, forged) = X509Certificate::from_der(forged.der()).unwrap();
        assert_eq!(forged.raw_serial(), issued.serial);
        assert!(!has_bound_serial(&forged));
    }

    /// Everybody knows an authority's certificate. Nobody must initialize a Region with it and a
    /// key of their own.
    #[test]
    fn an_authority_opens_only_with_its_own_key() {
        let now = Timestamp(1_800_000_000_000);
        let [one, other] =
            [(); 2].map(|()| Authority::generate("eu-west-1", &OsEntropy, now).unwrap());
        assert!(Authority::open(one.certificate(), &one.private_key()).is_ok());
        let opened = Authority::open(one.certificate(), &other.private_key());
        assert!(matches!(opened, Err(AuthorityError::KeyMismatch)));
        assert!(Authority::open(b"junk", &one.private_key()).is_err());
    }

    #[test]
    fn a_replaced_authority_certifies_its_successor() {
        let now = Timestamp(1_800_000_000_000);
        let [old, new] = [0, 1].map(|_| Authority::generate("eu-west-1", &OsEntropy, now).unwrap());
        let successor = old.certify_successor(&new, None, &OsEntropy, now).unwrap();
        let (_, successor) = X509Certificate::from_der(&successor).unwrap();
        let (_, old) = X509Certificate::from_der(old.certificate()).unwrap();
        let (_, new) = X509Certificate::from_der(new.certificate()).unwrap();
        assert!(successor.is_ca());
        assert!(successor.verify_signature(Some(old.public_key())).is_ok());
        assert_eq!(successor.public_key().raw, new.public_key().raw);
        assert_eq!(successor.subject().as_raw(), new.subject().as_raw());
        assert_ne!(old.subject().as_raw(), new.subject().as_raw());
    }

    #[test]
    fn fuzz_certificates_and_signing_requests() {
        let (now, region) = (Timestamp(1_800_000_000_000), "eu-west-1".parse().unwrap());
        let authority = Authority::generate("eu-west-1", &OsEntropy, now).unwrap();
        let (private_key, request) = signing_request().unwrap();
        let public_key = crate::requested_key(&request).unwrap();
        let point = &public_key[P256_SPKI.len()..];
        let attested =
            authority.attest_region_key(point, &region, [7; 16], false, &OsEntropy, now).unwrap();
        let own = authority.certificate();
        let samples =
            [&attested.certificate[..], own, &request[..], &public_key[..], &private_key[..]];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            drop((crate::requested_key(bytes), crate::signing_request_for(bytes)));
            let _ = (crate::is_usable_key(bytes), crate::is_authority_of(&region, bytes));
            if let Ok(found) = verify_attestation(bytes, own) {
                assert_eq!((&found.region, &found.public_key[..]), (&region, point));
            }
            let Ok(certificate) = parse(bytes) else { return false };
            let _ = (subject_of(&certificate), has_bound_serial(&certificate));
            true
        });
    }
}
