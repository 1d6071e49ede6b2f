//! Format 2: the ciphertext blob of a key in a custom key store
//! (`docs/decisions/0002-ciphertext-format.md`).
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | format version, 2 |
//! | 1 | 1 | key-id kind, 0 |
//! | 2 | 16 | key id |
//! | 18 | 32 | key-material id |
//! | 50 | 16 | the first half of the SHA-256 hash of the body |
//! | 66 | 1 | length of the store's vector: 12 or 16 |
//! | 67 | 1 | length of the store's metadata: 0 to 20 |
//! | 68 | | the vector, then the metadata |
//! | | 33..=4128 | the body, encrypted by the store: a blob of format 1, from its offset 50 |
//! | end - 16 | 16 | the store's GCM tag |
//!
//! The first 66 bytes are the header, and the store's AAD. Without the hash, a store could respond
//! with the body of another blob. The hash reveals nothing, since the body has a random nonce.

use keyward_key_store::StoreCiphertext;
use keyward_model::limits::{CIPHERTEXT_BYTES_MAX, PLAINTEXT_BYTES_MAX};
use keyward_model::{KeyId, KeyMaterialId};

use crate::ciphertext::{self, CIPHERTEXT_OVERHEAD_BYTES, KEY_ID_AT, MATERIAL_AT, array_at};
use crate::provider::GCM_TAG_BYTES;

const VERSION: u8 = 2;
const HASH_AT: usize = ciphertext::NONCE_AT;
const HASH_BYTES: usize = 16;
const HEADER_BYTES: usize = HASH_AT + HASH_BYTES;
const VECTOR_AT: usize = HEADER_BYTES + 2;
const VECTOR_BYTES: [usize; 2] = [12, 16];
const METADATA_BYTES_MAX: usize = 20;
/// The nonce and the tag of the inner blob.
const INNER_OVERHEAD_BYTES: usize = CIPHERTEXT_OVERHEAD_BYTES - HASH_AT;

/// The most bytes by which a blob of format 2 is longer than its plaintext.
const OVERHEAD_BYTES_MAX: usize =
    VECTOR_AT + VECTOR_BYTES[1] + METADATA_BYTES_MAX + INNER_OVERHEAD_BYTES + GCM_TAG_BYTES;
const _: () = assert!(OVERHEAD_BYTES_MAX == 152);
const _: () = assert!(PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES_MAX <= CIPHERTEXT_BYTES_MAX);

/// A blob of format 1 that a store is about to encrypt again.
#[derive(Clone, Debug)]
pub struct InnerCiphertext<'a> {
    header: [u8; HEADER_BYTES],
    body: &'a [u8],
}

impl<'a> InnerCiphertext<'a> {
    /// Splits a blob. Returns `None` unless it has format 1, and a single-Region key.
    #[must_use]
    pub fn new(blob: &'a [u8]) -> Option<Self> {
        let parsed = crate::ParsedCiphertext::parse(blob).ok()?;
        let mut header: [u8; HEADER_BYTES] = array_at(blob, 0);
        let body = &blob[HASH_AT..];
        header[0] = VERSION;
        header[HASH_AT..].copy_from_slice(&hash(body));
        let is_valid =
            !parsed.key_id().is_multi_region() && parsed.plaintext_bytes() <= PLAINTEXT_BYTES_MAX;
        is_valid.then_some(Self { header, body })
    }

    /// Returns what the store authenticates.
    #[must_use]
    pub fn aad(&self) -> &[u8] {
        &self.header
    }

