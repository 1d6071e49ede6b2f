//! ECDSA (FIPS 186-5) on the NIST curves and secp256k1, and ECDH (SP 800-56A) on the NIST curves.

use aws_lc_rs::agreement::{self, ECDH_P256, ECDH_P384, ECDH_P521};
use aws_lc_rs::encoding::AsBigEndian;
use aws_lc_rs::signature::{
    self as lc, EcdsaKeyPair, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm, KeyPair as _,
    ParsedPublicKey,
};
use keyward_env::Entropy;
use keyward_model::KeySpec;
use pkcs8::der::Tag;

use crate::CryptoError::{
    self, InvalidKeyMaterial, InvalidPublicKey, Library, UnsupportedAlgorithm,
};
use crate::encoding::{self, ENCODING_FAILED, der_value};
use crate::message::SigningInput;
use crate::operations::{ParsedPair, PublicOperations, SecretOperations};
use crate::rng::random_secret;
use crate::{Result, SecretBytes};

/// A random scalar is out of range with a probability of at most 2^-32.
const GENERATE_ATTEMPTS_MAX: usize = 8;

struct Curve {
    bits: usize,
    ecdsa: &'static EcdsaSigningAlgorithm,
    ecdh: Option<&'static agreement::Algorithm>,
}

fn curve(spec: KeySpec) -> Result<Curve> {
    let (bits, ecdsa, ecdh) = match spec {
        KeySpec::P256 => (256, &lc::ECDSA_P256_SHA256_ASN1_SIGNING, Some(&ECDH_P256)),
        KeySpec::P384 => (384, &lc::ECDSA_P384_SHA384_ASN1_SIGNING, Some(&ECDH_P384)),
        KeySpec::P521 => (521, &lc::ECDSA_P521_SHA512_ASN1_SIGNING, Some(&ECDH_P521)),
        KeySpec::Secp256k1 => (256, &lc::ECDSA_P256K1_SHA256_ASN1_SIGNING, None),
        _ => return Err(UnsupportedAlgorithm),
    };
    Ok(Curve { bits, ecdsa, ecdh })
}

/// Generates a key by rejection sampling. AWS-LC rejects a scalar outside `1..n`.
pub(crate) fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<SecretBytes> {
    let bits = curve(spec)?.bits;
    for _ in 0..GENERATE_ATTEMPTS_MAX {
        let mut scalar = random_secret(bits.div_ceil(8), entropy);
        scalar[0] &= 0xff >> (bits.next_multiple_of(8) - bits);
        // An `ECPrivateKey` (RFC 5915) without its optional fields.
        let key = [der_value(Tag::Integer, &[1])?, der_value(Tag::OctetString, &scalar)?];
        if let Ok(material) = canonicalize(spec, &encoding::encode_pkcs8(spec, &key)?) {
            return Ok(material);
        }
    }
    Err(Library("generate an elliptic curve key"))
}

/// Rebuilds the key from its scalar, because AWS-LC preserves the format of a parsed key.
pub(crate) fn canonicalize(spec: KeySpec, material: &[u8]) -> Result<SecretBytes> {
    let ecdsa = curve(spec)?.ecdsa;
    let parsed = EcdsaKeyPair::from_pkcs8(ecdsa, material).map_err(|_| InvalidKeyMaterial)?;
    let scalar = parsed.private_key().as_be_bytes().map_err(|_| ENCODING_FAILED)?;
    let point = parsed.public_key().as_ref();
    let rebuilt = EcdsaKeyPair::from_private_key_and_public_key(ecdsa, scalar.as_ref(), point)
        .map_err(|_| InvalidKeyMaterial)?;
    Ok(rebuilt.to_pkcs8v1().map_err(|_| ENCODING_FAILED)?.as_ref().to_vec().into())
}

struct EcPrivateKey {
    spec: KeySpec,
    ecdsa: EcdsaKeyPair,
    ecdh: Option<agreement::PrivateKey>,
}

pub(crate) fn parse_private(spec: KeySpec, material: &[u8]) -> Result<ParsedPair> {
    let curve = curve(spec)?;
    let ecdsa = EcdsaKeyPair::from_pkcs8(curve.ecdsa, material).map_err(|_| InvalidKeyMaterial)?;
    let ecdh = curve.ecdh.map(|ecdh| agreement::PrivateKey::from_private_key_der(ecdh, material));
    let ecdh = ecdh.transpose().map_err(|_| InvalidKeyMaterial)?;
    let public = ecdsa.public_key().as_ref().to_vec();
    Ok((Box::new(EcPrivateKey { spec, ecdsa, ecdh }), public))
}

impl SecretOperations for EcPrivateKey {
    fn sign(&self, input: &SigningInput<'_>, _entropy: &dyn Entropy) -> Result<Vec<u8>> {
        let signature = self.ecdsa.sign_digest(&input.digest()?);
        Ok(signature.map_err(|_| Library("sign with ECDSA"))?.as_ref().to_vec())
    }

    fn derive_shared_secret(&self, peer_spki: &[u8]) -> Result<SecretBytes> {
        let key = self.ecdh.as_ref().ok_or(UnsupportedAlgorithm)?;
        let point = decode_point(self.spec, peer_spki)?;
        let peer = agreement::UnparsedPublicKey::new(key.algorithm(), point);
        agreement::agree(key, peer, InvalidPublicKey, |secret| Ok(secret.to_vec().into()))
    }
}

/// Returns a compressed or uncompressed point. RFC 5480, section 2.2, forbids all other forms.
/// AWS-LC checks later that the point is on the curve.
fn decode_point(spec: KeySpec, spki: &[u8]) -> Result<&[u8]> {
    match encoding::decode_spki(spec, spki)? {
        point @ [2..=4, ..] => Ok(point),
        _ => Err(InvalidPublicKey),
    }
}

struct EcPublicKey(ParsedPublicKey);

pub(crate) fn parse_public(spec: KeySpec, spki: &[u8]) -> Result<Box<dyn PublicOperations>> {
    let ecdsa: &EcdsaVerificationAlgorithm = curve(spec)?.ecdsa;
    let key = ParsedPublicKey::new(ecdsa, decode_point(spec, spki)?);
    Ok(Box::new(EcPublicKey(key.map_err(|_| InvalidPublicKey)?)))
}

impl PublicOperations for EcPublicKey {
    fn verify(&self, input: &SigningInput<'_>, signature: &[u8]) -> Result<()> {
        self.0
            .verify_digest_sig(&input.digest()?, signature)
            .map_err(|_| CryptoError::InvalidSignature)
    }
}
