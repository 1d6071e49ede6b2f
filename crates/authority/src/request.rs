//! Signing requests (PKCS #10, RFC 2986).

use rcgen::{CertificateParams, KeyPair};
use rustls_pki_types::PrivatePkcs8KeyDer;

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
