//! Reports the node's memory to the Region, and counts the risks that nobody has accepted.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv, machine};
use keyward_service::Kms;

/// Longer than that of the other watchers, because a count may read all access keys.
const INTERVAL: Duration = Duration::from_secs(5);

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
pub async fn watch(kms: Arc<Kms<RealEnv>>) {
    while !kms.node().is_stopped() {
        let own = Arc::clone(&kms);
        let (memory, risks) = RealEnv
            .blocking(move || (machine::memory_bytes(), own.cluster.unaccepted_risks()))
            .await;
        metrics::gauge!("keyward_risks_unaccepted").set(risks as f64);
        if let Err(error) = kms.cluster.report_memory(memory).await {
            tracing::debug!(%error, "the Region does not know this node's memory yet");
        }
        RealEnv.sleep(INTERVAL).await;
    }
}
