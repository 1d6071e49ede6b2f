//! Watches a running node: keeps its gauges current, and logs what an operator must know. The log
//! does not depend on `observe.listen`.

mod alarm;
mod certificates;
mod gauges;
mod links;
mod members;
mod risks;
mod root_cycle;
mod roots;
mod space;
mod trail;

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_service::Kms;

use crate::config::Config;
use crate::observe::{Metrics, replace_series};

/// The time between two updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the tasks that watch a node until it stops.
pub fn start(kms: &Arc<Kms<RealEnv>>, config: &Config, metrics: Option<&Metrics>) {
    let lag_max = Duration::from_secs(config.regions.alarm_seconds);
    RealEnv.spawn(watch_node(Arc::clone(kms), lag_max, metrics.cloned()));
    // These checks can take seconds, so each has its own task.
    RealEnv.spawn(root_cycle::watch(Arc::clone(kms), config.hsm.watch().probe_interval));
    RealEnv.spawn(members::watch(Arc::clone(kms), metrics.cloned()));
    RealEnv.spawn(space::watch(Arc::clone(kms), config.clone()));
    RealEnv.spawn(certificates::watch(Arc::clone(kms)));
    RealEnv.spawn(risks::watch(Arc::clone(kms)));
}

async fn watch_node(kms: Arc<Kms<RealEnv>>, lag_max: Duration, metrics: Option<Metrics>) {
    let mut links = links::Links::new(lag_max);
    let (mut roots, mut trail) = (roots::Roots::default(), trail::Trail::default());
    while !kms.node().is_stopped() {
        let now = RealEnv.boot_now();
        replace_series(metrics.as_ref(), "node", || {
            if metrics.is_some() {
                gauges::update(&kms);
            }
            roots.update(&kms, now);
            trail.update(&kms, now);
            links.update(&kms, now);
        });
        RealEnv.sleep(INTERVAL).await;
    }
}
