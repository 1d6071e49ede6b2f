//! Messages between nodes. A [`Transport`] carries them and authenticates the sender.

use std::time::Duration;

use crate::types::NodeEnv;
pub use keyward_env::BoxFuture;
use keyward_model::{NodeId, PeerAction};
use keyward_state::{DiskCounter, Envelope, Outcome, codec};
use openraft::impls::BasicNode;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::disk::DiskVerdict;
use crate::types::{LeaderId, LogId, StoredMembership, TypeConfig, Vote};
use crate::wire;

/// A request to another node. Requests are encoded by position: new variants go at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum PeerRequest<E: NodeEnv> {
    /// Log entries, or a heartbeat.
    Append {
        /// openraft's request.
        #[serde(with = "wire")]
        rpc: AppendEntriesRequest<TypeConfig<E>>,
        /// The counter of the leader's disk.
        disk: DiskCounter,
    },
    /// Requests a vote.
    Vote(#[serde(with = "wire")] VoteRequest<TypeConfig<E>>),
    /// Asks whether the receiver would grant a vote.
    PreVote(#[serde(with = "wire")] VoteRequest<TypeConfig<E>>),
    /// Asks the receiver to start an election at once, as part of a leadership transfer.
    TransferLeader(#[serde(with = "wire")] TransferLeaderRequest<TypeConfig<E>>),
    /// A chunk of a snapshot. The first chunk begins the transfer.
    SnapshotChunk {
        /// Number of the transfer, chosen by the sender. A node receives one transfer at a time.
        transfer: u64,
        /// Number of the chunk within the transfer, from 0. The receiver accepts only the next one.
        number: u64,
        /// Name of the file.
        file: String,
        /// Offset of the chunk in the file.
        offset: u64,
        /// The content.
        bytes: Vec<u8>,
    },
    /// Installs a snapshot whose chunks have all been sent.
    InstallSnapshot {
        /// Number of the transfer.
        transfer: u64,
        /// Number of chunks in the transfer.
        chunks: u64,
        /// The leader's vote.
        #[serde(with = "wire")]
        vote: Vote,
        /// The last entry that the snapshot covers.
        #[serde(with = "wire")]
        last_log_id: Option<LogId>,
        /// The membership at that entry.
        #[serde(with = "wire")]
        membership: StoredMembership,
    },
    /// Requests a serving lease from the leader.
    Lease(LeaseRequest),
    /// Requests that the receiver serve calls only from a state that has applied this index.
    Fence {
        /// The leader that sends the fence.
        #[serde(with = "wire")]
        leader: LeaderId,
        /// Index of the change.
        index: u64,
    },
    /// Asks the leader to commit and fence a command.
    Propose {
        /// The command.
        envelope: Box<Envelope>,
        /// How long the sender waits for the response, in milliseconds.
        timeout_ms: u64,
    },
    /// The leader has checked the counter that the receiver's disk had at its start, and accepts
    /// the disk.
    AcceptDisk {
        /// The receiver's `boot` number, which identifies the start that was checked.
        boot: u64,
        /// The counters of all nodes.
        counters: Vec<(NodeId, DiskCounter)>,
        /// Index of the last entry that the leader has committed.
        committed: u64,
    },
    /// Excludes the receiver, because its disk has lost acknowledged writes.
    RejectDisk {
        /// The receiver's `boot` number, which identifies the start that was checked.
        boot: u64,
        /// Why the disk is rejected, and what the operator should do.
        reason: String,
    },
    /// Excludes the receiver, because the Region was recovered without it (`recover.rs`).
    RejectLostNode {
        /// Why the node is excluded, and what the operator should do.
        reason: String,
    },
    /// Asks whether the sender's disk is stale. The sender has just started, or has no leader.
    CheckDisk {
        /// The sender's `boot` number, and the counter that its disk had at the start.
        disk: DiskCounter,
    },
    /// Requests the receiver's status.
    Status,
    /// A message for the receiver's service layer.
    App(Vec<u8>),
    /// Asks whether the receiver follows the sender. The receiver responds without waiting for its
    /// disk.
    Ping {
        /// The sender, which leads.
        #[serde(with = "wire")]
        leader: LeaderId,
    },
    /// Informs the leader that the sender is shutting down and has released its lease.
    Stopping {
        /// The leader that the sender follows.
        #[serde(with = "wire")]
        leader: LeaderId,
        /// The sender's `boot` number.
        boot: u64,
    },
    /// Informs the receiver that a node has a new address.
    AddressChanged {
        /// The node.
        node: NodeId,
        /// Its address, `host:port`.
        address: String,
    },
    /// Asks for the newest Region version that the receiver's binary can run.
    Versions(#[serde(with = "codec::Requires::<4>")] ()),
    /// Asks for entries of the receiver's log, if that is longer (`node/log_fetch.rs`).
    FetchLog {
        /// The entries after this index are wanted.
        #[serde(with = "codec::Requires::<5>")]
        after: u64,
        /// The last entry in the sender's log.
        #[serde(with = "wire")]
        last_log: Option<LogId>,
    },
}

impl<E: NodeEnv> PeerRequest<E> {
    /// Returns the action that the sender must be authorized for. Returns `None` for a message to
    /// the service layer, which authorizes the sender itself.
    pub(crate) const fn action(&self) -> Option<PeerAction> {
        Some(match self {
            Self::Append { .. }
            | Self::Vote(_)
            | Self::PreVote(_)
            | Self::TransferLeader(_)
            | Self::SnapshotChunk { .. }
            | Self::InstallSnapshot { .. }
            | Self::Fence { .. }
            | Self::AcceptDisk { .. }
            | Self::RejectDisk { .. }
            | Self::RejectLostNode { .. }
            | Self::FetchLog { .. }
            | Self::Ping { .. } => PeerAction::Consensus,
            Self::Lease(_) | Self::Stopping { .. } => PeerAction::RenewLease,
            Self::Propose { .. } | Self::AddressChanged { .. } => PeerAction::Propose,
            Self::CheckDisk { .. } => PeerAction::ConfirmDisk,
            Self::Status | Self::Versions(()) => PeerAction::ReadStatus,
            Self::App(_) => return None,
        })
    }
}

/// A node's request for a serving lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The sender's `boot` number, drawn at random at each process start.
    pub boot: u64,
    /// The sender's boot clock when it sent the request. The leader uses it to detect clock drift.
    pub clock_ns: u64,
    /// The sender's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: i64,
    /// The synced counter of the sender's disk.
    pub counter: u64,
}

/// A serving lease, granted by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The leader that grants it.
    #[serde(with = "wire")]
    pub leader: LeaderId,
    /// The `boot` number of the request.
    pub boot: u64,
    /// The index that the leader has applied. The holder must apply it before it serves.
    pub fence: u64,
    /// Duration of the lease in nanoseconds, counted from just before the holder sent the request.
    pub duration_ns: u64,
    /// Region time at the leader, in milliseconds since the Unix epoch. `None` if a new leader does
    /// not know it yet.
    pub region_ms: Option<i64>,
    /// The counters of all nodes, as the leader knows them.
    pub counters: Vec<(NodeId, DiskCounter)>,
    /// See [`crate::Node::time_lead_ms`].
    #[serde(with = "codec::Since::<11>")]
    pub time_lead_ms: i64,
}

/// The response to a [`PeerRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum PeerResponse<E: NodeEnv> {
    /// Response to `Append`.
    Append {
        /// openraft's response.
        response: wire::form::AppendResponse,
        /// The counter of the follower's disk, read after the entries were synced.
        disk: DiskCounter,
    },
    /// Response to `Vote` and `PreVote`.
    Vote(#[serde(with = "wire")] VoteResponse<TypeConfig<E>>),
    /// Response to `InstallSnapshot`.
    Snapshot(#[serde(with = "wire")] SnapshotResponse<TypeConfig<E>>),
    /// The request succeeded, and has no other result.
    Ok,
    /// Response to a leader's request while the node's disk is not verified yet.
    Unverified {
        /// The node's `boot` number, and the counter that its disk had at the start.
        disk: DiskCounter,
    },
    /// Response to `CheckDisk`.
    DiskVerdict(DiskVerdict),
    /// Response to `Lease`.
    Lease(Result<Grant, String>),
    /// Response to `Propose`.
    Proposed(Result<Outcome, ProposeError>),
    /// Response to `Status`.
    Status(Box<NodeStatus>),
    /// Response to `App`.
    App(Vec<u8>),
    /// The request failed, with the reason.
    Failed(String),
    /// Response to `Versions`. It is a plain number, because the asking binary may not know it.
    Versions(#[serde(with = "codec::Requires::<4>")] u8),
    /// Response to `FetchLog`: the entries, as the author of the log's last entry would send them.
    Log(
        #[serde(with = "codec::Requires::<5>")] (),
        #[serde(with = "wire")] AppendEntriesRequest<TypeConfig<E>>,
    ),
}

/// The reason why a command was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was proposed: this node does not lead.
    #[error("this node does not lead")]
    NotLeader,
    /// The command was proposed and may take effect. It is safe to repeat it under the same id.
    #[error("the command was proposed, and its outcome is unknown")]
    Unknown,
}

/// A node's status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub node: NodeId,
    /// The node's term.
    pub term: u64,
    /// The leader, as far as the node knows.
    pub leader: Option<NodeId>,
    /// Index of the last entry in the node's log.
    pub last_log: u64,
    /// Index of the last entry that the node knows to be committed.
    pub committed: u64,
    /// Index of the last entry that calls on this node can see.
    pub applied: u64,
    /// The kind of the node's lease: `leader`, `follower` or `none`.
    pub lease: String,
    /// How long the lease is still valid, in milliseconds.
    pub lease_ms: u64,
    /// The node's fence: the log index that its state must have applied before the node serves
    /// calls.
    pub fence: u64,
    /// How far the wall clock of each node is from the median, in milliseconds. Only a leader knows
    /// this.
    pub clock_offsets_ms: Vec<(NodeId, i64)>,
    /// The number of deleted KMS keys that the node has purged from its disks.
    pub purged: u64,
    /// The version of Keyward.
    pub version: String,
    /// User and system time that the process has used, in microseconds.
    pub cpu_us: u64,
    /// Resident memory of the process, in bytes.
    pub resident_bytes: u64,
}

/// A member of a Region's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The node's address, `host:port`.
    pub address: String,
    /// Whether the node is a voter. Otherwise it is a learner.
    pub voter: bool,
}

