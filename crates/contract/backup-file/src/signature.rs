//! The signature of a snapshot. It is made with a key that signs this one file and is then
//! discarded. The Region's authority certifies the key, as it does for nodes and callers.

use keyward_authority::SNAPSHOT_URN;
use ring::digest::Context;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::error::SnapshotError;

/// Prefix of every signed message.
const LABEL: &[u8] = b"keyward snapshot signature v1\0";

/// Returns the message to sign: a label, followed by the SHA-256 of all bytes before the signature,
/// including the certificate.
#[must_use]
pub fn signed_message(digest: &[u8; 32]) -> Vec<u8> {
    [LABEL, digest].concat()
}

/// Returns the SHA-256 that a context has computed.
#[must_use]
pub fn digest_of(context: Context) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

/// The end of a snapshot: its certificate and signature, the digest of all bytes before the
/// signature, and the Region that the header names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trailer {
    pub(crate) digest: [u8; 32],
    pub(crate) certificate: Vec<u8>,
    pub(crate) signature: Vec<u8>,
    pub(crate) region: String,
    pub(crate) region_id: String,
}

impl Trailer {
    /// Verifies that the file has not changed since it was signed, and that `authority` issued the
    /// signing certificate. `authority` is the certificate of the Region's authority (X.509, DER).
    /// Accepts an expired signing certificate, since backups are kept for a long time.
    ///
    /// # Errors
    /// [`SnapshotError::Signature`], [`SnapshotError::OtherAuthority`].
    pub fn verify(&self, authority: &[u8]) -> Result<(), SnapshotError> {
        self.verify_signature()?;
        let is_issuer = X509Certificate::from_der(authority).is_ok_and(|(_, authority)| {
            X509Certificate::from_der(&self.certificate).is_ok_and(|(_, signer)| {
                signer.verify_signature(Some(authority.public_key())).is_ok()
            })
        });
        if is_issuer {
            return Ok(());
        }
        Err(SnapshotError::OtherAuthority { region: self.region.clone() })
    }

    /// Verifies that the file has not changed since it was signed, and that the signing certificate
    /// names the Region in the header. Does not verify who issued the signing certificate. This is
    /// enough for a file that a node of the Region has just sent on an authenticated connection.
    ///
    /// # Errors
    /// [`SnapshotError::Signature`].
    pub fn verify_signature(&self) -> Result<(), SnapshotError> {
        let invalid = |why| SnapshotError::Signature { region: self.region.clone(), why };
        let (_, signer) = X509Certificate::from_der(&self.certificate)
            .map_err(|_| invalid("its certificate cannot be read"))?;
        let names_region = signer.subject_alternative_name().ok().flatten().is_some_and(|names| {
            let expected = format!("{SNAPSHOT_URN}{}:{}", self.region, self.region_id);
            names
                .value
                .general_names
                .iter()
                .any(|name| matches!(name, GeneralName::URI(uri) if *uri == expected))
        });
        if !names_region {
            return Err(invalid("its certificate is for another Region, or for another purpose"));
        }
        let key = signer.public_key().subject_public_key.data.as_ref();
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key)
            .verify(&signed_message(&self.digest), &self.signature)
            .map_err(|_| invalid("its signature does not match"))
    }
}
