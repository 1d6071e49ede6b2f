//! A cache of data keys. With it, a program encrypts many messages under one data key, within
//! limits on age, messages and bytes (AWS Encryption SDK developer guide, "Data key caching"). This
//! saves calls, and the program can continue during a short outage of the service. The
//! disadvantage: a disabled KMS key stays usable until its cached data keys have expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::CallError;

/// Limits on the use of cached data keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheLimits {
    /// The most time from a data key's creation to its last use.
    pub age_max: Duration,
    /// The most messages that are encrypted under one data key.
    pub messages_max: u64,
    /// The most bytes that are encrypted under one data key.
    pub bytes_max: u64,
    /// The most data keys in the cache. The oldest one is evicted first.
    pub entries_max: usize,
}

impl Default for CacheLimits {
    fn default() -> Self {
        Self {
            age_max: Duration::from_secs(300),
            messages_max: 1 << 20,
            bytes_max: 1 << 40,
            entries_max: 1000,
        }
    }
}

/// A data key, in plaintext and encrypted. The plaintext is wiped on drop.
pub struct DataKey {
    plaintext: Zeroizing<Vec<u8>>,
    encrypted: Vec<u8>,
}

impl DataKey {
    /// Returns a data key from its plaintext and its encrypted form.
    #[must_use]
    pub fn new(plaintext: Vec<u8>, encrypted: Vec<u8>) -> Self {
        Self { plaintext: Zeroizing::new(plaintext), encrypted }
    }

    /// Returns the plaintext.
    #[must_use]
    pub fn plaintext(&self) -> &[u8] {
        &self.plaintext
    }

    /// Returns the encrypted form, which is stored with the message.
    #[must_use]
    pub fn encrypted(&self) -> &[u8] {
        &self.encrypted
    }
}

/// An encryption context.
pub type Context = BTreeMap<String, String>;

#[derive(PartialEq, Eq, PartialOrd, Ord, Clone)]
enum CacheKey {
    /// For encryption: the id of the KMS key, and the encryption context.
    Encrypt(String, Context),
    /// For decryption: the encrypted data key, and the encryption context.
    Decrypt(Vec<u8>, Context),
}

struct Entry {
    key: Arc<DataKey>,
    created: Duration,
    messages: u64,
    bytes: u64,
}

/// A cache of data keys. Share one between all tasks.
pub struct DataKeyCache {
    limits: CacheLimits,
    entries: Mutex<BTreeMap<CacheKey, Entry>>,
}

impl DataKeyCache {
    /// Returns an empty cache.
    #[must_use]
    pub fn new(limits: CacheLimits) -> Self {
        Self { limits, entries: Mutex::default() }
    }

    /// Returns a data key to encrypt a message of `bytes` bytes: a cached one within its limits, or
    /// a new one from `generate`. A message that is larger than the limit gets a data key of its
    /// own.
    ///
    /// # Errors
    /// Fails if `generate` fails.
    pub async fn to_encrypt<Fut>(
        &self,
        key_id: &str,
        context: &Context,
        bytes: u64,
        generate: impl FnOnce() -> Fut,
    ) -> Result<Arc<DataKey>, CallError>
    where
        Fut: Future<Output = Result<DataKey, CallError>>,
    {
        let cache_key = CacheKey::Encrypt(key_id.to_owned(), context.clone());
        if let Some(key) = self.cached(&cache_key, bytes, RealEnv.boot_now()) {
            return Ok(key);
        }
        let key = Arc::new(generate().await?);
        self.insert(cache_key, &key, 1, bytes, RealEnv.boot_now());
        Ok(key)
    }

