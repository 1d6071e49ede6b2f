//! Routes the requests of other nodes, and the commands for the leader, to the parts.

use std::sync::Weak;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KmsError, NodeId, PeerRole};
use keyward_raft::NodeEnv;
use keyward_raft::{AppHandler, BoxFuture};
use keyward_state::{RegionVersion, codec};

use crate::host::leader::LeaderCommands;
use crate::kms::Kms;
use crate::messages::{AppRequest, AppResponse, LeaderCommand, LeaderResponse};
use crate::searches::Searcher;

impl<E: NodeEnv> Kms<E> {
    async fn handle_peer_request(
        &self,
        (from, role): (NodeId, PeerRole),
        request: AppRequest,
    ) -> Result<AppResponse, String> {
        if !role.may(request.action()) {
            return Err(format!("node {from} is not a member here"));
        }
        match request {
            AppRequest::Hello => Ok(AppResponse::Hello {
                root: self.host.hsm.root_id(),
                region_id: self.host.node.state().region.as_ref().map(|facts| facts.region_id),
                timers: self.host.node.timers(),
                wall_ms: self.host.env().wall_now_ms(),
                disk: self.host.node.disk_counter_at_start(),
            }),
            AppRequest::Reseal { request, domain_keys } => {
                self.cluster.reseal(from, &request, &domain_keys).await.map(AppResponse::Resealed)
            }
            AppRequest::Splits(request) => {
                self.cluster.answer_about_splits(from, request).await.map(AppResponse::Splits)
            }
            AppRequest::Faults(()) => Ok(AppResponse::Faults(self.cluster.own_faults())),
            AppRequest::NodeKeys(()) => Ok(AppResponse::NodeKeys(self.cluster.keys_of_members())),
            AppRequest::Erase(history) => {
                self.cluster.erase_own_data(history).await.map(AppResponse::Erased)
            }
            AppRequest::ReachesStore(store) => {
                Ok(AppResponse::ReachesStore(self.key_stores.reaches(&store)))
            }
            AppRequest::UseStore(request) => {
                Ok(AppResponse::StoreUsed(Box::pin(self.key_stores.serve_relayed(*request)).await))
            }
            AppRequest::Admitted => Ok(AppResponse::Admitted(self.links.is_admitted())),
            AppRequest::CaughtUp(()) => Ok(AppResponse::CaughtUp(self.links.caught_up_with())),
            AppRequest::TrailEnd => Ok(AppResponse::TrailEnd(self.host.audit.next_sequence())),
            AppRequest::FindRecord { .. } => Err("this request is no longer served".to_owned()),
            AppRequest::FindRecordFor { request_id, timeout, account } => {
                let searcher = account.map_or(Searcher::Operator, Searcher::Account);
                let found = self.analyses.find_own_record(searcher, request_id, timeout);
                Ok(AppResponse::Record(found.await))
            }
            AppRequest::FlushUsage => {
                let deadline = self.host.step_deadline();
                let (totals, keys) = futures_util::join!(
                    self.usage.flush_for_report(deadline),
                    self.keys.report_all_key_uses(deadline)
                );
                Ok(AppResponse::UsageFlushed(totals.and(keys).is_ok()))
            }
            AppRequest::ReadTrail { request, timeout } => {
                Ok(AppResponse::Trail(self.trails.read_own_trail(request, timeout).await))
            }
            AppRequest::Roots(command) => {
                Ok(AppResponse::Roots(self.cluster.execute_root_command(command).await))
            }
            AppRequest::Quota(request) => {
                Ok(AppResponse::Quota(self.quotas.handle_quota_request(from, request).await))
            }
            AppRequest::Operate { command: LeaderCommand::Promote { node }, .. }
                if node != from =>
            {
                Err("a node can only ask for its own promotion".to_owned())
            }
            AppRequest::Operate { command, timeout_ms } => {
                let deadline =
                    self.host.boot_now().saturating_add(Duration::from_millis(timeout_ms));
                let result = if self.host.node.leads() {
                    self.execute_as_leader(command, deadline).await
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

    /// Executes an operator's command as the leader.
    async fn execute_as_leader(
        &self,
        command: LeaderCommand,
        deadline: Duration,
    ) -> Result<LeaderResponse, KmsError> {
        match command {
            LeaderCommand::AddNode { node, address, learner } => {
                self.cluster.add_node_as_leader(node, &address, learner, deadline).await?;
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::Promote { node } => {
                self.cluster.promote_as_leader(node, deadline).await.map(|()| LeaderResponse::Done)
            }
            LeaderCommand::RemoveNode { node } => self
                .cluster
                .remove_node_as_leader(node, deadline)
                .await
                .map(|()| LeaderResponse::Done),
            LeaderCommand::RetireNode { node, is_lost } => self
                .cluster
                .retire_node_as_leader(node, is_lost, deadline)
                .await
                .map(|()| LeaderResponse::Done),
            LeaderCommand::Transfer { to } => {
                self.cluster.transfer_as_leader(to, deadline).await.map(LeaderResponse::NewLeader)
            }
            LeaderCommand::RotateDomainKey => {
                let id = self.cluster.introduce_domain_key(deadline).await?;
                self.cluster.await_active(id, deadline).await?;
                Ok(LeaderResponse::DomainKey(id))
            }
            LeaderCommand::WaitForChange(change) => self
                .links
                .wait_for_change_as_leader(&change, deadline)
                .await
                .map(|()| LeaderResponse::Done),
            LeaderCommand::CompleteRotation { key, material, without } => {
                self.links.complete_rotation_as_leader(key, material, &without, deadline).await?;
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::Links => Ok(LeaderResponse::Links(self.links.collect_link_reports())),
            LeaderCommand::PromoteRegion { lost, force } => self
                .links
                .promote_region_as_leader(&lost, force, deadline)
                .await
                .map(LeaderResponse::Count),
            LeaderCommand::Admit => {
                self.links.admit_region_as_leader();
                Ok(LeaderResponse::Done)
            }
            LeaderCommand::FailOver { to } => {
                self.links.fail_over_as_leader(&to, deadline).await.map(LeaderResponse::Count)
            }
        }
    }
}

/// Handles the requests of other nodes. The service holds the node, and the node holds this
/// handler. So the reference to the service is weak: otherwise neither would ever be dropped, and
/// keys would stay in memory.
pub(crate) struct PeerMessageHandler<E: NodeEnv>(pub(crate) Weak<Kms<E>>);

impl<E: NodeEnv> AppHandler for PeerMessageHandler<E> {
    fn handle(
        &self,
        from: NodeId,
        role: PeerRole,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let request = codec::decode(&body).map_err(|e| e.to_string())?;
            let kms = self.0.upgrade().ok_or("the node has stopped")?;
            let response = kms.handle_peer_request((from, role), request).await?;
            if matches!(response, AppResponse::Faults(_)) && on(Bug::NewFormatBeforeFinalizing) {
                return Ok(codec::encode_for(RegionVersion::NEWEST, &response).unwrap_or_default());
            }
            Ok(codec::encode_with_details(kms.node().state().version(), &response))
        })
    }
}

impl<E: NodeEnv> LeaderCommands for Kms<E> {
    fn execute(
        &self,
        command: LeaderCommand,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<LeaderResponse, KmsError>> {
        Box::pin(self.execute_as_leader(command, deadline))
    }
}
