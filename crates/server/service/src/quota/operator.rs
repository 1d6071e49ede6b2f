//! Quota operations for operators: they set and list quotas, and read their usage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_quota::{BucketId, Limit, Profile, Quota, QuotaName, Share, Window, WindowUse};
use keyward_raft::NodeEnv;
use keyward_state::Command;

use super::Quotas;
use crate::access::call::OperatorCall;
use crate::buckets::bucket::BucketStats;
use crate::messages::quota::{QuotaRequest, QuotaResponse};
use crate::messages::{AppRequest, AppResponse};

/// How long a node may take to report its statistics.
const STATS_TIMEOUT: Duration = Duration::from_millis(500);

/// The usage of a bucket on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeBucketUsage {
    /// The node.
    pub node: NodeId,
    /// The node's share of the rate. Empty for prepaid buckets.
    pub share: Share,
    /// The tokens that the node can spend now.
    pub tokens: u64,
    /// The number of calls that were admitted since the node started.
    pub admitted: u64,
    /// The number of calls that were throttled since the node started.
    pub throttled: u64,
}

/// The usage of a bucket in the Region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUsage {
    /// The bucket.
    pub bucket: BucketId,
    /// The quota that defines it.
    pub quota: QuotaName,
    /// The limit.
    pub limit: Limit,
    /// The usage on each node.
    pub nodes: Vec<NodeBucketUsage>,
    /// The tokens that were granted in the current window, as of a second ago. Only for windows
    /// longer than a second.
    pub used: Option<u64>,
}

/// The usage of all quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUsage {
    /// All buckets that calls have counted against.
    pub buckets: Vec<BucketUsage>,
    /// Nodes that did not respond.
    pub missing: Vec<NodeId>,
}

/// What remains of a bucket if one node is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLossImpact {
    /// The lost node.
    pub node: NodeId,
    /// The number of calls in each window that the other nodes can admit immediately.
    pub at_once: u64,
    /// The number of calls in each window that the other nodes can admit after the lost node's
    /// lease has ended.
    pub later: u64,
}

impl BucketUsage {
    /// Returns what remains of the limit for each node that could be lost.
    #[must_use]
    pub fn without_one_node(&self) -> Vec<NodeLossImpact> {
        let limit = self.limit.limit;
        let impact = |node: &NodeBucketUsage| {
            let lost = if self.limit.is_prepaid() { node.tokens } else { node.share.rate };
            NodeLossImpact { node: node.node, at_once: limit.saturating_sub(lost), later: limit }
        };
        self.nodes.iter().map(impact).collect()
    }
}

impl<E: NodeEnv> Quotas<E> {
    /// Creates a quota, or replaces the one with the same name.
    pub async fn put_quota(&self, call: OperatorCall, quota: Quota) -> Result<Quota, KmsError> {
        let name = quota.name.clone();
        // Check the quota first, so that an invalid one writes no Raft entry.
        call.state.check_quota(&quota)?;
        self.host
            .change(call.deadline, Command::PutQuotas { quotas: vec![quota], profile: false })
            .await?;
        tracing::warn!(by = %call.caller.principal, quota = %name, "a quota was set");
        // The change is acknowledged, so every node that serves has applied it. This node may be
        // behind.
        let state = self.host.admit(call.deadline).await.map_err(|why| {
            KmsError::unknown_outcome(format!(
                "quota {name} was set, but this node failed to read it back: {why}"
            ))
        })?;
        state.quota(&name).map(|quota| Quota::clone(quota)).ok_or_else(|| removed_meanwhile(&name))
    }

    /// Deletes a quota. Calls that only this quota counted are no longer limited.
    pub async fn delete_quota(&self, call: OperatorCall, name: QuotaName) -> Result<(), KmsError> {
        call.state.existing_quota(&name)?;
        tracing::warn!(by = %call.caller.principal, quota = %name, "a quota is removed");
        self.host.change(call.deadline, Command::DeleteQuota { name }).await.map(drop)
    }

    /// Sets all quotas of one of AWS's profiles, and deletes those of another profile. Returns the
    /// number of quotas.
    pub async fn apply_quota_profile(
        &self,
        call: OperatorCall,
        profile: &str,
    ) -> Result<usize, KmsError> {
        let profile =
            Profile::named(profile).map_err(|why| KmsError::validation(why.to_string()))?;
        let quotas: Vec<Quota> = profile.quotas().collect();
        let count = quotas.len();
        self.host.change(call.deadline, Command::PutQuotas { quotas, profile: true }).await?;
        tracing::warn!(by = %call.caller.principal, profile = profile.name, "a quota profile was applied");
        Ok(count)
    }

    /// Lists all quotas by name.
    pub async fn list_quotas<T: Send + 'static>(
        &self,
        call: OperatorCall,
        show: fn(&Quota) -> T,
    ) -> Result<Vec<T>, KmsError> {
        let state = call.state;
        // The list has no pages, and can be long.
        Ok(self
            .host
            .env()
            .blocking(move || state.quotas().map(|quota| show(quota)).collect())
            .await)
    }

    /// Returns the usage of all quotas on every node.
    pub async fn quota_usage(self: &Arc<Self>, call: OperatorCall) -> Result<QuotaUsage, KmsError> {
        let state = call.state;
        let members = self.host.node.members();
        let requests = members.iter().map(|member| self.stats_of(member.node, &member.address));
        let responses = futures_util::future::join_all(requests).await;
        let mut buckets: BTreeMap<BucketId, BucketUsage> = BTreeMap::new();
        let mut missing = Vec::new();
        for (member, response) in members.iter().zip(responses) {
            let Some(stats) = response else {
                missing.push(member.node);
                continue;
            };
            for stats in stats {
                let BucketStats { bucket, quota, limit, share, tokens, admitted, throttled } =
                    stats;
                let node = member.node;
                let region_ms = u64::try_from(self.host.node.wall_now().0).unwrap_or(0);
                let in_current_window =
                    |used: &WindowUse| used.window == region_ms / (bucket.window.seconds() * 1000);
                let used = (bucket.window != Window::Second).then(|| {
                    state.quota_use(&bucket).filter(in_current_window).map_or(0, |used| used.used)
                });
                buckets
                    .entry(bucket.clone())
                    .or_insert_with(|| BucketUsage {
                        bucket,
                        quota,
                        limit,
                        nodes: Vec::new(),
                        used,
                    })
                    .nodes
                    .push(NodeBucketUsage { node, share, tokens, admitted, throttled });
            }
        }
        Ok(QuotaUsage { buckets: buckets.into_values().collect(), missing })
    }

    async fn stats_of(&self, node: NodeId, address: &str) -> Option<Vec<BucketStats>> {
        if node == self.host.node.id() {
            return Some(self.stats(self.host.boot_now()));
        }
        let request = AppRequest::Quota(QuotaRequest::ReportStats);
        match self.host.call_peer(node, address, &request, STATS_TIMEOUT).await {
            Ok(AppResponse::Quota(QuotaResponse::Stats(stats))) => Some(stats),
            _ => None,
        }
    }
}

fn removed_meanwhile(name: &QuotaName) -> KmsError {
    KmsError::new(ErrorCode::NotFoundException, format!("quota {name} was removed meanwhile"))
}
