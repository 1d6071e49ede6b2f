//! Consensus among the nodes of a Region, and the serving leases on top of it.
//!
//! openraft runs on two [`Store`](keyward_state::Store)s and any [`Transport`]. Log and state have
//! separate stores, since a checkpoint of the state must not contain a vote. The layers above use
//! [`Node`]: [`Node::admit`] returns the state on which a call may be decided, and
//! [`Node::propose`] acknowledges a command once no node can serve an older state.
//!
//! **Invariant:** the rules for KMS keys are not here. `crates/server/state` applies the commands, and
//! messages of the layer above pass through as bytes. All decisions about leases are in `lease.rs`.
//!
//! # Files
//! * `node.rs` is the interface for higher layers. `node/` has its parts, such as elections,
//!   membership, and the purge of deleted keys.
//! * `log_store.rs`, `state_machine.rs` and `network.rs` connect openraft to the stores and the
//!   transport. `rocks.rs` is the store on RocksDB, and `wire.rs` has the formats of openraft's types.
//! * `witness.rs` tells a proposer which state its command has changed.
//! * `region_time.rs` derives the Region's time from the voters' clocks.
//! * `disk.rs` detects disks that lost data.
//! * `recover.rs` and `restore.rs` continue a Region that has lost its majority, or all of its
//!   nodes.

mod addresses;
mod data_version;
mod disk;
mod exclusion;
#[cfg(test)]
mod formats;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz_records.rs"]
mod fuzz_records;
mod lease;
mod log_store;
mod messages;
mod network;
mod node;
mod opaque;
mod recover;
mod region_time;
mod restore;
mod rocks;
mod state_machine;
#[cfg(test)]
mod storage_suite;
mod types;
pub mod wire;
mod witness;

/// The atomics of the lock-free cells. `tests/loom.rs` replaces them with loom's.
mod atomic {
    pub(crate) use std::sync::atomic::{AtomicU64, Ordering};
}

pub use addresses::readdress;
pub use data_version::{data_version, region_of_data};
pub use exclusion::{Exclusion, resume};
pub use lease::CLOCK_DRIFT_MAX_PERCENT;
pub use messages::{BoxFuture, Member, NodeStatus, ProposeError, Transport, TransportError};
pub use node::{
    AppHandler, LeaderCallError, MembershipError, Node, NodeConfig, NotServing, SnapshotConfig,
    StartError,
};
pub use openraft::impls::BasicNode;
pub use openraft_rt::AsyncRuntime;
pub use recover::{
    StoresSummary, fetch_status, force_single_member, state_after_log, summarize_stores,
};
pub use region_time::CLOCK_OFFSET_MAX_MS;
pub use restore::{
    StatePosition, StoppedStoreVisitor, initialize_restored, read_stopped_stores, state_position,
};
pub use rocks::RocksStore;
pub use state_machine::APPLIED as POSITION_ROW;
pub use state_machine::VisibleState;
pub use types::{LeaderId, NodeEnv};
pub use witness::{Witness, Witnessed};

/// Reports a defect of Keyward. Tests stop here, and a node in production goes on.
fn report_broken(invariant: &'static str) {
    debug_assert!(false, "an invariant is broken: {invariant}");
    tracing::error!(
        invariant,
        "an invariant is broken, which is a defect of Keyward: please report it"
    );
}
