//! `keyward.v1.QuotaService`: translates between gRPC and the service.

use std::sync::Arc;

use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_proto::v1::quota_service_server::QuotaService;
use keyward_quota::{Limit, PROFILES_AS_OF, Profile, Quota, QuotaName, Scope};
use keyward_service::{BucketUsage, QuotaUsage};
use tonic::Request;

use crate::budgets;
use crate::common::{Parameters, RpcResult};
use crate::operator::OperatorServiceHandler;

/// Handles operators' calls about quotas.
pub(crate) struct QuotaServiceHandler(pub(crate) Arc<OperatorServiceHandler>);

fn parse_name(name: Option<v1::QuotaName>) -> Result<QuotaName, KmsError> {
    let name = name.ok_or_else(|| KmsError::missing("name"))?;
    let scope = Scope::parse(&name.scope, name.holder.as_deref()).map_err(KmsError::validation)?;
    let covers = name.covers.parse().map_err(|why: String| KmsError::validation(why))?;
    Ok(QuotaName { scope, covers })
}

fn parse_quota(request: v1::SetQuotaRequest) -> Result<Quota, KmsError> {
    let limits = request.limits.into_iter().map(|limit| {
        let window = limit.window.parse().map_err(|why: String| KmsError::validation(why))?;
        Ok(Limit::new(window, limit.limit, limit.burst))
    });
    let limits = limits.collect::<Result<_, KmsError>>()?;
    Quota::new(parse_name(request.name)?, limits)
        .map_err(|why| KmsError::validation(why.to_string()))
}

fn name_message(name: &QuotaName) -> v1::QuotaName {
    v1::QuotaName {
        scope: name.scope.kind().to_owned(),
        holder: name.scope.holder(),
        covers: name.covers.to_string(),
    }
}

fn limit_message(limit: &Limit) -> v1::QuotaLimit {
    v1::QuotaLimit {
        window: limit.window.name().to_owned(),
        limit: limit.limit,
        burst: (limit.burst > 0).then_some(limit.burst),
    }
}

fn quota_message(quota: &Quota) -> v1::Quota {
    v1::Quota {
        name: Some(name_message(&quota.name)),
        limits: quota.limits.iter().map(limit_message).collect(),
        profile: quota.profile.clone(),
    }
}

fn usage_message(bucket: &BucketUsage) -> v1::BucketUsage {
    let nodes = bucket.nodes.iter().map(|node| v1::NodeQuotaUsage {
        node_id: node.node,
        share: node.share.rate,
        tokens: node.tokens,
        admitted: node.admitted,
        throttled: node.throttled,
    });
    let without = bucket.without_one_node().into_iter().map(|line| v1::QuotaWithoutNode {
        node_id: line.node,
        at_once: line.at_once,
        later: line.later,
    });
    v1::BucketUsage {
        holder: bucket.bucket.holder.to_string(),
        quota: Some(name_message(&bucket.quota)),
        limit: Some(limit_message(&bucket.limit)),
        nodes: nodes.collect(),
        used: bucket.used,
        without: without.collect(),
    }
}

/// Returns what the audit trail records of a quota's name.
fn name_parameters(name: Option<&v1::QuotaName>) -> Parameters {
    let Some(name) = name else { return Vec::new() };
    let mut parameters = vec![("scope", name.scope.clone()), ("covers", name.covers.clone())];
    parameters.extend(name.holder.clone().map(|holder| ("holder", holder)));
    parameters
}

/// Returns what the audit trail records of a quota's limits.
fn limits_parameter(request: &v1::SetQuotaRequest) -> String {
    let limits = request.limits.iter().map(|l| format!("{} a {}", l.limit, l.window));
    limits.collect::<Vec<_>>().join(", ")
}

