//! The keys of a load, by usage.

use keyward_model::{KeySpec, KeyUsage};

use crate::mix::Operation;

/// A key of a load.
#[derive(Clone, Debug)]
pub struct Key {
    /// The id, ARN or alias.
    pub id: String,
    /// The spec.
    pub spec: KeySpec,
    /// The usage.
    pub usage: KeyUsage,
}

impl Key {
    /// Returns the algorithm that the load uses: the key's first one.
    #[must_use]
    pub fn algorithm(&self) -> &'static str {
        self.spec.algorithms(self.usage).first().map_or("", |algorithm| algorithm.name())
    }
}

/// The keys of a load. Collect them from [`Key`]s, or convert the ids of symmetric keys.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Sorted by usage.
    all: Vec<Key>,
    /// The part of `all` that each operation can use.
    by_operation: Vec<std::ops::Range<usize>>,
}

impl Keys {
    /// Returns the keys that an operation can use.
    #[must_use]
    pub fn of(&self, operation: Operation) -> &[Key] {
        &self.all[self.by_operation[operation.index()].clone()]
    }

    /// Returns all keys.
    #[must_use]
    pub fn all(&self) -> &[Key] {
        &self.all
    }
}

impl FromIterator<Key> for Keys {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        let mut all = Vec::from_iter(keys);
        all.sort_by_key(|key| key.usage.name());
        let part = |operation: &Operation| match operation.key_usage() {
            None => 0..all.len(),
            Some(usage) => {
                let start = all.partition_point(|key| key.usage.name() < usage.name());
                start..all.partition_point(|key| key.usage.name() <= usage.name())
            }
        };
        Self { by_operation: Operation::ALL.iter().map(part).collect(), all }
    }
}

impl From<Vec<String>> for Keys {
    fn from(ids: Vec<String>) -> Self {
        let (spec, usage) = (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt);
        ids.into_iter().map(|id| Key { id, spec, usage }).collect()
    }
}
