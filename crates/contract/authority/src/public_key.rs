//! Certificates for public keys that come without a signing request: those that a configuration
//! names, and those of the peers of a founding.

use keyward_env::Entropy;
use keyward_model::{PrincipalArn, Timestamp};
use rcgen::{PublicKeyData, SubjectPublicKeyInfo};

use crate::authority::bound_serial;
use crate::{Authority, AuthorityError, IssuedCertificate, Subject};

/// Returns whether a public key (SubjectPublicKeyInfo, DER) is of a type that callers can use:
/// ECDSA with P-256 or P-384, uncompressed, or Ed25519.
#[must_use]
pub fn is_usable_key(public_key: &[u8]) -> bool {
    let usable = [
        (&rcgen::PKCS_ECDSA_P256_SHA256, 65),
        (&rcgen::PKCS_ECDSA_P384_SHA384, 97),
        (&rcgen::PKCS_ED25519, 32),
    ];
    SubjectPublicKeyInfo::from_der(public_key)
        .is_ok_and(|key| usable.contains(&(key.algorithm(), key.der_bytes().len())))
}

/// A certificate of a principal, as the Region has registered it.
pub struct Registered<'a> {
    /// The principal.
    pub principal: &'a PrincipalArn,
    /// The serial number.
    pub serial: &'a [u8],
    /// When the certificate expires.
    pub not_after: Timestamp,
}

impl Registered<'_> {
    /// Returns whether the certificate is for this key. The serial number depends on the key.
    #[must_use]
    pub fn is_for(&self, public_key: &[u8]) -> bool {
        let subject = Subject::Principal(self.principal.clone());
        is_serial_of(self.serial, &subject, public_key, self.not_after)
    }
}

/// Returns whether a serial number is that of a certificate with this subject, key and expiry.
#[must_use]
pub fn is_serial_of(
    serial: &[u8],
    subject: &Subject,
    public_key: &[u8],
    not_after: Timestamp,
) -> bool {
    serial.first_chunk().is_some_and(|random| {
        serial == bound_serial(*random, &subject.uri(), public_key, not_after)
    })
}

/// Supplies the random part of an earlier serial number.
struct SameSerial(Vec<u8>);

impl Entropy for SameSerial {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.iter_mut().zip(&self.0).for_each(|(byte, same)| *byte = *same);
    }
}

impl<K: rcgen::SigningKey> Authority<K> {
    /// Issues a certificate for a public key (SubjectPublicKeyInfo, DER). Only a node has `hosts`.
    pub fn issue_for_key(
        &self,
        public_key: &[u8],
        subject: &Subject,
        hosts: &[String],
        not_after: Timestamp,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(AuthorityError::Internal)?;
        self.certify(&key, subject, hosts, not_after, entropy, now)
    }

    /// Signs a registered certificate again, for the key that it [is for](Registered::is_for). The
    /// copy has the same serial number and expiry, so a revocation ends both.
    pub fn copy(
        &self,
        registered: &Registered<'_>,
        public_key: &[u8],
        issued: Timestamp,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let subject = Subject::Principal(registered.principal.clone());
        let serial = SameSerial(registered.serial.to_vec());
        self.issue_for_key(public_key, &subject, &[], registered.not_after, &serial, issued)
    }
}
