//! The grants of a key: a sorted list in copy-on-write chunks. Unlike the `rpds` collections, it
//! can be iterated without allocating.

use std::sync::Arc;

use keyward_model::AccountId;

use super::constraint::{PairFilter, required_pairs};
use crate::principal::root_account;
use crate::{GrantOperations, GrantTerms};

/// A change to a shared set copies one chunk and the list of chunks.
const CHUNK_ENTRIES_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grantee<'g> {
    Account(AccountId),
    Arn(&'g str),
}

/// A grant, with inline copies of the fields that a search reads first.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) pairs: PairFilter,
    pub(super) operations: GrantOperations,
    account: Option<AccountId>,
    pub(super) terms: Arc<GrantTerms>,
}

impl Entry {
    fn grantee(&self) -> Grantee<'_> {
        self.account.map_or(Grantee::Arn(&self.terms.grantee), Grantee::Account)
    }

    fn sort_key(&self) -> (Grantee<'_>, &str) {
        (self.grantee(), &self.terms.label)
    }
}

/// A chunk of entries, which is never empty.
type Chunk = Arc<Vec<Entry>>;

/// The grants of one key. Cloning takes constant time. The order of insertion has no effect.
#[derive(Clone, Debug, Default)]
pub struct GrantSet {
    /// Most keys never have a grant, and need no allocation.
    chunks: Option<Arc<Vec<Chunk>>>,
}

impl GrantSet {
    /// Adds a grant, or replaces the grant with the same grantee and label.
    pub fn insert(&mut self, terms: Arc<GrantTerms>) {
        let place = self.locate(&terms);
        let entry = Entry {
            pairs: PairFilter::new(required_pairs(terms.constraint.as_ref())),
            operations: terms.operations,
            account: root_account(&terms.grantee),
            terms,
        };
        let chunks = self.chunks_mut();
        let Some((chunk, index)) = place else {
            chunks.push(Arc::new(vec![entry]));
            return;
        };
        let entries = Arc::make_mut(&mut chunks[chunk]);
        match index {
            Ok(index) => entries[index] = entry,
            Err(index) => entries.insert(index, entry),
        }
        if entries.len() >= CHUNK_ENTRIES_MAX {
            let upper_half = entries.split_off(CHUNK_ENTRIES_MAX / 2);
            entries.shrink_to_fit();
            chunks.insert(chunk + 1, Arc::new(upper_half));
        }
    }

    /// Removes the grant with this grantee and label, if the set has it.
    pub fn remove(&mut self, terms: &GrantTerms) {
        let Some((chunk, Ok(index))) = self.locate(terms) else { return };
        let chunks = self.chunks_mut();
        Arc::make_mut(&mut chunks[chunk]).remove(index);
        if chunks[chunk].is_empty() {
            chunks.remove(chunk);
        }
    }

    /// Returns the grants of one grantee, sorted by label.
    pub(super) fn of<'a>(&'a self, grantee: Grantee<'_>) -> impl Iterator<Item = &'a [Entry]> {
        let is_before = move |entry: &Entry| entry.grantee() < grantee;
        let first = self.chunks().partition_point(|chunk| chunk.last().is_some_and(is_before));
        self.chunks()[first..].iter().map_while(move |chunk| {
            let rest = &chunk[chunk.partition_point(is_before)..];
            let count = rest.partition_point(|entry| entry.grantee() == grantee);
            (count > 0).then(|| &rest[..count])
        })
    }

    /// Returns the chunk for a grant and the result of searching it, unless the set is empty.
    fn locate(&self, terms: &GrantTerms) -> Option<(usize, Result<usize, usize>)> {
        let grantee =
            root_account(&terms.grantee).map_or(Grantee::Arn(&terms.grantee), Grantee::Account);
        let key = (grantee, &*terms.label);
        let chunk =
            self.chunks().partition_point(|chunk| chunk[0].sort_key() <= key).saturating_sub(1);
        Some((
            chunk,
            self.chunks().get(chunk)?.binary_search_by(|entry| entry.sort_key().cmp(&key)),
        ))
    }

    fn chunks(&self) -> &[Chunk] {
        self.chunks.as_deref().map_or(&[], Vec::as_slice)
    }

    fn chunks_mut(&mut self) -> &mut Vec<Chunk> {
        Arc::make_mut(self.chunks.get_or_insert_default())
    }

    fn terms(&self) -> impl Iterator<Item = &Arc<GrantTerms>> {
        self.chunks().iter().flat_map(|chunk| chunk.iter()).map(|entry| &entry.terms)
    }
}

impl PartialEq for GrantSet {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.chunks(), other.chunks()) || self.terms().eq(other.terms())
    }
}

impl Eq for GrantSet {}
