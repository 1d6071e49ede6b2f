//! `keyward.v1.RegionService`: translates between gRPC and the service.

use std::sync::Arc;

use keyward_api::date;
use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_proto::v1::region_service_server::RegionService;
use keyward_service::{
    Decision, ExposedAccessKeys, HistoryReport, LinkInfo, OperatorCall, RegionsStatus,
    parse_link_trust,
};
use keyward_state::{LinkTrust, Reconciliation};
use tonic::Request;

use crate::common::RpcResult;
use crate::operator::OperatorServiceHandler;

/// Handles operators' calls about other Regions.
pub(crate) struct RegionServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

impl RegionServiceHandler {
    async fn add(
        &self,
        call: OperatorCall,
        bundle: v1::PeerBundle,
        trust: Option<LinkTrust>,
    ) -> Result<(keyward_model::Region, v1::AddRegionResponse), KmsError> {
        let links = &self.0.kms.links;
        let has_former_authority = links.is_former_authority(&call, &bundle.ca_certificate);
        let (name, id) = links
            .add_region(call, bundle.ca_certificate, &bundle.attestation, bundle.endpoints, trust)
            .await?;
        let (region, region_id) = (name.to_string(), hex::encode(id));
        Ok((name, v1::AddRegionResponse { region, region_id, has_former_authority }))
    }
}

fn history_message(report: HistoryReport) -> v1::DescribeHistoryResponse {
    let overdue = report.overdue.into_iter().map(|(key_id, due)| v1::OverdueDeletion {
        key_id,
        date: Some(date(due.date)),
        key_material_id: due.material.map(|material| material.to_string()),
    });
    let conflicts = report.conflicts.listed.iter().map(|conflict| v1::HistoryConflict {
        region: conflict.region.to_string(),
        subject: conflict.subject.clone(),
        kind: conflict.kind.name().to_owned(),
        noticed_date: Some(date(conflict.noticed)),
    });
    v1::DescribeHistoryResponse {
        history: hex::encode(report.id),
        cause: report.start.as_ref().map(|start| start.cause.name().to_owned()),
        began_date: report.start.as_ref().map(|start| date(start.began)),
        overdue: overdue.collect(),
        overdue_count: report.overdue_count,
        closed_keys: report.closed,
        closed_count: report.closed_count,
        conflicts: conflicts.collect(),
        conflict_count: report.conflicts.count,
        dismissed_count: report.conflicts.dismissed,
        unchecked_regions: report.unchecked.iter().map(ToString::to_string).collect(),
        unmerged_snapshots: report.unmerged_snapshots,
    }
}

fn bundle_parameters(bundle: &v1::PeerBundle) -> Vec<(&'static str, String)> {
    vec![
        ("endpoints", bundle.endpoints.join(",")),
        ("authority", hex::encode(keyward_authority::fingerprint(&bundle.ca_certificate))),
    ]
}

