//! A bounded cache of unsealed backing keys. It is sharded, so that calls on different keys rarely
//! contend for a lock. Each shard evicts with the CLOCK algorithm: a use sets the key's bit, and
//! the clock hand clears set bits until it finds a key whose bit is clear, which it evicts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use indexmap::IndexMap;
use keyward_model::KeyMaterialId;
use parking_lot::RwLock;

use crate::material::BackingKey;

/// Number of shards: more than a node usually has cores, so that two calls rarely use the same one.
const SHARDS: usize = 16;

/// A shard and its counters. Each shard has counters of its own, since otherwise every call on
/// every core would write to the same cache line.
#[derive(Default)]
struct CacheShard {
    entries: RwLock<Entries>,
    hits: AtomicU64,
    misses: AtomicU64,
    evictions: AtomicU64,
    damaged: AtomicU64,
}

#[derive(Default)]
struct Entries {
    keys: IndexMap<KeyMaterialId, Arc<BackingKey>>,
    /// The order in which the hand passes the keys. In the order of insertion, a loop over a few more
    /// keys than fit would always evict the one that it needs next.
    dial: BTreeSet<KeyMaterialId>,
    /// The position of the clock hand.
    hand: Option<KeyMaterialId>,
}

pub(crate) struct Cache {
    shards: [CacheShard; SHARDS],
    per_shard_max: usize,
}

/// Statistics of the cache since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Keys in the cache now.
    pub keys: usize,
    /// Lookups that found an unsealed key.
    pub hits: u64,
    /// Lookups after which the key had to be unsealed.
    pub misses: u64,
    /// Keys that were evicted.
    pub evictions: u64,
    /// Keys that were removed because they had changed in memory.
    pub damaged: u64,
}

impl Cache {
    /// Creates a cache of at most `entries` keys, rounded down to a multiple of the number of
    /// shards. Each shard has room for at least one key.
    pub(crate) fn new(entries: usize) -> Self {
        Self {
            shards: std::array::from_fn(|_| CacheShard::default()),
            per_shard_max: (entries / SHARDS).max(1),
        }
    }

    /// Returns the shard of a key material. Material ids are the output of a PRF, so their first
    /// byte is evenly distributed.
    fn shard(&self, material: &KeyMaterialId) -> &CacheShard {
        &self.shards[usize::from(material.bytes()[0]) % SHARDS]
    }

    pub(crate) fn get(&self, material: &KeyMaterialId) -> Option<Arc<BackingKey>> {
        let shard = self.shard(material);
        let found = shard.entries.read().keys.get(material).cloned();
        let counter = if found.is_some() { &shard.hits } else { &shard.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        if let Some(key) = &found {
            key.used.store(true, Ordering::Relaxed);
        }
        found
    }

    /// Inserts a key. If another call inserted the same key first, that key stays and is returned.
    pub(crate) fn insert(&self, key: BackingKey) -> Arc<BackingKey> {
        let material = key.material_id();
        let shard = self.shard(&material);
        let mut entries = shard.entries.write();
        if let Some(present) = entries.keys.get(&material) {
            return Arc::clone(present);
        }
        while entries.keys.len() >= self.per_shard_max {
            entries.evict_one();
            shard.evictions.fetch_add(1, Ordering::Relaxed);
        }
        let key = Arc::new(key);
        entries.dial.insert(material);
        entries.keys.insert(material, Arc::clone(&key));
        key
    }

    /// Evicts a key from the fullest shard, to free a slot when the arena is full. Returns false if
    /// the cache is empty.
    pub(crate) fn evict_one(&self) -> bool {
        let counted = self.shards.iter().map(|shard| (shard.entries.read().keys.len(), shard));
        let Some((keys, fullest)) = counted.max_by_key(|(keys, _)| *keys) else { return false };
        let mut entries = fullest.entries.write();
        if !entries.keys.is_empty() {
            entries.evict_one();
            fullest.evictions.fetch_add(1, Ordering::Relaxed);
        }
        // If the shard was emptied since it was counted, other calls have freed slots, and
        // allocating is worth another try.
        keys > 0
    }

    pub(crate) fn remove(&self, material: &KeyMaterialId) {
        self.shard(material).entries.write().remove(material);
    }

    /// Removes and counts a damaged key, unless another call has done so. Its id may be the damaged
    /// part, so this searches for its address. Returns whether it was there.
    pub(crate) fn remove_damaged(&self, key: &BackingKey) -> bool {
        for shard in &self.shards {
            let mut entries = shard.entries.write();
            let found = entries.keys.iter().find(|(_, one)| std::ptr::eq(Arc::as_ptr(one), key));
            if let Some((&material, _)) = found {
                entries.remove(&material);
                shard.damaged.fetch_add(1, Ordering::Relaxed);
                return true;
            }
        }
        false
    }

    pub(crate) fn stats(&self) -> CacheStats {
        let mut stats = CacheStats::default();
        for shard in &self.shards {
            stats.keys += shard.entries.read().keys.len();
            stats.hits += shard.hits.load(Ordering::Relaxed);
            stats.misses += shard.misses.load(Ordering::Relaxed);
            stats.evictions += shard.evictions.load(Ordering::Relaxed);
            stats.damaged += shard.damaged.load(Ordering::Relaxed);
        }
        stats
    }
}

impl Entries {
    fn remove(&mut self, material: &KeyMaterialId) {
        self.keys.swap_remove(material);
        self.dial.remove(material);
    }

