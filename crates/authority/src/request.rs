//! Signing requests (PKCS #10, RFC 2986).

use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PublicKeyData};
use rustls_pki_types::{CertificateSigningRequestDer, PrivatePkcs8KeyDer};

use crate::AuthorityError;

/// Generates a private key (PKCS #8 DER) and a signing request (DER) for it.
pub fn signing_request() -> Result<(zeroize::Zeroizing<Vec<u8>>, Vec<u8>), AuthorityError> {
    let key = KeyPair::generate().map_err(AuthorityError::Internal)?;
    let request =
        CertificateParams::default().serialize_request(&key).map_err(AuthorityError::Internal)?;
    Ok((zeroize::Zeroizing::new(key.serialize_der()), request.der().to_vec()))
}

/// Creates a signing request (DER) for a private key (PKCS #8 DER).
pub fn signing_request_for(private_key: &[u8]) -> Result<Vec<u8>, AuthorityError> {
    let key = PrivatePkcs8KeyDer::from(private_key);
    let key = KeyPair::try_from(&key).map_err(AuthorityError::Internal)?;
    let request =
        CertificateParams::default().serialize_request(&key).map_err(AuthorityError::Internal)?;
    Ok(request.der().to_vec())
}

/// Returns SHA-256 of the public key (SubjectPublicKeyInfo, DER) of a signing request, in hex. A
/// certificate takes nothing else from the request.
pub fn requested_key_sha256(request: &[u8]) -> Result<String, AuthorityError> {
    let request = CertificateSigningRequestDer::from(request);
    let request =
        CertificateSigningRequestParams::from_der(&request).map_err(AuthorityError::Request)?;
    Ok(hex::encode(crate::fingerprint(&request.public_key.subject_public_key_info())))
}