    /// Returns what the store encrypts.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.body
    }

    /// Returns the blob of format 2, or `None` if the store's response has a wrong length, or is
    /// not encrypted.
    #[must_use]
    pub fn wrap(&self, outer: &StoreCiphertext) -> Option<Vec<u8>> {
        let StoreCiphertext { iv, metadata, ciphertext, tag } = outer;
        let lengths = [u8::try_from(iv.len()).ok()?, u8::try_from(metadata.len()).ok()?];
        let is_valid = are_valid(iv.len(), metadata.len())
            && ciphertext.len() == self.body.len()
            && ciphertext != self.body;
        let parts: [&[u8]; 6] = [&self.header, &lengths, iv, metadata, ciphertext, tag];
        is_valid.then(|| parts.concat())
    }
}

fn hash(bytes: &[u8]) -> [u8; HASH_BYTES] {
    array_at(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref(), 0)
}

fn are_valid(vector_bytes: usize, metadata_bytes: usize) -> bool {
    VECTOR_BYTES.contains(&vector_bytes) && metadata_bytes <= METADATA_BYTES_MAX
}

/// A blob of format 2 whose layout is checked, but whose contents are not authenticated yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OuterCiphertext<'a> {
    header: &'a [u8; HEADER_BYTES],
    vector: &'a [u8],
    metadata: &'a [u8],
    body: &'a [u8],
    tag: &'a [u8; GCM_TAG_BYTES],
}

impl<'a> OuterCiphertext<'a> {
    /// Parses a blob. Returns `None` unless [`InnerCiphertext::wrap`] could have made it.
    #[must_use]
    pub fn parse(blob: &'a [u8]) -> Option<Self> {
        let (header, rest) = blob.split_first_chunk::<HEADER_BYTES>()?;
        let (lengths, rest) = rest.split_first_chunk::<2>()?;
        let (vector, rest) = rest.split_at_checked(lengths[0].into())?;
        let (metadata, rest) = rest.split_at_checked(lengths[1].into())?;
        let (body, tag) = rest.split_last_chunk()?;
        let plaintext_bytes = body.len().checked_sub(INNER_OVERHEAD_BYTES)?;
        let is_valid = header[..KEY_ID_AT] == [VERSION, ciphertext::KIND_SINGLE_REGION]
            && are_valid(vector.len(), metadata.len())
            && (1..=PLAINTEXT_BYTES_MAX).contains(&plaintext_bytes);
        is_valid.then_some(Self { header, vector, metadata, body, tag })
    }

