//! Messages between the service layers of two nodes. `peer` handles them.

pub(crate) mod quota;
pub(crate) mod roots;
pub(crate) mod splits;
pub(crate) mod stores;

use std::time::Duration;

use keyward_audit::{Filter, TokenFilter, Verification};
use keyward_hsm::{ResealRequest, RootId};
use keyward_model::{
    AccountId, DomainKeyId, KeyId, KeyMaterialId, KmsError, NodeId, PeerAction, Region,
};
use keyward_state::{ChangeToken, Cursor, DiskCounter, Timers};
use keyward_trail::RecordPage;
use quota::{QuotaRequest, QuotaResponse};
use roots::{RootCommand, RootResponse};
use serde::{Deserialize, Serialize};

/// A request to the service layer of another node. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppRequest {
    /// Asks a node that is to be added to describe itself. Sent by the leader.
    Hello,
    /// Requests domain keys, sealed to the sender's HSM. The sender's root must be registered.
    Reseal { request: ResealRequest, domain_keys: Vec<DomainKeyId> },
    /// An operator's command about the roots of the receiver. The sender has checked that the
    /// caller is an operator.
    Roots(RootCommand),
    /// An operator's command for the leader. The sender has checked that the caller is an operator.
    Operate { command: LeaderCommand, timeout_ms: u64 },
    /// A request about quotas.
    Quota(QuotaRequest),
    /// Asks whether the receiver may use multi-Region keys.
    Admitted,
    /// Asks for the end of the receiver's audit trail.
    TrailEnd,
    /// No longer sent. It keeps the positions of the later variants.
    FindRecord { request_id: String, timeout: Duration },
    /// Asks the receiver to add its calls to the replicated totals of usage, and to report the last
    /// uses of keys, now.
    FlushUsage,
    /// Searches or verifies the receiver's audit trail. The sender has authorized the operator.
    ReadTrail { request: TrailRequest, timeout: Duration },
    /// Asks for the audit record of a call. The sender has authorized its caller. The search waits in the
    /// queue of this account, or else of the operators.
    FindRecordFor {
        request_id: String,
        timeout: Duration,
        #[serde(with = "keyward_state::codec::Requires::<5>")]
        account: Option<AccountId>,
    },
    /// Asks what has failed on the receiver.
    Faults(#[serde(with = "keyward_state::codec::Requires::<7>")] ()),
    /// Asks for the keys of the members.
    NodeKeys(#[serde(with = "keyward_state::codec::Requires::<12>")] ()),
    /// Tells a node that has left the Region in this history to erase its data.
    Erase(#[serde(with = "keyward_state::codec::Requires::<12>")] [u8; 16]),
    /// Asks whether the receiver is connected to a custom key store.
    ReachesStore(
        #[serde(with = "keyward_state::codec::Requires::<18>")] keyward_model::CustomKeyStoreId,
    ),
    /// Asks the receiver to use a key in its store. The sender has authorized the caller.
    UseStore(#[serde(with = "keyward_state::codec::Requires::<18>")] Box<stores::StoreRequest>),
    /// Asks which linked Regions this Region has caught up with.
    CaughtUp(#[serde(with = "keyward_state::codec::Requires::<18>")] ()),
    /// Concerns the splits of roots.
    Splits(#[serde(with = "keyward_state::codec::Requires::<19>")] splits::SplitRequest),
}

impl AppRequest {
    /// Returns the action that the sender must be authorized for.
    pub(crate) const fn action(&self) -> PeerAction {
        match self {
            Self::Hello
            | Self::Admitted
            | Self::TrailEnd
            | Self::Faults(())
            | Self::ReachesStore(_)
            | Self::CaughtUp(())
            | Self::NodeKeys(()) => PeerAction::ReadStatus,
            Self::Reseal { .. } | Self::Splits(splits::SplitRequest::Refresh(_)) => {
                PeerAction::FetchDomainKeys
            }
            Self::Roots(
                RootCommand::List | RootCommand::ListShares | RootCommand::SubmitShare { .. },
            ) => PeerAction::Unlock,
            Self::FlushUsage
            | Self::Erase(_)
            | Self::Splits(_)
            | Self::UseStore(_)
            | Self::Roots(_)
            | Self::Operate { .. }
            | Self::FindRecord { .. }
            | Self::FindRecordFor { .. }
            | Self::ReadTrail { .. } => PeerAction::Operate,
            Self::Quota(_) => PeerAction::ShareQuotas,
        }
    }
}

/// An operator command that only a leader can execute. Serialized by position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaderCommand {
    AddNode {
        node: NodeId,
        address: String,
        learner: bool,
    },
    /// Makes an invited node a voter. Sent by the node itself.
    Promote {
        node: NodeId,
    },
    RemoveNode {
        node: NodeId,
    },
    Transfer {
        to: Option<NodeId>,
    },
    RotateDomainKey,
    /// Returns the status of the links with other Regions, which only the leader knows.
    Links,
    /// Promotes the replicas of a lost Region's keys.
    PromoteRegion {
        lost: Region,
        force: bool,
    },
    /// Offers all primaries to another Region.
    FailOver {
        to: Region,
    },
    /// An operator confirms that the Region's disks are the latest.
    Admit,
    /// Waits until every node has applied a change of another Region.
    WaitForChange(ChangeToken),
    /// Activates new key material, although these Regions do not have it yet.
    CompleteRotation {
        key: KeyId,
        material: KeyMaterialId,
        without: Vec<Region>,
    },
    RetireNode {
        #[serde(with = "keyward_state::codec::Requires::<12>")]
        node: NodeId,
        /// Whether the node does not run.
        #[serde(with = "keyward_state::codec::Since::<19>")]
        is_lost: bool,
    },
}

impl LeaderCommand {
    /// Returns how an operator can check whether the command was executed. Returns None for a
    /// command that can safely run twice.
    pub(crate) const fn how_to_verify(&self) -> Option<&'static str> {
        match self {
            // Each of these has the same result if it runs twice.
            Self::AddNode { .. }
            | Self::Promote { .. }
            | Self::RemoveNode { .. }
            | Self::Transfer { .. }
            | Self::Links
            | Self::Admit
            | Self::WaitForChange(_)
            | Self::CompleteRotation { .. } => None,
            Self::RetireNode { .. } => Some("repeat it, and it says what is left to do"),
            Self::RotateDomainKey => Some(
                "`keyward cluster status` shows the active domain key. If a new one was created, \
                 it becomes active automatically",
            ),
            Self::PromoteRegion { .. } | Self::FailOver { .. } => Some(
                "`keyward region status` shows how many keys have their primary in each Region. \
                 Repeat the command for the remaining keys",
            ),
        }
    }
}

/// The result of a leader command. Serialized by position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaderResponse {
    Done,
    NewLeader(NodeId),
    DomainKey(DomainKeyId),
    Links(Vec<LinkReport>),
    Count(u64),
}

/// A response to an [`AppRequest`]. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppResponse {
    Hello {
        root: RootId,
        region_id: Option<[u8; 16]>,
        timers: Timers,
        wall_ms: i64,
        disk: DiskCounter,
    },
    Resealed(Vec<(DomainKeyId, Vec<u8>)>),
    Operated(Result<LeaderResponse, KmsError>),
    Roots(Result<RootResponse, KmsError>),
    Quota(QuotaResponse),
    Admitted(bool),
    /// The sequence number of the next record. None if the node has no trail.
    TrailEnd(Option<u64>),
    Record(Result<Option<String>, KmsError>),
    UsageFlushed(bool),
    Trail(Result<TrailResponse, KmsError>),
    Faults(#[serde(with = "keyward_state::codec::Requires::<7>")] NodeFaults),
    NodeKeys(
        #[serde(with = "keyward_state::codec::Requires::<12>")]
        std::collections::BTreeMap<NodeId, keyward_state::NodeKey>,
    ),
    Erased(#[serde(with = "keyward_state::codec::Requires::<12>")] ()),
    ReachesStore(#[serde(with = "keyward_state::codec::Requires::<18>")] bool),
    StoreUsed(
        #[serde(with = "keyward_state::codec::Requires::<18>")]
        Result<stores::StoreResponse, stores::Refusal>,
    ),
    CaughtUp(#[serde(with = "keyward_state::codec::Requires::<18>")] Vec<Region>),
    Splits(#[serde(with = "keyward_state::codec::Requires::<19>")] splits::SplitResponse),
}

/// What has failed on a node, apart from consensus.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeFaults {
    /// Why the node serves no calls, even with a lease.
    pub outage: Option<String>,
    /// The ids of its roots that fail.
    pub failing_roots: Vec<String>,
    /// What else keeps some calls from being served: a name for programs, and a text with the remedy.
    #[serde(with = "keyward_state::codec::Since::<11>")]
    pub findings: Vec<(String, String)>,
    /// When the node has last opened all its stored key material.
    #[serde(with = "keyward_state::codec::Since::<12>")]
    pub material_checked: Option<keyward_model::Timestamp>,
    /// The disk space of the node's directories.
    #[serde(with = "keyward_state::codec::Since::<18>")]
    pub disks: Vec<DiskSpace>,
}

/// The space on the disk of one of a node's directories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// `data` or `audit`.
    pub directory: String,
    /// The size of the disk.
    pub size_bytes: u64,
    /// What the node can still use of it.
    pub free_bytes: u64,
    /// Identifies its file system.
    #[serde(with = "keyward_state::codec::Since::<19>")]
    pub file_system: Option<String>,
}

/// A request about a node's trail. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TrailRequest {
    Query(Box<Filter>),
    Verify(Box<Verification>),
    QueryByToken(#[serde(with = "keyward_state::codec::Requires::<8>")] Box<(Filter, TokenFilter)>),
    Prune(#[serde(with = "keyward_state::codec::Requires::<12>")] Pruning),
    /// A query of an auditor, which gets the events of its account.
    Events(
        #[serde(with = "keyward_state::codec::Requires::<15>")]
        Box<(AccountId, Filter, TokenFilter)>,
    ),
    /// A step of a verification whose progress the node keeps.
    VerifyFor {
        #[serde(with = "keyward_state::codec::Requires::<15>")]
        account: AccountId,
        continues: bool,
    },
    /// Concerns the trails in a backup store. Only the leader gets it.
    Store(#[serde(with = "keyward_state::codec::Requires::<19>")] StoreRequest),
}

/// What the leader passes between nodes and backup jobs. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StoreRequest {
    /// A job has stored the trails this far.
    Report(Vec<keyward_state::StoredTrail>),
    /// A search, as JSON, for an account or else an operator.
    Ask(Option<AccountId>, Vec<u8>),
    /// A job asks for the next search.
    Serve(Option<StoreAnswer>),
}

/// Bytes of a job's answer to a search.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoreAnswer {
    /// The search.
    pub id: u64,
    /// The next bytes.
    pub bytes: Vec<u8>,
    /// Whether further bytes follow.
    pub continues: bool,
}

/// Which audit records may be removed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pruning {
    /// Records are kept for at least this many days.
    pub keep_days: u32,
    /// Whether records may go that no backup job has copied.
    pub without_backup: bool,
}

/// A response to a [`TrailRequest`]. Serialized by position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TrailResponse {
    Page(RecordPage),
    Verified(Box<Verification>),
    Pruned(#[serde(with = "keyward_state::codec::Requires::<12>")] Option<u64>),
    /// The id of a search, with its query or its answer.
    Store(#[serde(with = "keyward_state::codec::Requires::<19>")] Option<(u64, Vec<u8>)>),
}

/// The part of [`RegionsStatus`] that only the leader knows, for one link. [`LinkStatus`] explains
/// the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkReport {
    pub(crate) region: Region,
    pub(crate) last_contact_ms: Option<u64>,
    pub(crate) last_pull_ms: Option<u64>,
    pub(crate) failing: Option<String>,
    pub(crate) behind: u64,
    pub(crate) behind_ms: Option<u64>,
    pub(crate) unshipped: u64,
    pub(crate) unshipped_ms: Option<u64>,
    /// The position in this Region's feed up to which the other Region has applied all changes.
    pub(crate) taken: Cursor,
    /// The keys whose objects the other Region has not all stored.
    #[serde(with = "keyward_state::codec::Since::<19>")]
    pub(crate) missing_objects: keyward_regions::MissingObjects,
}
