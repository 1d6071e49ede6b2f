//! Shared keys and DER helpers.

use std::sync::OnceLock;

use aws_lc_rs::digest;
use keyward_crypto::{CryptoError, Key, SecretBytes, generate};
use keyward_env::{Entropy, OsEntropy};
use keyward_model::{Algorithm, KeySpec, WrappingAlgorithm};
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef};
use pkcs8::der::{Decode, Encode, Tag};
use pkcs8::{PrivateKeyInfoRef, SubjectPublicKeyInfoRef};

/// An entropy source that always returns the same bytes.
pub struct FixedEntropy(pub Vec<u8>);

impl Entropy for FixedEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(&self.0[..bytes.len()]);
    }
}

pub fn specs() -> impl Iterator<Item = KeySpec> {
    KeySpec::ALL.iter().copied().filter(|&spec| spec != KeySpec::SymmetricDefault)
}

/// Returns key material that is generated once for all tests.
pub fn material(spec: KeySpec) -> &'static [u8] {
    static CACHE: [OnceLock<SecretBytes>; KeySpec::ALL.len()] = [const { OnceLock::new() }; _];
    CACHE[spec as usize].get_or_init(|| generate(spec, &OsEntropy).unwrap())
}

pub fn key(spec: KeySpec) -> Key {
    Key::parse(spec, material(spec)).unwrap()
}

/// Returns the digest for an RSA or ECDSA algorithm, and `None` for other signing algorithms.
pub fn digest(algorithm: Algorithm, message: &[u8]) -> Option<Vec<u8>> {
    let hash = match algorithm.name().split_once("_SHA_")? {
        ("ED25519" | "ED25519_PH", _) => return None,
        (_, "256") => &digest::SHA256,
        (_, "384") => &digest::SHA384,
        _ => &digest::SHA512,
    };
    Some(digest::digest(hash, message).as_ref().to_vec())
}

pub fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    AnyRef::new(Tag::from_der(&[tag]).unwrap(), content).unwrap().to_der().unwrap()
}

pub fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
    der(0x30, &fields.concat())
}

pub fn pkcs8(spec: KeySpec, private_key: &[u8]) -> Vec<u8> {
    let mut info = PrivateKeyInfoRef::from_der(material(spec)).unwrap();
    info.private_key = OctetStringRef::new(private_key).unwrap();
    info.to_der().unwrap()
}

pub fn spki(spec: KeySpec, public_key: &[u8]) -> Vec<u8> {
    let algorithm = PrivateKeyInfoRef::from_der(material(spec)).unwrap().algorithm;
    let subject_public_key = BitStringRef::from_bytes(public_key).unwrap();
    SubjectPublicKeyInfoRef { algorithm, subject_public_key }.to_der().unwrap()
}

pub fn raw_public_key(key: &Key) -> &[u8] {
    let info = SubjectPublicKeyInfoRef::from_der(key.public_key().unwrap()).unwrap();
    info.subject_public_key.raw_bytes()
}

pub fn ec_key(spec: KeySpec, scalar: &[u8]) -> Result<Key, CryptoError> {
    Key::parse(spec, &pkcs8(spec, &sequence(&[der(2, &[1]), der(4, scalar)])))
}

/// Unwraps an AES-KWP ciphertext as the second step of an import.
pub fn unwrap_kwp(aes_key: &[u8], ciphertext: &[u8]) -> Result<SecretBytes, CryptoError> {
    let key = key(KeySpec::Rsa2048);
    let wrapped = [&key.encrypt(Algorithm::RsaOaepSha256, aes_key).unwrap(), ciphertext].concat();
    key.unwrap_import(WrappingAlgorithm::RsaAesKeyWrapSha256, &wrapped)
}
