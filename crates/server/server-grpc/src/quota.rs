//! `keyward.v1.QuotaService`: translates between its messages and the service.

use keyward_model::KmsError;
use keyward_proto::v1;
use keyward_quota::{Limit, PROFILES_AS_OF, Profile, Quota, QuotaName, Scope};
use keyward_service::{BucketUsage, OperatorCall, QuotaUsage};

use crate::adapters::{Handled, Handlers};
use crate::budgets;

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

impl Handlers {
    pub async fn set_quota(
        &self,
        call: OperatorCall,
        r: &v1::SetQuotaRequest,
    ) -> Handled<v1::SetQuotaResponse> {
        let quota = self.kms.quotas.put_quota(call, parse_quota(r.clone())?).await?;
        Ok(v1::SetQuotaResponse { quota: Some(quota_message(&quota)) })
    }

    pub async fn set_budget(&self, call: OperatorCall, r: &v1::SetBudgetRequest) -> Handled {
        self.kms.quotas.set_budget(call, budgets::parse_scope(r)?, r.limit_bytes).await
    }

    pub async fn list_budgets(
        &self,
        call: OperatorCall,
        r: &v1::ListBudgetsRequest,
    ) -> Handled<v1::ListBudgetsResponse> {
        let account = r.account.as_deref().map(budgets::parse_account).transpose()?;
        Ok(budgets::list_message(self.kms.quotas.list_budgets(&call, account)))
    }

    pub async fn delete_quota(&self, call: OperatorCall, r: &v1::DeleteQuotaRequest) -> Handled {
        self.kms.quotas.delete_quota(call, parse_name(r.name.clone())?).await
    }

    pub async fn list_quotas(&self, call: OperatorCall) -> Handled<v1::ListQuotasResponse> {
        Ok(v1::ListQuotasResponse {
            quotas: self.kms.quotas.list_quotas(call, quota_message).await?,
        })
    }

    pub async fn apply_quota_profile(
        &self,
        call: OperatorCall,
        r: &v1::ApplyQuotaProfileRequest,
    ) -> Handled<v1::ApplyQuotaProfileResponse> {
        let count = self.kms.quotas.apply_quota_profile(call, &r.profile).await?;
        Ok(v1::ApplyQuotaProfileResponse { quotas: u32::try_from(count).unwrap_or(u32::MAX) })
    }

    pub async fn list_quota_profiles(
        &self,
        _: OperatorCall,
    ) -> Handled<v1::ListQuotaProfilesResponse> {
        let profiles = Profile::all().map(|profile| v1::QuotaProfile {
            name: profile.name,
            symmetric_per_second: profile.symmetric,
            as_of: PROFILES_AS_OF.to_owned(),
        });
        Ok(v1::ListQuotaProfilesResponse { profiles: profiles.collect() })
    }

    pub async fn get_quota_usage(&self, call: OperatorCall) -> Handled<v1::GetQuotaUsageResponse> {
        let QuotaUsage { buckets, missing: missing_nodes } =
            self.kms.quotas.quota_usage(call).await?;
        Ok(v1::GetQuotaUsageResponse {
            buckets: buckets.iter().map(usage_message).collect(),
            missing_nodes,
        })
    }
}
