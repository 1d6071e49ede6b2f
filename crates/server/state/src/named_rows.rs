//! Rows that every call finds by name, and that lists and `apply` read in order.
//!
//! Each step in a tree of names follows three pointers, and with thousands of rows most of them miss
//! the CPU's caches. So a hash trie indexes the same rows. Its hashes are keyed at random, because
//! users choose the names. Nothing iterates over it, so the state stays deterministic.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

/// Rows by name.
#[derive(Clone)]
pub(crate) struct NamedRows<V> {
    ordered: RedBlackTreeMapSync<Arc<str>, Arc<V>>,
    hashed: HashTrieMapSync<Arc<str>, Arc<V>>,
}

impl<V> NamedRows<V> {
    pub(crate) fn new() -> Self {
        Self { ordered: RedBlackTreeMapSync::new_sync(), hashed: HashTrieMapSync::new_sync() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<V>> {
        self.hashed.get(name)
    }

    pub(crate) fn contains_key(&self, name: &str) -> bool {
        self.hashed.contains_key(name)
    }

    /// Returns whether `other` is an unchanged copy. Equal rows need not be one.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.ordered.ptr_eq(&other.ordered)
    }

    pub(crate) fn size(&self) -> usize {
        self.ordered.size()
    }

    /// Returns the rows in the order of their names.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<V>> {
        self.ordered.values()
    }

    /// Like [`Self::values`], for the names between two bounds.
    pub(crate) fn between<'a>(
        &'a self,
        start: Bound<&str>,
        end: Bound<&str>,
    ) -> impl Iterator<Item = &'a Arc<V>> + use<'a, V> {
        let bounds = (start.map(Arc::<str>::from), end.map(Arc::<str>::from));
        self.ordered.range(bounds).map(|(_, row)| row)
    }

    /// Inserts or replaces a row.
    pub(crate) fn insert(&mut self, name: Arc<str>, row: Arc<V>) {
        self.hashed.insert_mut(Arc::clone(&name), Arc::clone(&row));
        self.ordered.insert_mut(name, row);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.hashed.remove_mut(name);
        self.ordered.remove_mut(name);
    }
}

impl<V> Default for NamedRows<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: PartialEq> PartialEq for NamedRows<V> {
    fn eq(&self, other: &Self) -> bool {
        self.ordered == other.ordered
    }
}

impl<V: fmt::Debug> fmt::Debug for NamedRows<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(&self.ordered).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_copy_finds_and_lists_what_a_sorted_map_does(
            changes in prop::collection::vec(("[a-d]{1,3}", any::<Option<u8>>()), 0..60),
        ) {
            let (mut rows, mut model, mut copies) = (NamedRows::new(), BTreeMap::new(), Vec::new());
            for (name, row) in &changes {
                if let Some(row) = row.map(Arc::new) {
                    rows.insert(name.as_str().into(), Arc::clone(&row));
                    model.insert(name.as_str(), row);
                } else {
                    rows.remove(name);
                    model.remove(name.as_str());
                }
                copies.push((rows.clone(), model.clone()));
            }
            for (rows, model) in copies {
                prop_assert!(rows.values().eq(model.values()));
                let part = rows.between(Bound::Included("b"), Bound::Excluded("c"));
                prop_assert!(part.eq(model.range("b".."c").map(|(_, row)| row)));
                for (name, _) in &changes {
                    prop_assert_eq!(rows.get(name), model.get(name.as_str()));
                }
            }
        }
    }
}
