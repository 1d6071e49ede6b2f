//! Wall clocks that are set wrong: by a year, an hour or some seconds, ahead or behind. The leader
//! calculates Region time from readings of all voters' clocks, which stay valid for ten seconds. So
//! another machine's clock is set wrong only after all readings of the last wrong clock have
//! expired. This way, a majority of the readings is right at any time.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Timestamp;

use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;

const YEAR_MS: i64 = 365 * Timestamp::DAY_MS;
const HOUR_MS: i64 = 3_600_000;
/// The clock offsets to inject. A leader whose clock is wrong by more than 10 s transfers leadership.
/// The last two values are just below and just above this limit.
pub(crate) const OFFSETS_MS: &[i64] =
    &[YEAR_MS, YEAR_MS, -YEAR_MS, -YEAR_MS, HOUR_MS, -HOUR_MS, 9_000, -11_000];

/// Sets wall clocks wrong for `duration`.
pub async fn break_clocks(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    let mut wrong: Option<usize> = None;
    loop {
        sleep(rng.between_ms(200, 5000)).await;
        if cluster.world.now() >= end {
            return;
        }
        let leader = cluster.leader();
        let wanted = match leader {
            Some(leader) if rng.permille(500) => leader,
            _ => rng.pick(&cluster.members()),
        };
        let machine = match wrong {
            Some(wrong) if !cluster.wall_clocks.is_correct(wrong) => wrong,
            _ => wanted,
        };
        wrong = Some(machine);
        // Sometimes the clock is set right again. It may then stay right until its wrong readings
        // have expired, so that another clock can be next.
        if rng.permille(300) {
            cluster.wall_clocks.set_offset(machine, 0);
            if rng.permille(300) {
                sleep(crate::wall_clocks::READINGS_VALID_FOR).await;
            }
            continue;
        }
        cluster.wall_clocks.set_offset(machine, rng.pick(OFFSETS_MS));
        let counters = &mut sim.model.lock().counters;
        if leader == Some(machine) {
            counters.wrong_leader_clocks += 1;
        } else {
            counters.wrong_follower_clocks += 1;
        }
    }
}
