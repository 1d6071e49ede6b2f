//! Observes the Region while a load runs: the CPU usage and memory of its nodes, and its quota
//! counters.

use std::sync::Arc;
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::run::StopSignal;

const INTERVAL: Duration = Duration::from_secs(1);

/// The status and the quota counters of a Region at one time.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The time, on the clock that starts at boot.
    pub at: Duration,
    /// The Region's name.
    pub region: String,
    /// The number of KMS keys in the Region.
    pub keys: u64,
    /// The Region's nodes.
    pub nodes: Vec<v1::NodeStatus>,
    /// The Region's quota counters.
    pub buckets: Vec<v1::BucketUsage>,
    /// Nodes whose counters are missing.
    pub missing_nodes: Vec<u64>,
    /// The quotas that one of AWS's profiles has set.
    pub of_aws: Vec<v1::QuotaName>,
}

/// Queries the Region once. `client` must have an operator's certificate.
///
/// # Errors
/// Fails if the caller is not an operator, or if no node responds.
pub async fn observe(client: &Client) -> Result<Observation, CallError> {
    let began = RealEnv.boot_now();
    let request = v1::ClusterStatusRequest {};
    let status =
        client.operator(Retry::Safe, request, |mut c, r| async move { c.cluster_status(r).await });
    let status = status.await?;
    let at = began + (RealEnv.boot_now() - began) / 2;
    let request = v1::GetQuotaUsageRequest {};
    let usage = client.call(request).await?;
    let quotas = match usage.buckets.is_empty() {
        true => Vec::new(),
        false => client.call(v1::ListQuotasRequest {}).await?.quotas,
    };
    Ok(Observation {
        of_aws: quotas
            .into_iter()
            .filter(|it| it.profile.is_some())
            .filter_map(|it| it.name)
            .collect(),
        at,
        region: status.region,
        keys: status.keys,
        nodes: status.nodes,
        buckets: usage.buckets,
        missing_nodes: usage.missing_nodes,
    })
}

/// Queries the Region about once a second until `stop` is set, and once more after that. Failed
/// queries are left out. `client` must have an operator's certificate.
pub async fn watch(client: Arc<Client>, stop: StopSignal) -> Vec<Observation> {
    let mut observations = Vec::new();
    loop {
        let last = stop.is_stopped();
        let began = RealEnv.boot_now();
        observations.extend(observe(&client).await.ok());
        if last {
            return observations;
        }
        let next = began + INTERVAL;
        while !stop.is_stopped() && RealEnv.boot_now() < next {
            RealEnv.sleep(Duration::from_millis(20)).await;
        }
    }
}
