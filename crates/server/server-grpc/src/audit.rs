//! `keyward.v1.AuditService`: translates between its messages and the service.

use keyward_audit::{Filter, Order, TokenFilter};
use keyward_model::{KmsError, Timestamp};
use keyward_proto::v1;
use keyward_service::{HistoryPage, OperatorCall, Pruning, StoreAnswer};
use keyward_state::StoredTrail;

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
    pub async fn get_audit_heads(
        &self,
        call: OperatorCall,
        r: &v1::GetAuditHeadsRequest,
    ) -> Handled<v1::GetAuditHeadsResponse> {
        let mut chains = self.kms.trails.audit_heads(call).await?;
        chains.retain(|node, _| !r.members_only || self.kms.node().has_member(*node));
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
        let (trails, filter) = (&self.kms.trails, filter(r.clone())?);
        let HistoryPage { page, gaps } = match r.whole_history {
            true => trails.query_audit_history(call, r.node_id, filter).await?,
            false => HistoryPage {
                page: trails.query_audit_trail(call, r.node_id, filter).await?,
                gaps: Vec::new(),
            },
        };
        let records = page
            .records
            .into_iter()
            .map(|it| v1::AuditRecord { sequence: it.sequence, json: it.line });
        let remaining = page.remaining.map(|it| v1::SequenceRange { start: it.start, end: it.end });
        Ok(v1::QueryAuditTrailResponse {
            records: records.collect(),
            damage: page.damage,
            remaining,
            not_covered: gaps.iter().map(|gap| serde_json::json!(gap).to_string()).collect(),
            relayed: r.node_id != self.kms.node().id(),
        })
    }

    pub async fn report_stored_trails(
        &self,
        call: OperatorCall,
        r: &v1::ReportStoredTrailsRequest,
    ) -> Handled {
        let reports = r.trails.iter().map(|it| StoredTrail {
            node: it.node_id,
            sequence: it.sequence,
            time: Timestamp(it.time_ms),
        });
        self.kms.trails.report_stored_trails(call, reports.collect()).await
    }

    pub async fn serve_stored_trails(
        &self,
        call: OperatorCall,
        r: &v1::ServeStoredTrailsRequest,
    ) -> Handled<v1::ServeStoredTrailsResponse> {
        let answer = r.search_id.map(|id| StoreAnswer {
            id,
            bytes: r.answer.clone(),
            continues: r.continues,
        });
        let (search_id, query) = self.kms.trails.serve_stored_trails(call, answer).await?.unzip();
        Ok(v1::ServeStoredTrailsResponse { search_id, query: query.unwrap_or_default() })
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
