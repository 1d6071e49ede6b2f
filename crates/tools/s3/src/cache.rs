//! A bounded cache whose entries expire. Concurrent requests for an entry share one load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

const CAPACITY: usize = 4096;

pub struct Cache<V> {
    lifetime: Duration,
    entries: Mutex<BTreeMap<String, Entry<V>>>,
}

struct Entry<V> {
    /// Counts from before the load, so a slow load does not extend the lifetime.
    expires: Duration,
    value: Arc<OnceCell<V>>,
}

impl<V: Clone> Cache<V> {
    pub fn new(lifetime: Duration) -> Self {
        Self { lifetime, entries: Mutex::default() }
    }

    /// Returns the cached value, or awaits `load`. Errors are not cached.
    pub async fn get<E>(
        &self,
        name: &str,
        load: impl Future<Output = Result<V, E>>,
    ) -> Result<V, E> {
        self.cell(name, RealEnv.boot_now()).get_or_try_init(|| load).await.cloned()
    }

    fn cell(&self, name: &str, now: Duration) -> Arc<OnceCell<V>> {
        let mut entries = self.entries.lock();
        let is_used =
            |entry: &Entry<V>| entry.value.initialized() || Arc::strong_count(&entry.value) > 1;
        if let Some(entry) = entries.get(name).filter(|entry| now < entry.expires && is_used(entry))
        {
            return entry.value.clone();
        }
        // Failed loads are evicted first, so denied callers cannot empty the cache.
        if entries.len() >= CAPACITY
            && let Some((oldest, _)) =
                entries.iter().min_by_key(|(_, entry)| (is_used(entry), entry.expires))
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
        let value = Arc::new(OnceCell::new());
        entries.insert(name.into(), Entry { expires: now + self.lifetime, value: value.clone() });
        value
    }

    pub fn remove(&self, name: &str) {
        self.entries.lock().remove(name);
    }

    pub fn remove_expired(&self, now: Duration) {
        self.entries.lock().retain(|_, entry| now < entry.expires);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn concurrent_requests_share_the_first_successful_load() {
        let cache = Cache::new(HOUR);
        let get = |result| {
            cache.get("a", async move {
                tokio::task::yield_now().await;
                result
            })
        };
        let results = futures_util::future::join_all([Err(()), Ok(1), Ok(2)].map(get)).await;
        assert_eq!(results, [Err(()), Ok(1), Ok(1)]);
    }

    #[test]
    fn values_expire_despite_use_and_are_dropped() {
        let (cache, value) = (Cache::new(HOUR), Arc::new(()));
        for name in ["used", "idle"] {
            cache.cell(name, Duration::ZERO).set(value.clone()).unwrap();
        }
        assert!(cache.cell("used", HOUR / 2).initialized());
        assert!(!cache.cell("used", HOUR).initialized());
        cache.remove_expired(HOUR);
        assert_eq!(Arc::strong_count(&value), 1);
    }

    #[test]
    fn a_full_cache_evicts_failed_loads_first() {
        let cache = Cache::new(HOUR);
        cache.cell("loaded", Duration::ZERO).set(()).unwrap();
        for number in 0..CAPACITY + 2 {
            cache.cell(&number.to_string(), HOUR / 2);
        }
        assert_eq!(cache.entries.lock().len(), CAPACITY);
        assert!(cache.cell("loaded", HOUR / 2).initialized());
    }
}
