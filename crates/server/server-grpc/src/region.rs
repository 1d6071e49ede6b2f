//! `keyward.v1.RegionService`: translates between its messages and the service.

use keyward_api::date;
use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_service::{
    Decision, ExposedAccessKeys, HistoryReport, LinkInfo, OperatorCall, PeerBundle, RegionsStatus,
    parse_link_trust,
};
use keyward_state::{LinkTrust, Reconciliation};

use crate::adapters::{Handled, Handlers};

impl Handlers {
    async fn link(
        &self,
        call: OperatorCall,
        (bundle, is_restored): (v1::PeerBundle, bool),
        trust: Option<LinkTrust>,
    ) -> Result<(keyward_model::Region, v1::AddRegionResponse), KmsError> {
        let links = &self.kms.links;
        let has_former_authority =
            links.check_authority(&call, &bundle.ca_certificate, is_restored)?;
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

pub(crate) fn exposed_key(key: &keyward_state::AccessKey) -> v1::ExposedAccessKey {
    v1::ExposedAccessKey { access_key_id: key.id.clone(), arn: key.principal.to_string() }
}

fn exposed_message(exposed: &ExposedAccessKeys) -> v1::ExposedAccessKeys {
    let entries = exposed.listed.iter().map(|key| exposed_key(key));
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

impl Handlers {
    pub async fn get_peer_bundle(&self, call: OperatorCall) -> Handled<v1::GetPeerBundleResponse> {
        let PeerBundle { region, region_id, ca_certificate, attestation, endpoints } =
            self.kms.links.peer_bundle(call).await?;
        Ok(v1::GetPeerBundleResponse {
            region: region.to_string(),
            region_id: hex::encode(region_id),
            peer_bundle: Some(v1::PeerBundle { ca_certificate, attestation, endpoints }),
        })
    }

    pub async fn add_region(
        &self,
        call: OperatorCall,
        r: &v1::AddRegionRequest,
    ) -> Handled<v1::AddRegionResponse> {
        let bundle = r.peer_bundle.clone().unwrap_or_default();
        Ok(self.link(call, (bundle, r.restored), None).await?.1)
    }

    pub async fn add_narrow_region(
        &self,
        call: OperatorCall,
        r: &v1::AddNarrowRegionRequest,
    ) -> Handled<v1::AddNarrowRegionResponse> {
        let (bundle, trust) =
            (r.peer_bundle.clone().unwrap_or_default(), r.trust.clone().unwrap_or_default());
        let trust = parse_link_trust(&trust.accounts, &trust.keys)?;
        let (region, added) = self.link(call.clone(), (bundle, r.restored), Some(trust)).await?;
        let exposed = self.kms.links.exposed_after_change(&call, &region).await?;
        Ok(v1::AddNarrowRegionResponse {
            region: added.region,
            region_id: added.region_id,
            has_former_authority: added.has_former_authority,
            access_keys_to_replace: Some(exposed_message(&exposed)),
        })
    }

    pub async fn trust_region(
        &self,
        call: OperatorCall,
        r: &v1::TrustRegionRequest,
    ) -> Handled<v1::TrustRegionResponse> {
        let trust = match (&r.trust, r.wide) {
            (Some(trust), false) => Some(parse_link_trust(&trust.accounts, &trust.keys)?),
            (None, true) => None,
            _ => return Err(KmsError::validation("set either Trust or Wide")),
        };
        let exposed = self.kms.links.trust_region(call, &r.region, trust).await?;
        let access_keys_to_replace = Some(exposed_message(&exposed));
        Ok(v1::TrustRegionResponse { access_keys_to_replace })
    }

    pub async fn forget_region(&self, call: OperatorCall, r: &v1::ForgetRegionRequest) -> Handled {
        self.kms.links.forget_region(call, &r.region).await
    }

    pub async fn describe_regions(
        &self,
        call: OperatorCall,
        r: &v1::DescribeRegionsRequest,
    ) -> Handled<v1::DescribeRegionsResponse> {
        self.kms.links.regions_status(call, r.change.as_deref()).await.map(regions_message)
    }

    pub async fn promote_region(
        &self,
        call: OperatorCall,
        r: &v1::PromoteRegionRequest,
    ) -> Handled<v1::PromoteRegionResponse> {
        Ok(v1::PromoteRegionResponse {
            keys: self.kms.links.promote_region(call, &r.lost, r.force).await?,
        })
    }

    pub async fn fail_over_region(
        &self,
        call: OperatorCall,
        r: &v1::FailOverRegionRequest,
    ) -> Handled<v1::FailOverRegionResponse> {
        Ok(v1::FailOverRegionResponse { keys: self.kms.links.fail_over(call, &r.to).await? })
    }

    pub async fn admit_region(&self, call: OperatorCall) -> Handled {
        self.kms.links.admit_region(call).await
    }

    pub async fn describe_history(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::DescribeHistoryResponse> {
        self.kms.describe_history(call).await.map(history_message)
    }

    pub async fn confirm_deletions(
        &self,
        call: OperatorCall,
        r: &v1::ConfirmDeletionsRequest,
    ) -> Handled<v1::ConfirmDeletionsResponse> {
        Ok(v1::ConfirmDeletionsResponse {
            deleted: self.kms.confirm_destructions(call, &r.key_ids).await?,
        })
    }

    pub async fn dismiss_conflicts(
        &self,
        call: OperatorCall,
        r: &v1::DismissConflictsRequest,
    ) -> Handled {
        self.kms.dismiss_conflicts(call, r.last_conflict).await
    }

    pub async fn list_reconciliations(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::ListReconciliationsResponse> {
        let all = self.kms.links.reconciliations(call).await?;
        let reconciliations = all.iter().map(|entry| reconciliation_message(entry)).collect();
        Ok(v1::ListReconciliationsResponse { reconciliations })
    }

    pub async fn reconcile(
        &self,
        call: OperatorCall,
        r: &v1::ReconcileRequest,
    ) -> Handled<v1::ReconcileResponse> {
        let decision = match r.decision.as_str() {
            "discard" => Decision::Discard,
            "apply" => Decision::Apply,
            "separate" => Decision::Separate,
            other => {
                let constraint = "Member must satisfy enum value set: [discard, apply, separate]";
                return Err(KmsError::constraint_on("decision", other, constraint));
            }
        };
        let separate = self.kms.links.reconcile(call, &r.key_id, r.epoch, decision).await?;
        Ok(v1::ReconcileResponse { separate_key_id: separate.map(|key| key.to_string()) })
    }
}
