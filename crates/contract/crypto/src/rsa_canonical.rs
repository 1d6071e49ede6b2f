//! The canonical form of an RSA private key.
//!
//! Tools export the same key differently. The primes can be in either order, and the private
//! exponent can be reduced modulo `(p-1)(q-1)` or modulo `lcm(p-1, q-1)`. The canonical form is the
//! one that AWS-LC generates: `p > q`, and the exponent modulo the lcm (FIPS 186-5, A.1.1).

use crypto_bigint::U4096;
use keyward_model::{Algorithm, KeySpec};
use pkcs8::der::asn1::UintRef;

use crate::CryptoError::InvalidKeyMaterial;
use crate::encoding::{self, ENCODING_FAILED};
use crate::{Key, Result, SecretBytes};

/// The fields of a two-prime `RSAPrivateKey` (RFC 8017, A.1.2).
type RsaFields = [U4096; 9];

/// Returns the canonical form of material that [`Key::parse`] has accepted.
pub(crate) fn canonicalize(spec: KeySpec, material: &[u8]) -> Result<SecretBytes> {
    let fields = decode(spec, material).and_then(normalize).ok_or(InvalidKeyMaterial)?;
    let fields = fields.map(|field| field.to_be_bytes());
    let integers: Result<Vec<_>, _> = fields.iter().map(|field| UintRef::new(field)).collect();
    let canonical = encoding::encode_pkcs8(spec, &integers.map_err(|_| ENCODING_FAILED)?)?;

    // Parsing does not test that p and q are prime. This pairwise consistency test rejects a key
    // that cannot decrypt.
    let key = Key::parse(spec, &canonical)?;
    key.encrypt(Algorithm::RsaOaepSha256, b"test")
        .and_then(|ciphertext| key.decrypt(Algorithm::RsaOaepSha256, &ciphertext))
        .map_err(|_| InvalidKeyMaterial)?;
    Ok(canonical)
}

fn decode(spec: KeySpec, material: &[u8]) -> Option<RsaFields> {
    let key = encoding::decode_private_key(spec, material).ok()?;
    let integers: [UintRef<'_>; 9] = key.decode_as::<Vec<_>>().ok()?.try_into().ok()?;
    let mut fields = RsaFields::default();
    for (field, integer) in fields.iter_mut().zip(integers) {
        let mut padded = [0; U4096::BYTES];
        let start = U4096::BYTES.checked_sub(integer.as_bytes().len())?;
        padded[start..].copy_from_slice(integer.as_bytes());
        *field = U4096::from_be_slice(&padded);
    }
    Some(fields)
}

/// Uses constant-time arithmetic. Returns `None` for a key without primes, which AWS-LC accepts.
fn normalize([version, n, e, d, p, q, dp, dq, _]: RsaFields) -> Option<RsaFields> {
    let (p, q, dp, dq) = if p > q { (p, q, dp, dq) } else { (q, p, dq, dp) };
    let q_inverse = q.invert_odd_mod(&p.to_odd().into_option()?).into_option()?;
    let (p_minus_1, q_minus_1) = (p.wrapping_sub(&U4096::ONE), q.wrapping_sub(&U4096::ONE));
    let gcd = p_minus_1.gcd(&q_minus_1).to_nz().into_option()?;
    // The product is less than n, so it does not wrap.
    let lcm = p_minus_1.wrapping_div(&gcd).wrapping_mul(&q_minus_1).to_nz().into_option()?;
    Some([version, n, e, d.rem(&lcm), p, q, dp, dq, q_inverse])
}
