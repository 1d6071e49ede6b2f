//! The interface to the library that computes the cryptographic primitives. No primitive is
//! implemented in this repository.
//!
//! Tests of primitives run against the trait (`tests/hsm/vectors.rs`: Wycheproof, NIST, RFCs).

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use ring::{digest, hmac};
use subtle::ConstantTimeEq;
use thiserror::Error;

/// Size of an AES-256 key in bytes.
pub const AES_256_KEY_BYTES: usize = 32;
/// Size of a GCM initialization vector in bytes (SP 800-38D, section 8.2: 96 bits).
pub const GCM_NONCE_BYTES: usize = 12;
/// Size of a GCM tag in bytes. Tags are never truncated.
pub const GCM_TAG_BYTES: usize = 16;
/// Size of a SHA-256 digest and of an HMAC-SHA-256 tag in bytes.
pub const SHA_256_BYTES: usize = 32;

/// A failed cryptographic operation: the tag does not match, or the input is longer than the
/// algorithm allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the cryptographic operation failed")]
pub struct CryptoFailure;

/// The cryptographic primitives that Keyward uses. An implementation borrows a key for one call and
/// keeps no copy.
pub trait CryptoProvider: Send + Sync + 'static {
    /// Encrypts in place with AES-256-GCM (SP 800-38D) and returns the tag. The caller must use a
    /// (key, nonce) pair for one message only.
    ///
    /// # Errors
    /// If `in_out` is longer than GCM allows (2^36 - 32 bytes).
    fn aes_256_gcm_seal(
        &self,
        key: &[u8; AES_256_KEY_BYTES],
        nonce: &[u8; GCM_NONCE_BYTES],
        aad: &[u8],
        in_out: &mut [u8],
    ) -> Result<[u8; GCM_TAG_BYTES], CryptoFailure>;

    /// Decrypts in place with AES-256-GCM (SP 800-38D).
    ///
    /// # Errors
    /// If the tag does not match. Then the contents of `in_out` must not be used.
    fn aes_256_gcm_open(
        &self,
        key: &[u8; AES_256_KEY_BYTES],
        nonce: &[u8; GCM_NONCE_BYTES],
        aad: &[u8],
        in_out: &mut [u8],
        tag: &[u8; GCM_TAG_BYTES],
    ) -> Result<(), CryptoFailure>;

    /// Writes HMAC-SHA-256 (FIPS 198-1) over the concatenation of `parts` to `tag`.
    fn hmac_sha256(&self, key: &[u8], parts: &[&[u8]], tag: &mut [u8; SHA_256_BYTES]);

    /// Returns SHA-256 (FIPS 180-4) of the concatenation of `parts`.
    fn sha256(&self, parts: &[&[u8]]) -> [u8; SHA_256_BYTES];

    /// Compares two slices in a time that depends on their lengths only. Slices of different
    /// lengths are unequal.
    fn equal(&self, a: &[u8], b: &[u8]) -> bool {
        a.ct_eq(b).into()
    }
}

/// The primitives from `ring`. Each call creates `ring`'s key objects on the stack
/// (`docs/decisions/0003-ring-keys-per-call.md`).
#[derive(Clone, Copy, Debug, Default)]
pub struct RingProvider;

fn ring_key(key: &[u8; AES_256_KEY_BYTES]) -> Result<LessSafeKey, CryptoFailure> {
    UnboundKey::new(&AES_256_GCM, key).map(LessSafeKey::new).map_err(|_| CryptoFailure)
}

// Inlined, these would leave keys in their caller's frame, which `scrub_stack` cannot reach.
impl CryptoProvider for RingProvider {
    #[inline(never)]
    fn aes_256_gcm_seal(
        &self,
        key: &[u8; AES_256_KEY_BYTES],
        nonce: &[u8; GCM_NONCE_BYTES],
        aad: &[u8],
        in_out: &mut [u8],
    ) -> Result<[u8; GCM_TAG_BYTES], CryptoFailure> {
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let tag = ring_key(key)?
            .seal_in_place_separate_tag(nonce, Aad::from(aad), in_out)
            .map_err(|_| CryptoFailure)?;
        tag.as_ref().try_into().map_err(|_| CryptoFailure)
    }

    #[inline(never)]
    fn aes_256_gcm_open(
        &self,
        key: &[u8; AES_256_KEY_BYTES],
        nonce: &[u8; GCM_NONCE_BYTES],
        aad: &[u8],
        in_out: &mut [u8],
        tag: &[u8; GCM_TAG_BYTES],
    ) -> Result<(), CryptoFailure> {
        let nonce = Nonce::assume_unique_for_key(*nonce);
        ring_key(key)?
            .open_in_place_separate_tag(nonce, Aad::from(aad), Tag::from(*tag), in_out, 0..)
            .map(|_| ())
            .map_err(|_| CryptoFailure)
    }

    #[inline(never)]
    fn hmac_sha256(&self, key: &[u8], parts: &[&[u8]], tag: &mut [u8; SHA_256_BYTES]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let mut context = hmac::Context::with_key(&key);
        for part in parts {
            context.update(part);
        }
        tag.copy_from_slice(context.sign().as_ref());
    }

    #[inline(never)]
    fn sha256(&self, parts: &[&[u8]]) -> [u8; SHA_256_BYTES] {
        let mut context = digest::Context::new(&digest::SHA256);
        for part in parts {
            context.update(part);
        }
        let mut out = [0; SHA_256_BYTES];
        out.copy_from_slice(context.finish().as_ref());
        out
    }
}

/// Runs `work` in a frame of its own. Otherwise, link-time optimisation can move a library's secrets
/// into the caller's frame, which [`scrub_stack`] cannot reach. Then overwrites 64 KiB of stack.
pub(crate) fn scrub_after<T>(work: impl FnOnce() -> T) -> T {
    #[inline(never)]
    fn in_new_frame<T>(work: impl FnOnce() -> T) -> T {
        work()
    }
    let result = in_new_frame(work);
    in_new_frame(|| {
        std::hint::black_box(&mut [0u8; 64 << 10]);
    });
    result
}

/// Overwrites the part of the stack below the caller's frame, where `ring` leaves its key
/// schedules. This is a best effort: it cannot reach copies that the compiler spills elsewhere
/// (`docs/decisions/0003-ring-keys-per-call.md`).
#[inline(never)]
pub(crate) fn scrub_stack() {
    /// 1024 words are 8 KiB. If only 4 KiB are overwritten, `tests/residue.rs` finds keys 5 KiB
    /// down the stack in release builds, and 7 KiB down in debug builds.
    const WORDS: usize = 1024;
    let mut scrubbed = [0u64; WORDS];
    std::hint::black_box(&mut scrubbed);
}
