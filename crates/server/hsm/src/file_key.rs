//! File keys. Each file key encrypts the chunks of a single file. It is stored with the file,
//! sealed under a domain key.
//!
//! Chunks are sealed as in STREAM (Hoang, Reyhanitabar, Rogaway, Vizar: "Online
//! Authenticated-Encryption and its Nonce-Reuse Misuse-Resistance", CRYPTO 2015, section 7). This
//! is AES-256-GCM with a nonce that holds the chunk's number and whether the chunk is the last one.
//! So a chunk that is missing, moved, duplicated or from another file does not open, and a file
//! that was truncated between two chunks has no last chunk.
//!
//! The nonce follows the deterministic construction of SP 800-38D, section 8.2.1: a fixed field
//! (seven zero bytes, since the key belongs to this file alone) and an invocation field.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 7 | zero |
//! | 7 | 4 | number of the chunk, from 0 on, big-endian |
//! | 11 | 1 | 1 in the last chunk, else 0 |

use std::sync::Arc;

use crate::arena::Secret;
use crate::error::HsmError;
use crate::faults::Faults;
use crate::provider::{
    AES_256_KEY_BYTES, CryptoProvider, GCM_NONCE_BYTES, GCM_TAG_BYTES, SHA_256_BYTES, scrub_stack,
};

/// The label that binds a sealed file key to its purpose.
pub(crate) const LABEL: &str = "keyward snapshot file key v1";
const NUMBER_AT: usize = 7;
const LAST_AT: usize = 11;

/// The key of one file, and the number of the next chunk.
pub(crate) struct FileKey {
    secret: Secret,
    /// SHA-256 of the key, to detect that the key was corrupted in memory.
    hash: [u8; SHA_256_BYTES],
    crypto: Arc<dyn CryptoProvider>,
    faults: Arc<Faults>,
    /// `None` after the last chunk.
    next: Option<u32>,
}

impl FileKey {
    pub(crate) fn new(
        secret: Secret,
        crypto: Arc<dyn CryptoProvider>,
        faults: &Arc<Faults>,
    ) -> Self {
        let hash = crypto.sha256(&[secret.expose()]);
        scrub_stack();
        Self { secret, hash, crypto, faults: Arc::clone(faults), next: Some(0) }
    }

    /// Called after a use, so that damage during the use counts too.
    fn check_intact(&mut self) -> Result<(), HsmError> {
        let hash = self.crypto.sha256(&[self.secret.expose()]);
        scrub_stack();
        if hash == self.hash {
            return Ok(());
        }
        self.next = None;
        self.faults.count_uncached();
        Err(HsmError::DamagedFileKey)
    }

    /// Returns the nonce of the next chunk. Each number is used once.
    fn next_nonce(&mut self, last: bool) -> Result<[u8; GCM_NONCE_BYTES], HsmError> {
        let number = self.next.ok_or(HsmError::FileComplete)?;
        self.next = if last { None } else { number.checked_add(1) };
        let mut nonce = [0; GCM_NONCE_BYTES];
        nonce[NUMBER_AT..LAST_AT].copy_from_slice(&number.to_be_bytes());
        nonce[LAST_AT] = u8::from(last);
        Ok(nonce)
    }

    pub(crate) fn key(&self) -> Result<&[u8; AES_256_KEY_BYTES], HsmError> {
        Ok(self.secret.expose_key()?)
    }
}

/// Seals the chunks of one file, in order. [`crate::Hsm::generate_file_key`] creates it with a fresh key.
/// There is no way to seal a second file under that key.
pub struct FileSealer(pub(crate) FileKey);

/// Opens the chunks of one file, in order.
pub struct FileOpener(pub(crate) FileKey);

impl FileSealer {
    /// Seals the next chunk in place and appends its tag. No chunk can follow the last one.
    ///
    /// # Errors
    /// [`HsmError::FileComplete`] after the last chunk, and after 2^32 chunks.
    /// [`HsmError::DamagedFileKey`] if the file would never open.
    pub fn seal(&mut self, last: bool, aad: &[u8], chunk: &mut Vec<u8>) -> Result<(), HsmError> {
        let nonce = self.0.next_nonce(last)?;
        let tag = self.0.crypto.aes_256_gcm_seal(self.0.key()?, &nonce, aad, chunk);
        scrub_stack();
        chunk.extend_from_slice(&tag.map_err(|_| HsmError::Crypto("AES-256-GCM encryption"))?);
        self.0.check_intact()
    }
}

