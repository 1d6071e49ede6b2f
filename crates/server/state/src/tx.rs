//! The changes of one command. `Tx<'_, P>` has the changes of the part `P`, and borrows only that part and
//! those before it. It changes an earlier part through that part's methods, as in `self.links().mark_lost(…)`.

use std::marker::PhantomData;

use keyward_model::{KeyMaterialId, Timestamp};

use crate::codec;
use crate::state::State;
use crate::store::{Batch, Change};
use crate::tables::{Budget, Indexed, Removable, Schema};

/// Implemented by the part `P`, by the parts after it, and by the whole state.
pub(crate) trait Uses<P> {
    fn part(&self) -> &P;
    fn part_mut(&mut self) -> &mut P;
}

/// Changes the rows of a part, and records each changed row.
pub(crate) struct Tx<'a, P> {
    pub(crate) state: &'a mut P,
    pub(crate) batch: PartBatch<'a, P>,
    /// The stamp of this command, which orders changes. What expires or is due goes by [`Self::date`].
    pub(crate) now: Timestamp,
}

impl<'a, P> Tx<'a, P> {
    pub(crate) fn new(state: &'a mut P, batch: &'a mut Batch, now: Timestamp) -> Self {
        Self { state, batch: PartBatch(batch, PhantomData), now }
    }

    pub(crate) fn of_part<Q>(&mut self) -> Tx<'_, Q>
    where
        P: Uses<Q>,
    {
        Tx::new(self.state.part_mut(), self.batch.0, self.now)
    }

    /// Removes a row that counts against a budget.
    pub(crate) fn remove<T: Removable<Part = P>>(&mut self, row: &T::Row) {
        self.batch.0.delete(T::DECLARATION.table, T::KEY_BYTES(&T::KEY_OF(row)));
        T::unindex(self.state, row);
    }

    /// Returns the same changes with another stamp.
    pub(crate) fn at(&mut self, now: Timestamp) -> Tx<'_, P> {
        Tx::new(self.state, self.batch.0, now)
    }
}

/// The batch of a command, as far as the part `P` can write it.
pub(crate) struct PartBatch<'a, P>(&'a mut Batch, PhantomData<P>);

impl<P> PartBatch<'_, P> {
    pub(crate) fn put<T: Indexed<Part = P>>(&mut self, row: &T::Row) {
        self.put_at::<T>(&T::KEY_OF(row), row);
    }

    pub(crate) fn put_at<T: Schema<Part = P>>(&mut self, key: &T::Key, row: &T::Row) {
        self.put_bytes::<T>(key, codec::encode(row));
    }

    pub(crate) fn put_bytes<T: Schema<Part = P>>(&mut self, key: &T::Key, row: Vec<u8>) {
        self.0.put(T::DECLARATION.table, T::KEY_BYTES(key), row);
    }

    pub(crate) fn delete<T: Schema<Part = P>>(&mut self, key: &T::Key) {
        const { assert!(matches!(T::DECLARATION.budget, Budget::Ignores), "use `Tx::remove`") };
        self.0.delete(T::DECLARATION.table, T::KEY_BYTES(key));
    }

    pub(crate) fn delete_range<T: Schema<Part = P>>(&mut self, from: Vec<u8>, until: Vec<u8>) {
        self.0.changes.push(Change::DeleteRange(T::DECLARATION.table, from, until));
    }

    pub(crate) fn note_scrubbed(&mut self, material: KeyMaterialId) {
        self.0.scrubbed.push(material);
    }

    #[cfg(test)]
    pub(crate) fn take(&mut self) -> Batch {
        std::mem::take(self.0)
    }
}

impl PartBatch<'_, State> {
    /// Only the code above the parts has the whole batch.
    pub(crate) fn whole(&mut self) -> &mut Batch {
        self.0
    }
}

impl<P> std::ops::Deref for PartBatch<'_, P> {
    type Target = Batch;

    fn deref(&self) -> &Batch {
        self.0
    }
}
