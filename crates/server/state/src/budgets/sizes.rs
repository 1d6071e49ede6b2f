//! Upper estimates of the memory of rows, with their index entries and their compiled policies.
//!
//! **These numbers decide whether a command is rejected, so changing one needs a Region version.**
//! They depend only on a row's content, and never on the machine or the compiler of policies.
//! Disabling and revoking change no size. `tests/state/memory.rs` compares them with an allocator.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::AccountId;

/// A row that counts against the budget of an account.
pub(crate) trait Charged {
    /// Returns the account, and the row's size in bytes.
    fn charge(&self) -> (AccountId, u64);
}

impl<R: Charged> Charged for Arc<R> {
    fn charge(&self) -> (AccountId, u64) {
        (**self).charge()
    }
}

/// What the allocator adds to a string, at most.
pub(crate) const ALLOCATION: usize = 32;

/// A B-tree with entries of `entry` bytes. A node has room for 11 entries, and holds at least 5.
pub(crate) fn tree(entries: usize, entry: usize) -> usize {
    entries.div_ceil(5) * (11 * entry + 48)
}

pub(crate) fn strings<'a>(all: impl IntoIterator<Item = &'a String>) -> usize {
    all.into_iter().map(|text| ALLOCATION + text.len()).sum()
}

pub(crate) fn pairs(map: &BTreeMap<String, String>) -> usize {
    tree(map.len(), 48) + strings(map.keys()) + strings(map.values())
}
