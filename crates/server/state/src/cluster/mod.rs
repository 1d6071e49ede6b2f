//! The Region itself: its facts, version, time and history, its nodes, roots and domain keys.

pub(crate) mod clock;
pub(crate) mod fault_rules;
pub(crate) mod history;
pub(crate) mod initialization;
mod members;
pub(crate) mod node_keys;
mod queries;
pub(crate) mod recovery_key;
pub(crate) mod root_kinds;
mod roots;
pub(crate) mod rows;
mod version;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::{DomainKeyId, NodeId, Timestamp};
use keyward_sealed::RootId;

pub use self::clock::{Clock, TimeCommand};
pub use self::fault_rules::{FaultEffect, FaultRule, FaultRules};
pub use self::history::{HistoryCause, HistoryStart};
pub use self::initialization::Initialization;
pub use self::node_keys::NodeKey;
pub use self::recovery_key::RecoveryKey;
pub use self::root_kinds::RootKinds;
pub use self::rows::{
    DiskCounter, DomainKey, Invitation, InvitationId, NodeCertificate, Purpose, RegionFacts, Root,
    Timers,
};
use crate::invariants::Found;
use crate::load::{load_meta, load_table};
use crate::store::{Store, Table};

/// Key of the [`RegionFacts`] row. All these keys are in the table `meta`.
pub(crate) const META_REGION: &[u8] = b"region";
/// Key of the row with Region time.
pub(crate) const META_TIME: &[u8] = b"time";
/// Key of the row with the gaps of Region time.
pub(crate) const META_CLOCK: &[u8] = b"clock";
/// Key of the row with the offset by which the clock was advanced.
const META_OFFSET: &[u8] = b"clock_offset";
/// Key of the row with the lost nodes.
const META_LOST: &[u8] = b"lost";
/// Key of the row with the id of the current history.
pub(crate) const META_HISTORY: &[u8] = b"history";
/// Key of the row that says how the current history began.
const META_HISTORY_START: &[u8] = b"history_start";
/// Key of the row with the disk counters of the nodes.
pub(crate) const META_COUNTERS: &[u8] = b"counters";
/// Key of the row with the registered certificates of the nodes.
const META_NODE_CERTIFICATES: &[u8] = b"node_certificates";
/// The fault rules.
const META_FAULT_RULES: &[u8] = b"fault_rules";
/// Key of the row with the admitted kinds of root.
const META_ROOT_KINDS: &[u8] = b"root_kinds";
/// Key of the row with the recovery key.
pub(crate) const META_RECOVERY_KEY: &[u8] = b"recovery_key";

/// The rows about the Region itself. They can be read as fields of [`crate::State`], such as `state.region`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cluster {
    /// The stamp of the last command. It never goes back, and can be ahead of [`crate::ClusterPart::date`].
    pub time: Timestamp,
    /// The jumps of Region time.
    pub clock: Arc<Clock>,
    /// How far the Region's clock was advanced for rehearsals, in milliseconds.
    pub clock_offset_ms: i64,
    /// The last recorded disk counters of all nodes, including removed ones.
    pub counters: Arc<BTreeMap<NodeId, DiskCounter>>,
    /// Nodes that were lost in recoveries, and their addresses.
    pub lost: Arc<BTreeMap<NodeId, String>>,
    /// The id of the current history ([`crate::HistoryId`]). `None` in the first history of a Region,
    /// whose id is the Region's own ([`crate::ClusterPart::history_id`]).
    pub history: Option<[u8; 16]>,
    /// How the current history began. `None` in the first one, and in one that an earlier version
    /// began.
    pub history_start: Option<Arc<HistoryStart>>,
    /// The facts of the Region. `None` before the Region is initialized.
    pub region: Option<Arc<RegionFacts>>,
    /// The public part of the recovery key.
    pub recovery_key: Option<Arc<RecoveryKey>>,
    /// The certificates that the nodes present.
    pub node_certificates: Arc<BTreeMap<NodeId, NodeCertificate>>,
    /// The rules that make calls fail on purpose.
    pub fault_rules: Arc<FaultRules>,
    /// Domain keys by id. There are few: one per day.
    pub domain_keys: Arc<BTreeMap<DomainKeyId, Arc<DomainKey>>>,
    /// Invitations, until some time after they expire.
    pub invitations: Arc<BTreeMap<InvitationId, Invitation>>,
    /// The kinds of root that a new node or a new root may have.
    pub root_kinds: Arc<RootKinds>,
    /// Registered roots.
    pub roots: Arc<BTreeMap<RootId, Root>>,
}

/// Keeps other parts from writing the public fields of [`Cluster`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterPart {
    rows: Cluster,
}

impl std::ops::Deref for ClusterPart {
    type Target = Cluster;

    #[inline]
    fn deref(&self) -> &Cluster {
        &self.rows
    }
}

impl ClusterPart {
    /// Lets a test stage rows in memory, without a command.
    #[doc(hidden)]
    pub fn cluster_for_tests(&mut self) -> &mut Cluster {
        &mut self.rows
    }
}

pub(crate) fn load(state: &mut ClusterPart, store: &dyn Store) -> io::Result<()> {
    // This row comes first, because it has the schema of the Region's version.
    state.rows.region = load_meta(store, META_REGION)?;
    state.rows.time = load_meta(store, META_TIME)?.unwrap_or_default();
    state.rows.clock = load_meta(store, META_CLOCK)?.unwrap_or_default();
    state.rows.clock_offset_ms = load_meta(store, META_OFFSET)?.unwrap_or_default();
    state.rows.counters = load_meta(store, META_COUNTERS)?.unwrap_or_default();
    state.rows.lost = load_meta(store, META_LOST)?.unwrap_or_default();
    state.rows.history = load_meta(store, META_HISTORY)?;
    state.rows.history_start = load_meta(store, META_HISTORY_START)?;
    state.rows.node_certificates = load_meta(store, META_NODE_CERTIFICATES)?.unwrap_or_default();
    state.rows.recovery_key = load_meta(store, META_RECOVERY_KEY)?;
    state.rows.root_kinds = load_meta(store, META_ROOT_KINDS)?.unwrap_or_default();
    state.rows.fault_rules = load_meta(store, META_FAULT_RULES)?.unwrap_or_default();
    load_table(store, Table::DomainKeys, |key: Arc<DomainKey>| {
        Arc::make_mut(&mut state.rows.domain_keys).insert(key.sealed.id, key);
    })?;
    load_table(store, Table::Invitations, |invitation: Invitation| {
        Arc::make_mut(&mut state.rows.invitations).insert(invitation.id, invitation);
    })?;
    load_table(store, Table::Roots, |root: Root| {
        Arc::make_mut(&mut state.rows.roots).insert(root.id.clone(), root);
    })
}

pub(crate) fn check(state: &ClusterPart, found: &mut Found) {
    if let Some(facts) = &state.region {
        let active = facts.active_domain_key;
        found.unless(
            state.domain_keys.contains_key(&active),
            "domain key",
            active,
            "is active, and does not exist",
        );
        found.unless(
            state.can_open(&facts.ca_private_key),
            "the Region's",
            "CA",
            "lacks its domain key",
        );
    }
}