fn trust_parameters(trust: &v1::LinkTrust) -> [(&'static str, String); 2] {
    [("accounts", trust.accounts.join(",")), ("keys", trust.keys.clone())]
}

fn exposed_message(exposed: &ExposedAccessKeys) -> v1::ExposedAccessKeys {
    let entries = exposed.listed.iter().map(|key| v1::ExposedAccessKey {
        access_key_id: key.id.clone(),
        arn: key.principal.to_string(),
    });
    v1::ExposedAccessKeys { entries: entries.collect(), count: exposed.count }
}

fn regions_message(status: RegionsStatus) -> v1::DescribeRegionsResponse {
    let links = status.links.into_iter().map(
        |LinkInfo { link, endpoints, version, primaries, has_change, trust, exposed }| {
            v1::RegionLink {
                trust: trust.map(|trust| v1::LinkTrust {
                    accounts: trust.accounts.iter().map(ToString::to_string).collect(),
                    keys: trust.keys.name().to_owned(),
                }),
                access_keys_to_replace: Some(exposed_message(&exposed)),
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
            }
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
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.links.peer_bundle(call).await.map(|bundle| v1::GetPeerBundleResponse {
                    region: bundle.region.to_string(),
                    region_id: hex::encode(bundle.region_id),
                    peer_bundle: Some(v1::PeerBundle {
                        ca_certificate: bundle.ca_certificate,
                        attestation: bundle.attestation,
                        endpoints: bundle.endpoints,
                    }),
                })
            })
            .await
    }

    async fn add_region(
        &self,
        request: Request<v1::AddRegionRequest>,
    ) -> RpcResult<v1::AddRegionResponse> {
        let r = request.get_ref();
        let bundle = r.peer_bundle.clone().unwrap_or_default();
        self.0
            .serve(&request, bundle_parameters(&bundle), |call| async move {
                self.add(call, bundle, None).await.map(|(_, added)| added)
            })
            .await
    }

    async fn add_narrow_region(
        &self,
        request: Request<v1::AddNarrowRegionRequest>,
    ) -> RpcResult<v1::AddNarrowRegionResponse> {
        let r = request.get_ref().clone();
        let (bundle, trust) = (r.peer_bundle.unwrap_or_default(), r.trust.unwrap_or_default());
        let mut parameters = bundle_parameters(&bundle);
        parameters.extend(trust_parameters(&trust));
        self.0
            .serve(&request, parameters, |call| async move {
                let trust = parse_link_trust(&trust.accounts, &trust.keys)?;
                let (region, added) = self.add(call.clone(), bundle, Some(trust)).await?;
                let exposed = self.0.kms.links.exposed_after_change(&call, &region).await?;
                Ok(v1::AddNarrowRegionResponse {
                    region: added.region,
                    region_id: added.region_id,
                    has_former_authority: added.has_former_authority,
                    access_keys_to_replace: Some(exposed_message(&exposed)),
                })
            })
            .await
    }

    async fn trust_region(
        &self,
        request: Request<v1::TrustRegionRequest>,
    ) -> RpcResult<v1::TrustRegionResponse> {
        let r = request.get_ref();
        let mut parameters = vec![("region", r.region.clone()), ("wide", r.wide.to_string())];
        parameters.extend(r.trust.iter().flat_map(trust_parameters));
        self.0
            .serve(&request, parameters, |call| async move {
                let trust = match (&r.trust, r.wide) {
                    (Some(trust), false) => Some(parse_link_trust(&trust.accounts, &trust.keys)?),
                    (None, true) => None,
                    _ => return Err(KmsError::validation("set either Trust or Wide")),
                };
                let exposed = self.0.kms.links.trust_region(call, &r.region, trust).await?;
                let access_keys_to_replace = Some(exposed_message(&exposed));
                Ok(v1::TrustRegionResponse { access_keys_to_replace })
            })
            .await
    }

    async fn forget_region(
        &self,
        request: Request<v1::ForgetRegionRequest>,
    ) -> RpcResult<v1::ForgetRegionResponse> {
        let r = request.get_ref();
        let region = r.region.clone();
        let parameters = vec![("region", region.clone())];
        self.0
            .serve(&request, parameters, |call| async move {
                self.0
                    .kms
                    .links
                    .forget_region(call, &region)
                    .await
                    .map(|()| v1::ForgetRegionResponse {})
            })
            .await
    }

    async fn describe_regions(
        &self,
        request: Request<v1::DescribeRegionsRequest>,
    ) -> RpcResult<v1::DescribeRegionsResponse> {
        let r = request.get_ref();
        self.0
            .serve(&request, Vec::new(), |call| async move {
                let change = r.change.clone();
                self.0.kms.links.regions_status(call, change.as_deref()).await.map(regions_message)
            })
            .await
    }

    async fn promote_region(
        &self,
        request: Request<v1::PromoteRegionRequest>,
    ) -> RpcResult<v1::PromoteRegionResponse> {
        let r = request.get_ref();

        let parameters = vec![("lost", r.lost.clone()), ("force", r.force.to_string())];
        self.0
            .serve(&request, parameters, |call| async move {
                self.0
                    .kms
                    .links
                    .promote_region(call, &r.lost, r.force)
                    .await
                    .map(|keys| v1::PromoteRegionResponse { keys })
            })
            .await
    }

    async fn fail_over_region(
        &self,
        request: Request<v1::FailOverRegionRequest>,
    ) -> RpcResult<v1::FailOverRegionResponse> {
        let r = request.get_ref();
        let to = r.to.clone();
        let parameters = vec![("to", to.clone())];
        self.0
            .serve(&request, parameters, |call| async move {
                self.0
                    .kms
                    .links
                    .fail_over(call, &to)
                    .await
                    .map(|keys| v1::FailOverRegionResponse { keys })
            })
            .await
    }

    async fn admit_region(
        &self,
        request: Request<v1::AdmitRegionRequest>,
    ) -> RpcResult<v1::AdmitRegionResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.links.admit_region(call).await.map(|()| v1::AdmitRegionResponse {})
            })
            .await
    }

    async fn describe_history(
        &self,
        request: Request<v1::DescribeHistoryRequest>,
    ) -> RpcResult<v1::DescribeHistoryResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.describe_history(call).await.map(history_message)
            })
            .await
    }

    async fn confirm_deletions(
        &self,
        request: Request<v1::ConfirmDeletionsRequest>,
    ) -> RpcResult<v1::ConfirmDeletionsResponse> {
        let keys = &request.get_ref().key_ids;
        self.0
            .serve(&request, vec![("keyIds", keys.join(","))], |call| async move {
                let deleted = self.0.kms.confirm_destructions(call, keys).await?;
                Ok(v1::ConfirmDeletionsResponse { deleted })
            })
            .await
    }

    async fn dismiss_conflicts(
        &self,
        request: Request<v1::DismissConflictsRequest>,
    ) -> RpcResult<v1::DismissConflictsResponse> {
        let last = request.get_ref().last_conflict;
        self.0
            .serve(&request, vec![("lastConflict", last.to_string())], |call| async move {
                self.0.kms.dismiss_conflicts(call, last).await?;
                Ok(v1::DismissConflictsResponse {})
            })
            .await
    }

    async fn list_reconciliations(
        &self,
        request: Request<v1::ListReconciliationsRequest>,
    ) -> RpcResult<v1::ListReconciliationsResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.links.reconciliations(call).await.map(|entries| {
                    v1::ListReconciliationsResponse {
                        reconciliations: entries
                            .iter()
                            .map(|entry| reconciliation_message(entry))
                            .collect(),
                    }
                })
            })
            .await
    }

    async fn reconcile(
        &self,
        request: Request<v1::ReconcileRequest>,
    ) -> RpcResult<v1::ReconcileResponse> {
        let r = request.get_ref();

        let mut parameters = vec![("keyId", r.key_id.clone()), ("decision", r.decision.clone())];
        parameters.extend(r.epoch.map(|epoch| ("epoch", epoch.to_string())));
        self.0
            .serve(&request, parameters, |call| async move {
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
                        kms.links.reconcile(call, &r.key_id, r.epoch, decision).await
                    }
                    Err(error) => Err(error),
                };
                reconciled.map(|separate| v1::ReconcileResponse {
                    separate_key_id: separate.map(|key| key.to_string()),
                })
            })
            .await
    }
}
