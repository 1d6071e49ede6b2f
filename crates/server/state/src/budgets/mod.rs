//! Budgets: how much memory the rows of an account, and of the Region, may take on each node.

mod footprint;
pub(crate) mod limits;
pub(crate) mod sizes;

use std::sync::Arc;

use self::footprint::Footprint;
use self::limits::Budgets;
use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::limits::{BudgetScope, BudgetUse};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BudgetsPart {
    pub(crate) earlier: crate::cluster::ClusterPart,
    limits: Arc<Budgets>,
    /// The tables that declare `budget Counts` count their rows here.
    pub(crate) footprint: Footprint,
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[limits::BudgetsRow::DECLARATION];

pub(crate) fn check(state: &BudgetsPart, found: &mut Found) {
    let footprint = &state.footprint;
    let sum: u64 = footprint.accounts().map(|account| footprint.of(account)).sum();
    found.unless(sum == footprint.total(), "the Region's", "memory", "is not that of its accounts");
}