    /// Moves the clock hand to a key that was not used since the hand last passed it, and evicts
    /// that key. Two rounds suffice: the first one clears every bit.
    fn evict_one(&mut self) {
        for _ in 0..=2 * self.keys.len() {
            let next = match self.hand {
                Some(hand) => {
                    let after = (std::ops::Bound::Excluded(hand), std::ops::Bound::Unbounded);
                    self.dial.range(after).next().or_else(|| self.dial.first())
                }
                None => self.dial.first(),
            };
            let Some(&material) = next else { return };
            self.hand = Some(material);
            if !self.keys[&material].used.swap(false, Ordering::Relaxed) {
                self.remove(&material);
                return;
            }
        }
        // Every key was used again during both rounds. Evict the one at the hand.
        if let Some(hand) = self.hand {
            self.remove(&hand);
        }
    }
}

#[cfg(test)]
impl Cache {
    /// Changes a key that no call holds.
    pub(crate) fn change(&self, material: &KeyMaterialId, change: impl FnOnce(&mut BackingKey)) {
        let mut entries = self.shard(material).entries.write();
        change(Arc::get_mut(&mut entries.keys[material]).unwrap());
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::KeyId;

    use super::*;
    use crate::testing::{SeededEntropy, small_arena};

    fn key(arena: &Arc<crate::arena::Arena>, number: u8) -> BackingKey {
        let secret = arena.random(&SeededEntropy::new(1), 32).unwrap();
        // All keys fall into one shard, since their ids have the same first byte.
        let mut id = [0; 32];
        id[1] = number;
        BackingKey::new(
            KeyId::from_random([0; 16]),
            KeyMaterialId::new(id),
            crate::PlainMaterial::symmetric(secret),
        )
        .unwrap()
    }

    #[test]
    fn a_full_shard_evicts_a_key_that_was_not_used_recently() {
        let arena = small_arena();
        let cache = Cache::new(4 * SHARDS);
        let ids: Vec<_> = (0..4).map(|n| cache.insert(key(&arena, n)).material_id()).collect();
        // The first insertion over the limit clears all bits and evicts a key. From then on, used
        // keys stay.
        cache.insert(key(&arena, 4));
        let survivor = ids[2];
        for n in 5..40 {
            assert!(cache.get(&survivor).is_some(), "a key in use was evicted at {n}");
            cache.insert(key(&arena, n));
        }
        assert_eq!(cache.stats().keys, 4);
        assert_eq!(cache.stats().evictions, 36);
    }

    #[test]
    fn a_loop_over_slightly_too_many_keys_finds_most_of_them() {
        let (arena, cache) = (small_arena(), Cache::new(100 * SHARDS));
        for number in (0..104u8).cycle().take(1040) {
            // Reversing the bits scatters the ids, like real ones.
            let key = key(&arena, number.reverse_bits());
            if cache.get(&key.material_id()).is_none() {
                cache.insert(key);
            }
        }
        assert!(cache.stats().hits >= 688, "{:?}", cache.stats());
    }

    #[test]
    fn evicted_keys_free_their_slots() {
        let arena = small_arena();
        let free = arena.slots_free();
        let cache = Cache::new(SHARDS);
        for n in 0..50 {
            cache.insert(key(&arena, n));
        }
        assert_eq!(arena.slots_free(), free - 1);
        assert!(cache.evict_one());
        assert!(!cache.evict_one());
        assert_eq!(arena.slots_free(), free);
    }
}
