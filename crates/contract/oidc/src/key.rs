//! One public key of an issuer, and the signatures that it verifies.

use aws_lc_rs::signature::{self, EcdsaVerificationAlgorithm, ParsedPublicKey, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use serde_json::{Value, json};

use crate::json::{self, Object};

/// The signature algorithms that AWS accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Es256,
    Es384,
    Es512,
}

impl Algorithm {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Rs256, Self::Rs384, Self::Rs512, Self::Es256, Self::Es384, Self::Es512]
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Rs384 => "RS384",
            Self::Rs512 => "RS512",
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::Es512 => "ES512",
        }
    }

    /// Returns the elliptic curve, or `None` for RSA.
    fn curve(self) -> Option<Curve> {
        match self {
            Self::Rs256 | Self::Rs384 | Self::Rs512 => None,
            Self::Es256 => Some(Curve::P256),
            Self::Es384 => Some(Curve::P384),
            Self::Es512 => Some(Curve::P521),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    fn name(self) -> &'static str {
        match self {
            Self::P256 => "P-256",
            Self::P384 => "P-384",
            Self::P521 => "P-521",
        }
    }

    fn coordinate_bytes(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }

    fn ecdsa(self) -> &'static EcdsaVerificationAlgorithm {
        match self {
            Self::P256 => &signature::ECDSA_P256_SHA256_FIXED,
            Self::P384 => &signature::ECDSA_P384_SHA384_FIXED,
            Self::P521 => &signature::ECDSA_P521_SHA512_FIXED,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Public {
    /// The modulus and the exponent, without leading zeros.
    Rsa { n: Vec<u8>, e: Vec<u8> },
    /// A point in the uncompressed form of SEC 1.
    Ec { curve: Curve, point: Vec<u8> },
}

impl Public {
    fn rsa(jwk: &Object) -> Option<Self> {
        let (n, e) = (number(jwk, "n")?, number(jwk, "e")?);
        let bits = n.len() * 8 - n.first()?.leading_zeros() as usize;
        let odd = n.last()? & e.last()? & 1 == 1;
        // With the exponent 1, anybody can sign. A large one makes verifying slow.
        let sound = (2048..=8192).contains(&bits) && odd && e != [1] && e.len() <= 4;
        sound.then_some(Self::Rsa { n, e })
    }

    fn ec(jwk: &Object) -> Option<Self> {
        let name = jwk.get("crv")?.as_str()?;
        let curves = [Curve::P256, Curve::P384, Curve::P521];
        let curve = curves.into_iter().find(|curve| curve.name() == name)?;
        let mut point = vec![4];
        for coordinate in [number(jwk, "x")?, number(jwk, "y")?] {
            let zeros = curve.coordinate_bytes().checked_sub(coordinate.len())?;
            point.extend(std::iter::repeat_n(0, zeros).chain(coordinate));
        }
        ParsedPublicKey::new(curve.ecdsa(), &point).ok()?;
        Some(Self::Ec { curve, point })
    }

    fn curve(&self) -> Option<Curve> {
        match self {
            Self::Rsa { .. } => None,
            Self::Ec { curve, .. } => Some(*curve),
        }
    }
}

/// Reads a number without its leading zeros. Issuers differ in those, and in padding.
fn number(jwk: &Object, name: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(jwk.get(name)?.as_str()?.trim_end_matches('=')).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// A public key for signatures.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) id: Option<String>,
    /// The only algorithm that the issuer uses it with, if it names one.
    algorithm: Option<Algorithm>,
    public: Public,
}

impl Key {
    /// Reads a JSON Web Key, unless it is malformed, weak, of another kind or for another use.
    pub(crate) fn usable(jwk: &Object) -> Option<Self> {
        let has_verify =
            |ops: &Value| ops.as_array().is_some_and(|it| it.contains(&json!("verify")));
        if json::member(jwk, "use").is_some_and(|usage| usage != "sig" && usage != "jwt-svid")
            || json::member(jwk, "key_ops").is_some_and(|ops| !has_verify(ops))
        {
            return None;
        }
        let public = match jwk.get("kty")?.as_str()? {
            "RSA" => Public::rsa(jwk)?,
            "EC" => Public::ec(jwk)?,
            _ => return None,
        };
        let algorithm = match json::member(jwk, "alg") {
            Some(name) => {
                Some(Algorithm::parse(name.as_str()?).filter(|it| it.curve() == public.curve())?)
            }
            None => None,
        };
        let id = match json::member(jwk, "kid") {
            Some(id) => Some(json::name(id)?.to_owned()),
            None => None,
        };
        Some(Self { id, algorithm, public })
    }

    pub(crate) fn to_jwk(&self) -> Value {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = match &self.public {
            Public::Rsa { n, e } => json!({"kty": "RSA", "n": text(n), "e": text(e)}),
            Public::Ec { curve, point } => {
                let (x, y) = point[1..].split_at(curve.coordinate_bytes());
                json!({"kty": "EC", "crv": curve.name(), "x": text(x), "y": text(y)})
            }
        };
        if let Some(algorithm) = self.algorithm {
            jwk["alg"] = algorithm.name().into();
        }
        if let Some(id) = &self.id {
            jwk["kid"] = id.as_str().into();
        }
        jwk.sort_all_objects();
        jwk
    }

    pub(crate) fn fits(&self, algorithm: Algorithm) -> bool {
        self.public.curve() == algorithm.curve() && self.algorithm.is_none_or(|it| it == algorithm)
    }

    /// Returns whether this key made `signature`, which is in base64url.
    pub(crate) fn signed(&self, algorithm: Algorithm, message: &[u8], signature: &str) -> bool {
        let key = match &self.public {
            // jsonwebtoken lacks ES512.
            Public::Ec { curve: curve @ Curve::P521, point } => {
                let key = UnparsedPublicKey::new(curve.ecdsa(), point);
                return URL_SAFE_NO_PAD
                    .decode(signature)
                    .is_ok_and(|it| key.verify(message, &it).is_ok());
            }
            Public::Ec { point, .. } => DecodingKey::from_ec_der(point),
            Public::Rsa { n, e } => DecodingKey::from_rsa_raw_components(n, e),
        };
        let verify = |algorithm| jsonwebtoken::crypto::verify(signature, message, &key, algorithm);
        algorithm.name().parse().and_then(verify).unwrap_or(false)
    }
}
