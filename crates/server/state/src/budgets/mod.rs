//! Budgets: how much memory the rows of an account, and of the Region, may take on each node.

mod footprint;
pub(crate) mod limits;
pub(crate) mod sizes;

use std::io;
use std::sync::Arc;

use self::footprint::Footprint;
use self::limits::Budgets;
pub use self::limits::{BudgetScope, BudgetUse};
use crate::invariants::Found;
use crate::load::load_meta;
use crate::store::Store;

/// Key of the row with the budgets.
const META_BUDGETS: &[u8] = b"budgets";

/// The part's rows and indexes, and the parts before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BudgetsPart {
    pub(crate) earlier: crate::cluster::ClusterPart,
    limits: Arc<Budgets>,
    /// Whoever inserts or removes a row of an account counts it here.
    pub(crate) footprint: Footprint,
}

pub(crate) fn load(state: &mut BudgetsPart, store: &dyn Store) -> io::Result<()> {
    state.limits = load_meta(store, META_BUDGETS)?.unwrap_or_default();
    Ok(())
}

pub(crate) fn check(state: &BudgetsPart, found: &mut Found) {
    let footprint = &state.footprint;
    let sum: u64 = footprint.accounts().map(|account| footprint.of(account)).sum();
    found.unless(sum == footprint.total(), "the Region's", "memory", "is not that of its accounts");
}
