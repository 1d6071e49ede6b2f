//! A map of keys by their ids, which every call reads.
//!
//! The map is a trie in which each node has up to 64 branches. It finds one of a million keys in
//! four steps. A balanced tree takes twenty steps, and most of them miss the CPU's caches. The trie
//! has no order, so a separate index lists the keys of an account.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use keyward_model::KeyId;
use rpds::HashTrieMapSync;

use super::rows::Key;

/// Keys by id.
pub(crate) type KeyMap = HashTrieMapSync<KeyId, Arc<Key>, KeyIdHashBuilder>;

/// Builds hashers that use the id's own bits. Ids are random, so their bits are a good hash. Unlike
/// the hashes of the standard library, they are the same in each run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyIdHashBuilder;

impl BuildHasher for KeyIdHashBuilder {
    type Hasher = KeyIdHasher;

    fn build_hasher(&self) -> KeyIdHasher {
        KeyIdHasher(0)
    }
}

/// XORs the id's bytes, eight at a time.
pub(crate) struct KeyIdHasher(u64);

impl Hasher for KeyIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(8) {
            let mut eight = [0; 8];
            eight[..piece.len()].copy_from_slice(piece);
            self.0 = self.0.rotate_left(1) ^ u64::from_le_bytes(eight);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns an id that differs from others only in its random bits.
    fn id(number: u64) -> KeyId {
        let mut bytes = [0; 16];
        // The multiplier of a linear congruential generator spreads the bits like random ones.
        let spread = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        bytes[..8].copy_from_slice(&spread.to_be_bytes());
        bytes[8..].copy_from_slice(&spread.rotate_left(32).wrapping_mul(number | 1).to_be_bytes());
        KeyId::from_random(bytes)
    }

    #[test]
    fn ids_spread_over_all_branches() {
        let hashes: Vec<u64> = (0..100_000).map(|n| KeyIdHashBuilder.hash_one(id(n))).collect();
        assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), hashes.len());
        // In the first three levels, of six bits each, no branch has twice its share.
        for shift in [0, 6, 12] {
            let mut branches = [0; 64];
            hashes.iter().for_each(|hash| branches[(hash >> shift & 63) as usize] += 1);
            assert!(branches.iter().all(|count| (800..3200).contains(count)), "{branches:?}");
        }
    }
}
