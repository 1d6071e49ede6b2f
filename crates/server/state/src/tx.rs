//! The transaction of one command. Each part adds the methods that change its rows.

use keyward_model::Timestamp;

use crate::state::State;
use crate::store::Batch;

/// Changes the state and records each changed row.
pub(crate) struct Tx<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) batch: &'a mut Batch,
    /// The stamp of this command, which orders changes. What expires or is due goes by [`Self::date`].
    pub(crate) now: Timestamp,
}
