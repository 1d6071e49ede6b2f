//! The types with which openraft is configured.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use keyward_env::Env;
use keyward_model::NodeId;
use keyward_state::{Checkpoint, Envelope, Install, Outcome};
use openraft::impls::{
    BasicNode, Entry, EntryPayload, InlineBatch, OneshotResponder, leader_id_adv,
};
use parking_lot::Mutex;

/// A leader's id: term and node. openraft allows two leaders with the same term number, and the
/// node distinguishes them. Where Keyward's documentation says "term", it means this id.
pub type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;

/// The index of a log entry, and the leader that wrote it.
pub type LogId = openraft::LogId<LeaderId>;

/// A membership, and the id of the log entry that contains it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;

/// A membership: the voters (two sets during joint consensus), and the addresses of all nodes.
pub type Membership = openraft::Membership<NodeId, BasicNode>;

/// openraft's type configuration for Keyward's commands, on the runtime of an [`Env`].
pub struct TypeConfig<E>(PhantomData<fn() -> E>);

macro_rules! marker_impls {
    ($($trait:ident: $body:item)+) => { $(impl<E> $trait for TypeConfig<E> { $body })+ };
}

marker_impls! {
    Clone: fn clone(&self) -> Self { *self }
    Default: fn default() -> Self { Self(PhantomData) }
    PartialEq: fn eq(&self, _: &Self) -> bool { true }
    PartialOrd: fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
    Ord: fn cmp(&self, _: &Self) -> std::cmp::Ordering { std::cmp::Ordering::Equal }
}

impl<E> Copy for TypeConfig<E> {}
impl<E> Eq for TypeConfig<E> {}

impl<E> fmt::Debug for TypeConfig<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TypeConfig")
    }
}

/// A command in a log entry.
#[derive(Clone, Debug)]
pub struct Proposal(pub Arc<Envelope>);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The command itself may be long, and does not belong in a log line.
        write!(f, "command at {}", self.0.time.0)
    }
}

/// The outcome of applying an entry, or `None` for entries without a command.
#[derive(Clone, Debug)]
pub struct Applied(pub Option<Outcome>);

impl<E: NodeEnv> openraft::RaftTypeConfig for TypeConfig<E> {
    type D = Proposal;
    type R = Applied;
    type NodeId = NodeId;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<NodeId, BasicNode>;
    type Payload = EntryPayload<Proposal, Membership>;
    type Entry = Entry<LeaderId, Self::Payload>;
    type AsyncRuntime = E::Runtime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

/// A log entry.
pub type LogEntry<E> = <TypeConfig<E> as openraft::RaftTypeConfig>::Entry;
/// A vote, for a candidate or for an elected leader.
pub type Vote = openraft::impls::Vote<LeaderId>;

/// A snapshot: this node's own, or one that was received and is not installed yet.
#[derive(Clone)]
pub enum SnapshotData {
    /// A checkpoint of this node.
    Local(Arc<dyn Checkpoint>),
    /// A snapshot that was received from a leader. It can be taken out of the option once.
    Received(Arc<Mutex<Option<Box<dyn Install>>>>),
}

/// An environment that can run a node. The trait is here, so that clients need no crate of openraft.
pub trait NodeEnv: Env {
    /// The runtime on which openraft runs.
    type Runtime: openraft_rt::AsyncRuntime;
}

impl NodeEnv for keyward_env::RealEnv {
    type Runtime = openraft_rt_tokio::TokioRuntime;
}
