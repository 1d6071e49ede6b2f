//! What the state remembers for retries: the outcomes of commands, and the receipts of calls.

mod apply;
mod outcomes;
pub(crate) mod receipts;
mod suspended_keys;

use std::io;
use std::sync::Arc;

use keyward_model::Timestamp;
use rpds::RedBlackTreeMapSync;

use self::receipts::Receipts;
pub use self::receipts::{CallAttempt, Receipt, Subject};
use crate::ids::CommandId;
use crate::invariants::Found;
use crate::load::{load_table, row};
use crate::outcome::Outcome;
use crate::store::{Store, Table};

/// The part's rows and indexes, and the parts before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetriesPart {
    pub(crate) earlier: crate::quotas::QuotasPart,
    outcomes: RedBlackTreeMapSync<CommandId, Arc<(Timestamp, Outcome)>>,
    outcome_ages: RedBlackTreeMapSync<(Timestamp, CommandId), ()>,
    receipts: Receipts,
}

pub(crate) fn load(state: &mut RetriesPart, store: &dyn Store) -> io::Result<()> {
    store.scan(Table::Outcomes, &mut |id, bytes| {
        let id = CommandId::try_from(id)
            .map_err(|_| io::Error::other("table outcomes: a row key has the wrong length"))?;
        let kept: (Timestamp, Outcome) = row(Table::Outcomes, bytes)?;
        state.outcome_ages.insert_mut((kept.0, id), ());
        state.outcomes.insert_mut(id, Arc::new(kept));
        Ok(())
    })?;
    load_table(store, Table::Receipts, |row| state.receipts.insert(row))
}

pub(crate) fn check(state: &RetriesPart, found: &mut Found) {
    let have_ages = state.outcomes.size() == state.outcome_ages.size();
    found.unless(have_ages, "the Region's", "outcomes", "do not have one age each");
}
