//! The hash chain. `docs/govern/audit.md` specifies it, with a script that checks it.
//!
//! ```text
//! {"additionalEventData":{"keyward":{"crc32":"...","sequence":42,"nodeId":1,"chain":"..."},...}
//!                                                |------- numbers --------|              |rest|
//! chain = SHA-256(rest || numbers || the previous record's chain)
//! ```
//!
//! The previous hash comes last, so that a call hashes nearly all bytes before it takes the lock.

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::segment::NUMBERS_OFFSET;

pub(crate) const BEFORE_HASH: &[u8] = b",\"chain\":\"";
pub(crate) const HASH_DIGITS: usize = 64;

/// The hash of a record and all earlier ones. Zero before the first chained record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ChainHash(pub [u8; 32]);

impl ChainHash {
    pub(crate) fn digits(&self) -> [u8; HASH_DIGITS] {
        keyward_model::hex_digits(&self.0)
    }

    fn parse(digits: &[u8]) -> Result<Self, hex::FromHexError> {
        hex::FromHex::from_hex(digits).map(Self)
    }

    /// Returns the hash that a line states. Returns zero for a line that is not chained.
    #[must_use]
    pub fn stated_in(line: &[u8]) -> Self {
        split(line).and_then(|[_, digits, _]| Self::parse(digits).ok()).unwrap_or_default()
    }

    /// Returns the hash of a line if the line can follow the record with this hash. A line that is
    /// not chained can only precede the chain.
    #[must_use]
    pub fn follow(self, line: &[u8]) -> Option<Self> {
        let Some([numbers, digits, rest]) = split(line) else {
            return (self == Self::default()).then_some(self);
        };
        let hash = BodyHash::new(rest).link(&[], numbers, self);
        (hash.digits() == digits).then_some(hash)
    }
}

impl fmt::Display for ChainHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl From<ChainHash> for String {
    fn from(hash: ChainHash) -> Self {
        hash.to_string()
    }
}

impl TryFrom<String> for ChainHash {
    type Error = hex::FromHexError;

    fn try_from(digits: String) -> Result<Self, Self::Error> {
        Self::parse(digits.as_bytes())
    }
}

/// Splits a chained line into its numbers, the digits of its hash, and the rest.
fn split(line: &[u8]) -> Option<[&[u8]; 3]> {
    let line = line.get(NUMBERS_OFFSET..)?;
    let (third_comma, _) = line.iter().enumerate().filter(|(_, byte)| **byte == b',').nth(2)?;
    let (numbers, rest) = line.split_at(third_comma);
    let (digits, rest) = rest.strip_prefix(BEFORE_HASH)?.split_at_checked(HASH_DIGITS)?;
    Some([numbers, digits, rest.strip_prefix(b"\"")?])
}

/// The state of SHA-256 after a record's body.
pub struct BodyHash(Context);

impl BodyHash {
    /// Hashes the body of a record.
    pub fn new(body: &[u8]) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(body);
        Self(context)
    }

    /// Completes the hash. `end` is the part of the line after the body.
    pub(crate) fn link(mut self, end: &[u8], numbers: &[u8], previous: ChainHash) -> ChainHash {
        for part in [end, numbers, &previous.0] {
            self.0.update(part);
        }
        let mut hash = ChainHash::default();
        hash.0.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

/// The end of a chain: its newest record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainHead {
    /// The record's sequence number. Zero for an empty trail.
    pub sequence: u64,
    /// The record's hash.
    pub hash: ChainHash,
}