/// The reason why a request got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// There was no connection, so nothing was sent.
    #[error("node {node} cannot be reached: {reason}")]
    Unreachable {
        /// The receiver.
        node: NodeId,
        /// The reason.
        reason: String,
    },
    /// The request may have arrived, but no response came.
    #[error("node {node} did not respond: {reason}")]
    NoResponse {
        /// The receiver.
        node: NodeId,
        /// The reason.
        reason: String,
    },
}

/// Carries messages between nodes: gRPC over mutual TLS in production, a simulated network in
/// simulation.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and waits for its response, at most for `timeout`.
    fn call(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>>;

    /// Like [`Self::call`], but also reaches a node that waits for the shares of its root. Its disk is
    /// enough to answer as such a node, so consensus never uses this.
    fn call_even_if_locked(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        self.call(target, node, body, timeout)
    }
}

#[cfg(test)]
mod tests {
    use keyward_env::RealEnv;
    use keyward_model::Timestamp;
    use keyward_state::Command;

    use super::*;

    #[test]
    fn fuzz_node_messages() {
        let command = Command::AdvanceClock { milliseconds: 5 };
        let envelope = Box::new(Envelope::new([1; 16], Timestamp(7), command));
        let leader = LeaderId { term: 3, node_id: 1 };
        let samples = [
            PeerRequest::<RealEnv>::Propose { envelope, timeout_ms: 100 },
            PeerRequest::Fence { leader, index: 9 },
            PeerRequest::RejectDisk { boot: 1, reason: "why".to_owned() },
            PeerRequest::Status,
            PeerRequest::App(vec![1, 2, 3]),
        ]
        .map(|request| codec::encode(&request));
        crate::fuzz::fuzz(&samples, |bytes| {
            let _ = codec::decode::<PeerRequest<RealEnv>>(bytes);
            let _ = codec::decode::<PeerResponse<RealEnv>>(bytes);
        });
    }
}
