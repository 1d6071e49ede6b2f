//! Messages between the service layers of two nodes: joining, domain keys that one HSM seals to
//! another, and operator commands that only a leader can execute.

use std::sync::{Arc, Weak};
use std::time::Duration;

use keyward_env::Env;
use keyward_hsm::{ResealRequest, RootId};
use keyward_model::{
    DomainKeyId, ErrorCode, KeyId, KeyMaterialId, KmsError, NodeId, PeerAction, PeerRole, Region,
};
use keyward_raft::{AppHandler, BoxFuture};
use keyward_state::{ChangeToken, DiskCounter, Timers, codec};
use serde::{Deserialize, Serialize};

use crate::audit::{TrailRequest, TrailResponse};
use crate::kms::Kms;
use crate::quota::{QuotaRequest, QuotaResponse};
use crate::regions::LinkReport;
use crate::roots::{RootCommand, RootResponse};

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
    /// Asks for the audit record of a call. The sender has authorized its caller.
    FindRecord { request_id: String, timeout: Duration },
    /// Asks the receiver to add its calls to the replicated totals of usage now.
    FlushUsage,
    /// Searches or verifies the receiver's audit trail. The sender has authorized the operator.
    ReadTrail { request: TrailRequest, timeout: Duration },
}

impl AppRequest {
    /// Returns the action that the sender must be authorized for.
    const fn action(&self) -> PeerAction {
        match self {
            Self::Hello | Self::Admitted | Self::TrailEnd => PeerAction::ReadStatus,
            Self::Reseal { .. } => PeerAction::FetchDomainKeys,
            Self::FlushUsage
            | Self::Roots(_)
            | Self::Operate { .. }
            | Self::FindRecord { .. }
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
}

impl<E: Env> Kms<E> {
    pub(crate) async fn call_peer(
        &self,
        node: NodeId,
        address: &str,
        request: &AppRequest,
        timeout: Duration,
    ) -> Result<AppResponse, String> {
        let response = self.node.call_app(node, address, codec::encode(request), timeout).await?;
        codec::decode(&response).map_err(|e| e.to_string())
    }

    async fn handle_peer_request(
        self: &Arc<Self>,
        (from, role): (NodeId, PeerRole),
        request: AppRequest,
    ) -> Result<AppResponse, String> {
        if !role.may(request.action()) {
            return Err(format!("node {from} is not a member here"));
        }
        match request {
            AppRequest::Hello => Ok(AppResponse::Hello {
                root: self.hsm.root_id(),
                region_id: self.node.state().region.as_ref().map(|facts| facts.region_id),
                timers: self.node.timers(),
                wall_ms: self.node.env().wall_now_ms(),
                disk: self.node.disk_counter_at_start(),
            }),
            AppRequest::Reseal { request, domain_keys } => {
                self.reseal(from, &request, &domain_keys).await.map(AppResponse::Resealed)
            }
            AppRequest::Admitted => Ok(AppResponse::Admitted(self.is_admitted())),
            AppRequest::TrailEnd => Ok(AppResponse::TrailEnd(self.audit.next_sequence())),
            AppRequest::FindRecord { request_id, timeout } => {
                Ok(AppResponse::Record(self.find_own_record(request_id, timeout).await))
            }
            AppRequest::FlushUsage => {
                Ok(AppResponse::UsageFlushed(self.flush_usage(self.step_deadline()).await.is_ok()))
            }
            AppRequest::ReadTrail { request, timeout } => {
                Ok(AppResponse::Trail(self.read_own_trail(request, timeout).await))
            }
            AppRequest::Roots(command) => {
                Ok(AppResponse::Roots(self.execute_root_command(command).await))
            }
            AppRequest::Quota(request) => {
                Ok(AppResponse::Quota(self.handle_quota_request(from, request).await))
            }
            AppRequest::Operate { command: LeaderCommand::Promote { node }, .. }
                if node != from =>
            {
                Err("a node can only ask for its own promotion".to_owned())
            }
            AppRequest::Operate { command, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                let result = if self.node.leads() {
                    self.execute_as_leader(command, timeout).await
                } else {
                    Err(KmsError::new(
                        ErrorCode::DependencyTimeoutException,
                        "the leader has just changed, and nothing was done: try again",
                    ))
                };
                Ok(AppResponse::Operated(result))
            }
        }
    }

    /// Seals domain keys to the HSM of a node whose root an operator has approved. The plaintext
    /// never leaves the two HSMs.
    async fn reseal(
        &self,
        from: NodeId,
        request: &ResealRequest,
        domain_keys: &[DomainKeyId],
    ) -> Result<Vec<(DomainKeyId, Vec<u8>)>, String> {
        let state = self.node.state();
        let registered =
            state.roots.get(&request.root).is_some_and(|registered| registered.node == from);
        if !registered {
            return Err(format!(
                "the root {} of node {from} is not registered: an operator must add the node first",
                request.root
            ));
        }
        let mut sealed = Vec::with_capacity(domain_keys.len());
        for id in domain_keys {
            self.open_domain_key(&state, *id).await.map_err(|e| e.to_string())?;
            let bytes = self.hsm.export_domain_key(*id, request).map_err(|e| e.to_string())?;
            sealed.push((*id, bytes));
        }
        Ok(sealed)
    }
}

/// Handles the requests of other nodes. The service holds the node, and the node holds this
/// handler. So the reference to the service is weak: otherwise neither would ever be dropped, and
/// keys would stay in memory.
pub(crate) struct PeerMessageHandler<E: Env>(pub(crate) Weak<Kms<E>>);

impl<E: Env> AppHandler for PeerMessageHandler<E> {
    fn handle(
        &self,
        from: NodeId,
        role: PeerRole,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let request = codec::decode(&body).map_err(|e| e.to_string())?;
            let kms = self.0.upgrade().ok_or("the node has stopped")?;
            kms.handle_peer_request((from, role), request)
                .await
                .map(|response| codec::encode(&response))
        })
    }
}
