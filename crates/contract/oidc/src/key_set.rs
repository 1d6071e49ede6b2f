//! The public keys of an issuer.

use serde_json::{Value, json};

use crate::json::{self, Object};
use crate::key::Key;
use crate::{DocumentError, TokenError};

const WHAT: &str = "key set";

/// The members of a JSON Web Key that hold a secret.
const SECRET_MEMBERS: [&str; 9] = ["d", "p", "q", "dp", "dq", "qi", "oth", "k", "priv"];

/// The usable keys of a JSON Web Key Set. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySet {
    /// Sorted, by id first.
    keys: Vec<Key>,
}

impl KeySet {
    /// The largest document. Certificates, which are not kept, take most of it.
    pub const MAX_BYTES: usize = 256 * 1024;
    /// The most usable keys (AWS: 100).
    pub const MAX_KEYS: usize = 100;
    /// The most keys with one id, and so the most signature checks for one token.
    pub const MAX_KEYS_PER_ID: usize = 4;
    /// The longest result of [`Self::to_json`].
    pub const MAX_STORED_BYTES: usize = 96 * 1024;

    /// Parses a key set. Skips keys that cannot verify a token, and refuses a set with a secret.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        if bytes.len() > Self::MAX_BYTES {
            return Err(DocumentError::TooLarge(WHAT, Self::MAX_BYTES));
        }
        let document = json::document(bytes).map_err(|why| DocumentError::Json(WHAT, why))?;
        let listed = document.get("keys").and_then(Value::as_array);
        let jwks = listed.ok_or(DocumentError::NotAKeySet)?.iter().filter_map(Value::as_object);
        if jwks.clone().any(is_secret) {
            return Err(DocumentError::Secret);
        }
        let mut keys: Vec<Key> = jwks.filter_map(Key::usable).collect();
        keys.sort();
        keys.dedup();
        let set = Self { keys };
        if set.is_empty() {
            return Err(DocumentError::NoKeys);
        }
        if set.len() > Self::MAX_KEYS || set.to_json().len() > Self::MAX_STORED_BYTES {
            return Err(DocumentError::TooManyKeys);
        }
        if set.key_ids().any(|id| set.with_id(id).len() > Self::MAX_KEYS_PER_ID) {
            return Err(DocumentError::SharedKeyId);
        }
        Ok(set)
    }

    /// Returns the form for storing, which [`Self::parse`] reads. Equal sets give equal text.
    #[must_use]
    pub fn to_json(&self) -> String {
        json!({"keys": self.keys.iter().map(Key::to_jwk).collect::<Vec<_>>()}).to_string()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether there is no key, which [`Self::parse`] rules out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the ids of the keys that have one, in order.
    pub fn key_ids(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().filter_map(|key| key.id.as_deref())
    }

    /// Returns whether there is a key for a token with this key id, or without one.
    #[must_use]
    pub fn knows(&self, key_id: Option<&str>) -> bool {
        self.select(key_id).is_ok()
    }

    pub(crate) fn select(&self, key_id: Option<&str>) -> Result<&[Key], TokenError> {
        match key_id.map(|id| self.with_id(id)) {
            Some([]) => Err(TokenError::UnknownKey),
            Some(keys) => Ok(keys),
            None if self.len() == 1 => Ok(&self.keys),
            None => Err(TokenError::NoKeyId),
        }
    }

    fn with_id(&self, id: &str) -> &[Key] {
        let rest = &self.keys[self.keys.partition_point(|key| key.id.as_deref() < Some(id))..];
        &rest[..rest.partition_point(|key| key.id.as_deref() == Some(id))]
    }
}

fn is_secret(jwk: &Object) -> bool {
    SECRET_MEMBERS.iter().any(|name| json::member(jwk, name).is_some())
}