#[tonic::async_trait]
impl QuotaService for QuotaServiceHandler {
    async fn set_quota(
        &self,
        request: Request<v1::SetQuotaRequest>,
    ) -> RpcResult<v1::SetQuotaResponse> {
        let r = request.get_ref();
        let mut parameters = name_parameters(r.name.as_ref());
        parameters.push(("limits", limits_parameter(r)));
        self.0
            .serve(&request, parameters, |call| async move {
                match parse_quota(r.clone()) {
                    Ok(quota) => self.0.kms.quotas.put_quota(call, quota).await,
                    Err(error) => Err(error),
                }
                .map(|quota| v1::SetQuotaResponse { quota: Some(quota_message(&quota)) })
            })
            .await
    }

    async fn set_budget(
        &self,
        request: Request<v1::SetBudgetRequest>,
    ) -> RpcResult<v1::SetBudgetResponse> {
        let r = request.get_ref();
        let mut parameters = vec![("scope", r.scope.clone())];
        parameters.extend(r.account.clone().map(|account| ("account", account)));
        parameters.extend(r.limit_bytes.map(|bytes| ("limitBytes", bytes.to_string())));
        self.0
            .serve(&request, parameters, |call| async move {
                self.0.kms.quotas.set_budget(call, budgets::parse_scope(r)?, r.limit_bytes).await?;
                Ok(v1::SetBudgetResponse {})
            })
            .await
    }

    async fn list_budgets(
        &self,
        request: Request<v1::ListBudgetsRequest>,
    ) -> RpcResult<v1::ListBudgetsResponse> {
        let r = request.get_ref();
        self.0
            .serve(&request, Vec::new(), |call| async move {
                let account = r.account.as_deref().map(budgets::parse_account).transpose()?;
                Ok(budgets::list_message(self.0.kms.quotas.list_budgets(&call, account)))
            })
            .await
    }

    async fn delete_quota(
        &self,
        request: Request<v1::DeleteQuotaRequest>,
    ) -> RpcResult<v1::DeleteQuotaResponse> {
        let r = request.get_ref();
        let parameters = name_parameters(r.name.as_ref());
        self.0
            .serve(&request, parameters, |call| async move {
                match parse_name(r.name.clone()) {
                    Ok(name) => self.0.kms.quotas.delete_quota(call, name).await,
                    Err(error) => Err(error),
                }
                .map(|()| v1::DeleteQuotaResponse {})
            })
            .await
    }

    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> RpcResult<v1::ListQuotasResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0
                    .kms
                    .quotas
                    .list_quotas(call, quota_message)
                    .await
                    .map(|quotas| v1::ListQuotasResponse { quotas })
            })
            .await
    }

    async fn apply_quota_profile(
        &self,
        request: Request<v1::ApplyQuotaProfileRequest>,
    ) -> RpcResult<v1::ApplyQuotaProfileResponse> {
        let r = request.get_ref();
        let profile = r.profile.clone();
        let parameters = vec![("profile", profile.clone())];
        self.0
            .serve(&request, parameters, |call| async move {
                self.0.kms.quotas.apply_quota_profile(call, &profile).await.map(|count| {
                    v1::ApplyQuotaProfileResponse {
                        quotas: u32::try_from(count).unwrap_or(u32::MAX),
                    }
                })
            })
            .await
    }

    async fn list_quota_profiles(
        &self,
        request: Request<v1::ListQuotaProfilesRequest>,
    ) -> RpcResult<v1::ListQuotaProfilesResponse> {
        self.0
            .serve(&request, Vec::new(), |_| async move {
                let profiles = Profile::all().map(|profile| v1::QuotaProfile {
                    name: profile.name,
                    symmetric_per_second: profile.symmetric,
                    as_of: PROFILES_AS_OF.to_owned(),
                });
                Ok(v1::ListQuotaProfilesResponse { profiles: profiles.collect() })
            })
            .await
    }

    async fn get_quota_usage(
        &self,
        request: Request<v1::GetQuotaUsageRequest>,
    ) -> RpcResult<v1::GetQuotaUsageResponse> {
        self.0
            .serve(&request, Vec::new(), |call| async move {
                self.0.kms.quotas.quota_usage(call).await.map(|QuotaUsage { buckets, missing }| {
                    v1::GetQuotaUsageResponse {
                        buckets: buckets.iter().map(usage_message).collect(),
                        missing_nodes: missing,
                    }
                })
            })
            .await
    }
}
