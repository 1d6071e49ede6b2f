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

use self::audit_chain::AuditChain;
use self::authors::AuthoredChange;
use self::usage::RecentUsage;
use crate::invariants::Found;
use crate::load::load_table;
use crate::state::State;
use crate::store::{Store, Table};

pub(crate) const META_USAGE: &[u8] = b"usage";

/// The part's rows and indexes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RecordsPart {
    authored: RedBlackTreeMapSync<u64, AuthoredChange>,
    /// The audit chains of members and former members.
    audit_chains: Arc<BTreeMap<NodeId, Arc<AuditChain>>>,
    usage: RecentUsage,
}

impl State {
    /// Returns the audit chains of members and former members.
    #[must_use]
    #[inline]
    pub fn audit_chains(&self) -> &Arc<BTreeMap<NodeId, Arc<AuditChain>>> {
        &self.records.audit_chains
    }
}

pub(crate) fn load(state: &mut State, store: &dyn Store) -> io::Result<()> {
    state.records.usage = RecentUsage::load(store)?;
    load_table(store, Table::Authors, |change: AuthoredChange| {
        state.records.authored.insert_mut(change.number, change);
    })?;
    load_table(store, Table::AuditChains, |(node, chain)| {
        Arc::make_mut(&mut state.records.audit_chains).insert(node, chain);
    })
}

pub(crate) fn check(state: &State, found: &mut Found) {
    for (node, chain) in state.records.audit_chains.iter() {
        found.unless(!chain.heads.is_empty(), "node", node, "has an audit chain without a head");
    }
}
