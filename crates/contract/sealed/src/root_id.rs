//! The ids of roots.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Maximum number of roots of a node. A node has one root, and additional ones while it migrates
/// from one root to another.
pub const ROOTS_MAX: usize = 8;

/// The id of a root: the name of its provider, a colon, and 32 hexadecimal digits. The digits are
/// derived from the root key and reveal nothing about it. Example:
/// `file:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RootId(Arc<str>);

impl RootId {
    /// Creates the id from the name of a provider, and a digest of the root key.
    #[must_use]
    pub fn new(kind: impl fmt::Display, digest: [u8; 16]) -> Self {
        Self(format!("{kind}:{}", hex::encode(digest)).into())
    }

    /// Returns the kind of the root, as `provider` names it in a configuration.
    #[must_use]
    pub fn provider(&self) -> &str {
        match self.0.split_once(':').map_or("", |(name, _)| name) {
            "awskms" => "aws-kms",
            name => name,
        }
    }

    /// Returns the id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The text is not a root id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid root id: a provider's name, a colon and 32 lower-case hexadecimal digits are expected"
)]
pub struct RootIdError;

impl FromStr for RootId {
    type Err = RootIdError;

    /// Accepts the name of any provider, even an unknown one, since another node may run a later
    /// version.
    fn from_str(text: &str) -> Result<Self, RootIdError> {
        const NAME_BYTES_MAX: usize = 32;
        let (name, digits) = text.split_once(':').ok_or(RootIdError)?;
        let name_fits = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let digits_fit = digits.len() == 32
            && digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        if name_fits && digits_fit { Ok(Self(text.into())) } else { Err(RootIdError) }
    }
}

impl TryFrom<String> for RootId {
    type Error = RootIdError;

    fn try_from(text: String) -> Result<Self, RootIdError> {
        text.parse()
    }
}

impl From<RootId> for String {
    fn from(id: RootId) -> Self {
        id.as_str().to_owned()
    }
}

impl fmt::Display for RootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for RootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_and_other_texts_are_rejected() {
        let id = RootId::new("file", [0xab; 16]);
        assert_eq!(id.to_string(), format!("file:{}", "ab".repeat(16)));
        assert_eq!(id.as_str().parse::<RootId>().unwrap(), id);
        let bytes = postcard::to_vec(&id).unwrap();
        assert_eq!(postcard::from_bytes::<RootId>(&bytes).unwrap(), id);
        let digits = "0".repeat(32);
        assert!(format!("pkcs11:{digits}").parse::<RootId>().is_ok());
        for text in ["", "file", ":", "file:", "file:00"] {
            assert!(text.parse::<RootId>().is_err(), "{text}");
        }
        for (name, digits) in
            [("", &digits[..]), ("FILE", &digits), ("a b", &digits), ("file", &digits[1..])]
        {
            assert!(format!("{name}:{digits}").parse::<RootId>().is_err(), "{name}:{digits}");
        }
        let foreign = postcard::to_vec("not an id").unwrap();
        assert!(postcard::from_bytes::<RootId>(&foreign).is_err());
    }
}
