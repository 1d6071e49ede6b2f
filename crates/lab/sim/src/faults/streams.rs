//! Clients that abort their streams, and clients that close them and wait for the calls in flight.

use std::sync::Arc;
use std::time::Duration;

use crate::rng::SimRng;
use crate::simulation::Simulation;
use crate::sleep;
use crate::streams::StreamEnd;

/// Ends streams for `duration`, one at a time. The next call of the same client opens a new one.
pub async fn end_streams(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let world = &sim.cluster.world;
    let end = world.now() + duration;
    loop {
        sleep(rng.between_ms(20, 800)).await;
        if world.now() >= end {
            return;
        }
        let how = if rng.permille(600) { StreamEnd::Abort } else { StreamEnd::Close };
        if sim.streams.end_one(&mut rng, how) {
            let counters = &mut sim.model.lock().counters;
            match how {
                StreamEnd::Abort => counters.streams_aborted += 1,
                StreamEnd::Close => counters.streams_closed += 1,
            }
        }
    }
}
