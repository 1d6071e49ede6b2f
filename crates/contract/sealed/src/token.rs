//! Sealed tokens: the only form in which key material is replicated, logged, stored or backed up.

use std::fmt;

use keyward_model::DomainKeyId;
use serde::{Deserialize, Serialize};

/// The first byte of every token.
pub const TOKEN_VERSION: u8 = 1;
/// Size of the fields before the sealed bytes.
pub const TOKEN_HEADER_BYTES: usize = SALT_AT + SALT_BYTES;
const DOMAIN_AT: usize = 2;
const SALT_AT: usize = DOMAIN_AT + 16;
const SALT_BYTES: usize = 16;
const TAG_BYTES: usize = 16;

/// Maximum size of a small secret in bytes. Meant for private keys and certificates, not documents.
pub const SEALED_SECRET_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a token in bytes.
pub const TOKEN_BYTES_MAX: usize = TOKEN_HEADER_BYTES + SEALED_SECRET_BYTES_MAX + TAG_BYTES;

/// A backing key or small secret that is sealed under a domain key. It names its domain key, and
/// may be stored and sent anywhere. `Debug` prints only the length, to keep logs short.
///
/// | offset | bytes | what |
/// |---|---|---|
/// | 0 | 1 | token version, 1 |
/// | 1 | 1 | kind: 1 backing key, 2 small secret |
/// | 2 | 16 | domain key id |
/// | 18 | 16 | salt that the token's key is derived over |
/// | 34 | n | sealed bytes |
/// | end - 16 | 16 | GCM tag |
///
/// The AAD is the first 34 bytes, followed by the token's binding. The binding of a backing key is
/// the key-id kind (1), the key id (16) and the key-material id (32). The binding of a small secret
/// is its label.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SealedToken(Vec<u8>);

impl SealedToken {
    /// Wraps stored bytes. They are checked when the token is opened.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Returns the bytes to store.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the domain key that the token is sealed under, or `None` if this version cannot read
    /// the bytes as a token.
    #[must_use]
    pub fn domain_key_id(&self) -> Option<DomainKeyId> {
        self.parts().ok().map(|parts| parts.domain)
    }

    /// Splits the token into its fields.
    pub fn parts(&self) -> Result<TokenParts<'_>, TokenFormatError> {
        let bytes = self.0.as_slice();
        if bytes.len() > TOKEN_BYTES_MAX {
            return Err(TokenFormatError("too long"));
        }
        let (header, rest) =
            bytes.split_first_chunk::<TOKEN_HEADER_BYTES>().ok_or(TokenFormatError("truncated"))?;
        let (sealed, tag) =
            rest.split_last_chunk::<TAG_BYTES>().ok_or(TokenFormatError("truncated"))?;
        if header[0] != TOKEN_VERSION {
            return Err(TokenFormatError("unknown version"));
        }
        let (mut domain, mut salt) = ([0; 16], [0; SALT_BYTES]);
        domain.copy_from_slice(&header[DOMAIN_AT..SALT_AT]);
        salt.copy_from_slice(&header[SALT_AT..]);
        let domain = DomainKeyId::new(domain);
        Ok(TokenParts { header, kind: header[1], domain, salt, sealed, tag })
    }

    /// Returns the size of the sealed plaintext in bytes.
    pub fn sealed_bytes(&self) -> Result<usize, TokenFormatError> {
        Ok(self.parts()?.sealed.len())
    }
}

impl fmt::Debug for SealedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedToken({} bytes)", self.0.len())
    }
}

/// The fields of a token. None of them is authenticated until the token is opened.
pub struct TokenParts<'a> {
    /// Everything before the sealed bytes.
    pub header: &'a [u8; TOKEN_HEADER_BYTES],
    /// Whether the token holds a backing key or a small secret.
    pub kind: u8,
    /// The domain key that the token is sealed under.
    pub domain: DomainKeyId,
    /// The salt that the token's key is derived over.
    pub salt: [u8; SALT_BYTES],
    /// The encrypted bytes.
    pub sealed: &'a [u8],
    /// The GCM tag.
    pub tag: &'a [u8; TAG_BYTES],
}

/// The reason why bytes are not a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenFormatError(pub &'static str);
