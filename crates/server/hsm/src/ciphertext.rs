//! The ciphertext blob that Encrypt returns (`docs/decisions/0002-ciphertext-format.md`).
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | format version, 1 |
//! | 1 | 1 | key-id kind: 0 single-Region, 1 multi-Region |
//! | 2 | 16 | key id |
//! | 18 | 32 | key-material id |
//! | 50 | 16 | nonce that the message key is derived over |
//! | 66 | 1..=4096 | sealed bytes, as many as the plaintext has |
//! | end - 16 | 16 | GCM tag |
//!
//! The first 66 bytes are the header. The AAD is the header followed by the canonical encryption
//! context.

use keyward_model::limits::{CIPHERTEXT_BYTES_MAX, PLAINTEXT_BYTES_MAX};
use keyward_model::{KeyId, KeyMaterialId};

use crate::context::CanonicalContext;
use crate::error::{CiphertextError, HsmError};
use crate::material::BackingKey;
use crate::provider::{CryptoProvider, GCM_TAG_BYTES};
use crate::sealing::{SALT_BYTES, SealError, open_once, seal_once};
use crate::secret_vec::SecretVec;

pub(crate) const VERSION: u8 = 1;
pub(crate) const KIND_SINGLE_REGION: u8 = 0;
const KIND_MULTI_REGION: u8 = 1;
pub(crate) const KEY_ID_AT: usize = 2;
pub(crate) const MATERIAL_AT: usize = KEY_ID_AT + 16;
pub(crate) const NONCE_AT: usize = MATERIAL_AT + 32;
const HEADER_BYTES: usize = NONCE_AT + SALT_BYTES;
const BYTES_MIN: usize = HEADER_BYTES + 1 + GCM_TAG_BYTES;

/// Number of bytes by which a ciphertext is longer than its plaintext.
pub const CIPHERTEXT_OVERHEAD_BYTES: usize = HEADER_BYTES + GCM_TAG_BYTES;
const _: () = assert!(CIPHERTEXT_OVERHEAD_BYTES == 82);
const _: () = assert!(PLAINTEXT_BYTES_MAX + CIPHERTEXT_OVERHEAD_BYTES <= CIPHERTEXT_BYTES_MAX);

const MESSAGE_KEY_LABEL: &[u8] = b"keyward message key v1";

/// A ciphertext blob whose format is checked, but whose contents are not authenticated yet. The
/// blob names its key, so the caller can be authorized before any cryptography.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedCiphertext<'a> {
    blob: &'a [u8],
    key: KeyId,
    material: KeyMaterialId,
}

impl<'a> ParsedCiphertext<'a> {
    /// Parses a blob.
    ///
    /// # Errors
    /// [`CiphertextError`] if the blob is truncated, too long, or of an unknown version or key-id
    /// kind.
    pub fn parse(blob: &'a [u8]) -> Result<Self, CiphertextError> {
        if blob.len() > CIPHERTEXT_BYTES_MAX {
            return Err(CiphertextError::TooLong {
                bytes: blob.len(),
                bytes_max: CIPHERTEXT_BYTES_MAX,
            });
        }
        let too_short = CiphertextError::TooShort { bytes: blob.len(), bytes_min: BYTES_MIN };
        match blob.first() {
            None => return Err(too_short),
            Some(&VERSION) => {}
            Some(&version) => return Err(CiphertextError::UnknownVersion(version)),
        }
        if blob.len() < BYTES_MIN {
            return Err(too_short);
        }
        let multi_region = match blob[1] {
            KIND_SINGLE_REGION => false,
            KIND_MULTI_REGION => true,
            kind => return Err(CiphertextError::UnknownKeyIdKind(kind)),
        };
        Ok(Self {
            blob,
            key: KeyId::from_parts(multi_region, array_at(blob, KEY_ID_AT)),
            material: KeyMaterialId::new(array_at(blob, MATERIAL_AT)),
        })
    }

    /// Returns the key that the blob claims to be encrypted under.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        self.key
    }

    /// Returns the id of the key material that the blob names.
    #[must_use]
    pub fn material_id(&self) -> KeyMaterialId {
        self.material
    }

    /// Returns the size of the plaintext in bytes.
    #[must_use]
    pub fn plaintext_bytes(&self) -> usize {
        self.blob.len() - CIPHERTEXT_OVERHEAD_BYTES
    }
}

