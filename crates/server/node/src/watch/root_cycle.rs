//! Warns if this Region needs itself to start.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_service::Kms;

use super::alarm::{Alarm, Line, REPEAT_FAULT, Timing};

const TIMING: Timing = Timing { delay: Duration::ZERO, repeat: REPEAT_FAULT };

/// Warns while this Region's roots depend on the Region itself. `interval` is the interval of the
/// root probes, through which a root learns its dependencies.
pub async fn watch(kms: Arc<Kms<RealEnv>>, interval: Duration) {
    let mut alarm = Alarm::default();
    while !kms.node().is_stopped() {
        kms.cluster.update_root_needs().await;
        let cycle = kms.cluster.root_cycle();
        match alarm.update(cycle.is_some(), RealEnv.boot_now(), TIMING) {
            Some(Line::Raised) => {
                tracing::warn!(why = cycle.as_deref(), "this Region needs itself to start");
            }
            Some(Line::Cleared) => tracing::info!("this Region no longer needs itself to start"),
            None => {}
        }
        RealEnv.sleep(interval.clamp(Duration::from_millis(100), REPEAT_FAULT)).await;
    }
}
