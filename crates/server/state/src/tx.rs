//! The changes of one command. `Tx<'_, P>` has the changes of the part `P`, and borrows only that part and
//! those before it. It changes an earlier part through that part's methods, as in `self.links().mark_lost(…)`.

use keyward_model::Timestamp;

use crate::store::Batch;

/// Implemented by the part `P`, by the parts after it, and by the whole state.
pub(crate) trait Uses<P> {
    fn part(&self) -> &P;
    fn part_mut(&mut self) -> &mut P;
}

/// Changes the rows of a part, and records each changed row.
pub(crate) struct Tx<'a, P> {
    pub(crate) state: &'a mut P,
    pub(crate) batch: &'a mut Batch,
    /// The stamp of this command, which orders changes. What expires or is due goes by [`Self::date`].
    pub(crate) now: Timestamp,
}

impl<'a, P> Tx<'a, P> {
    pub(crate) fn new(state: &'a mut P, batch: &'a mut Batch, now: Timestamp) -> Self {
        Self { state, batch, now }
    }

    pub(crate) fn of_part<Q>(&mut self) -> Tx<'_, Q>
    where
        P: Uses<Q>,
    {
        Tx { state: self.state.part_mut(), batch: self.batch, now: self.now }
    }

    /// Returns the same changes with another stamp.
    pub(crate) fn at(&mut self, now: Timestamp) -> Tx<'_, P> {
        Tx { state: self.state, batch: self.batch, now }
    }
}
