//! What the Region records about calls: audit chains, the authors of changes, and totals of usage.

pub(crate) mod audit_chain;
pub(crate) mod authors;
pub(crate) mod losses;
mod stored_trails;
mod totals;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::NodeId;
use rpds::RedBlackTreeMapSync;

use self::usage::RecentUsage;
use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::audit_chain::{AuditChain, AuditCommit, AuditHead};
pub use self::authors::{Author, AuthoredChange};
pub use self::losses::Loss;
pub use self::stored_trails::{STORED_TRAILS_MAX, StoredTrail};
pub use self::usage::UsageBatch;

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordsPart {
    pub(crate) earlier: crate::links::LinksPart,
    authored: RedBlackTreeMapSync<u64, AuthoredChange>,
    /// The audit chains of members and former members.
    audit_chains: Arc<BTreeMap<NodeId, Arc<AuditChain>>>,
    stored_trails: Arc<BTreeMap<NodeId, StoredTrail>>,
    usage: RecentUsage,
}

impl RecordsPart {
    /// Returns the audit chains of members and former members.
    #[must_use]
    #[inline]
    pub fn audit_chains(&self) -> &Arc<BTreeMap<NodeId, Arc<AuditChain>>> {
        &self.audit_chains
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    usage::UsageRow::DECLARATION,
    usage::RecentUsageTable::DECLARATION,
    usage::UsageHistoryTable::DECLARATION,
    usage::LifetimeRows::DECLARATION,
    authors::AuthorsTable::DECLARATION,
    audit_chain::AuditChainsTable::DECLARATION,
    stored_trails::StoredTrailsRow::DECLARATION,
];

pub(crate) fn check(state: &RecordsPart, found: &mut Found) {
    for (node, chain) in state.audit_chains.iter() {
        found.unless(!chain.heads.is_empty(), "node", node, "has an audit chain without a head");
    }
}
