//! `keyward.v1.AuditService`: translates between gRPC and the service.

use std::sync::Arc;

use keyward_audit::{Filter, Order, TokenFilter};
use keyward_model::{KmsError, Timestamp};
use keyward_proto::v1;
use keyward_proto::v1::audit_service_server::AuditService;
use tonic::Request;

use crate::common::RpcResult;
use crate::operator::OperatorServiceHandler;

pub(crate) struct AuditServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

fn filter(request: v1::QueryAuditTrailRequest) -> Result<Filter, KmsError> {
    if request.limit == Some(0) {
        return Err(KmsError::validation("Limit is 0: it must be at least 1"));
    }
    let outcome = request.outcome.as_deref().map(str::parse).transpose();
    let filter = Filter {
        account: None,
        sequences: request.sequences.map(|range| range.start..range.end),
        since: request.since_ms.map(Timestamp),
        until: request.until_ms.map(Timestamp),
        principal: request.principal,
        key: request.key_id,
        name: request.event_name,
        error: request.error_code,
        outcome: outcome.map_err(KmsError::validation)?,
        limit: request.limit.map(|limit| limit as usize),
        order: if request.newest_first { Order::NewestFirst } else { Order::OldestFirst },
        token: TokenFilter { issuer: request.issuer, subject: request.subject },
    };
    filter.check().map(|()| filter)
}

#[tonic::async_trait]
impl AuditService for AuditServiceHandler {
    async fn get_audit_heads(
        &self,
        request: Request<v1::GetAuditHeadsRequest>,
    ) -> RpcResult<v1::GetAuditHeadsResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.trails.audit_heads(call).await.map(|chains| {
                    let chains = chains.into_iter().map(|(node, chain)| v1::AuditChain {
                        node_id: node,
                        member: self.0.kms.node().has_member(node),
                        member_until_ms: chain.member_until.map(|time| time.0),
                        crashes_ms: chain.crashes.iter().map(|time| time.0).collect(),
                        first_sequence: chain.committed.first,
                        heads: chain
                            .committed
                            .heads
                            .iter()
                            .map(|head| v1::AuditHead {
                                sequence: head.sequence,
                                hash: head.hash.into(),
                            })
                            .collect(),
                    });
                    v1::GetAuditHeadsResponse {
                        region: self.0.region.to_string(),
                        chains: chains.collect(),
                    }
                })
            })
            .await
    }

    async fn query_audit_trail(
        &self,
        request: Request<v1::QueryAuditTrailRequest>,
    ) -> RpcResult<v1::QueryAuditTrailResponse> {
        let r = request.get_ref();
        let node = r.node_id;
        let parameters = vec![("nodeId", node.to_string())];
        self.0
            .serve(&request, parameters, |call| async move {
                let page = match filter(r.clone()) {
                    Ok(filter) => self.0.kms.trails.query_audit_trail(call, node, filter).await,
                    Err(error) => Err(error),
                };

                page.map(|page| v1::QueryAuditTrailResponse {
                    records: page
                        .records
                        .into_iter()
                        .map(|entry| v1::AuditRecord { sequence: entry.sequence, json: entry.line })
                        .collect(),
                    damage: page.damage,
                    remaining: page
                        .remaining
                        .map(|left| v1::SequenceRange { start: left.start, end: left.end }),
                })
            })
            .await
    }

    async fn prune_audit_trail(
        &self,
        request: Request<v1::PruneAuditTrailRequest>,
    ) -> RpcResult<v1::PruneAuditTrailResponse> {
        let v1::PruneAuditTrailRequest { node_id, keep_days, without_backup } = *request.get_ref();
        let parameters = vec![
            ("nodeId", node_id.to_string()),
            ("keepDays", keep_days.to_string()),
            ("withoutBackup", without_backup.to_string()),
        ];
        self.0
            .serve(&request, parameters, |call| async move {
                let pruning = keyward_service::Pruning { keep_days, without_backup };
                let removed_records =
                    self.0.kms.trails.prune_audit_trail(call, node_id, pruning).await?;
                Ok(v1::PruneAuditTrailResponse { removed_records })
            })
            .await
    }

    async fn verify_audit_trail(
        &self,
        request: Request<v1::VerifyAuditTrailRequest>,
    ) -> RpcResult<v1::VerifyAuditTrailResponse> {
        let r = request.get_ref();
        let (node, previous) = (r.node_id, r.previous.as_deref());
        let parameters = vec![("nodeId", node.to_string())];
        self.0
            .serve(&request, parameters, |call| async move {
                self.0
                    .kms
                    .trails
                    .verify_audit_trail(call, node, previous)
                    .await
                    .map(|json| v1::VerifyAuditTrailResponse { json })
            })
            .await
    }
}
