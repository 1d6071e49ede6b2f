//! RSA and ECDSA signatures in the token, and their encodings.

use keyward_key_store::{Fault, StoreError};
use keyward_model::{Algorithm, KeySpec};
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use pkcs8::der::{Decode, Encode, Tag};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, SubjectPublicKeyInfoRef};

use super::Result;
use super::error::invalid_response;
use super::worker::Worker;
use crate::module::{Digest, Mechanism, ObjectHandle};

/// The RSA public exponent 65537, big-endian.
pub(super) const RSA_EXPONENT: [u8; 3] = [1, 0, 1];
const EC_PUBLIC_KEY: ObjectIdentifier = oid("1.2.840.10045.2.1");

const fn oid(text: &str) -> ObjectIdentifier {
    ObjectIdentifier::new_unwrap(text)
}

pub(super) struct Curve {
    name: ObjectIdentifier,
    coordinate_bytes: usize,
}

impl Curve {
    pub(super) fn of(spec: KeySpec) -> Option<Self> {
        let (name, coordinate_bytes) = match spec {
            KeySpec::P256 => (const { oid("1.2.840.10045.3.1.7") }, 32),
            KeySpec::P384 => (const { oid("1.3.132.0.34") }, 48),
            KeySpec::P521 => (const { oid("1.3.132.0.35") }, 66),
            KeySpec::Secp256k1 => (const { oid("1.3.132.0.10") }, 32),
            _ => return None,
        };
        Some(Self { name, coordinate_bytes })
    }

    /// Returns `CKA_EC_PARAMS`: the curve's name in DER.
    pub(super) fn parameters(&self) -> Vec<u8> {
        let name = self.name.as_bytes();
        [&[0x06, name.len() as u8], name].concat()
    }

    /// Returns the SubjectPublicKeyInfo for `CKA_EC_POINT`. The standard wraps the point in an octet
    /// string, but some tokens do not.
    pub(super) fn spki(&self, point: &[u8]) -> Option<Vec<u8>> {
        let point = match point.len() == 1 + 2 * self.coordinate_bytes {
            true => point,
            false => <&OctetStringRef>::from_der(point).ok()?.as_bytes(),
        };
        let algorithm =
            AlgorithmIdentifierRef { oid: EC_PUBLIC_KEY, parameters: Some((&self.name).into()) };
        let subject_public_key = BitStringRef::from_bytes(point).ok()?;
        SubjectPublicKeyInfoRef { algorithm, subject_public_key }.to_der().ok()
    }
}

struct Hash {
    name: ObjectIdentifier,
    digest: Digest,
}

const SHA_256: Hash = Hash { name: oid("2.16.840.1.101.3.4.2.1"), digest: Digest::Sha256 };
const SHA_384: Hash = Hash { name: oid("2.16.840.1.101.3.4.2.2"), digest: Digest::Sha384 };
const SHA_512: Hash = Hash { name: oid("2.16.840.1.101.3.4.2.3"), digest: Digest::Sha512 };

/// Returns the DigestInfo of RFC 8017, section 9.2.
fn digest_info(hash: &Hash, digest: &[u8]) -> pkcs8::der::Result<Vec<u8>> {
    let algorithm = AlgorithmIdentifierRef { oid: hash.name, parameters: Some(AnyRef::NULL) };
    let fields = [algorithm.to_der()?, AnyRef::new(Tag::OctetString, digest)?.to_der()?].concat();
    AnyRef::new(Tag::Sequence, &fields)?.to_der()
}

/// Converts a token's `r || s` to DER.
fn ecdsa_der(signature: &[u8]) -> Option<Vec<u8>> {
    if signature.is_empty() || !signature.len().is_multiple_of(2) {
        return None;
    }
    let (r, s) = signature.split_at(signature.len() / 2);
    [UintRef::new(r).ok()?, UintRef::new(s).ok()?].to_der().ok()
}

impl Worker<'_> {
    pub(super) fn sign(
        &self,
        key: ObjectHandle,
        algorithm: Algorithm,
        digest: &[u8],
    ) -> Result<Vec<u8>> {
        let sign = |mechanism, data: &[u8]| self.checked(self.session.sign(&mechanism, key, data));
        let pkcs1 = |hash| match digest_info(hash, digest) {
            Ok(info) => sign(Mechanism::RsaPkcs, &info),
            Err(error) => Err(StoreError::new(Fault::Internal, error.to_string())),
        };
        let pss = |hash: &Hash| sign(Mechanism::RsaPkcsPss(hash.digest), digest);
        match algorithm {
            Algorithm::RsaPkcs1Sha256 => pkcs1(&SHA_256),
            Algorithm::RsaPkcs1Sha384 => pkcs1(&SHA_384),
            Algorithm::RsaPkcs1Sha512 => pkcs1(&SHA_512),
            Algorithm::RsaPssSha256 => pss(&SHA_256),
            Algorithm::RsaPssSha384 => pss(&SHA_384),
            Algorithm::RsaPssSha512 => pss(&SHA_512),
            Algorithm::EcdsaSha256 | Algorithm::EcdsaSha384 | Algorithm::EcdsaSha512 => {
                ecdsa_der(&sign(Mechanism::Ecdsa, digest)?)
                    .ok_or_else(|| invalid_response("a malformed signature"))
            }
            _ => {
                Err(StoreError::new(Fault::Unsupported, format!("a token cannot use {algorithm}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ecdsa_integers_are_minimal_and_positive() {
        let der = ecdsa_der(&[0, 0, 0x7f, 0x80, 0, 1]).unwrap();
        assert_eq!(der, [0x30, 9, 2, 1, 0x7f, 2, 4, 0, 0x80, 0, 1]);
        assert_eq!((ecdsa_der(&[]), ecdsa_der(&[1, 2, 3])), (None, None));
    }

    #[test]
    fn a_point_may_lack_its_octet_string() {
        // The bare point starts like an octet string of 63 bytes.
        let (curve, point) = (Curve::of(KeySpec::P256).unwrap(), [&[4][..], &[63; 64]].concat());
        let spki = curve.spki(&point).unwrap();
        assert!(spki.ends_with(&point));
        assert_eq!(curve.spki(&[&[4, 65], &point[..]].concat()), Some(spki));
        assert_eq!(curve.spki(&point[1..]), None);
    }
}
