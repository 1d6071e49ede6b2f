//! What the state remembers for retries: the outcomes of commands, and the receipts of calls.

mod apply;
mod outcomes;
pub(crate) mod receipts;
mod suspended_keys;

use std::sync::Arc;

use keyward_model::Timestamp;
use rpds::RedBlackTreeMapSync;

use self::receipts::Receipts;
use crate::ids::CommandId;
use crate::invariants::Found;
use crate::outcome::Outcome;
use crate::tables::{Declaration, Schema};

pub use self::receipts::{CallAttempt, Receipt, Subject};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetriesPart {
    pub(crate) earlier: crate::quotas::QuotasPart,
    outcomes: RedBlackTreeMapSync<CommandId, Arc<(Timestamp, Outcome)>>,
    outcome_ages: RedBlackTreeMapSync<(Timestamp, CommandId), ()>,
    receipts: Receipts,
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] =
    &[outcomes::OutcomesTable::DECLARATION, receipts::ReceiptsTable::DECLARATION];

pub(crate) fn check(state: &RetriesPart, found: &mut Found) {
    let have_ages = state.outcomes.size() == state.outcome_ages.size();
    found.unless(have_ages, "the Region's", "outcomes", "do not have one age each");
}