    /// Returns the data key of a message, from the cache or decrypted by `decrypt`.
    ///
    /// # Errors
    /// Fails if `decrypt` fails.
    pub async fn to_decrypt<Fut>(
        &self,
        encrypted: &[u8],
        context: &Context,
        decrypt: impl FnOnce() -> Fut,
    ) -> Result<Arc<DataKey>, CallError>
    where
        Fut: Future<Output = Result<Vec<u8>, CallError>>,
    {
        let cache_key = CacheKey::Decrypt(encrypted.to_vec(), context.clone());
        let now = RealEnv.boot_now();
        let cached = self
            .entries
            .lock()
            .get(&cache_key)
            .filter(|e| self.is_fresh(e, now))
            .map(|e| Arc::clone(&e.key));
        if let Some(key) = cached {
            return Ok(key);
        }
        let key = Arc::new(DataKey::new(decrypt().await?, encrypted.to_vec()));
        self.insert(cache_key, &key, 0, 0, RealEnv.boot_now());
        Ok(key)
    }

    /// Removes all data keys, for example after a KMS key was disabled.
    pub fn clear(&self) {
        self.entries.lock().clear();
    }

    fn is_fresh(&self, entry: &Entry, now: Duration) -> bool {
        now.saturating_sub(entry.created) < self.limits.age_max
    }

    fn cached(&self, cache_key: &CacheKey, bytes: u64, now: Duration) -> Option<Arc<DataKey>> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(cache_key)?;
        let fits = self.is_fresh(entry, now)
            && entry.messages < self.limits.messages_max
            && entry.bytes.saturating_add(bytes) <= self.limits.bytes_max;
        if !fits {
            entries.remove(cache_key);
            return None;
        }
        entry.messages += 1;
        entry.bytes += bytes;
        Some(Arc::clone(&entry.key))
    }

    fn insert(
        &self,
        cache_key: CacheKey,
        key: &Arc<DataKey>,
        messages: u64,
        bytes: u64,
        now: Duration,
    ) {
        if self.limits.entries_max == 0 || bytes > self.limits.bytes_max {
            return;
        }
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| self.is_fresh(entry, now));
        while entries.len() >= self.limits.entries_max {
            let oldest = entries
                .iter()
                .min_by_key(|(_, entry)| entry.created)
                .map(|(cache_key, _)| cache_key.clone());
            let Some(oldest) = oldest else { break };
            entries.remove(&oldest);
        }
        entries.insert(cache_key, Entry { key: Arc::clone(key), created: now, messages, bytes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(limits: CacheLimits) -> (DataKeyCache, CacheKey) {
        let cache = DataKeyCache::new(limits);
        let cache_key = CacheKey::Encrypt("k".to_owned(), Context::new());
        let key = Arc::new(DataKey::new(vec![1; 32], vec![2]));
        cache.insert(cache_key.clone(), &key, 1, 10, Duration::ZERO);
        (cache, cache_key)
    }

    #[test]
    fn data_keys_are_reused_only_within_the_limits() {
        let limits = CacheLimits {
            age_max: Duration::from_secs(10),
            messages_max: 3,
            bytes_max: 100,
            entries_max: 2,
        };
        let at = Duration::from_secs;
        let (by_age, cache_key) = cache(limits);
        assert!(by_age.cached(&cache_key, 1, at(9)).is_some());
        assert!(by_age.cached(&cache_key, 1, at(10)).is_none());
        let (by_messages, cache_key) = cache(limits);
        assert!(by_messages.cached(&cache_key, 1, at(1)).is_some());
        assert!(by_messages.cached(&cache_key, 1, at(1)).is_some());
        assert!(by_messages.cached(&cache_key, 1, at(1)).is_none(), "the fourth message");
        let (by_bytes, cache_key) = cache(limits);
        assert!(by_bytes.cached(&cache_key, 90, at(1)).is_some());
        assert!(by_bytes.cached(&cache_key, 1, at(1)).is_none(), "byte 101");
        let (full, cache_key) = cache(limits);
        for number in 1..=2u8 {
            let key = Arc::new(DataKey::new(vec![number; 32], vec![number]));
            let context = Context::from([("n".to_owned(), number.to_string())]);
            full.insert(CacheKey::Encrypt("k".to_owned(), context), &key, 1, 1, at(1));
        }
        assert!(full.cached(&cache_key, 1, at(2)).is_none(), "the oldest data key was evicted");
        assert_eq!(full.entries.lock().len(), 2);
        full.clear();
        assert!(full.entries.lock().is_empty());
    }
}
