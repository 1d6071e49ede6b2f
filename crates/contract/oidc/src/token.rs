//! A token, from its text to its verified claims.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyward_model::Timestamp;
use serde_json::Value;

use crate::claims::{self, Claims};
use crate::json::{self, Object};
use crate::key::Algorithm;
use crate::{Issuer, KeySet, TokenError};

/// How far the issuer's clock may be from the Region's (AWS: five minutes).
const SKEW_MS: i64 = 300_000;

/// A well-formed token that anybody may have written. Its text is a secret.
pub struct Token<'a> {
    /// The header and the payload, as they were signed.
    message: &'a str,
    signature: &'a str,
    algorithm: Algorithm,
    key_id: Option<String>,
    /// The later one of `iat` and `nbf`.
    starts: Timestamp,
    claims: Claims,
}

impl<'a> Token<'a> {
    /// The longest token (AWS: 20,000).
    pub const MAX_BYTES: usize = 20_000;

    /// Parses a JSON Web Token, and checks all that needs no key and no clock.
    ///
    /// White space around it is ignored, since SDKs send a file with its newline. So are the keys
    /// and addresses that a header can have (`jwk`, `jku`, `x5c`, `x5u`).
    pub fn parse(text: &'a str) -> Result<Self, TokenError> {
        if text.len() > Self::MAX_BYTES {
            return Err(TokenError::TooLong);
        }
        let (message, signature) =
            text.trim_ascii().rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, payload) = message.split_once('.').ok_or(TokenError::Malformed)?;
        let header = part("header", header)?;
        let algorithm = header.get("alg").and_then(Value::as_str).and_then(Algorithm::parse);
        let algorithm = algorithm.ok_or(TokenError::Algorithm)?;
        if header.contains_key("crit") {
            return Err(TokenError::Critical);
        }
        if decode(signature)?.is_empty() {
            return Err(TokenError::Malformed);
        }
        let key_id = claims::name(&header, "kid")?;
        let payload = part("payload", payload)?;
        let claims = Claims::read(&payload)?;
        let issued = claims::time(&payload, "iat")?.ok_or(TokenError::MissingClaim("iat"))?;
        let starts = issued.max(claims::time(&payload, "nbf")?.unwrap_or(issued));
        Ok(Self { message, signature, algorithm, key_id, starts, claims })
    }

    /// Returns the issuer that the token claims to be from. Verify it with that issuer's keys.
    #[must_use]
    pub fn issuer(&self) -> &Issuer {
        &self.claims.issuer
    }

    /// Returns the id of the key that the token claims to be signed with.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    /// Checks that the token is neither expired nor early. [`Self::verify`] does so too.
    pub fn check_time(&self, now: Timestamp) -> Result<(), TokenError> {
        let late = now.0.saturating_sub(self.claims.expires.0);
        let early = self.starts.0.saturating_sub(now.0);
        if late >= SKEW_MS {
            Err(TokenError::Expired { seconds: late / 1000 })
        } else if early > SKEW_MS {
            Err(TokenError::Early { seconds: early / 1000 })
        } else {
            Ok(())
        }
    }

    /// Returns the claims, if one of `keys` signed them for one of `client_ids`, and they hold now.
    pub fn verify(
        &self,
        keys: &KeySet,
        client_ids: impl IntoIterator<Item = impl AsRef<str>>,
        now: Timestamp,
    ) -> Result<Claims, TokenError> {
        self.check_time(now)?;
        // Before the audience, so that a forged token learns nothing about the client IDs.
        self.check_signature(keys)?;
        if !client_ids.into_iter().any(|id| id.as_ref() == self.claims.audience) {
            return Err(TokenError::Audience);
        }
        Ok(self.claims.clone())
    }

    /// Returns the subject and the audience, if one of `keys` signed them. This names the holder of
    /// a token that [`Self::verify`] refuses, and must allow nothing.
    #[must_use]
    pub fn signed_names(&self, keys: &KeySet) -> Option<(String, String)> {
        self.check_signature(keys).ok()?;
        Some((self.claims.subject.clone(), self.claims.audience.clone()))
    }

    fn check_signature(&self, keys: &KeySet) -> Result<(), TokenError> {
        let mut error = TokenError::KeyMismatch;
        for key in keys.select(self.key_id())?.iter().filter(|key| key.fits(self.algorithm)) {
            if key.signed(self.algorithm, self.message.as_bytes(), self.signature) {
                return Ok(());
            }
            error = TokenError::Signature;
        }
        Err(error)
    }
}

fn decode(text: &str) -> Result<Vec<u8>, TokenError> {
    URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::Malformed)
}

fn part(name: &'static str, text: &str) -> Result<Object, TokenError> {
    json::object(&decode(text)?).map_err(|why| TokenError::Json(name, why))
}

impl fmt::Debug for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}
