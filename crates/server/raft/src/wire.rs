//! Keyward's own formats for openraft's types, on disk and between nodes.
//!
//! openraft's types are converted to the forms here, which never change with openraft. Declare such
//! a field with `#[serde(with = "wire")]`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::NodeId;
use keyward_state::Envelope;
use keyward_state::codec::{self, CodecError};
use openraft::impls::{BasicNode, Entry, EntryPayload};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::types::{
    LeaderId, LogId, Membership, NodeEnv, Proposal, StoredMembership, TypeConfig, Vote,
};

/// A type that is stored and sent in a form of Keyward's own.
pub trait Wire: Sized {
    /// The serializable form of the type.
    type Form: Serialize + DeserializeOwned;

    /// Converts the value to its form.
    fn to_form(&self) -> Self::Form;

    /// Converts a form to a value. Fails if the form is invalid.
    fn from_form(form: Self::Form) -> Result<Self, String>;
}

/// Encodes a field.
pub fn serialize<T: Wire, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(serializer)
}

/// Decodes a field.
pub fn deserialize<'de, T: Wire, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::from_form(T::Form::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

/// Encodes a record.
pub(crate) fn encode<T: Wire>(value: &T) -> Vec<u8> {
    codec::encode(&value.to_form())
}

/// Decodes a record.
pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> Result<T, CodecError> {
    T::from_form(codec::decode(bytes)?).map_err(CodecError::Damaged)
}

