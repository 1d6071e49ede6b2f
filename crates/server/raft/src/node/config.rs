//! The configuration of a node, the errors that prevent its start, and openraft's settings.
//! `docs/decisions/0006-serving-leases.md` has the rules that the settings implement.

use std::io;
use std::sync::Arc;

use keyward_model::NodeId;
use keyward_state::Timers;
use openraft::{Config, SnapshotPolicy};

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's id. A Region never uses an id twice.
    pub node: NodeId,
    /// The address at which other nodes reach it, `host:port`.
    pub address: String,
    /// Raft and lease timers. They must be the same as the Region's.
    pub timers: Timers,
    /// When the node makes snapshots, which let it truncate the log.
    pub snapshots: SnapshotConfig,
}

/// How often a node makes a snapshot of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// Log entries between two snapshots.
    pub logs_since_last: u64,
    /// Log entries that stay after a snapshot. A node that was down briefly can catch up from them,
    /// and needs no snapshot.
    pub logs_to_keep: u64,
}

impl Default for SnapshotConfig {
    /// Replaying a log of 10,000 entries takes well under a second.
    fn default() -> Self {
        Self { logs_since_last: 10_000, logs_to_keep: 2_000 }
    }
}

impl NodeConfig {
    /// Returns a configuration with the default snapshot settings.
    #[must_use]
    pub fn new(node: NodeId, address: String, timers: Timers) -> Self {
        Self { node, address, timers, snapshots: SnapshotConfig::default() }
    }
}

/// The reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be read or written.
    #[error("the data directory cannot be used: {0}")]
    Storage(#[from] io::Error),
    /// The data directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, and this is node {expected}: name the right \
         directory, or an empty one"
    )]
    ForeignDirectory {
        /// The node that the directory belongs to.
        found: NodeId,
        /// The node that was started on it.
        expected: NodeId,
    },
    /// The node's timers differ from the Region's. With mixed timers nodes could serve stale state.
    #[error(
        "this node's timers differ from the Region's (leases of {} ms, and {} ms in the Region): \
         set `timers` in the node's configuration as on the Region's other nodes",
        .local.lease_ttl_ms,
        .region.lease_ttl_ms
    )]
    Timers {
        /// The Region's timers.
        region: Timers,
        /// The node's configured timers.
        local: Timers,
    },
    /// This node was excluded from its Region, in an earlier start or this one.
    #[error("this node is excluded from its Region: {0}")]
    Excluded(String),
    /// The state lacks entries that the log no longer has.
    #[error(
        "the directory `state` ends at entry {applied}, and the directory `log` begins after entry \
         {purged}: files of `state` are missing or damaged. Remove this node (`keyward cluster \
         remove`), move its data directory aside, and have it join under a new id (`keyward \
         cluster invite`)"
    )]
    StateBehind {
        /// The last entry that the state has applied.
        applied: u64,
        /// The last entry that the log has purged.
        purged: u64,
    },
    /// openraft did not start.
    #[error("consensus did not start: {0}")]
    Raft(String),
}

/// Returns openraft's settings. Those that are not named here have openraft's defaults.
pub(super) fn raft_config(
    timers: Timers,
    snapshots: SnapshotConfig,
) -> Result<Arc<Config>, StartError> {
    let config = Config {
        cluster_name: "keyward".to_owned(),
        heartbeat_interval: timers.heartbeat_ms,
        election_timeout_min: timers.election_ms_min,
        election_timeout_max: timers.election_ms_max,
        enable_pre_vote: Some(true),
        // A leader that restarts abstains like any node (rule 6).
        enable_leader_restore: Some(false),
        // `Node::enable_elections` sets this once the node may start elections (rule 6).
        enable_elect: false,
        // Leadership transfers start only when the node itself requests them (rule 6).
        removed_leader_step_down: openraft::StepDownPolicy::Never,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshots.logs_since_last),
        max_in_snapshot_log_to_keep: snapshots.logs_to_keep,
        purge_batch_size: snapshots.logs_to_keep.clamp(1, 256),
        install_snapshot_timeout: 120_000,
        backoff: Some("100ms".to_owned()),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|e| StartError::Raft(e.to_string()))
}
