//! Does what `cluster status --check` does, for every Region while a drill runs.

use std::sync::Arc;
use std::time::Duration;

use keyward_commands::{fetch_status, judge_from_here};
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use parking_lot::Mutex;

use super::deployment::Deployment;
use super::history::HealthSample;
use super::load_end::LoadEnd;
use super::load_generator::micros_since;

/// The time between two checks, and the timeout of each.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a task for each Region, and returns the list to which they add.
pub fn start(
    deployment: &Deployment,
    began: Duration,
    end: &LoadEnd,
) -> Result<Arc<Mutex<Vec<HealthSample>>>, Failure> {
    let all = Arc::<Mutex<Vec<_>>>::default();
    for region in &deployment.regions {
        let clients = region.operator_clients(CHECK_INTERVAL)?;
        let (region, samples, end) = (region.name.clone(), Arc::clone(&all), end.clone());
        RealEnv.spawn(async move {
            while RealEnv.boot_now() < began + end.get() {
                let (at_us, next) = (micros_since(began), RealEnv.boot_now() + CHECK_INTERVAL);
                let statuses =
                    futures_util::future::join_all(clients.iter().map(fetch_status)).await;
                let best = statuses
                    .iter()
                    .flatten()
                    .map(|it| judge_from_here(it, 0))
                    .min_by_key(|it| it.health);
                let health = best.as_ref().map(|it| it.health);
                let reason = best.map(|it| it.reasons.join("; ")).filter(|all| !all.is_empty());
                samples.lock().push(HealthSample { at_us, region: region.clone(), health, reason });
                RealEnv.sleep(next.saturating_sub(RealEnv.boot_now())).await;
            }
        });
    }
    Ok(all)
}
