//! Counts the keys that have changed in memory.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Faults {
    /// The damaged domain keys and file keys. The caches count their own.
    pub(crate) uncached: AtomicU64,
    /// How many keys have changed in a way that only a fault of memory explains.
    pub(crate) of_memory: AtomicU64,
}

impl Faults {
    pub(crate) fn count_uncached(&self) {
        self.uncached.fetch_add(1, Ordering::Relaxed);
        self.of_memory.fetch_add(1, Ordering::Relaxed);
    }
}
