//! The Region itself: its facts, version, time and history, its nodes, roots and domain keys.

pub(crate) mod clock;
mod disks;
pub(crate) mod fault_rules;
pub(crate) mod history;
pub(crate) mod initialization;
pub(crate) mod key_replacements;
mod members;
pub(crate) mod node_keys;
mod queries;
pub(crate) mod recovery_key;
pub(crate) mod root_kinds;
mod roots;
pub(crate) mod rows;
mod version;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{DomainKeyId, NodeId, Timestamp};
use keyward_sealed::RootId;

use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::clock::{Clock, TimeCommand};
pub use self::disks::Disks;
pub use self::fault_rules::{FaultEffect, FaultRule, FaultRules};
pub use self::history::{HistoryCause, HistoryStart};
pub use self::initialization::Initialization;
pub use self::key_replacements::KeyReplacement;
pub use self::node_keys::NodeKey;
pub use self::recovery_key::RecoveryKey;
pub use self::root_kinds::RootKinds;
pub use self::rows::{
    DiskCounter, DomainKey, Invitation, InvitationId, NodeCertificate, Purpose, RegionFacts, Root,
    Timers,
};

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
    /// The replacements of the nodes' TLS keys, the oldest first.
    pub key_replacements: Arc<Vec<KeyReplacement>>,
    /// The rules that make calls fail on purpose.
    pub fault_rules: Arc<FaultRules>,
    /// Domain keys by id. There are few: one per day.
    pub domain_keys: Arc<BTreeMap<DomainKeyId, Arc<DomainKey>>>,
    /// Invitations, until some time after they expire.
    pub invitations: Arc<BTreeMap<InvitationId, Invitation>>,
    /// The kinds of root that a new node or a new root may have.
    pub root_kinds: Arc<RootKinds>,
    /// What the disks of the members have held.
    pub disks: Arc<Disks>,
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

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
/// The first has the schema of the Region's version.
pub(crate) const ROWS: &[Declaration] = &[
    rows::RegionRow::DECLARATION,
    clock::TimeRow::DECLARATION,
    clock::ClockRow::DECLARATION,
    clock::ClockOffsetRow::DECLARATION,
    rows::CountersRow::DECLARATION,
    members::LostRow::DECLARATION,
    history::HistoryRow::DECLARATION,
    history::HistoryStartRow::DECLARATION,
    rows::NodeCertificatesRow::DECLARATION,
    key_replacements::KeyReplacementsRow::DECLARATION,
    recovery_key::RecoveryKeyRow::DECLARATION,
    root_kinds::RootKindsRow::DECLARATION,
    disks::DisksRow::DECLARATION,
    fault_rules::FaultRulesRow::DECLARATION,
    rows::DomainKeysTable::DECLARATION,
    rows::InvitationsTable::DECLARATION,
    rows::RootsTable::DECLARATION,
];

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
