//! **No caller gets more than its quota and burst** (invariant 7), in any window, over all nodes
//! and through failovers. Once a lower quota is acknowledged, it applies to every call that starts
//! later. And a throttling error names the limit, and when to retry.
//! `crates/lab/check/src/quota_checker.rs` defines what is counted, and the bounds.

use keyward_check::{LeaderChange, QuotaChecker};
use keyward_env::Env;
use keyward_quota::{Quota, QuotaName, Window};

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;
use crate::runtime::ProcessId;

/// If Region time gains more than this on the world's time, it was set ahead. Clocks drift by less
/// in a run.
const SET_AHEAD_MS: i64 = 20_000;

/// The quotas of a run, and the changes of the leader.
#[derive(Debug, Default)]
pub struct QuotaMeters {
    /// One meter for each principal.
    pub meters: Vec<QuotaChecker>,
    /// The names of the principals' quotas, in the same order.
    pub names: Vec<QuotaName>,
    leader: Option<ProcessId>,
    changes: Vec<LeaderChange>,
    /// How far Region time was ahead of the world's time at first, or after it was last set ahead,
    /// in milliseconds.
    ahead_ms: Option<i64>,
    /// How often Region time was set ahead. Each time, a new minute began early, in which callers
    /// could use a limit a minute once more.
    jumps: u64,
}

impl QuotaMeters {
    /// Returns true if an operator has requested this quota, now or earlier.
    pub(super) fn was_requested(&self, quota: &Quota) -> bool {
        let mut of_name =
            self.meters.iter().zip(&self.names).filter(|(_, name)| **name == quota.name);
        of_name.any(|(meter, _)| matches!(&*quota.limits, [limit] if meter.was_requested(limit)))
    }

    /// Notes when the leader changes, and when Region time is set ahead.
    pub(super) fn observe(&mut self, cluster: &Cluster) {
        let world_ms = i64::try_from(cluster.world.now().as_millis()).unwrap_or(i64::MAX);
        let times = cluster.machines().filter_map(|index| cluster.running(index));
        // A node that does not know Region time returns its own clock.
        let times = times.filter(|running| running.kms.node().knows_time());
        let times = times.map(|running| running.kms.node().region_now().0 - world_ms);
        if let Some(ahead_ms) = times.max() {
            let before_ms = *self.ahead_ms.get_or_insert(ahead_ms);
            if ahead_ms >= before_ms + SET_AHEAD_MS {
                self.jumps += 1;
                self.ahead_ms = Some(ahead_ms);
            }
        }
        let leader = cluster.leader().and_then(|index| cluster.process(index));
        if leader != self.leader {
            let figures = cluster
                .machines()
                .filter_map(|index| cluster.running(index))
                .flat_map(|running| running.kms.quotas.stats(running.kms.node().env().boot_now()));
            let prepaid = figures.filter(|figure| figure.limit.window != Window::Second);
            let prepaid = prepaid.map(|figure| figure.tokens).sum();
            self.changes.push(LeaderChange { at: cluster.world.now(), prepaid });
            self.leader = leader;
        }
    }

    /// Checks all admitted calls.
    pub(super) fn check_final(&self, cluster: &Cluster, model: &mut ReferenceModel) {
        for meter in &self.meters {
            if let Err(why) = meter.check(cluster.fastest_ppm(), &self.changes, self.jumps) {
                model.add_violation(format!("MORE THAN THE QUOTA: {why}"));
            }
            model.counters.quota_admitted += meter.admitted();
            model.counters.throttled += meter.rejected();
        }
    }
}
