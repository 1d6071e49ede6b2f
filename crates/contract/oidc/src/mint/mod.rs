//! An issuer for tests and the simulator. The same claims always give the same token.
//!
//! Its private keys are public, and protect nothing. The product never calls this module, so the
//! linker leaves it out.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyward_model::Timestamp;
use serde_json::{Value, json};

use crate::{Issuer, KeySet};

/// Made with `openssl genrsa 2048 | openssl rsa -traditional -outform DER`.
pub(crate) const KEYS: [&[u8]; 2] =
    [include_bytes!("test-key-0.der"), include_bytes!("test-key-1.der")];

/// Signs tokens with RS256.
#[derive(Debug)]
pub struct Signer {
    key: RsaKeyPair,
    key_id: String,
}

impl Signer {
    /// Creates a signer with the id `key_id`. It uses one of two fixed keys, depending on whether
    /// `key` is even.
    #[must_use]
    pub fn new(key: usize, key_id: &str) -> Self {
        let key = RsaKeyPair::from_der(KEYS[key % KEYS.len()]).expect("a valid test key");
        Self { key, key_id: key_id.to_owned() }
    }

    /// Returns the public key, as a JSON Web Key.
    #[must_use]
    pub fn jwk(&self) -> Value {
        let public = self.key.public_key();
        let n = URL_SAFE_NO_PAD.encode(public.modulus().big_endian_without_leading_zero());
        json!({"kty": "RSA", "kid": self.key_id, "n": n, "e": "AQAB"})
    }

    /// Returns a token with these claims.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        let header = json!({"alg": "RS256", "kid": self.key_id});
        self.sign_text(&header.to_string(), &claims.to_string())
    }

    /// Returns a token with any header and payload.
    #[must_use]
    pub fn sign_text(&self, header: &str, payload: &str) -> String {
        let message = [header, payload].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let mut signature = vec![0; self.key.public_modulus_len()];
        // This padding uses no randomness.
        self.key
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
            .expect("a signature of the modulus's size");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Returns the public keys of one or more signers.
#[must_use]
pub fn key_set(signers: &[&Signer]) -> KeySet {
    let keys: Vec<Value> = signers.iter().map(|signer| signer.jwk()).collect();
    KeySet::parse(json!({"keys": keys}).to_string().as_bytes()).expect("a valid key set")
}

/// Returns a discovery document that has the key set at `ISSUER/keys`.
#[must_use]
pub fn discovery(issuer: &Issuer) -> String {
    let keys = format!("{}/keys", issuer.url().trim_end_matches('/'));
    json!({"issuer": issuer.url(), "jwks_uri": keys}).to_string()
}

/// Returns the required claims, valid for an hour from `now`.
#[must_use]
pub fn claims(issuer: &Issuer, subject: &str, audience: &str, now: Timestamp) -> Value {
    let now = now.0 / 1000;
    json!({"iss": issuer.url(), "sub": subject, "aud": audience, "iat": now, "exp": now + 3600})
}
