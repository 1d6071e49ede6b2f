//! What the Region records about calls: audit chains, the authors of changes, and totals of usage.

pub(crate) mod audit_chain;
pub(crate) mod authors;
pub(crate) mod losses;
mod totals;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::NodeId;
use rpds::RedBlackTreeMapSync;

pub use self::audit_chain::{AuditChain, AuditCommit, AuditHead};
pub use self::authors::{Author, AuthoredChange};
pub use self::losses::Loss;
use self::usage::RecentUsage;
pub use self::usage::UsageBatch;
use crate::invariants::Found;
use crate::load::load_table;
use crate::store::{Store, Table};

pub(crate) const META_USAGE: &[u8] = b"usage";

/// The part's rows and indexes, and the parts before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordsPart {
    pub(crate) earlier: crate::links::LinksPart,
    authored: RedBlackTreeMapSync<u64, AuthoredChange>,
    /// The audit chains of members and former members.
    audit_chains: Arc<BTreeMap<NodeId, Arc<AuditChain>>>,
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

pub(crate) fn load(state: &mut RecordsPart, store: &dyn Store) -> io::Result<()> {
    state.usage = RecentUsage::load(store)?;
    load_table(store, Table::Authors, |change: AuthoredChange| {
        state.authored.insert_mut(change.number, change);
    })?;
    load_table(store, Table::AuditChains, |(node, chain)| {
        Arc::make_mut(&mut state.audit_chains).insert(node, chain);
    })
}

pub(crate) fn check(state: &RecordsPart, found: &mut Found) {
    for (node, chain) in state.audit_chains.iter() {
        found.unless(!chain.heads.is_empty(), "node", node, "has an audit chain without a head");
    }
}
