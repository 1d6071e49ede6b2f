//! Wall clocks, one for each machine. Each can be set wrong and right again during a run.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::World;

/// What a correct wall clock shows when a world begins: 2027-01-15.
pub const WALL_START_MS: i64 = 1_800_000_000_000;
/// How long the leader uses a reading of a wall clock to calculate Region time: ten seconds on its
/// own clock, which may be 5 % slow.
pub const READINGS_VALID_FOR: Duration = Duration::from_millis(10_600);

#[derive(Debug)]
struct WallClock {
    /// The normal, small error.
    error_ms: i64,
    /// How far the clock is set wrong.
    offset_ms: i64,
    /// Earlier values of `offset_ms` and when each ended, oldest first.
    previous: VecDeque<(Duration, i64)>,
}

#[derive(Debug)]
struct ClocksState {
    /// Time during which all machines were powered off.
    powered_off_ms: i64,
    wall_clocks: Vec<WallClock>,
}

/// The wall clocks of all machines.
#[derive(Debug)]
pub struct WallClocks {
    world: Arc<World>,
    inner: Mutex<ClocksState>,
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX / 4)
}

impl WallClocks {
    /// Creates clocks with these small errors, in milliseconds.
    #[must_use]
    pub fn new(world: Arc<World>, errors_ms: impl IntoIterator<Item = i64>) -> Arc<Self> {
        let wall_clocks = errors_ms
            .into_iter()
            .map(|error_ms| WallClock { error_ms, offset_ms: 0, previous: VecDeque::new() })
            .collect();
        Arc::new(Self { world, inner: Mutex::new(ClocksState { powered_off_ms: 0, wall_clocks }) })
    }

    /// Returns the true time, which no machine knows.
    #[must_use]
    pub fn true_ms(&self) -> i64 {
        WALL_START_MS + self.inner.lock().powered_off_ms + millis(self.world.now())
    }

    /// Returns what the clock of a machine shows.
    #[must_use]
    pub fn now_ms(&self, machine: usize) -> i64 {
        let true_ms = self.true_ms();
        let inner = self.inner.lock();
        true_ms + inner.wall_clocks[machine].error_ms + inner.wall_clocks[machine].offset_ms
    }

    /// Sets the clock of a machine wrong by `offset_ms`. 0 sets it right.
    pub fn set_offset(&self, machine: usize, offset_ms: i64) {
        let now = self.world.now();
        let mut inner = self.inner.lock();
        let wall = &mut inner.wall_clocks[machine];
        wall.previous.push_back((now, wall.offset_ms));
        wall.offset_ms = offset_ms;
    }

    /// Lets `duration` pass while all machines are powered off. The wall clocks of the machines in
    /// `running_clocks` advance by it. All others stand still.
    pub fn power_off_for(&self, duration: Duration, running_clocks: &[usize]) {
        self.inner.lock().powered_off_ms += millis(duration);
        let machines = self.inner.lock().wall_clocks.len();
        for machine in (0..machines).filter(|machine| !running_clocks.contains(machine)) {
            let offset_ms = self.inner.lock().wall_clocks[machine].offset_ms;
            self.set_offset(machine, offset_ms - millis(duration));
        }
    }

    /// Returns true if time has passed while the machines were powered off.
    #[must_use]
    pub fn was_powered_off(&self) -> bool {
        self.inner.lock().powered_off_ms > 0
    }

    /// Returns by how much a machine's clock was ahead of the true time at most, in milliseconds,
    /// within the last [`READINGS_VALID_FOR`].
    #[must_use]
    pub fn recent_lead_ms(&self, machine: usize) -> i64 {
        let since = self.world.now().saturating_sub(READINGS_VALID_FOR);
        let inner = self.inner.lock();
        let wall = &inner.wall_clocks[machine];
        let recent =
            wall.previous.iter().filter(|(until, _)| *until >= since).map(|(_, offset)| *offset);
        wall.error_ms + recent.chain([wall.offset_ms]).max().unwrap_or(0)
    }

    /// Returns true if a machine's clock is right, and was right for the last
    /// [`READINGS_VALID_FOR`].
    #[must_use]
    pub fn is_correct(&self, machine: usize) -> bool {
        let since = self.world.now().saturating_sub(READINGS_VALID_FOR);
        let inner = self.inner.lock();
        let wall = &inner.wall_clocks[machine];
        wall.offset_ms == 0
            && wall.previous.iter().all(|(until, offset)| *offset == 0 || *until < since)
    }
}
