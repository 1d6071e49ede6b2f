//! The DER containers of keys: PKCS#8 (RFC 5958) and SubjectPublicKeyInfo (RFC 5280).
//!
//! AWS-LC accepts trailing bytes, explicit curve parameters and keys without a container. So every
//! key passes through the strict parsers of this module first.

use keyward_model::KeySpec;
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef};
use pkcs8::der::{Decode, Encode, Tag, TagNumber, Tagged};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use subtle::ConstantTimeEq;

use crate::CryptoError::{self, InvalidKeyMaterial, InvalidPublicKey};
use crate::{Result, SecretBytes};

pub(crate) const ENCODING_FAILED: CryptoError = CryptoError::Library("encode a key");
/// The tag of an ML-DSA or ML-KEM private key that contains only the seed.
const SEED_TAG: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(0) };

/// Parses an object identifier at compile time.
macro_rules! oid {
    ($text:literal) => {
        const { &ObjectIdentifier::new_unwrap($text) }
    };
}

fn algorithm_identifier(spec: KeySpec) -> Result<AlgorithmIdentifierRef<'static>> {
    use KeySpec as S;
    let ec = |curve: &'static ObjectIdentifier| (oid!("1.2.840.10045.2.1"), Some(curve.into()));
    let (&oid, parameters) = match spec {
        S::Rsa2048 | S::Rsa3072 | S::Rsa4096 => (oid!("1.2.840.113549.1.1.1"), Some(AnyRef::NULL)),
        S::P256 => ec(oid!("1.2.840.10045.3.1.7")),
        S::P384 => ec(oid!("1.3.132.0.34")),
        S::P521 => ec(oid!("1.3.132.0.35")),
        S::Secp256k1 => ec(oid!("1.3.132.0.10")),
        S::Ed25519 => (oid!("1.3.101.112"), None),
        S::MlDsa44 => (oid!("2.16.840.1.101.3.4.3.17"), None),
        S::MlDsa65 => (oid!("2.16.840.1.101.3.4.3.18"), None),
        S::MlDsa87 => (oid!("2.16.840.1.101.3.4.3.19"), None),
        S::MlKem512 => (oid!("2.16.840.1.101.3.4.4.1"), None),
        S::MlKem768 => (oid!("2.16.840.1.101.3.4.4.2"), None),
        S::MlKem1024 => (oid!("2.16.840.1.101.3.4.4.3"), None),
        S::SymmetricDefault | S::Hmac224 | S::Hmac256 | S::Hmac384 | S::Hmac512 => {
            return Err(CryptoError::UnsupportedAlgorithm);
        }
    };
    Ok(AlgorithmIdentifierRef { oid, parameters })
}

/// Returns the `subjectPublicKey` field, if the algorithm matches `spec`.
pub(crate) fn decode_spki(spec: KeySpec, spki: &[u8]) -> Result<&[u8]> {
    let algorithm = algorithm_identifier(spec)?;
    SubjectPublicKeyInfoRef::from_der(spki)
        .ok()
        .filter(|info| info.algorithm == algorithm)
        .and_then(|info| info.subject_public_key.as_bytes())
        .ok_or(InvalidPublicKey)
}

pub(crate) fn encode_spki(spec: KeySpec, public_key: &[u8]) -> Result<Vec<u8>> {
    let algorithm = algorithm_identifier(spec)?;
    let subject_public_key = BitStringRef::from_bytes(public_key).map_err(|_| ENCODING_FAILED)?;
    SubjectPublicKeyInfoRef { algorithm, subject_public_key }.to_der().map_err(|_| ENCODING_FAILED)
}

/// Returns the fields of a PKCS#8 document, if the algorithm matches `spec`.
pub(crate) fn decode_pkcs8(spec: KeySpec, material: &[u8]) -> Result<PrivateKeyInfoRef<'_>> {
    let algorithm = algorithm_identifier(spec)?;
    let info = PrivateKeyInfoRef::from_der(material).ok();
    info.filter(|info| info.algorithm == algorithm).ok_or(InvalidKeyMaterial)
}

/// Returns the DER value in the `privateKey` field of a PKCS#8 document.
pub(crate) fn decode_private_key(spec: KeySpec, material: &[u8]) -> Result<AnyRef<'_>> {
    let private_key = decode_pkcs8(spec, material)?.private_key;
    AnyRef::from_der(private_key.as_bytes()).map_err(|_| InvalidKeyMaterial)
}

/// Returns a PKCS#8 v1 document without attributes.
pub(crate) fn encode_pkcs8(spec: KeySpec, private_key: &impl Encode) -> Result<SecretBytes> {
    let private_key = encode_secret(private_key).map_err(|_| ENCODING_FAILED)?;
    let private_key = OctetStringRef::new(&private_key).map_err(|_| ENCODING_FAILED)?;
    let info = PrivateKeyInfoRef::new(algorithm_identifier(spec)?, private_key);
    encode_secret(&info).map_err(|_| ENCODING_FAILED)
}

/// Encodes into a buffer of the final size, because a growing buffer leaves copies on the heap.
fn encode_secret(value: &impl Encode) -> pkcs8::der::Result<SecretBytes> {
    let mut der = SecretBytes::new(vec![0; value.encoded_len()?.try_into()?]);
    value.encode_to_slice(&mut der)?;
    Ok(der)
}

pub(crate) fn der_value(tag: Tag, content: &[u8]) -> Result<AnyRef<'_>> {
    AnyRef::new(tag, content).map_err(|_| ENCODING_FAILED)
}

/// Returns the PKCS#8 document of an ML-DSA or ML-KEM seed.
pub(crate) fn encode_seed(spec: KeySpec, seed: &[u8]) -> Result<SecretBytes> {
    encode_pkcs8(spec, &der_value(SEED_TAG, seed)?)
}

/// An ML-DSA or ML-KEM private key in the format `seed` or `both` (RFC 9881, section 6). The format
/// `expandedKey` has no seed, and so has no canonical form.
pub(crate) struct SeedKey<'a> {
    pub seed: &'a [u8],
    expanded: Option<&'a [u8]>,
}

impl<'a> SeedKey<'a> {
    pub fn decode(spec: KeySpec, material: &'a [u8]) -> Result<Self> {
        let key = decode_private_key(spec, material)?;
        if key.tag() == SEED_TAG {
            return Ok(Self { seed: key.value(), expanded: None });
        }
        match key.decode_as::<Vec<&OctetStringRef>>().as_deref() {
            Ok(&[seed, expanded]) => {
                Ok(Self { seed: seed.as_bytes(), expanded: Some(expanded.as_bytes()) })
            }
            _ => Err(InvalidKeyMaterial),
        }
    }

    /// Checks that the expanded key, if there is one, equals the result of `expand_seed`.
    pub fn check_expanded<T: AsRef<[u8]>>(&self, expand_seed: impl FnOnce() -> T) -> Result<()> {
        let matches = self.expanded.is_none_or(|key| key.ct_eq(expand_seed().as_ref()).into());
        matches.ok_or(InvalidKeyMaterial)
    }
}
