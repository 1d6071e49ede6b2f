//! `keyward.v1.AuditService`: translates between its messages and the service.

use keyward_audit::{Filter, Order, TokenFilter};
use keyward_model::{KmsError, Timestamp};
use keyward_proto::v1;
use keyward_service::{OperatorCall, Pruning};

use crate::adapters::{Handled, Handlers};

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

impl Handlers {
    pub async fn get_audit_heads(&self, call: OperatorCall) -> Handled<v1::GetAuditHeadsResponse> {
        let chains = self.kms.trails.audit_heads(call).await?;
        let chains = chains.into_iter().map(|(node, chain)| {
            let heads = chain
                .committed
                .heads
                .iter()
                .map(|it| v1::AuditHead { sequence: it.sequence, hash: it.hash.into() });
            v1::AuditChain {
                node_id: node,
                member: self.kms.node().has_member(node),
                member_until_ms: chain.member_until.map(|time| time.0),
                crashes_ms: chain.crashes.iter().map(|time| time.0).collect(),
                first_sequence: chain.committed.first,
                heads: heads.collect(),
            }
        });
        Ok(v1::GetAuditHeadsResponse { region: self.region.to_string(), chains: chains.collect() })
    }

    pub async fn query_audit_trail(
        &self,
        call: OperatorCall,
        r: &v1::QueryAuditTrailRequest,
    ) -> Handled<v1::QueryAuditTrailResponse> {
        let page = self.kms.trails.query_audit_trail(call, r.node_id, filter(r.clone())?).await?;
        let records = page
            .records
            .into_iter()
            .map(|it| v1::AuditRecord { sequence: it.sequence, json: it.line });
        let remaining = page.remaining.map(|it| v1::SequenceRange { start: it.start, end: it.end });
        Ok(v1::QueryAuditTrailResponse {
            records: records.collect(),
            damage: page.damage,
            remaining,
        })
    }

    pub async fn prune_audit_trail(
        &self,
        call: OperatorCall,
        r: &v1::PruneAuditTrailRequest,
    ) -> Handled<v1::PruneAuditTrailResponse> {
        let pruning = Pruning { keep_days: r.keep_days, without_backup: r.without_backup };
        let removed_records = self.kms.trails.prune_audit_trail(call, r.node_id, pruning).await?;
        Ok(v1::PruneAuditTrailResponse { removed_records })
    }

    pub async fn verify_audit_trail(
        &self,
        call: OperatorCall,
        r: &v1::VerifyAuditTrailRequest,
    ) -> Handled<v1::VerifyAuditTrailResponse> {
        let json =
            self.kms.trails.verify_audit_trail(call, r.node_id, r.previous.as_deref()).await?;
        Ok(v1::VerifyAuditTrailResponse { json })
    }
}
