//! The part of the header that is for the Region's recovery key.

use keyward_authority::fingerprint;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::error::SnapshotError;
use crate::header::decode_hex;
use crate::signature::Trailer;

/// What the holder of the recovery key needs to trust and to open a snapshot. All values are
/// hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// The SHA-256 of the recovery key's public part.
    pub fingerprint: String,
    /// The certificate (DER) of the authority that the Region had when the key was set.
    pub authority: String,
    /// The certificate (DER) that this authority has issued to the current one, if they differ.
    pub endorsement: Option<String>,
    /// The Region's domain keys, sealed to the public part.
    pub domain_keys: String,
}

impl Recovery {
    /// Returns the sealed domain keys.
    ///
    /// # Errors
    /// [`SnapshotError::Header`] if they are not hexadecimal.
    pub fn domain_keys(&self) -> Result<Vec<u8>, SnapshotError> {
        decode_hex("domainKeys", &self.domain_keys)
    }

    /// Verifies that the file was signed for the authority whose certificate has the SHA-256 `pin`,
    /// or for an authority that it has endorsed.
    ///
    /// # Errors
    /// [`SnapshotError::Signature`], [`SnapshotError::OtherAuthority`], [`SnapshotError::Header`].
    pub fn verify(&self, trailer: &Trailer, pin: &[u8; 32]) -> Result<(), SnapshotError> {
        trailer.verify_signature()?;
        let authority = decode_hex("authority", &self.authority)?;
        let endorsed = self.endorsement.as_deref().map(|it| decode_hex("endorsement", it));
        let endorsed = endorsed.transpose()?;
        if fingerprint(&authority) != *pin
            || endorsed.as_ref().is_some_and(|endorsed| !endorses(&authority, endorsed))
        {
            return Err(SnapshotError::OtherAuthority { region: trailer.region.clone() });
        }
        trailer.verify(endorsed.as_ref().unwrap_or(&authority))
    }
}

/// Returns whether `authority` has issued `certificate` to another authority. It also issues
/// certificates to every caller, and those endorse nothing.
fn endorses(authority: &[u8], certificate: &[u8]) -> bool {
    match (X509Certificate::from_der(authority), X509Certificate::from_der(certificate)) {
        (Ok((_, authority)), Ok((_, certificate))) => {
            certificate.is_ca()
                && certificate.verify_signature(Some(authority.public_key())).is_ok()
        }
        _ => false,
    }
}