/// Copies `N` bytes from position `at`, which must be inside `blob`.
pub(crate) fn array_at<const N: usize>(blob: &[u8], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&blob[at..at + N]);
    out
}

/// Encrypts a plaintext of 1 to 4096 bytes. `nonce` must be fresh. The blob is the only allocation.
pub(crate) fn encrypt(
    crypto: &dyn CryptoProvider,
    backing: &BackingKey,
    nonce: &[u8; SALT_BYTES],
    plaintext: &[u8],
    context: &CanonicalContext,
) -> Result<Vec<u8>, HsmError> {
    if !(1..=PLAINTEXT_BYTES_MAX).contains(&plaintext.len()) {
        return Err(HsmError::Length {
            what: "the plaintext",
            bytes: plaintext.len(),
            bytes_min: 1,
            bytes_max: PLAINTEXT_BYTES_MAX,
        });
    }
    let secret = backing.secret()?;
    // The capacity is exact, so no reallocation leaves a copy of the plaintext behind.
    let mut blob = Vec::with_capacity(plaintext.len() + CIPHERTEXT_OVERHEAD_BYTES);
    let key = backing.key_id();
    blob.extend([
        VERSION,
        if key.is_multi_region() { KIND_MULTI_REGION } else { KIND_SINGLE_REGION },
    ]);
    blob.extend_from_slice(key.bytes());
    blob.extend_from_slice(backing.material_id().bytes());
    blob.extend_from_slice(nonce);
    blob.extend_from_slice(plaintext);
    let (header, in_out) = blob.split_at_mut(HEADER_BYTES);
    let tag = with_aad(header, context, |aad| {
        seal_once(crypto, secret, MESSAGE_KEY_LABEL, nonce, aad, in_out)
    })
    .map_err(|error| match error {
        SealError::Key(error) => HsmError::Arena(error),
        SealError::Crypto(_) => HsmError::Crypto("AES-256-GCM encryption"),
    })?;
    blob.extend_from_slice(&tag);
    debug_assert_eq!(blob.len(), plaintext.len() + CIPHERTEXT_OVERHEAD_BYTES);
    Ok(blob)
}

/// Decrypts a blob. The plaintext is the only allocation.
pub(crate) fn decrypt(
    crypto: &dyn CryptoProvider,
    backing: &BackingKey,
    parsed: &ParsedCiphertext<'_>,
    context: &CanonicalContext,
) -> Result<SecretVec, HsmError> {
    let secret = backing.secret()?;
    let (header, rest) = parsed.blob.split_at(HEADER_BYTES);
    let (sealed, tag) = rest.split_at(rest.len() - GCM_TAG_BYTES);
    let mut plaintext = SecretVec::new(sealed.to_vec());
    let (nonce, tag) = (array_at(header, NONCE_AT), array_at(tag, 0));
    with_aad(header, context, |aad| {
        let in_out = plaintext.expose_mut();
        open_once(crypto, secret, MESSAGE_KEY_LABEL, &nonce, aad, in_out, &tag)
    })
    .map_err(|_| HsmError::InvalidCiphertext)?;
    Ok(plaintext)
}

/// Passes the AAD to `use_aad`: the header and the context as one slice. A short AAD is on the
/// stack. The AAD is not secret, so it is not wiped.
fn with_aad<T>(header: &[u8], context: &CanonicalContext, use_aad: impl FnOnce(&[u8]) -> T) -> T {
    /// Room for the header and a context of about 440 bytes.
    const ON_STACK_BYTES: usize = 512;
    let (context, bytes) = (context.as_bytes(), header.len() + context.as_bytes().len());
    if bytes > ON_STACK_BYTES {
        return use_aad(&[header, context].concat());
    }
    let mut aad = [0; ON_STACK_BYTES];
    aad[..header.len()].copy_from_slice(header);
    aad[header.len()..bytes].copy_from_slice(context);
    use_aad(&aad[..bytes])
}
