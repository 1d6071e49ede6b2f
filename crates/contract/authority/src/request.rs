//! Signing requests (PKCS #10, RFC 2986).

use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PublicKeyData};
use rustls_pki_types::{CertificateSigningRequestDer, PrivatePkcs8KeyDer};

use crate::AuthorityError;

/// The object identifier `id-ecPublicKey`, DER (RFC 5480, section 2.1.1).
const EC_PUBLIC_KEY: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
/// The object identifiers of P-256 and P-384, DER.
const CURVES: [&[u8]; 2] = [
    &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07],
    &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22],
];

/// Generates a private key (PKCS #8 DER) and a signing request (DER) for it.
pub fn signing_request() -> Result<(zeroize::Zeroizing<Vec<u8>>, Vec<u8>), AuthorityError> {
    let key =
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::Internal)?;
    let request =
        CertificateParams::default().serialize_request(&key).map_err(AuthorityError::Internal)?;
    Ok((zeroize::Zeroizing::new(key.serialize_der()), request.der().to_vec()))
}

/// Wraps an EC private key (SEC 1, DER) in PKCS #8 (RFC 5915, section 2).
fn wrap_sec1(key: &[u8], curve: &[u8]) -> Option<zeroize::Zeroizing<Vec<u8>>> {
    let element = |tag: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).ok()?;
        let head = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
        Some(zeroize::Zeroizing::new([&head, content].concat()))
    };
    let (algorithm, key) = (element(0x30, &[EC_PUBLIC_KEY, curve].concat())?, element(0x04, key)?);
    element(0x30, &zeroize::Zeroizing::new([&[0x02, 0x01, 0x00], &algorithm[..], &key].concat()))
}

/// Creates a signing request (DER) for a private key (PKCS #8 or SEC 1, DER).
pub fn signing_request_for(private_key: &[u8]) -> Result<Vec<u8>, AuthorityError> {
    let open = |der: &[u8]| KeyPair::try_from(&PrivatePkcs8KeyDer::from(der));
    let as_sec1 = |curve: &&[u8]| open(&wrap_sec1(private_key, curve)?).ok();
    let key = open(private_key).or_else(|error| CURVES.iter().find_map(as_sec1).ok_or(error));
    let key = key.map_err(AuthorityError::Internal)?;
    let request =
        CertificateParams::default().serialize_request(&key).map_err(AuthorityError::Internal)?;
    Ok(request.der().to_vec())
}

/// Returns SHA-256 of the public key (SubjectPublicKeyInfo, DER) of a signing request, in hex. A
/// certificate takes nothing else from the request.
pub fn requested_key_sha256(request: &[u8]) -> Result<String, AuthorityError> {
    Ok(hex::encode(crate::fingerprint(&requested_key(request)?)))
}

/// Returns the public key (SubjectPublicKeyInfo, DER) of a signing request whose signature is valid.
pub fn requested_key(request: &[u8]) -> Result<Vec<u8>, AuthorityError> {
    let request = CertificateSigningRequestDer::from(request);
    let request =
        CertificateSigningRequestParams::from_der(&request).map_err(AuthorityError::Request)?;
    Ok(request.public_key.subject_public_key_info())
}