    /// Returns the key that the blob claims to be encrypted under.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        KeyId::from_parts(false, array_at(self.header, KEY_ID_AT))
    }

    /// Returns the id of the key material that the blob names.
    #[must_use]
    pub fn material_id(&self) -> KeyMaterialId {
        KeyMaterialId::new(array_at(self.header, MATERIAL_AT))
    }

    /// Returns what the store authenticates.
    #[must_use]
    pub fn aad(&self) -> &'a [u8] {
        self.header
    }

    /// Returns what the store decrypts.
    #[must_use]
    pub fn for_store(&self) -> StoreCiphertext {
        StoreCiphertext {
            iv: self.vector.to_vec(),
            metadata: self.metadata.to_vec(),
            ciphertext: self.body.to_vec(),
            tag: *self.tag,
        }
    }

    /// Returns the blob of format 1, or `None` if the store has not returned this blob's body.
    #[must_use]
    pub fn inner_blob(&self, decrypted: &[u8]) -> Option<Vec<u8>> {
        let parts: [&[u8]; 3] = [&[ciphertext::VERSION], &self.header[1..HASH_AT], decrypted];
        (hash(decrypted) == self.header[HASH_AT..]).then(|| parts.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inner(plaintext_bytes: usize) -> Vec<u8> {
        [&[1, 0][..], &[0x11; 16], &[0x22; 32], &vec![0x33; 32 + plaintext_bytes]].concat()
    }

    fn outer(vector: usize, metadata: usize, body: usize) -> StoreCiphertext {
        StoreCiphertext {
            iv: vec![0x44; vector],
            metadata: vec![0x55; metadata],
            ciphertext: vec![0x66; body],
            tag: [0x77; 16],
        }
    }

    #[test]
    fn the_layout_is_the_documented_one() {
        let (inner, outer) = (inner(1), outer(12, 3, 33));
        let (body, hash) =
            ([0x33; 33], 0x8f45_86ad_6506_f229_ea4d_f124_694f_e115_u128.to_be_bytes());
        let split = InnerCiphertext::new(&inner).unwrap();
        let header = [&[2, 0][..], &[0x11; 16], &[0x22; 32], &hash].concat();
        let blob =
            [&header[..], &[12, 3], &[0x44; 12], &[0x55; 3], &[0x66; 33], &[0x77; 16]].concat();
        assert_eq!((split.aad(), split.body()), (&header[..], &body[..]));
        assert_eq!(split.wrap(&outer).unwrap(), blob);

        let parsed = OuterCiphertext::parse(&blob).unwrap();
        assert_eq!(parsed.key_id(), KeyId::from_parts(false, [0x11; 16]));
        assert_eq!(parsed.material_id(), KeyMaterialId::new([0x22; 32]));
        assert_eq!((parsed.aad(), parsed.for_store()), (&header[..], outer));
        assert_eq!(parsed.inner_blob(&body).unwrap(), inner);
        for wrong in [&[0x34; 33][..], &body[1..], &[]] {
            assert_eq!(parsed.inner_blob(wrong), None);
        }
    }

    #[test]
    fn neither_format_parses_as_the_other() {
        let inner = inner(100);
        let blob = InnerCiphertext::new(&inner).unwrap().wrap(&outer(16, 0, 132)).unwrap();
        assert!(OuterCiphertext::parse(&inner).is_none());
        assert!(InnerCiphertext::new(&blob).is_none());
        assert!(crate::ParsedCiphertext::parse(&blob).is_err());
    }

    #[test]
    fn a_response_that_could_not_be_decrypted_or_is_not_encrypted_makes_no_blob() {
        let inner = inner(1);
        let split = InnerCiphertext::new(&inner).unwrap();
        let echo = StoreCiphertext { ciphertext: split.body().to_vec(), ..outer(12, 0, 0) };
        for wrong in [outer(0, 0, 33), outer(268, 0, 33), outer(12, 21, 33), outer(12, 0, 32), echo]
        {
            assert_eq!(split.wrap(&wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn blobs_outside_the_limits_are_rejected() {
        let wrap = |bytes| {
            let inner = inner(bytes);
            InnerCiphertext::new(&inner).unwrap().wrap(&outer(16, 20, 32 + bytes)).unwrap()
        };
        let (shortest, mut longest) = (wrap(1), wrap(PLAINTEXT_BYTES_MAX));
        assert_eq!(longest.len(), PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES_MAX);
        assert!(OuterCiphertext::parse(&longest).is_some());
        longest.push(0);
        assert!(OuterCiphertext::parse(&longest).is_none());
        assert!((0..shortest.len()).all(|end| OuterCiphertext::parse(&shortest[..end]).is_none()));
        for (at, value) in [(0, 1), (0, 3), (1, 1), (66, 0), (66, 13), (67, 21)] {
            let mut changed = wrap(100);
            changed[at] = value;
            assert!(OuterCiphertext::parse(&changed).is_none(), "byte {at} is {value}");
        }
    }

    #[test]
    fn fuzz_key_store_ciphertexts() {
        let inner = inner(1);
        let sample = InnerCiphertext::new(&inner).unwrap().wrap(&outer(12, 3, 33)).unwrap();
        crate::fuzz::fuzz(&[sample], |bytes| {
            let Some(parsed) = OuterCiphertext::parse(bytes) else { return false };
            let StoreCiphertext { iv, metadata, ciphertext, tag } = &parsed.for_store();
            let lengths = [iv.len() as u8, metadata.len() as u8];
            assert_eq!([parsed.aad(), &lengths, iv, metadata, ciphertext, tag].concat(), bytes);
            true
        });
    }
}
