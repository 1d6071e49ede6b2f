//! Seals and opens tokens. [`SealedToken`] describes their format.

use keyward_model::{DomainKeyId, KeyId, KeyMaterialId};
use keyward_sealed::{SealedToken, TOKEN_HEADER_BYTES, TOKEN_VERSION};

use crate::arena::Secret;
use crate::error::HsmError;
use crate::provider::{CryptoProvider, GCM_TAG_BYTES};
use crate::sealing::{SALT_BYTES, SealError, open_once, seal_once};

const TOKEN_KEY_LABEL: &[u8] = b"keyward token key v1";

/// What a token is bound to. The binding is part of the AAD, not of the token's bytes.
#[derive(Clone, Copy)]
pub(crate) enum TokenBinding<'a> {
    /// A material of a KMS key.
    BackingKey(KeyId, KeyMaterialId),
    /// A small secret with this label.
    Secret(&'a str),
}

impl TokenBinding<'_> {
    fn kind(self) -> u8 {
        match self {
            Self::BackingKey(..) => 1,
            Self::Secret(_) => 2,
        }
    }

    fn aad(self, header: &[u8]) -> Vec<u8> {
        let mut aad = header.to_vec();
        match self {
            Self::BackingKey(key, material) => {
                aad.push(u8::from(key.is_multi_region()));
                aad.extend_from_slice(key.bytes());
                aad.extend_from_slice(material.bytes());
            }
            Self::Secret(label) => aad.extend_from_slice(label.as_bytes()),
        }
        aad
    }
}

/// Seals `plaintext` under the domain key `secret` with the id `domain`. `salt` must be fresh.
pub(crate) fn seal(
    crypto: &dyn CryptoProvider,
    domain: DomainKeyId,
    secret: &Secret,
    salt: &[u8; SALT_BYTES],
    binding: TokenBinding<'_>,
    plaintext: &[u8],
) -> Result<SealedToken, HsmError> {
    // The capacity is exact, so no reallocation leaves a copy of the plaintext behind.
    let mut token = Vec::with_capacity(TOKEN_HEADER_BYTES + plaintext.len() + GCM_TAG_BYTES);
    token.extend([TOKEN_VERSION, binding.kind()]);
    token.extend_from_slice(domain.bytes());
    token.extend_from_slice(salt);
    token.extend_from_slice(plaintext);
    let (header, in_out) = token.split_at_mut(TOKEN_HEADER_BYTES);
    let aad = binding.aad(header);
    let tag =
        seal_once(crypto, secret, TOKEN_KEY_LABEL, salt, &aad, in_out).map_err(
            |error| match error {
                SealError::Key(error) => HsmError::Arena(error),
                SealError::Crypto(_) => HsmError::Crypto("AES-256-GCM encryption"),
            },
        )?;
    token.extend_from_slice(&tag);
    Ok(SealedToken::from_bytes(token))
}

/// Opens a token into `plaintext`, whose length must be [`SealedToken::sealed_bytes`]. If this
/// fails, the contents of `plaintext` must not be used.
pub(crate) fn open(
    crypto: &dyn CryptoProvider,
    secret: &Secret,
    token: &SealedToken,
    binding: TokenBinding<'_>,
    plaintext: &mut [u8],
) -> Result<(), HsmError> {
    let parts = token.parts()?;
    if parts.kind != binding.kind() {
        return Err(HsmError::TokenFormat("wrong kind"));
    }
    if parts.sealed.len() != plaintext.len() {
        return Err(HsmError::TokenFormat("wrong length"));
    }
    plaintext.copy_from_slice(parts.sealed);
    let aad = binding.aad(parts.header);
    open_once(crypto, secret, TOKEN_KEY_LABEL, &parts.salt, &aad, plaintext, parts.tag)
        .map_err(|_| HsmError::TokenDecryptionFailed)
}
