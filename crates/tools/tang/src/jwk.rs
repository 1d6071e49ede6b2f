//! Points of P-521 and Tang's key files, as JSON Web Keys (RFC 7517).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyward_crypto::SecretBytes;
use keyward_model::KeySpec;
use p521::elliptic_curve::sec1::ToSec1Point;
use p521::{ProjectivePoint, PublicKey, SecretKey};
use ring::digest;
use serde::Deserialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::names::Role;

/// The length of a coordinate, and of a private key.
const NUMBER_BYTES: usize = 66;

pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A JSON Web Key. It borrows its strings, so that a private key is not copied.
#[derive(Deserialize)]
struct Jwk<'a> {
    kty: &'a str,
    crv: &'a str,
    x: &'a str,
    y: &'a str,
    alg: Option<&'a str>,
    key_ops: Option<Vec<&'a str>>,
    d: Option<&'a str>,
}

fn number(text: &str) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map(Zeroizing::new);
    bytes.ok().filter(|it| it.len() == NUMBER_BYTES).ok_or("a number is not 66 bytes in base64url")
}

impl<'a> Jwk<'a> {
    fn parse(json: &'a [u8]) -> Result<(Self, Point), &'static str> {
        // The parser's error could quote a private key.
        let jwk: Self = serde_json::from_slice(json)
            .map_err(|_| "this is no JSON Web Key with kty, crv, x and y")?;
        if (jwk.kty, jwk.crv) != ("EC", "P-521") {
            return Err("the curve is not P-521");
        }
        let point = Point::decode(&[&[4][..], &number(jwk.x)?, &number(jwk.y)?].concat());
        Ok((jwk, point.ok_or("the point is not on the curve")?))
    }
}

/// A point on the curve, other than the neutral one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point(PublicKey);

impl Point {
    fn decode(sec1: &[u8]) -> Option<Self> {
        PublicKey::from_sec1_bytes(sec1).ok().map(Self)
    }

    /// Reads what a client sends for a recovery.
    pub(crate) fn from_request(json: &[u8]) -> Result<Self, &'static str> {
        let (jwk, point) = Jwk::parse(json)?;
        let is_for_exchange = jwk.alg.is_none_or(|it| it == "ECMR")
            && jwk.key_ops.is_none_or(|it| it.contains(&"deriveKey"));
        is_for_exchange.then_some(point).ok_or("the key is not meant for ECMR")
    }

    /// Reads the result of GetPublicKey.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        Self::decode(&keyward_crypto::from_public_key_info(der).ok()?)
    }

    pub(crate) fn der(&self) -> Vec<u8> {
        let encoded = keyward_crypto::to_public_key_info(
            KeySpec::P521,
            self.0.to_sec1_point(false).as_bytes(),
        );
        encoded.unwrap_or_default()
    }

    fn coordinates(&self) -> [Vec<u8>; 2] {
        let sec1 = self.0.to_sec1_point(false);
        let (x, y) = sec1.as_bytes()[1..].split_at(NUMBER_BYTES);
        [x.to_vec(), y.to_vec()]
    }

    fn plus(&self, other: ProjectivePoint) -> Option<Self> {
        PublicKey::from_affine((self.0.to_projective() + other).to_affine()).ok().map(Self)
    }

    /// Returns the sum with the generator, unless that is the neutral point.
    pub(crate) fn successor(&self) -> Option<Self> {
        self.plus(ProjectivePoint::GENERATOR)
    }

    /// Returns the product of a point with the private half of this key. Key agreement gives only the `x` of that
    /// product, which two points have. The product of the point's successor is larger by this key, so its x tells which.
    pub(crate) fn product(&self, x: &[u8], next_x: &[u8]) -> Option<Self> {
        let even = Self::decode(&[&[2][..], x].concat())?;
        let odd = PublicKey::from_affine(-*even.0.as_affine()).ok().map(Self)?;
        [even, odd].into_iter().find(|it| {
            it.plus(self.0.to_projective()).is_some_and(|sum| sum.coordinates()[0] == next_x)
        })
    }

    pub(crate) fn jwk(&self, role: Role) -> Value {
        let [x, y] = self.coordinates().map(base64);
        let (alg, operation) = match role {
            Role::Exchange => ("ECMR", "deriveKey"),
            Role::Sign => ("ES512", "verify"),
        };
        json!({"alg": alg, "crv": "P-521", "key_ops": [operation], "kty": "EC", "x": x, "y": y})
    }

    /// Returns the thumbprints (RFC 7638) with SHA-256, and with SHA-1, which earlier versions of clevis use.
    #[must_use]
    pub fn thumbprints(&self) -> [String; 2] {
        let [x, y] = self.coordinates().map(base64);
        let members = format!(r#"{{"crv":"P-521","kty":"EC","x":"{x}","y":"{y}"}}"#);
        [&digest::SHA256, &digest::SHA1_FOR_LEGACY_USE_ONLY]
            .map(|it| base64(digest::digest(it, members.as_bytes())))
    }
}

/// A key of another Tang server.
pub struct KeyFile {
    /// What it does.
    pub role: Role,
    /// Its public half.
    pub point: Point,
    /// Its private half, as PKCS#8.
    pub material: SecretBytes,
}

impl KeyFile {
    /// Reads a `.jwk` file. The error never quotes it.
    pub fn parse(json: &[u8]) -> Result<Self, &'static str> {
        let (jwk, point) = Jwk::parse(json)?;
        let role = match jwk.alg {
            Some("ECMR") => Role::Exchange,
            Some("ES512") => Role::Sign,
            _ => return Err("its alg is neither ECMR nor ES512"),
        };
        let secret = number(jwk.d.ok_or("it has no private key")?)?;
        if SecretKey::from_slice(&secret).ok().map(|it| Point(it.public_key())) != Some(point) {
            return Err("its private key does not belong to its public key");
        }
        // An ECPrivateKey of SEC 1, with only its version and its number.
        let der = Zeroizing::new([&[0x30, 0x47, 2, 1, 1, 4, 0x42][..], &secret].concat());
        let material =
            keyward_crypto::to_pkcs8(KeySpec::P521, &der).map_err(|_| "it cannot be encoded")?;
        Ok(Self { role, point, material })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::{Replay, fuzz_with};

    fn multiple(factor: u64) -> Point {
        let secret = SecretKey::from_slice(&[&[0; 58][..], &factor.to_be_bytes()].concat());
        Point(secret.unwrap().public_key())
    }

    #[test]
    fn two_key_agreements_give_the_whole_product() {
        let x = |factor| multiple(factor).coordinates()[0].clone();
        for point in 1..12 {
            assert_eq!(multiple(point).successor(), Some(multiple(point + 1)));
            assert_eq!(
                multiple(7).product(&x(7 * point), &x(7 * (point + 1))),
                Some(multiple(7 * point))
            );
            assert_eq!(multiple(7).product(&x(7 * point), &x(7 * point + 1)), None);
        }
    }

    #[test]
    fn fuzz_tang_keys() {
        let mut file = multiple(7).jwk(Role::Exchange);
        let request = file.to_string();
        file["d"] = base64([&[0; 65][..], &[7]].concat()).into();
        assert_eq!(KeyFile::parse(file.to_string().as_bytes()).unwrap().point, multiple(7));
        fuzz_with(Replay { mutations: 300, edits: 100 }, &[request, file.to_string()], |json| {
            let read =
                Point::from_request(json).or_else(|_| KeyFile::parse(json).map(|it| it.point));
            read.inspect(|it| assert_eq!(Point::from_der(&it.der()), Some(*it))).is_ok()
        });
    }
}