/// The forms. Their fields have the meaning that openraft documents.
#[allow(missing_docs)]
pub mod form {
    use super::{Arc, BTreeMap, BTreeSet, Deserialize, Envelope, NodeId, Serialize};

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub struct LeaderId {
        pub term: u64,
        pub node_id: NodeId,
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub struct LogId {
        pub leader_id: LeaderId,
        pub index: u64,
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub struct Vote {
        pub leader_id: LeaderId,
        pub committed: bool,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct Membership {
        pub voters: Vec<BTreeSet<NodeId>>,
        pub addresses: BTreeMap<NodeId, String>,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct StoredMembership {
        pub log_id: Option<LogId>,
        pub membership: Membership,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct Entry {
        pub log_id: LogId,
        pub payload: Payload,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub enum Payload {
        Blank,
        Normal(Arc<Envelope>),
        Membership(Membership),
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct AppendRequest {
        pub vote: Vote,
        pub prev_log_id: Option<LogId>,
        pub entries: Vec<Entry>,
        pub leader_commit: Option<LogId>,
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum AppendResponse {
        Success,
        PartialSuccess(Option<LogId>),
        Conflict,
        HigherVote(Vote),
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct VoteRequest {
        pub vote: Vote,
        pub last_log_id: Option<LogId>,
        pub leadership_transfer: bool,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct VoteResponse {
        pub vote: Vote,
        pub vote_granted: bool,
        pub last_log_id: Option<LogId>,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct TransferRequest {
        pub from_leader: Vote,
        pub to_node_id: NodeId,
        pub last_log_id: Option<LogId>,
    }
}

/// Implements [`Wire`] for a struct whose form has the same fields.
macro_rules! same_fields {
    ($(impl$(<$env:ident>)? for $type:ty as $form:ident { $($field:ident),+ })+) => {$(
        impl$(<$env: NodeEnv>)? Wire for $type {
            type Form = form::$form;

            fn to_form(&self) -> Self::Form {
                form::$form { $($field: self.$field.to_form()),+ }
            }

            fn from_form(form: Self::Form) -> Result<Self, String> {
                Ok(Self { $($field: Wire::from_form(form.$field)?),+ })
            }
        }
    )+};
}

type Payload = EntryPayload<Proposal, Membership>;

same_fields! {
    impl for LeaderId as LeaderId { term, node_id }
    impl for LogId as LogId { leader_id, index }
    impl for Vote as Vote { leader_id, committed }
    impl for Entry<LeaderId, Payload> as Entry { log_id, payload }
    impl<E> for AppendEntriesRequest<TypeConfig<E>> as AppendRequest {
        vote, prev_log_id, entries, leader_commit
    }
    impl<E> for VoteResponse<TypeConfig<E>> as VoteResponse { vote, vote_granted, last_log_id }
}

macro_rules! own_form {
    ($($type:ty),+) => {$(
        impl Wire for $type {
            type Form = Self;

            fn to_form(&self) -> Self {
                *self
            }

            fn from_form(form: Self) -> Result<Self, String> {
                Ok(form)
            }
        }
    )+};
}

own_form!(u64, bool);

impl<T: Wire> Wire for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        form.map(T::from_form).transpose()
    }
}

impl<T: Wire> Wire for Vec<T> {
    type Form = Vec<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.iter().map(T::to_form).collect()
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        form.into_iter().map(T::from_form).collect()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    type Form = (A::Form, B::Form);

    fn to_form(&self) -> Self::Form {
        (self.0.to_form(), self.1.to_form())
    }

    fn from_form((a, b): Self::Form) -> Result<Self, String> {
        Ok((A::from_form(a)?, B::from_form(b)?))
    }
}

impl Wire for Membership {
    type Form = form::Membership;

    fn to_form(&self) -> Self::Form {
        form::Membership {
            voters: self.get_joint_config().clone(),
            addresses: self.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
        }
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        let nodes = form.addresses.into_iter().map(|(id, address)| (id, BasicNode::new(address)));
        Self::new(form.voters, nodes.collect::<BTreeMap<_, _>>()).map_err(|e| e.to_string())
    }
}

impl Wire for StoredMembership {
    type Form = form::StoredMembership;

    fn to_form(&self) -> Self::Form {
        form::StoredMembership {
            log_id: self.log_id().to_form(),
            membership: self.membership().to_form(),
        }
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        Ok(Self::new(Wire::from_form(form.log_id)?, Wire::from_form(form.membership)?))
    }
}

impl Wire for Payload {
    type Form = form::Payload;

    fn to_form(&self) -> Self::Form {
        match self {
            Self::Blank => form::Payload::Blank,
            Self::Normal(proposal) => form::Payload::Normal(Arc::clone(&proposal.0)),
            Self::Membership(membership) => form::Payload::Membership(membership.to_form()),
        }
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        Ok(match form {
            form::Payload::Blank => Self::Blank,
            form::Payload::Normal(envelope) => Self::Normal(Proposal(envelope)),
            form::Payload::Membership(membership) => Self::Membership(Wire::from_form(membership)?),
        })
    }
}

/// The entry before those of an append, and the last one. A response refers to them.
#[derive(Clone, Copy)]
pub(crate) struct AppendRange {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl AppendRange {
    pub(crate) fn of<E: NodeEnv>(rpc: &AppendEntriesRequest<TypeConfig<E>>) -> Self {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        Self { previous: rpc.prev_log_id, last: last.or(rpc.prev_log_id) }
    }

    pub(crate) fn response<E: NodeEnv>(
        self,
        result: &AppendResult<TypeConfig<E>>,
    ) -> form::AppendResponse {
        match result {
            Ok(matched) if *matched == self.last => form::AppendResponse::Success,
            Ok(matched) => form::AppendResponse::PartialSuccess(matched.to_form()),
            Err(AppendError::Conflict { .. }) => form::AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => form::AppendResponse::HigherVote(vote.to_form()),
        }
    }

    /// Fails if the response does not fit the append.
    pub(crate) fn result<E: NodeEnv>(
        self,
        response: form::AppendResponse,
    ) -> Result<AppendResult<TypeConfig<E>>, String> {
        Ok(match response {
            form::AppendResponse::Success => Ok(self.last),
            form::AppendResponse::PartialSuccess(id) => match Wire::from_form(id)? {
                matched if (self.previous..=self.last).contains(&matched) => Ok(matched),
                _ => return Err("the node has acknowledged an entry that was not sent".to_owned()),
            },
            form::AppendResponse::Conflict => {
                let log_id = self.previous.ok_or("the beginning of a log cannot conflict")?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            form::AppendResponse::HigherVote(vote) => {
                Err(AppendError::HigherVote(Wire::from_form(vote)?))
            }
        })
    }
}

impl<E: NodeEnv> Wire for VoteRequest<TypeConfig<E>> {
    type Form = form::VoteRequest;

    fn to_form(&self) -> Self::Form {
        form::VoteRequest {
            vote: self.vote.to_form(),
            last_log_id: self.last_log_id.to_form(),
            leadership_transfer: self.leadership_transfer_from.is_some(),
        }
    }

    /// The form does not name the leader of a transfer. `Node::vote` replaces this stand-in.
    fn from_form(form: Self::Form) -> Result<Self, String> {
        let (vote, last_log_id) = Wire::from_form((form.vote, form.last_log_id))?;
        Ok(Self {
            vote,
            last_log_id,
            leadership_transfer_from: form.leadership_transfer.then_some(vote),
        })
    }
}

impl<E: NodeEnv> Wire for TransferLeaderRequest<TypeConfig<E>> {
    type Form = form::TransferRequest;

    fn to_form(&self) -> Self::Form {
        form::TransferRequest {
            from_leader: self.from_leader().to_form(),
            to_node_id: *self.to_node_id(),
            last_log_id: self.last_log_id().map(Wire::to_form),
        }
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        let last_log_id = Wire::from_form(form.last_log_id)?;
        Ok(Self::new(Wire::from_form(form.from_leader)?, form.to_node_id, last_log_id))
    }
}

impl<E: NodeEnv> Wire for SnapshotResponse<TypeConfig<E>> {
    type Form = form::Vote;

    fn to_form(&self) -> Self::Form {
        self.vote.to_form()
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        Ok(Self { vote: Wire::from_form(form)? })
    }
}