impl FileOpener {
    /// Opens the next chunk in place and removes its tag.
    ///
    /// # Errors
    /// [`HsmError::ChunkDecryptionFailed`] if the chunk is not the next one, is from another file,
    /// or was changed. [`HsmError::FileComplete`] after the last chunk. After an error the contents
    /// of `chunk` must not be used.
    pub fn open(&mut self, last: bool, aad: &[u8], chunk: &mut Vec<u8>) -> Result<(), HsmError> {
        let nonce = self.0.next_nonce(last)?;
        let end = chunk.len().checked_sub(GCM_TAG_BYTES).ok_or(HsmError::ChunkDecryptionFailed)?;
        let mut tag = [0; GCM_TAG_BYTES];
        tag.copy_from_slice(&chunk[end..]);
        chunk.truncate(end);
        let opened = self.0.crypto.aes_256_gcm_open(self.0.key()?, &nonce, aad, chunk, &tag);
        scrub_stack();
        // A good file must not be reported as damaged.
        opened.or_else(|_| self.0.check_intact().and(Err(HsmError::ChunkDecryptionFailed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Hsm;
    use crate::arena::{ARENA_BYTES_MIN, ArenaConfig};
    use crate::hsm::HsmConfig;
    use crate::root::MemoryRoot;
    use crate::testing::{SeededEntropy, block_on};

    fn hsm_of_memory(seed: u64) -> Arc<Hsm> {
        let entropy = SeededEntropy::shared(seed);
        let root = MemoryRoot::new(&seed.to_be_bytes(), Arc::clone(&entropy), true).unwrap();
        let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
        Hsm::new(Arc::new(root), entropy, &HsmConfig { cache_max_entries: 64, arena }).unwrap()
    }

    fn sealed(sealer: &mut FileSealer, last: bool, text: &[u8]) -> Vec<u8> {
        let mut chunk = text.to_vec();
        sealer.seal(last, b"header", &mut chunk).unwrap();
        chunk
    }

    #[test]
    fn chunks_open_once_in_order_and_only_with_their_header() {
        let hsm = hsm_of_memory(1);
        let domain = block_on(hsm.generate_domain_key()).unwrap().id;
        let (mut sealer, token) = hsm.generate_file_key(domain).unwrap();
        let chunks = [sealed(&mut sealer, false, b"one"), sealed(&mut sealer, false, b"two")];
        let end = sealed(&mut sealer, true, b"");
        assert!(matches!(
            sealer.seal(false, b"header", &mut Vec::new()),
            Err(HsmError::FileComplete)
        ));

        let open = |pieces: &[(bool, &[u8], &Vec<u8>)]| {
            let mut opener = hsm.open_file_key(&token).unwrap();
            pieces
                .iter()
                .try_for_each(|(last, aad, piece)| opener.open(*last, aad, &mut (*piece).clone()))
        };
        let (header, other): (&[u8], &[u8]) = (b"header", b"another");
        let whole =
            [(false, header, &chunks[0]), (false, header, &chunks[1]), (true, header, &end)];
        assert!(open(&whole).is_ok());
        let beyond = [whole[0], whole[1], whole[2], whole[2]];
        assert!(matches!(open(&beyond), Err(HsmError::FileComplete)));
        for wrong in [
            vec![whole[1]],
            vec![whole[0], whole[0]],
            vec![whole[0], whole[2]],
            vec![(true, header, &chunks[0])],
            vec![whole[0], whole[1], (false, header, &end)],
            vec![(false, other, &chunks[0])],
        ] {
            assert!(matches!(open(&wrong), Err(HsmError::ChunkDecryptionFailed)));
        }
        let (mut second, _) = hsm.generate_file_key(domain).unwrap();
        let spliced = sealed(&mut second, false, b"one");
        assert!(matches!(open(&[(false, header, &spliced)]), Err(HsmError::ChunkDecryptionFailed)));
    }

    #[test]
    fn a_damaged_file_key_seals_nothing_and_blames_no_file() {
        let hsm = hsm_of_memory(1);
        let domain = block_on(hsm.generate_domain_key()).unwrap().id;
        let (mut sealer, token) = hsm.generate_file_key(domain).unwrap();
        let mut chunk = sealed(&mut sealer, false, b"one");
        sealer.0.secret.expose_mut()[7] ^= 1;
        let result = sealer.seal(true, b"header", &mut b"two".to_vec());
        assert!(matches!(result, Err(HsmError::DamagedFileKey)));

        let mut opener = hsm.open_file_key(&token).unwrap();
        opener.0.secret.expose_mut()[7] ^= 1;
        assert!(matches!(opener.open(false, b"header", &mut chunk), Err(HsmError::DamagedFileKey)));
        assert_eq!(hsm.cache_stats().damaged, 2);
    }

    #[test]
    fn a_file_key_of_another_region_does_not_open() {
        let (ours, theirs) = (hsm_of_memory(1), hsm_of_memory(2));
        let domain = block_on(theirs.generate_domain_key()).unwrap().id;
        let (_, token) = theirs.generate_file_key(domain).unwrap();
        assert!(matches!(ours.open_file_key(&token), Err(HsmError::DomainKeyNotOpen(_))));
        // A small secret for another purpose is not accepted as a file key.
        let secret = theirs.seal_labeled(domain, "another purpose", &[7; 32]).unwrap();
        assert!(matches!(theirs.open_file_key(&secret), Err(HsmError::TokenDecryptionFailed)));
    }
}
