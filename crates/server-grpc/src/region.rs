//! `keyward.v1.RegionService`: translates between gRPC and the service.

use std::sync::Arc;

use keyward_api::date;
use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_proto::v1::region_service_server::RegionService;
use keyward_service::{Decision, LinkInfo, RegionsStatus};
use keyward_state::Reconciliation;
use tonic::Request;

use crate::common::RpcResult;
use crate::operator::OperatorServiceHandler;

/// Handles operators' calls about other Regions.
pub(crate) struct RegionServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

fn regions_message(status: RegionsStatus) -> v1::DescribeRegionsResponse {
    let links = status.links.into_iter().map(
        |LinkInfo { link, endpoints, version, primaries, has_change }| v1::RegionLink {
            region: link.region.to_string(),
            endpoints,
            has_change,
            link_version: version.number().into(),
            last_contact_milliseconds: link.last_contact_ms,
            last_pull_milliseconds: link.last_pull_ms,
            failing: link.failing,
            behind: link.behind,
            behind_milliseconds: link.behind_ms,
            unshipped: link.unshipped,
            unshipped_milliseconds: link.unshipped_ms,
            primaries,
        },
    );
    v1::DescribeRegionsResponse {
        region: status.region.to_string(),
        region_id: hex::encode(status.region_id),
        history: hex::encode(status.history),
        keys: status.keys,
        primaries: status.primaries,
        links: links.collect(),
        reconciliations: status.reconciliations,
        admitted: status.admitted,
    }
}

fn reconciliation_message(entry: &Reconciliation) -> v1::Reconciliation {
    let lost = &entry.lost;
    v1::Reconciliation {
        key_id: entry.key.to_string(),
        aws_account_id: entry.account.to_string(),
        epoch: lost.version.epoch.number,
        epoch_region: lost.version.epoch.region.to_string(),
        sequence: lost.version.sequence,
        winner_epoch: entry.winner.epoch.number,
        winner_region: entry.winner.epoch.region.to_string(),
        winner_base_sequence: entry.base.as_ref().map(|base| base.sequence),
        key_material_id: lost.pending.unwrap_or(lost.current).to_string(),
        rotation_enabled: lost.rotation.enabled,
        rotation_period_in_days: lost.rotation.period_days,
        regions: lost.related.keys().map(ToString::to_string).collect(),
        noticed_date: Some(date(entry.noticed)),
    }
}

#[tonic::async_trait]
impl RegionService for RegionServiceHandler {
    async fn get_peer_bundle(
        &self,
        request: Request<v1::GetPeerBundleRequest>,
    ) -> RpcResult<v1::GetPeerBundleResponse> {
        let call = self.0.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let bundle = self.0.kms.peer_bundle(&caller, timeout).await;
        call.finish(bundle.map(|bundle| v1::GetPeerBundleResponse {
            region: bundle.region.to_string(),
            region_id: hex::encode(bundle.region_id),
            peer_bundle: Some(v1::PeerBundle {
                ca_certificate: bundle.ca_certificate,
                attestation: bundle.attestation,
                endpoints: bundle.endpoints,
            }),
        }))
        .await
    }

    async fn add_region(
        &self,
        request: Request<v1::AddRegionRequest>,
    ) -> RpcResult<v1::AddRegionResponse> {
        let bundle = request.get_ref().peer_bundle.clone().unwrap_or_default();
        let parameters = vec![
            ("endpoints", bundle.endpoints.join(",")),
            ("authority", hex::encode(keyward_authority::fingerprint(&bundle.ca_certificate))),
        ];
        let call = self.0.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let added = self.0.kms.add_region(
            &caller,
            bundle.ca_certificate,
            &bundle.attestation,
            bundle.endpoints,
            timeout,
        );
        let added = added.await;
        call.finish(added.map(|(region, id)| v1::AddRegionResponse {
            region: region.to_string(),
            region_id: hex::encode(id),
        }))
        .await
    }

    async fn forget_region(
        &self,
        request: Request<v1::ForgetRegionRequest>,
    ) -> RpcResult<v1::ForgetRegionResponse> {
        let region = request.get_ref().region.clone();
        let parameters = vec![("region", region.clone())];
        let call = self.0.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let result = self.0.kms.forget_region(&caller, &region, timeout).await;
        call.finish(result.map(|()| v1::ForgetRegionResponse {})).await
    }

    async fn describe_regions(
        &self,
        request: Request<v1::DescribeRegionsRequest>,
    ) -> RpcResult<v1::DescribeRegionsResponse> {
        let call = self.0.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let change = request.into_inner().change;
        let status = self.0.kms.regions_status(&caller, change.as_deref(), timeout).await;
        call.finish(status.map(regions_message)).await
    }

    async fn promote_region(
        &self,
        request: Request<v1::PromoteRegionRequest>,
    ) -> RpcResult<v1::PromoteRegionResponse> {
        let r = request.get_ref().clone();
        let parameters = vec![("lost", r.lost.clone()), ("force", r.force.to_string())];
        let call = self.0.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let keys = self.0.kms.promote_region(&caller, &r.lost, r.force, timeout).await;
        call.finish(keys.map(|keys| v1::PromoteRegionResponse { keys })).await
    }

    async fn fail_over_region(
        &self,
        request: Request<v1::FailOverRegionRequest>,
    ) -> RpcResult<v1::FailOverRegionResponse> {
        let to = request.get_ref().to.clone();
        let call = self.0.begin(&request, vec![("to", to.clone())]).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let keys = self.0.kms.fail_over(&caller, &to, timeout).await;
        call.finish(keys.map(|keys| v1::FailOverRegionResponse { keys })).await
    }

    async fn admit_region(
        &self,
        request: Request<v1::AdmitRegionRequest>,
    ) -> RpcResult<v1::AdmitRegionResponse> {
        let call = self.0.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let admitted = self.0.kms.admit_region(&caller, timeout).await;
        call.finish(admitted.map(|()| v1::AdmitRegionResponse {})).await
    }

    async fn list_reconciliations(
        &self,
        request: Request<v1::ListReconciliationsRequest>,
    ) -> RpcResult<v1::ListReconciliationsResponse> {
        let call = self.0.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let entries = self.0.kms.reconciliations(&caller, timeout).await;
        call.finish(entries.map(|entries| v1::ListReconciliationsResponse {
            reconciliations: entries.iter().map(|entry| reconciliation_message(entry)).collect(),
        }))
        .await
    }

    async fn reconcile(
        &self,
        request: Request<v1::ReconcileRequest>,
    ) -> RpcResult<v1::ReconcileResponse> {
        let r = request.get_ref().clone();
        let mut parameters = vec![("keyId", r.key_id.clone()), ("decision", r.decision.clone())];
        parameters.extend(r.epoch.map(|epoch| ("epoch", epoch.to_string())));
        let call = self.0.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let decision = match r.decision.as_str() {
            "discard" => Ok(Decision::Discard),
            "apply" => Ok(Decision::Apply),
            "separate" => Ok(Decision::Separate),
            other => Err(KmsError::constraint_on(
                "decision",
                other,
                "Member must satisfy enum value set: [discard, apply, separate]",
            )),
        };
        let reconciled = match decision {
            Ok(decision) => {
                let kms = &self.0.kms;
                kms.reconcile(&caller, &r.key_id, r.epoch, decision, timeout).await
            }
            Err(error) => Err(error),
        };
        call.finish(reconciled.map(|separate| v1::ReconcileResponse {
            separate_key_id: separate.map(|key| key.to_string()),
        }))
        .await
    }
}
