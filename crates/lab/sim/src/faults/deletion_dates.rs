//! Deletion dates that are reached. Either an operator moves the clock of a development Region
//! ahead, or all machines lose power for longer than a waiting period. During such an outage, one
//! wall clock may stop.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Timestamp;

use crate::cluster::{CrashKind, operator};
use crate::plan::Deletions;
use crate::rng::SimRng;
use crate::simulation::{Simulation, WINDOW_DAYS};
use crate::sleep;

/// How far time moves at once: by more than a waiting period, but not beyond the validity of the
/// callers' certificates.
const STEP_MS: i64 = (WINDOW_DAYS as i64 + 1) * Timestamp::DAY_MS;
const TIMEOUT: Duration = Duration::from_secs(3);

/// Lets waiting periods end during faults, once or twice.
pub async fn reach_dates(
    sim: Arc<Simulation>,
    mut rng: SimRng,
    deletions: Deletions,
    duration: Duration,
) {
    let seconds = duration.as_secs().max(10);
    for _ in 0..=rng.below(2) {
        sleep(rng.between_ms(200 * seconds, 450 * seconds)).await;
        match deletions {
            Deletions::None | Deletions::Waiting => return,
            Deletions::ClockAdvanced => advance(&sim, &mut rng).await,
            Deletions::LongOutage => return outage(&sim, &mut rng).await,
        }
    }
}

/// Moves the Region's clock ahead, as an operator does through any node.
async fn advance(sim: &Simulation, rng: &mut SimRng) {
    for _ in 0..5 {
        let index = rng.pick(&sim.cluster.members());
        if advance_clock(sim, index).await {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Moves the Region's clock past a waiting period, through the node of machine `index`. Returns
/// true if that is acknowledged.
pub(crate) async fn advance_clock(sim: &Simulation, index: usize) -> bool {
    let moved = sim.cluster.operate(index, |kms| async move {
        kms.operate("AdvanceClock", &operator(), TIMEOUT, |call| {
            kms.cluster.advance_clock(call, STEP_MS)
        })
        .await
    });
    let is_moved = moved.await.is_ok();
    sim.model.lock().counters.dates_reached += u64::from(is_moved);
    is_moved
}

/// Cuts the power of all machines for longer than a waiting period.
async fn outage(sim: &Simulation, rng: &mut SimRng) {
    let cluster = &sim.cluster;
    let stopped_clock = if rng.permille(500) { Some(rng.pick(&cluster.members())) } else { None };
    for index in cluster.machines() {
        cluster.kill(index, CrashKind::PowerCut);
    }
    let running_clocks: Vec<usize> =
        (0..cluster.size()).filter(|index| Some(*index) != stopped_clock).collect();
    let duration = Duration::from_millis(STEP_MS.unsigned_abs());
    cluster.wall_clocks.power_off_for(duration, &running_clocks);
    sim.model.lock().counters.dates_reached += 1;
    for index in cluster.machines() {
        sleep(rng.between_ms(10, 600)).await;
        if cluster.process(index).is_none() {
            cluster.boot(index);
        }
    }
}
