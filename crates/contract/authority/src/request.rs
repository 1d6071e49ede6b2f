//! Signing requests (PKCS #10, RFC 2986).

use std::ops::RangeInclusive;

use rcgen::{CertificateParams, KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::PrivatePkcs8KeyDer;
use x509_parser::oid_registry::OID_PKCS1_RSASSAPSS;
use x509_parser::prelude::{FromDer, X509CertificationRequest, X509Error};
use x509_parser::public_key::PublicKey;

use crate::{AuthorityError, is_usable_key};

/// The sizes of the RSA moduli whose signatures a TLS handshake accepts.
const RSA_BYTES: RangeInclusive<usize> = 256..=1024;

/// Why a signing request gets no certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// It is no signing request.
    #[error("is not a PKCS #10 request in DER: create one with `openssl req -new`")]
    Malformed,
    /// No TLS handshake would accept its key.
    #[error(
        "has a type of key that Keyward does not accept: use P-256 or P-384 (named and \
         uncompressed), Ed25519, or RSA with 2048 to 8192 bits"
    )]
    KeyType,
    /// Its signature cannot be checked.
    #[error(
        "is signed with an algorithm that Keyward cannot verify: sign it with SHA-256 or \
         SHA-384, and for RSA with PKCS #1 v1.5"
    )]
    SignatureAlgorithm,
    /// It was changed, or not signed with its own key.
    #[error("has a signature that does not match its key: create the request again")]
    Signature,
}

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
    Ok(verified_key(request)?.subject_public_key_info())
}

/// Returns the key of a request whose signature proves that the sender has the private key. The
/// subject and the extensions are not read, so none of them can make a request fail.
pub(crate) fn verified_key(request: &[u8]) -> Result<SubjectPublicKeyInfo, RequestError> {
    let (_, request) =
        X509CertificationRequest::from_der(request).map_err(|_| RequestError::Malformed)?;
    let key = &request.certification_request_info.subject_pki;
    let is_usable = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            RSA_BYTES.contains(&rsa.modulus.strip_prefix(&[0]).unwrap_or(rsa.modulus).len())
        }
        _ => is_usable_key(key.raw),
    };
    if !is_usable {
        return Err(RequestError::KeyType);
    }
    // PSS is verified only with a salt as long as the hash, and OpenSSL's default is longer.
    let is_pss = request.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS;
    match request.verify_signature() {
        Ok(()) => SubjectPublicKeyInfo::from_der(key.raw).map_err(|_| RequestError::KeyType),
        Err(X509Error::SignatureVerificationError) if !is_pss => Err(RequestError::Signature),
        Err(_) => Err(RequestError::SignatureAlgorithm),
    }
}
